"""Clients of the key-value store that know only HTTP and docs/clients.md, and record what they are told.

The page has a table of statuses for writes, and one for reads. The column "For" says which requests may get a
status, and the column "Written" says what the status means for the history. Only the listings of several pages use `Keys`.
"""

from __future__ import annotations

import base64
import http.client
import itertools
import json
import re
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable
from contextlib import closing
from dataclasses import dataclass
from typing import Final, NamedTuple, Self

from raft_engine.common.limits import IDEMPOTENCY_WINDOW_S
from raft_engine.testing.sim.linearizability import ABSENT, Operation, check
from raftctl.keys import Keys, Unavailable
from tests.polling import DEADLINE_S
from tests.samples import sections

PAUSE_S: Final = 0.05
"""The pause between the requests of one client, which leaves the processors to the nodes."""
REQUESTS_PER_KEY: Final = 150
"""All clients use one key at a time, and then move on, because the checker's work grows quickly with a key's history."""
SPREAD: Final = 3
LATE_BY_PUTS: Final = 20
"""How many of its own puts a client makes before it repeats one."""

ANY_WRITE: Final = "any write"
NOT_FORWARDED: Final = "a write that is not forwarded"
CONDITIONAL_WRITE: Final = "a conditional write"
ANY_READ: Final = "any read"
ONE_KEY: Final = "a read of one key"
LEASE: Final = "a lease read"


def documented_statuses() -> dict[tuple[str, int], dict[str, str]]:
    """Return the rows of both tables, by their columns "For" and "Status"."""
    rows = {}
    for heading in ("Statuses of a write", "Statuses of a read"):
        text = re.sub(r"\[(.*?)\]\(.*?\)", r"\1", sections("clients.md")[heading])
        names, _rule, *lines = [line.strip("| ").split(" | ") for line in text.splitlines() if line.startswith("|")]
        for line in lines:
            row = dict(zip(names, line, strict=True))
            rows[row["For"], int(row["Status"])] = row
    return rows


class Reply(NamedTuple):
    """`status` is None if the connection failed. `written` is `yes`, `no` or `maybe`, as in the table."""

    status: int | None
    written: str
    body: bytes = b""
    etag: str = ""


@dataclass
class Record:
    """What all clients have seen. They only add to it, so they need no lock.

    Attributes:
        operations: The linearizable reads, and the writes that were or may have been applied.
        stale_reads: The key and the value of each stale read.
        statuses: The statuses that have occurred, each with the kind of its request.
        breaches: The replies that the page does not allow.
    """

    operations: list[Operation]
    stale_reads: list[tuple[str, bytes]]
    statuses: set[tuple[str, int]]
    breaches: list[str]


