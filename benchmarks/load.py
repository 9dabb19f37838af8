"""What is sent to the clusters: closed loops by wrk and h2load, and an open loop that a hung
request cannot slow down.

Every generator counts what was not answered as it should be; a measurement with such answers is
shown with their number.
"""

from __future__ import annotations

import asyncio
import base64
import json
import os
import random
import re
import shutil
import struct
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Protocol, Self

from systems import BenchError, System

HANGS_S = 1.0
"""A request that takes longer hangs."""
REDIRECTS_MAX = 5
"""One after the other, as curl and the libraries follow them; they allow for more."""
GRPC_REPLY_BYTES_MIN = 20
"""An error of gRPC has the HTTP status 200 too, but it has no body."""
CONDITIONAL_PUT = "conditional put"
LUA = Path(__file__).with_name("put.lua")


@dataclass
class Load:
    """What a closed loop saw."""

    per_s: float
    p50_ms: float
    p99_ms: float
    bad: int


def wrk(system: System, connections: int, seconds: float, *, url: str | None = None, **environment: object) -> Load:
    """Send as fast as answers come, over `connections`. `environment` is put.lua's."""
    program = shutil.which("wrk")
    if program is None:
        raise BenchError("wrk is missing (Debian: apt-get install wrk)")
    words = [program, "-t1", f"-c{connections}", f"-d{seconds:g}s", "--timeout", "10s", "-s", str(LUA)]
    words.append(url or system.urls[system.leader()])
    env = {**os.environ, "API": system.api, "AUTHORIZATION": system.load_authorization}
    env |= {name: str(value) for name, value in environment.items()}
    done = subprocess.run(words, capture_output=True, text=True, env=env, timeout=seconds + 60, check=False)
    if done.returncode != 0 or not done.stdout.strip().endswith("}"):
        raise BenchError(f"wrk against {system.name} failed: {done.stderr or done.stdout}")
    seen = json.loads(done.stdout.strip().splitlines()[-1])
    return Load(seen["per_s"], seen["p50_us"] / 1000, seen["p99_us"] / 1000, seen["bad"])


