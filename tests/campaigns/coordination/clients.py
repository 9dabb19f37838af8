"""The writers, owners and watchers of a round. Each runs in a thread, follows the manual, and records what it sees."""

from __future__ import annotations

import base64
import itertools
import json
import math
import random
import threading
import time
import traceback
import uuid
from collections.abc import Sequence

import httpx

from raftctl.errors import ExitCode
from tests.acceptance.cluster import NO_AUTHORITIES, Cluster, Json, Running
from tests.campaigns.coordination.history import (
    DATA,
    OWNED,
    Change,
    Copy,
    History,
    Items,
    Loss,
    Promise,
    Reading,
    Selection,
    Write,
)
from tests.polling import DEADLINE_S

TTLS_S = (1.0, 1.5, 2.0)
KEYS = tuple(f"{DATA}{group}/{number}" for group in "ab" for number in range(4))
BURST = tuple(f"{DATA}burst/{number}" for number in range(400))
"""Three batches with these keys are more than one reply can hold."""
_TIMEOUT_S = 2
_ASK_ANOTHER = {421, 503, 504}


class EndedError(Exception):
    """The round is over."""


class OtherClusterError(Exception):
    """The cluster has been replaced, so the outcome of a request remains unknown."""


class Actor:
    """A thread that repeats `act` until it is told to end."""

    def __init__(self, name: str, cluster: Cluster, history: History, seed: int) -> None:
        self.name = name
        self.cluster = cluster
        self.history = history
        self.dice = random.Random(f"{seed} {name}")
        self._ending = threading.Event()
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    def act(self) -> None:
        """Do one piece of work."""

    def start(self) -> None:
        self._thread.start()

    def end(self) -> None:
        self._ending.set()

    def join(self) -> None:
        if self._thread.is_alive():
            self._thread.join(DEADLINE_S)

    def pause(self, seconds: float) -> None:
        if self._ending.wait(seconds):
            raise EndedError

    def _run(self) -> None:
        try:
            while not self._ending.is_set():
                self.act()
        except EndedError:
            pass
        except Exception:
            self.history.errors.append(f"{self.name}: {traceback.format_exc()}")


class RaftctlActor(Actor):
    """An actor that runs one raftctl after the other.

    Attributes:
        starting: The lock that guards `running`. A thread that acquires it knows the process of each connection.
    """

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self.running: Running | None = None
        self.starting = threading.Lock()

    def launch(self, *words: str) -> Running:
        with self.starting:
            self.pause(0)
            self.running = self.cluster.start_raftctl("--request-timeout", "3s", *words)
            return self.running

    def outcome(self) -> str:
        """Wait for the end of raftctl, and return its standard error. Only an outage or a conflict may fail it."""
        _, errors = self.running.communicate()
        is_unexpected = self.running.returncode in {ExitCode.BUG, ExitCode.USAGE, ExitCode.CONFIG} or "Traceback" in errors
        assert not is_unexpected, f"raftctl exits with {self.running.returncode}: {errors}"
        return errors

    def end(self) -> None:
        with self.starting:
            super().end()
            if self.running is not None:
                self.running.kill()