class Client:
    """Sends one kind of request to one node, again and again.

    Attributes:
        kind: The name of the method that sends the request.
        served_at: When the latest request that the node has served began.
        may_lose_connection: Whether the test has ended the node's process.
    """

    def __init__(self, clients: Clients, node_id: int, port: int, kind: str, *, forwards_by_setting: bool) -> None:
        self.node_id = node_id
        self.kind = kind
        self.served_at = 0.0
        self.may_lose_connection = False
        self._forwards_by_setting = forwards_by_setting
        self._clients = clients
        self._record = clients.record
        self._name = f"{kind}-{node_id}"
        self._numbers = itertools.count()
        self._to_repeat: deque[Operation] = deque()
        self._connection = http.client.HTTPConnection("127.0.0.1", port, timeout=DEADLINE_S)
        self._keys = Keys(f"http://127.0.0.1:{port}", timeout_s=3)
        self._keys._store.page_keys = 1

    @property
    def needs_leader(self) -> bool:
        """Whether the page says that only the leader serves these requests."""
        return self.kind == "lease_read" or (self.kind == "put" and not self._forwards_by_setting)

    def run(self, stop: threading.Event) -> None:
        with closing(self._connection), self._keys:
            while not stop.wait(PAUSE_S):
                try:
                    getattr(self, self.kind)(self._clients.next_key())
                except Exception as error:  # the test's thread reports it
                    self._record.breaches.append(f"{self._name}: {error!r}")
                    return

    def _send(self, traits: Iterable[str], method: str, path: str, body: bytes | None = None, **headers: str) -> Reply:
        """Send a request, and check its status against the rows that are for one of its `traits`."""
        began_at = time.monotonic()
        try:
            self._connection.request(method, path, body, {name.replace("_", "-"): value for name, value in headers.items()})
            response = self._connection.getresponse()
            content = response.read()
        except (OSError, http.client.HTTPException) as error:
            self._connection.close()
            if not self.may_lose_connection:
                raise
            return Reply(None, "no" if isinstance(error, ConnectionRefusedError) else "maybe")
        status = response.status
        rows = [row for trait in traits if (row := self._clients.documented.get((trait, status)))]
        assert rows, f"the page lists no {status} for {method} {path}: {content.decode()}"
        assert status != 500, f"no engine has failed, but {method} {path} got {content.decode()}"
        self._record.statuses.add((self.kind, status))
        if status in {200, 404, 412}:
            self.served_at = began_at
        return Reply(status, rows[0].get("Written", "no"), content, response.getheader("etag", ""))

    # -- writes ------------------------------------------------------------------------------------

    def put(self, key: str) -> None:
        write = self._begin_write("put", key)
        traits = [ANY_WRITE] if self._forwards_by_setting else [ANY_WRITE, NOT_FORWARDED]
        self._end_write(write, self._send(traits, "PUT", f"/v1/kv/{key}", write.argument))

    def batch(self, key: str) -> None:
        write = self._begin_write("put", key)
        body = json.dumps({"ops": [{"op": "put", "key": key, "value_base64": base64.b64encode(write.argument).decode()}]})
        path = "/v1/kv?forward=proxy&timeout=3s"
        self._end_write(write, self._send([ANY_WRITE], "POST", path, body.encode(), content_type="application/json"))

    def spread(self, key: str) -> None:
        """Write one value to several keys in a batch. Together, they are one more register."""
        write = self._begin_write("put", f"spread/{key}/")
        value = base64.b64encode(write.argument).decode()
        body = json.dumps({"ops": [{"op": "put", "key": f"{write.key}{n}", "value_base64": value} for n in range(SPREAD)]})
        path = "/v1/kv?forward=proxy&timeout=3s"
        self._end_write(write, self._send([ANY_WRITE], "POST", path, body.encode(), content_type="application/json"))

    def swap(self, key: str) -> None:
        """Replace the value that was read last, and repeat that request with its Idempotency-Key."""
        expected, etag = self._clients.last_read.get(key, (ABSENT, ""))
        write = self._begin_write("cas", key)
        write.expected = expected
        headers = {"if_match": etag} if etag else {"if_none_match": "*"}
        headers["idempotency_key"] = write.argument.decode()
        path = f"/v1/kv/{key}?forward=proxy&timeout=3s"
        replies = [self._send([ANY_WRITE, CONDITIONAL_WRITE], "PUT", path, write.argument, **headers) for _ in range(2)]
        results = [reply for reply in replies if reply.status in {200, 412}]
        if len(results) == 2:
            first, second = (json.loads(reply.body) for reply in results)
            assert (results[1].status, second["revision"]) == (results[0].status, first["revision"]), results
            assert second.get("duplicate"), f"a repeated {results[1].status} is not marked: {second}"
        if results:
            self._answered(write, results[0].status == 200)
        elif any(reply.written == "maybe" for reply in replies):
            self._record.operations.append(write)

    def late_retry(self, key: str) -> None:
        """Put a value with an Idempotency-Key, and repeat a put from many requests ago."""
        write = self._begin_write("put", key)
        reply = self._put_with_key(write)
        self._end_write(write, reply)
        if reply.written != "no":
            self._to_repeat.append(write)
        self.repeat_puts(keep=LATE_BY_PUTS)

    def repeat_puts(self, keep: int = 0) -> None:
        """Repeat all but the latest puts of `late_retry`, and read their keys.

        A repetition within the window is no operation of the history. So if it takes effect again, the read shows a value
        that no order of the operations explains.
        """
        while len(self._to_repeat) > keep:
            write = self._to_repeat.popleft()
            repeated_at = time.monotonic()
            self._put_with_key(write)
            if time.monotonic() - write.called >= IDEMPOTENCY_WINDOW_S:
                self._record.operations.append(Operation(self._name, "put", write.key, repeated_at, argument=write.argument))
            self.read(write.key)

    def _put_with_key(self, write: Operation) -> Reply:
        path = f"/v1/kv/{write.key}?forward=proxy&timeout=3s"
        return self._send([ANY_WRITE], "PUT", path, write.argument, idempotency_key=write.argument.decode())

    def _begin_write(self, action: str, key: str) -> Operation:
        value = f"{self._name}-{next(self._numbers)}".encode()
        return Operation(self._name, action, key, time.monotonic(), argument=value)

    def _end_write(self, write: Operation, reply: Reply) -> None:
        if reply.written == "yes":
            self._answered(write, None)
        elif reply.written == "maybe":
            self._record.operations.append(write)

    def _answered(self, operation: Operation, result: bytes | bool | None) -> None:
        operation.returned = time.monotonic()
        operation.result = result
        self._record.operations.append(operation)

    # -- reads -------------------------------------------------------------------------------------

    def read(self, key: str) -> None:
        self._read_newest([ANY_READ, ONE_KEY], key, "")

    def lease_read(self, key: str) -> None:
        self._read_newest([ANY_READ, ONE_KEY, LEASE], key, "?consistency=lease")

    def _read_newest(self, traits: list[str], key: str, query: str) -> None:
        read = Operation(self._name, "get", key, time.monotonic())
        reply = self._send(traits, "GET", f"/v1/kv/{key}{query}")
        if reply.status == 200:
            self._answered(read, reply.body)
            self._clients.last_read[key] = (reply.body, reply.etag)
        elif reply.status == 404:
            self._answered(read, ABSENT)

    def listing(self, key: str) -> None:
        read = Operation(self._name, "get", key, time.monotonic())
        reply = self._send([ANY_READ], "GET", f"/v1/kv?prefix={key}")
        if reply.status == 200:
            items = json.loads(reply.body)["items"]
            self._answered(read, base64.b64decode(items[0]["value_base64"]) if items else ABSENT)

    def long_listing(self, key: str) -> None:
        """Read the register of `spread` through the Python client, with a page for each key."""
        read = Operation(self._name, "get", f"spread/{key}/", time.monotonic())
        try:
            values = [item.value for item in self._keys.list(f"spread/{key}/")]
        except Unavailable:
            return
        assert values in ([], values[:1] * SPREAD), f"a listing has a part of a batch: {values}"
        self.served_at = read.called
        self._answered(read, values[0] if values else ABSENT)

    def stale_read(self, key: str) -> None:
        reply = self._send([ANY_READ, ONE_KEY], "GET", f"/v1/kv/{key}?consistency=stale")
        if reply.status == 200:
            self._record.stale_reads.append((key, reply.body))