def spread(urls: Sequence[str], connections: int, send: Callable[..., Load]) -> Load:
    """Call `send(share, url=url)` for all nodes at once. The percentiles are those of the slowest node."""
    count = len(urls)
    shares = [connections // count + (number < connections % count) for number in range(count)]
    with ThreadPoolExecutor(count) as threads:
        seen = list(threads.map(lambda url, share: send(share, url=url), urls, shares))
    return Load(
        sum(load.per_s for load in seen),
        max(load.p50_ms for load in seen),
        max(load.p99_ms for load in seen),
        sum(load.bad for load in seen),
    )


def h2load(system: System, call: str, requests: int, seconds: float, *, url: str | None = None) -> Load:
    """Repeat `Put`, `Range`, a `Txn` of 100 puts or `CONDITIONAL_PUT` through etcd's gRPC API, with so many requests under way.

    This is etcd at its best: the requests share one connection, and always have the same keys.
    """
    program = shutil.which("h2load")
    if program is None:
        raise BenchError("h2load is missing (Debian: apt-get install nghttp2-client)")
    method, message = _grpc_request(call)
    with tempfile.TemporaryDirectory() as directory:
        frame, log = Path(directory, "frame"), Path(directory, "log")
        frame.write_bytes(b"\0" + struct.pack(">I", len(message)) + message)
        words = [program, "-c1", f"-m{requests}", "-D", f"{seconds:g}", "-d", str(frame), f"--log-file={log}"]
        words += ["-H", "content-type: application/grpc", "-H", "te: trailers"]
        if system.load_authorization:
            words += ["-H", f"token: {system.load_authorization}"]
        words.append(f"{url or system.urls[system.leader()]}/etcdserverpb.KV/{method}")
        done = subprocess.run(words, capture_output=True, text=True, timeout=seconds + 60, check=False)
        found = re.search(r"(\d+) succeeded, (\d+) failed.*\((\d+)\) data", done.stdout, re.DOTALL)
        if found is None or int(found[3]) <= GRPC_REPLY_BYTES_MIN * int(found[1]):
            raise BenchError(f"h2load against {system.name} failed: {done.stderr or done.stdout}")
        took_ms = sorted(int(line.split()[2]) / 1000 for line in log.read_text().splitlines())
    return Load(int(found[1]) / seconds, took_ms[len(took_ms) // 2], took_ms[len(took_ms) * 99 // 100], int(found[2]))


def _grpc_request(call: str) -> tuple[str, bytes]:
    """Return the method and the message for a call of `h2load`. Source: etcd's rpc.proto."""
    keys = [proto_field(1, key_name(number).encode()) for number in range(100)]
    puts = [key + proto_field(2, b"v" * 256) for key in keys]
    on_success = [proto_field(2, proto_field(2, put)) for put in puts]
    if call == CONDITIONAL_PUT:
        result_greater, version_zero = bytes([1 << 3, 1]), bytes([4 << 3, 0])
        key_exists = result_greater + proto_field(3, key_name(0).encode()) + version_zero
        return "Txn", proto_field(1, key_exists) + on_success[0]
    return call, {"Put": puts[0], "Range": keys[0], "Txn": b"".join(on_success)}[call]


def proto_field(number: int, data: bytes) -> bytes:
    """One length-delimited field of a protocol buffer."""
    size = bytearray()
    length = len(data)
    while length > 0x7F:
        size.append(length & 0x7F | 0x80)
        length >>= 7
    size.append(length)
    return bytes([number << 3 | 2]) + bytes(size) + data


@dataclass
class Gap:
    """What happened to an open loop around an action."""

    gap_ms: float
    """The longest time without an answer that overlaps what came after the action."""
    failed: int
    """Requests that were answered with something else, or whose connection broke."""
    hung: int
    """Requests that took longer than a second."""
    sent: int
    acknowledged: list[float] = field(default_factory=list, repr=False)
    in_time: int = 0
    """Requests that succeeded within a second."""

    @property
    def lost(self) -> int:
        """Requests that failed or got no answer within a second. A request that failed late counts once."""
        return self.sent - self.in_time


def longest_gap_ms(acknowledged: Sequence[float], acted_at: float, end: float) -> float:
    """Return the longest time without an answer that overlaps what came after the action."""
    times = sorted(at for at in acknowledged if at <= end)
    before = [at for at in times if at <= acted_at]
    points = [before[-1] if before else acted_at, *[at for at in times if at > acted_at], end]
    return 1000 * max(later - earlier for earlier, later in pairwise(points))


def key_name(number: int) -> str:
    """Return a key as put.lua names it."""
    return "key" + f"{number:08}"[::-1]  # reversed, so that a prefix such as key3 has a tenth of the keys


def put_request(api: str, key: str = "probe", value_bytes: int = 256) -> bytes:
    """Return a whole put through an API of `System.api`."""
    value = "v" * value_bytes
    if api == "etcd":
        body = json.dumps(
            {"key": base64.b64encode(key.encode()).decode(), "value": base64.b64encode(value.encode()).decode()}
        )
        line = "POST /v3/kv/put HTTP/1.1"
    else:
        body, line = value, f"PUT /v1/kv/{key}?forward=redirect HTTP/1.1"
    head = f"{line}\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
    return (head + body).encode()


class Writer(Protocol):
    """What is needed of a stream's writer."""

    def write(self, data: bytes) -> None: ...

    @property
    def transport(self) -> asyncio.WriteTransport: ...


async def ask(reader: asyncio.StreamReader, writer: Writer, request: bytes) -> tuple[int, int | None]:
    """Return the status of the answer, and the port of the node that it names."""
    writer.write(request)
    head = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").lower()
    length = re.search(r"content-length: (\d+)", head)
    if length:
        await reader.readexactly(int(length[1]))
    elif "transfer-encoding: chunked" in head:
        await reader.readuntil(b"0\r\n\r\n")
    location = re.search(r"location: https?://[^:]*:(\d+)", head)
    return int(head.split()[1]), int(location[1]) if location else None


class SteadyWriter:
    """As a context: puts to random keys at a fixed rate, over 16 connections to the leader.

    A put's time counts from when it was due, so a stall counts for every put that it delays. A put
    that fails is counted in `failures`, and repeated.
    """

    CONNECTIONS = 16
    GIVES_UP_S = 300

    def __init__(self, system: System, per_s: float, keys: int, value_bytes: int) -> None:
        self._system, self._per_s, self._keys, self._value_bytes = system, per_s, keys, value_bytes
        self._took_s: list[float] = []
        self.failures = 0
        self._sent = 0
        self._until = float("inf")
        self._thread = ThreadPoolExecutor(1)

    def __enter__(self) -> Self:
        self._port = self._port_of_leader()
        self._begun = time.perf_counter()
        self._running = self._thread.submit(asyncio.run, self._write())
        return self

    def __exit__(self, *_: object) -> None:
        self._until = time.perf_counter()
        self._thread.shutdown()
        self._running.result()

    @property
    def p99_ms(self) -> float:
        return 1000 * sorted(self._took_s)[len(self._took_s) * 99 // 100]

    def _next_due(self) -> float:
        return self._begun + self._sent / self._per_s

    def _port_of_leader(self) -> int:
        return int(self._system.urls[self._system.leader()].rpartition(":")[2])

    async def _write(self) -> None:
        await asyncio.gather(*(self._connection() for _ in range(self.CONNECTIONS)))

    async def _connection(self) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", self._port, ssl=self._system.context)
        while (due := self._next_due()) < self._until:
            self._sent += 1
            await asyncio.sleep(due - time.perf_counter())
            request = put_request(self._system.api, key_name(random.randrange(self._keys)), self._value_bytes)
            while not await self._is_accepted(reader, writer, request):
                self.failures += 1
                if time.perf_counter() > due + self.GIVES_UP_S:
                    raise BenchError(f"{self._system.name} has refused a put for {self.GIVES_UP_S} s")
                writer.transport.abort()
                port = await asyncio.to_thread(self._port_of_leader)
                reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=self._system.context)
            self._took_s.append(time.perf_counter() - due)
        writer.transport.abort()  # with TLS, `close` awaits the node's answer, and the loop may end first

    async def _is_accepted(self, reader: asyncio.StreamReader, writer: Writer, request: bytes) -> bool:
        try:
            async with asyncio.timeout(self.GIVES_UP_S):
                return (await ask(reader, writer, request))[0] == 200
        except OSError, EOFError:
            return False


class SaturatingWriter(SteadyWriter):
    """Sends the next put on a connection as soon as the last one is answered."""

    def __init__(self, system: System, keys: int, value_bytes: int) -> None:
        super().__init__(system, float("inf"), keys, value_bytes)

    def _next_due(self) -> float:
        return time.perf_counter()


def open_loop(
    system: System, action: Callable[[], None], *, seconds: float, every_s: float = 0.004, alive: list[int]
) -> Gap:
    """Send a put every `every_s` to the nodes `alive` in turn, whatever became of the earlier ones;
    act after 0.5 s.

    Redirects are followed. A refused put is sent again at once to the next node by a new request of
    the loop, not by the generator: what is counted is what a client without cleverness sees.
    Connections are opened afresh where one broke.
    """
    probe = _Probe(system, alive)
    return asyncio.run(probe.run(action, seconds, every_s))


class _Probe:
    def __init__(self, system: System, alive: list[int]) -> None:
        self._hosts = [system.urls[number].removeprefix("http://").partition(":") for number in alive]
        self._request = put_request(system.api)
        self._idle: dict[int, list[tuple[asyncio.StreamReader, asyncio.StreamWriter]]] = {n: [] for n in range(len(alive))}
        self._ports = {int(port): position for position, (_, _, port) in enumerate(self._hosts)}
        self.gap = Gap(0.0, 0, 0, 0)

    async def run(self, action: Callable[[], None], seconds: float, every_s: float) -> Gap:
        tasks: set[asyncio.Task[None]] = set()
        start = time.perf_counter()
        acted_at: float | None = None
        acting: threading.Thread | None = None
        number = 0
        while time.perf_counter() - start < seconds:
            if acting is None and time.perf_counter() - start >= 0.5:
                acted_at = time.perf_counter()
                acting = threading.Thread(target=action)
                acting.start()
            task = asyncio.create_task(self._one(number % len(self._hosts)))
            tasks.add(task)
            task.add_done_callback(tasks.discard)
            number += 1
            await asyncio.sleep(max(0.0, start + number * every_s - time.perf_counter()))
        end = time.perf_counter()
        if tasks:  # what was sent last has a second like the others
            await asyncio.wait(tasks, timeout=HANGS_S)
        for task in list(tasks):
            task.cancel()
        self.gap.hung += len(tasks)
        self.gap.sent = number
        if acting is not None:
            await asyncio.to_thread(acting.join)
        assert acted_at is not None
        self.gap.gap_ms = longest_gap_ms(self.gap.acknowledged, acted_at, end)
        for connections in self._idle.values():
            for _, writer in connections:
                writer.close()
        return self.gap

    async def _one(self, position: int) -> None:
        begun = time.perf_counter()
        try:
            status, location = await self._ask(position)
            for _ in range(REDIRECTS_MAX):
                if status != 307 or location not in self._ports:
                    break
                status, location = await self._ask(self._ports[location])
            if status == 200:
                self.gap.acknowledged.append(time.perf_counter())
                self.gap.in_time += time.perf_counter() - begun <= HANGS_S
            else:
                self.gap.failed += 1
        except OSError, EOFError, ValueError:
            self.gap.failed += 1
        if time.perf_counter() - begun > HANGS_S:
            self.gap.hung += 1

    async def _ask(self, position: int) -> tuple[int, int | None]:
        if self._idle[position]:
            reader, writer = self._idle[position].pop()
        else:
            host, _, port = self._hosts[position]
            reader, writer = await asyncio.open_connection(host, int(port))
        try:
            answer = await ask(reader, writer, self._request)
        except BaseException:
            writer.close()
            raise
        self._idle[position].append((reader, writer))
        return answer
