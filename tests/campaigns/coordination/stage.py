"""The deployment with all its clients, and the events that a round waits for."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from raft_engine.common.ttl_keys import record_key
from raftctl.keys import AsyncKeys, Keys
from tests.acceptance.cluster import ROOT
from tests.campaigns.coordination.actors import HttpActor, once
from tests.campaigns.coordination.clients import (
    KEYS,
    TTLS_S,
    CommandWatcher,
    Follower,
    HttpWriter,
    LibraryWriter,
    Owner,
    Watcher,
)
from tests.campaigns.coordination.deployment import Deployment
from tests.campaigns.coordination.history import DATA, OWNED, SERVICES, History, Selection, Span, Sweep, Vacancy
from tests.campaigns.coordination.holders import Holders
from tests.campaigns.coordination.oracles import SOON_S, free_locks_are_taken, holders_outlast_short_outages
from tests.campaigns.coordination.services import Probe, Registrant, instances
from tests.polling import DEADLINE_S, NotSoError, wait_until


class Inspector(HttpActor):
    """The round's own client. It has no thread, and gives up on a cluster that has stopped serving."""

    _failing_since = 0.0

    def attempt(self, *arguments, **options):
        reply = super().attempt(*arguments, **options)
        self._failing_since = 0.0 if reply else self._failing_since or time.monotonic()
        if not reply and time.monotonic() > self._failing_since + DEADLINE_S:
            raise NotSoError(f"no node has served a request for {DEADLINE_S:g} s")
        return reply

    def is_renewed(self, key: str, after: int) -> bool:
        """Return whether an expiring key was written or renewed after this revision."""
        records = self.read("/v1/kv", prefix=record_key(key.encode()).decode()).json()["items"]
        return any(record["revision"] > after for record in records)


class Stage:
    """What the faults act on."""

    def __init__(self, directory: Path, history: History, seed: int, source: Path = ROOT) -> None:
        self.history = history
        self.dice = random.Random(f"{seed} faults")
        self.cluster = cluster = Deployment(directory, source)
        self.peers = cluster.peers
        common, nodes = (cluster, history, seed), list(cluster.nodes)
        self.holders = Holders(*common)
        self._inspector = Inspector("inspector", *common, nodes=nodes)
        self._instances = instances(*common)
        self._registrants = [
            Registrant(f"the registrant with {form.__name__}", *common, form=form) for form in (Keys, AsyncKeys)
        ]
        self._watchers = [
            *(Watcher(f"the watcher at node {node}", *common, selection=Selection(""), nodes=[node]) for node in nodes),
            Watcher("the watcher of a key", *common, selection=Selection(KEYS[-1], is_prefix=False), nodes=nodes),
            Follower("the follower with Keys", *common, prefix=OWNED, form=Keys),
            Follower("the follower with AsyncKeys", *common, prefix=f"{DATA}a/", form=AsyncKeys),
            CommandWatcher("kv watch", *common),
        ]
        self._actors = [
            *(*self._watchers, *self.holders.by_route.values(), *self._instances, *self._registrants),
            *(LibraryWriter(f"the writer with {form.__name__}", *common, form=form) for form in (Keys, AsyncKeys)),
            HttpWriter("the writer over HTTP", *common, nodes=nodes),
            *(Owner(f"owner {number}", *common) for number in range(5)),
            Probe("the probe", *common),
        ]

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the nodes and the clients. When the block has ended, no process is left and the history is complete."""
        with self.cluster.running(), ExitStack() as stack:
            stack.callback(self.holders.turns)
            for actor in (self._inspector, *self._actors):
                stack.callback(actor.join)
            for actor in self._actors:
                stack.callback(actor.end)
                actor.start()
            yield

    def wait_until(self, attempt: Callable[[], object], what: str) -> None:
        """Wait for the clients, unless one of them has failed."""
        wait_until(lambda: self._has_failed() or attempt(), what, pause_max_s=0.1)
        assert not self._has_failed(), f"a client has failed before {what}"

    def _has_failed(self) -> bool:
        history = self.history
        return any([*history.errors, *holders_outlast_short_outages(history), *free_locks_are_taken(history)])

    def await_progress(self) -> None:
        """Wait until writes that begin from now on are confirmed, and another key has expired."""
        history = self.history
        first_write, expired = len(history.writes), {one.key for one in history.expiries()}
        self.wait_until(lambda: sum(bool(one.revision) for one in history.writes[first_write:]) >= 10, "writes succeed")
        self.wait_until(lambda: {one.key for one in history.expiries()} - expired, "a key expires")

    def await_services(self) -> None:
        self.wait_until(lambda: all(one.has_started for one in self._instances), "each instance runs or waits")

    def try_services(self) -> None:
        """Wait until each running service has renewed or lost its lock, and then let its other instance take over."""
        inspector = self._inspector
        revision = inspector.revision()
        for one in self._instances:
            wait_until(
                lambda one=one: not one.token or inspector.is_renewed(one.key, revision),
                f"{one.key} is renewed or lost",
                pause_max_s=0.2,
            )
        for one in self._registrants:
            self.wait_until(lambda one=one: inspector.is_renewed(one.key, revision), f"{one.key} is registered")
        self.await_services()
        resigning = {one.key: one for one in self._instances if one.token}.values()
        for one in resigning:
            one.resign()
        self._await_takeovers()
        self.wait_until(lambda: not any(one.token for one in resigning), "the former holders have ended")
        for one in resigning:
            one.is_off_duty = False

    def _await_takeovers(self) -> None:
        """Record for how long each lock is seen to be free, until its service runs again or the time is up."""
        pending = {one.key for one in self._instances}
        free_since: dict[str, float] = {}

        def are_decided() -> bool:
            asked_at, present = time.monotonic(), self._inspector.items(Selection(SERVICES))
            running = {one.key for one in self._instances if one.token and not one.is_off_duty}
            for key in sorted(pending):
                if key in present:
                    free_since.pop(key, None)
                else:
                    free_since.setdefault(key, time.monotonic())
                span = Span(free_since.get(key, asked_at), asked_at)
                if key in running or self.history.served_s(span) > SOON_S:
                    self.history.vacancies.append(Vacancy(key, span))
                    pending.remove(key)
            return not pending

        self.wait_until(are_decided, "the waiting instances take over")

    def compare(self) -> None:
        """Read the whole store, at a time when each watcher has a copy that can be compared with it."""
        self._await_watchers(self._inspector.revision())
        reading = self._inspector.reading()
        self.history.readings.append(reading)
        self._await_watchers(reading.latest)

    def _await_watchers(self, revision: int) -> None:
        for watcher in self._watchers:
            self.wait_until(
                lambda watcher=watcher: watcher.copy and watcher.copy.upto >= revision,
                f"{watcher.name} reaches revision {revision}",
            )

    def sweep(self) -> None:
        """Record which keys of dead owners are left once the cluster has had its chance to delete them.

        The measure is the cluster's own clock: a younger key with the longest ttl has expired. A second such key follows,
        because one pass of the leader may delete the due keys in several entries.
        """
        inspector = self._inspector
        self.wait_until(lambda: any(one.is_renewal for one in self.history.promises), "an owner renews its key")
        self.wait_until(lambda: self.history.dead, "an owner dies")
        dead = frozenset(self.history.dead)
        inspector.cluster_id = ""
        for _ in range(2):
            inspector.write("PUT", "/v1/kv/witness", once(), max(TTLS_S), content="")
            self.wait_until(lambda: not inspector.items(Selection("witness")), "the witness expires")
        self.history.sweeps.append(Sweep(dead, frozenset(inspector.items(Selection(OWNED)))))