class Clients:
    """A client of each kind at each node. They run inside a `with` block.

    Args:
        ports: The management port of each node.
        forwarding: The nodes with the setting `kv.forward_writes`.
    """

    def __init__(self, ports: dict[int, int], forwarding: Collection[int]) -> None:
        self.documented = documented_statuses()
        self.record = Record([], [], set(), [])
        self.last_read: dict[str, tuple[bytes, str]] = {}
        """The value and the ETag of each key, as some client has read them last."""
        self._requests = itertools.count()
        self._stop = threading.Event()
        self._clients = [
            Client(self, node_id, port, kind, forwards_by_setting=node_id in forwarding)
            for node_id, port in ports.items()
            for kind in (
                "put",
                "batch",
                "spread",
                "swap",
                "late_retry",
                "read",
                "listing",
                "long_listing",
                "lease_read",
                "stale_read",
            )
        ]
        self._threads = [threading.Thread(target=client.run, args=(self._stop,), daemon=True) for client in self._clients]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def next_key(self) -> str:
        return f"key{next(self._requests) // REQUESTS_PER_KEY:05}"

    def repeat_puts(self) -> None:
        """Make the late retries that are still due. The clients must have stopped."""
        for client in self._clients:
            with closing(client._connection):
                client.repeat_puts()

    def expect_exit(self, node_id: int) -> None:
        for client in self._clients:
            if client.node_id == node_id:
                client.may_lose_connection = True

    def watch(self) -> Callable[[int], bool]:
        """Return a function that tells whether a node has served each kind of request since this call."""
        since = time.monotonic()

        def has_served(node_id: int) -> bool:
            self._check_replies()
            at_node = [client for client in self._clients if client.node_id == node_id and not client.needs_leader]
            return all(client.served_at > since for client in at_node)

        return has_served

    def _check_replies(self) -> None:
        assert not self.record.breaches, "\n".join(self.record.breaches)

    def check_history(self) -> None:
        """Check everything that the clients were told. They must have stopped."""
        record = self.record
        self._check_replies()
        verdict = check(record.operations)
        assert verdict.ok, verdict.why
        written = {(operation.key, operation.argument) for operation in record.operations if operation.result is not False}
        invented = set(record.stale_reads) - written
        assert not invented, f"stale reads returned values that were never written: {invented}"
