"""Three real nodes, their links and their clients, and the events that a round waits for."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from tests.acceptance.cluster import CALM, ROOT, Cluster
from tests.acceptance.peer_links import Linked, PeerLinks
from tests.campaigns.coordination.clients import KEYS, TTLS_S, CommandWatcher, HttpActor, Owner, Watcher, Writer, once
from tests.campaigns.coordination.history import DATA, OWNED, History, Selection, Sweep
from tests.campaigns.coordination.holders import ClientLinks, Holders
from tests.polling import DEADLINE_S, NotSoError, wait_until


class SourceCluster(Cluster):
    """A cluster whose nodes, holders and watchers run the programs of the tree `source`."""

    def __init__(self, directory: Path, source: Path) -> None:
        super().__init__(directory, **CALM)
        self._source = source
        self.fork_nodes()
        for node in self:
            node.source = source

    def environment(self, **more: str) -> dict[str, str]:
        return super().environment(PYTHONPATH=str(self._source), **more)


class Inspector(HttpActor):
    """The round's own client. It has no thread, and gives up on a cluster that has stopped serving."""

    _failing_since = 0.0

    def attempt(self, *arguments, **options):
        reply = super().attempt(*arguments, **options)
        self._failing_since = 0.0 if reply else self._failing_since or time.monotonic()
        if not reply and time.monotonic() > self._failing_since + DEADLINE_S:
            raise NotSoError(f"no node has served a request for {DEADLINE_S:g} s")
        return reply


class Stage:
    """What the faults act on."""

    def __init__(self, directory: Path, history: History, seed: int, source: Path = ROOT) -> None:
        self.history = history
        self.dice = random.Random(f"{seed} faults")
        self.cluster = cluster = SourceCluster(directory, source)
        self.holders = Holders(cluster, history, seed)
        self.peers = Linked(cluster, PeerLinks({node.node_id: node.raft_port for node in cluster}))
        self.client_links = ClientLinks(cluster, self.holders)
        common = (cluster, history, seed)
        self._inspector = Inspector("inspector", *common)
        self.watcher_at = {
            node: Watcher(f"the watcher at node {node}", *common, selection=Selection(""), nodes=[node])
            for node in cluster.nodes
        }
        self._watchers = [
            *self.watcher_at.values(),
            Watcher("the watcher of the owners", *common, selection=Selection(OWNED)),
            Watcher("the watcher of a prefix", *common, selection=Selection(f"{DATA}a/")),
            Watcher("the watcher of a key", *common, selection=Selection(KEYS[-1], is_prefix=False)),
            CommandWatcher("kv watch", *common),
        ]
        self._actors = [
            *self._watchers,
            *self.holders.by_number.values(),
            *(Writer(f"writer {number}", *common) for number in range(2)),
            *(Owner(f"owner {number}", *common) for number in range(5)),
        ]

    def addresses(self, node: int) -> dict[str, str]:
        """Return the addresses of a node's proxies."""
        return {
            "raft": f"127.0.0.1:{self.peers.links.ports[node]}",
            "management": f"http://127.0.0.1:{self.client_links.ports[node]}",
        }

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run the nodes and the clients. When the block has ended, no process is left and the history is complete."""
        cluster = self.cluster
        context = cluster.config.read_text("utf-8")
        for node in cluster:
            context = context.replace(node.url, self.addresses(node.node_id)["management"])
        cluster.config.write_text(context, "utf-8")
        with ExitStack() as stack:
            stack.callback(self.holders.turns)
            for actor in (self._inspector, *self._actors):
                stack.callback(actor.join)
            stack.enter_context(closing(self.peers.links))
            stack.enter_context(closing(self.client_links))
            stack.callback(cluster.end)
            cluster.begin({str(node): self.addresses(node) for node in cluster.nodes})
            for actor in self._actors:
                stack.callback(actor.end)
                actor.start()
            yield

    def wait_until(self, attempt: Callable[[], object], what: str) -> None:
        """Wait for the clients, unless one of them has failed."""
        wait_until(lambda: self.history.errors or attempt(), what, pause_max_s=0.1)
        assert not self.history.errors, f"a client has failed before {what}"

    def await_progress(self) -> None:
        """Wait until writes that begin from now on are confirmed, and another key has expired."""
        history = self.history
        first_write, expired = len(history.writes), {one.key for one in history.expiries()}
        self.wait_until(lambda: sum(bool(one.revision) for one in history.writes[first_write:]) >= 10, "writes succeed")
        self.wait_until(lambda: {one.key for one in history.expiries()} - expired, "a key expires")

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
