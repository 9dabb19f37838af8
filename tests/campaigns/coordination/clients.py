"""The writers, owners and watchers of a round. Each runs in a thread, follows the manual, and records what it sees."""

from __future__ import annotations

import base64
import itertools
import json
import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

from raft_engine.errors import OutcomeUnknown, PreconditionFailed
from raftctl.keys import Check, Delete, Put
from tests.acceptance.cluster import Json
from tests.campaigns.coordination.actors import (
    NOT_DONE,
    OUTAGES,
    Actor,
    HttpActor,
    LibraryActor,
    OtherClusterError,
    RaftctlActor,
    once,
    value_of,
)
from tests.campaigns.coordination.history import DATA, OWNED, Change, Copy, Items, Loss, Promise, Selection, Write

TTLS_S = (1.0, 1.5, 2.0)
KEYS = tuple(f"{DATA}{group}/{number}" for group in "ab" for number in range(4))
BURST = tuple(f"{DATA}burst/{number}" for number in range(400))
"""Three batches with these keys are more than one reply can hold."""


def _change_of(item: Json) -> Change:
    return Change(item["revision"], item["key"], value_of(item), time.monotonic())


class Writer(Actor):
    """Puts and deletes a few permanent keys. No two puts have the same value."""

    def __init__(self, *arguments, **options) -> None:
        super().__init__(*arguments, **options)
        self.values = (f"{self.name}: {number}" for number in itertools.count())

    def begin(self, operations: list[tuple[str, str | None]]) -> Write:
        write = Write(dict(operations))
        self.history.writes.append(write)
        return write

    def confirm(self, write: Write, revision: int) -> None:
        write.confirmed_at = time.monotonic()
        write.revision = revision


class LibraryWriter(Writer, LibraryActor):
    """Leaves the retries to the client, and believes an error which says that nothing was written."""

    def act(self) -> None:
        self.pause(self.dice.uniform(0, 0.15))
        kinds = {self._put: 40, self._batch: 80, self._refused_batch: 20, self._burst: 1}
        self.dice.choices(list(kinds), list(kinds.values()))[0]()

    def _put(self) -> None:
        key, value = self.dice.choice(KEYS), next(self.values)
        self._record([(key, value)], lambda: self.keys.put(key, value))

    def _batch(self, *checks: Check) -> None:
        keys = self.dice.choices(KEYS, k=self.dice.randint(1, 4))  # a key may occur twice
        self._send([(key, next(self.values) if self.dice.random() < 0.7 else None) for key in keys], *checks)

    def _refused_batch(self) -> None:
        self._batch(Check(f"{DATA}absent", 1))

    def _burst(self) -> None:
        for _ in range(4):
            self._send([(key, None) for key in BURST])

    def _send(self, operations: list[tuple[str, str | None]], *checks: Check) -> None:
        batch = [Put(key, value) if value else Delete(key) for key, value in operations]
        self._record(operations, lambda: self.keys.batch([*batch, *checks]))

    def _record(self, operations: list[tuple[str, str | None]], call: Callable[[], object]) -> None:
        write, wipes = self.begin(operations), len(self.history.wipes)
        try:
            self.confirm(write, self.result(call()))
        except OutcomeUnknown:
            return
        except (PreconditionFailed, *NOT_DONE):
            write.is_refused = True
        if len(self.history.wipes) > wipes:  # the lost cluster may have applied the write too
            self.begin(operations)


class HttpWriter(Writer, HttpActor):
    """Sends puts without an idempotency key, which nodes apply on a path of their own, and repeats confirmed batches."""

    def act(self) -> None:
        self.pause(self.dice.uniform(0, 0.3))
        key, value = self.dice.choice(KEYS), next(self.values)
        write = self.begin([(key, value)])
        with suppress(OtherClusterError):
            if self.dice.random() < 0.3:
                batch = {"ops": [{"op": "put", "key": key, "value_base64": base64.b64encode(value.encode()).decode()}]}
                headers = once()
                self.confirm(write, self.write("POST", "/v1/kv", headers, json=batch).json()["revision"])
                self.write("POST", "/v1/kv", headers, json=batch)
            elif reply := self.attempt_write("PUT", f"/v1/kv/{key}", {}, content=value):
                self.confirm(write, reply.json()["revision"])