class HttpActor(Actor):
    """An actor that sends requests to one of `nodes`, and moves on to the next when that node cannot serve."""

    def __init__(self, *arguments, nodes: Sequence[int] = ()) -> None:
        super().__init__(*arguments)
        self.urls = [self.cluster[node].url for node in nodes or self.cluster.nodes]
        self.cluster_id = ""
        """The cluster that writes are meant for. Reads name none, so that a watcher must be told of a restore by a gap."""
        self._at = self.dice.randrange(len(self.urls))
        self._client = httpx.Client(timeout=2 * _TIMEOUT_S, trust_env=False, verify=NO_AUTHORITIES)

    def join(self) -> None:
        super().join()
        self._client.close()

    def move_on(self) -> None:
        self._at = (self._at + 1) % len(self.urls)

    def attempt(self, method: str, path: str, *statuses: int, query: Json, **options) -> httpx.Response | None:
        """Send a request once. Return the reply, which has status 200 or one of `statuses`, or None if the node failed."""
        if self.dice.random() < 0.1:
            self.move_on()
        try:
            params = query | {"timeout": f"{_TIMEOUT_S}s"}
            reply = self._client.request(method, self.urls[self._at] + path, params=params, **options)
        except httpx.TransportError:
            reply = None
        if reply is not None and reply.status_code in {200, *statuses}:
            return reply
        if reply is not None and reply.status_code not in _ASK_ANOTHER:
            if reply.json()["code"] == "other_cluster":
                self.cluster_id = ""
                raise OtherClusterError
            raise AssertionError(f"{method} {reply.url}: {reply.status_code} {reply.text}")
        self.move_on()
        self.pause(0.1)
        return None

    def read(self, path: str, *statuses: int, **query: object) -> httpx.Response:
        while (reply := self.attempt("GET", path, *statuses, query=query)) is None:
            pass
        return reply

    def attempt_write(self, method: str, path: str, headers: Json, ttl_s: float = math.inf, **body) -> httpx.Response | None:
        self.cluster_id = self.cluster_id or self.read("/v1/changes").headers["x-raft-cluster"]
        query = {"forward": "proxy"} | ({} if ttl_s == math.inf else {"ttl": f"{ttl_s * 1000:.0f}ms"})
        return self.attempt(method, path, 412, query=query, headers=headers | {"x-raft-cluster": self.cluster_id}, **body)

    def write(self, *arguments, **options) -> httpx.Response:
        """Repeat a write until it is applied or refused."""
        while (reply := self.attempt_write(*arguments, **options)) is None:
            pass
        return reply

    def revision(self) -> int:
        return self.read("/v1/changes").json()["upto_revision"]

    def items(self, selection: Selection) -> Items:
        found: Items = {}
        following = {}
        while True:
            page = self.read("/v1/kv", prefix=selection.start, **following).json()
            found |= {one["key"]: (_value_of(one), one["revision"]) for one in page["items"] if selection.has(one["key"])}
            if page["next"] is None:
                return {key: item for key, item in found.items() if not key.startswith("raftctl/ttl")}
            following = {"after": page["next"]}

    def reading(self) -> Reading:
        begun_at, earliest = time.monotonic(), self.revision()
        items = self.items(Selection(""))
        return Reading(begun_at, earliest, self.revision(), items)


def _value_of(item: Json) -> str | None:
    return None if item.get("op") == "delete" else base64.b64decode(item["value_base64"]).decode()


def _change_of(item: Json) -> Change:
    return Change(item["revision"], item["key"], _value_of(item), time.monotonic())


def once() -> dict[str, str]:
    """Return the header with which a write takes effect only once."""
    return {"idempotency-key": uuid.uuid4().hex}


class Writer(HttpActor):
    """Puts and deletes a few permanent keys. No two puts have the same value."""

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self._values = (f"{self.name}: {number}" for number in itertools.count())

    def act(self) -> None:
        self.pause(self.dice.uniform(0, 0.15))
        kinds = {self._plain_put: 80, self._batch: 80, self._repeated_batch: 20, self._refused_batch: 20, self._burst: 1}
        try:
            self.dice.choices(list(kinds), list(kinds.values()))[0]()
        except OtherClusterError:
            return

    def _plain_put(self) -> None:
        """Nodes apply a put without headers on a path of its own. It cannot be repeated safely."""
        key, value = self.dice.choice(KEYS), next(self._values)
        write = self._begin([(key, value)])
        if reply := self.attempt_write("PUT", f"/v1/kv/{key}", {}, content=value):
            self._decide(write, reply)

    def _batch(self) -> None:
        self._send(self._operations())

    def _repeated_batch(self) -> None:
        self._send(self._operations(), times=2)

    def _refused_batch(self) -> None:
        self._send(self._operations(), {"op": "check", "key": f"{DATA}absent", "revision": 1})

    def _burst(self) -> None:
        for _ in range(4):
            self._send([(key, None) for key in BURST])

    def _operations(self) -> list[tuple[str, str | None]]:
        keys = self.dice.choices(KEYS, k=self.dice.randint(1, 4))  # a key may occur twice
        return [(key, next(self._values) if self.dice.random() < 0.7 else None) for key in keys]

    def _send(self, operations: list[tuple[str, str | None]], *checks: Json, times: int = 1) -> None:
        ops = [
            {"op": "put", "key": key, "value_base64": base64.b64encode(value.encode()).decode()}
            if value
            else {"op": "delete", "key": key}
            for key, value in operations
        ]
        write, headers = self._begin(operations), once()
        for _ in range(times):
            self._decide(write, self.write("POST", "/v1/kv", headers, json={"ops": [*ops, *checks]}))

    def _begin(self, operations: list[tuple[str, str | None]]) -> Write:
        write = Write(dict(operations))
        self.history.writes.append(write)
        return write

    def _decide(self, write: Write, reply: httpx.Response) -> None:
        write.is_refused = reply.status_code == 412
        if not write.is_refused and write.revision is None:
            write.confirmed_at = time.monotonic()
            write.revision = reply.json()["revision"]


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

    def __init__(self, *arguments, selection: Selection, nodes: Sequence[int] = ()) -> None:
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