class Owner(HttpActor):
    """Creates one expiring key after the other, and renews each a few times, often at the last moment or too late.

    Then the owner abandons the key, as if it had died, or sometimes makes the key permanent.
    """

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self._keys = (f"{OWNED}{self.name.replace(' ', '-')}/{number}" for number in itertools.count())

    def act(self) -> None:
        key, ttl_s = next(self._keys), self.dice.choice(TTLS_S)
        steps = self.dice.choices(["PATCH", "PUT"], [4, 1], k=self.dice.randint(0, 3))
        becomes_permanent = self.dice.random() < 0.15
        try:
            revision = self._promise("PUT", key, None, ttl_s)
            for method in steps:
                self.pause(ttl_s * self.dice.choice([0.2, 0.5, 0.8, self.dice.uniform(0.95, 1.3)]))
                revision = revision and self._promise(method, key, revision, ttl_s)
            if revision and becomes_permanent:
                self.pause(ttl_s * self.dice.uniform(0.5, 1.3))
                self._promise("PUT", key, revision, math.inf)
                return
        except OtherClusterError:
            if becomes_permanent:  # that write may be in the backup
                return
        self.history.dead.append(key)
        self.pause(self.dice.uniform(0, 0.5))

    def _promise(self, method: str, key: str, revision: int | None, ttl_s: float) -> int | None:
        """Write or renew the key, if it still has this revision. Return its revision, or None if it is gone."""
        headers = {"if-match": f'"{revision}"'} if revision else {"if-none-match": "*"}
        is_renewal = method == "PATCH"
        sent_at = time.monotonic()
        if is_renewal:  # each attempt is a renewal of its own
            while (reply := self.attempt_write(method, f"/v1/kv/{key}", headers, ttl_s)) is None:
                sent_at = time.monotonic()
        else:
            reply = self.write(method, f"/v1/kv/{key}", headers | once(), ttl_s, content="alive")
        if reply.status_code == 412:
            assert revision, f"{key} was created twice: {reply.text}"
            self.history.losses.append(Loss(key, revision, time.monotonic()))
            return None
        self.history.promises.append(Promise(key, reply.json()["log_id"]["index"], sent_at, ttl_s, is_renewal))
        return reply.json()["revision"]


class Watcher(HttpActor):
    """Keeps a copy with `/v1/changes`, and starts over when none of its nodes has the changes. It sometimes lags."""

    def __init__(self, *arguments, selection: Selection, nodes: Sequence[int]) -> None:
        super().__init__(*arguments, nodes=nodes)
        self.selection = selection
        self.copy: Copy | None = None

    def act(self) -> None:
        revision = self.revision()
        listed = self.items(self.selection)
        self.copy = copy = Copy(self.name, self.selection, listed, time.monotonic(), revision, revision)
        self.history.copies.append(copy)
        gaps = 0
        while gaps < len(self.urls):
            self.pause(self.dice.choices([0, 0.1, 1], [80, 19, 1])[0])
            gaps = 0 if self._poll(copy) else gaps + 1
        copy.has_met_gap = True

    def _poll(self, copy: Copy) -> bool:
        """Extend the copy by one reply. Return False for a gap."""
        query = {"prefix" if self.selection.is_prefix else "key": self.selection.start, "after_revision": copy.upto}
        reply = None
        while reply is None:
            sent_at = time.monotonic()
            reply = self.attempt("GET", "/v1/changes", 410, query=query | {"wait": self.dice.choice(["0", "1s", "1s"])})
        if reply.status_code == 410:
            self.move_on()
            return False
        changes, upto = [_change_of(one) for one in reply.json()["changes"]], reply.json()["upto_revision"]
        is_in_range = copy.upto <= upto and all(copy.upto < one.revision <= upto for one in changes)
        assert is_in_range, f"the reply for the changes after {copy.upto} is {reply.text[:500]}"
        copy.changes += changes
        copy.upto = upto
        if not changes:
            copy.empty_replies.append((sent_at, upto))
        return True


class Follower(LibraryActor):
    """Keeps a copy with the client's `follow`, which must never end once it has begun. It sometimes lags."""

    def __init__(self, *arguments, prefix: str, **options) -> None:
        super().__init__(*arguments, **options)
        self.prefix = prefix
        self.copy: Copy | None = None
        self._updates = self.keys.follow(prefix)
        self._values: dict[str, bytes | None] = {}

    def act(self) -> None:
        self.pause(self.dice.choices([0, 0.1, 1], [80, 19, 1])[0])
        with suppress(*(OUTAGES if self.copy is None else ())):
            self._record(self.result(anext(self._updates) if self.is_async else next(self._updates)))

    def _record(self, update) -> None:
        seen_at = time.monotonic()
        if update.started_over:
            self.copy.has_met_gap = True
        if self.copy is None or update.started_over:
            self._values = dict(update.values)
            listed = {key: (value.decode(), None) for key, value in update.values.items()}
            self.copy = Copy(self.name, Selection(self.prefix), listed, seen_at, update.revision, update.revision)
            self.history.copies.append(self.copy)
        for one in update.changes:
            self._values[one.key] = one.value
            self.copy.changes.append(
                Change(one.revision, one.key, None if one.value is None else one.value.decode(), seen_at)
            )
        self.copy.upto = update.revision
        assert update.values == {key: value for key, value in self._values.items() if value is not None}, update


class CommandWatcher(RaftctlActor):
    """Keeps a copy with `raftctl kv watch`, and starts the command again when it ends."""

    copy: Copy | None = None

    def act(self) -> None:
        listed: Items = {}
        copy = None
        for line in self.launch("kv", "watch", "--prefix", DATA, "-o", "jsonl").stdout:
            if not line.endswith("\n"):  # raftctl was killed
                break
            item = json.loads(line)["data"]
            change = _change_of(item)
            if item["listed"]:
                listed[change.key] = (change.value, change.revision)
                continue
            if copy is None:
                # The command does not print where it began, and leaves out the changes that its list already has.
                after = max([change.revision - 1, *(revision for _, revision in listed.values())])
                self.copy = copy = Copy(self.name, Selection(DATA), listed, change.seen_at, after, 0)
                self.history.copies.append(copy)
            copy.changes.append(change)
            copy.upto = change.revision - 1
        has_met_gap = "changes_unavailable" in self.outcome()
        if copy is not None:
            copy.has_met_gap = has_met_gap
        self.pause(0.2)
