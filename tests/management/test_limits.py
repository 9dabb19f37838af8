"""The fast path and the parser have the same limits, however the bytes are cut."""

from __future__ import annotations

import asyncio
import random
import re
import resource
import socket
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

import httpx
import pytest

from raft_engine.management import admission
from raft_engine.management.http import parser
from raft_engine.management.http.server import ManagementServer
from tests.management.piped import DATE, INTERIM, Pipe
from tests.management.program import start_program, wait_until_ready
from tests.management.wire import read_reply, until
from tests.server.node_files import Files
from tests.tokens import hash_token

HOST = b" HTTP/1.1\r\nHost: localhost\r\n"
LAST = b"GET /livez" + HOST + b"Connection: close\r\n\r\n"
CHUNKED = b"PUT /v1/kv/a" + HOST + b"Transfer-Encoding: chunked\r\n\r\n"
APPLIED = re.compile(rb"x-raft-applied: \d+")
"""It may differ, as the fast path has several writes in progress."""
ENDLESS = {
    "header value": (b"GET /v1/kv/a" + HOST + b"User-Agent: ", b"x"),
    "header name": (b"GET /v1/kv/a" + HOST, b"x"),
    "spaces before a value": (b"GET /v1/kv/a" + HOST + b"Accept:", b" "),
    "path": (b"GET /v1/kv/", b"x"),
    "empty lines": (b"", b"\r\n"),
    "trailer": (CHUNKED + b"0\r\nX: ", b"x"),
    "chunk extension": (CHUNKED + b"1;", b"x"),
}


def get(target: bytes, headers: bytes = b"") -> bytes:
    return b"GET /v1/kv/%b%b%b\r\n" % (target, HOST, headers)


def put(target: bytes, value: bytes, headers: bytes = b"") -> bytes:
    return b"PUT /v1/kv/%b%b%bContent-Length: %d\r\n\r\n%b" % (target, HOST, headers, len(value), value)


class Client(Pipe):
    """A connection with a write buffer, which `read` empties."""

    def __init__(self, server: ManagementServer) -> None:
        super().__init__()
        self.unread = self.unread_max = 0
        self.connection = server._server.make_connection()
        self.connection.connection_made(self)

    def write(self, data) -> None:
        super().write(data)
        self.unread += len(data)
        self.unread_max = max(self.unread_max, self.unread)
        if self.unread > 1000 >= self.unread - len(data):
            self.connection.pause_writing()

    def read(self) -> None:
        unread, self.unread = self.unread, 0
        if unread > 1000:
            self.connection.resume_writing()

    def get_write_buffer_size(self) -> int:
        return self.unread

    def abort(self) -> None:
        self.close()

    async def exchange(self, pieces: list[bytes], chance: random.Random) -> bytes:
        """Send the pieces, read now and then, and return the replies when the server closes."""
        for _ in range(100_000):
            if self.is_closed:
                self.connection.connection_lost(None)
                return DATE.sub(b"", self.written).replace(INTERIM, b"")
            if pieces and not self.is_paused:
                self.connection.data_received(pieces.pop(0))
            if chance.random() < 0.3:
                self.read()
            await asyncio.sleep(0)
        raise AssertionError(f"the server stopped after {self.written[-500:]!r}")


def any_request(chance: random.Random) -> bytes:
    key = chance.choice([b"a", b"b", b"a", b"b", b"a%2Fb", b"%zz", b"k" * 1024, b"k" * 1025, b"raftctl/x"])
    queries = [b"?consistency=stale", b"?consistency=lease", b"?", b"&x=1"]
    target = key + b"".join(chance.choices(queries, [4, 4, 1, 1], k=chance.choice([0, 0, 0, 1, 1, 2])))
    usual = [
        b"",
        b"X-Other: 1\r\n",
        b"Range: x\r\n",
        b"Origin: x\r\n",
        b"Host: b\r\n",
        b"X-Raft-Cluster: d\r\n",
    ]
    long = [b"User-Agent: %b\r\n" % (b"u" * size) for size in (8100, 8200, 31_000, 33_000, 50_000)]
    headers = chance.choices([*usual, *long, b"A: b\r\n" * 101], [150, 10, 10, 2, 2, 2, 2, 2, 2, 1, 1, 1])[0]
    if chance.random() < 0.6:
        return get(target, headers) * chance.choice([1, 1, 5])
    return put(target, chance.randbytes(chance.choice([0, 1, 4096, 4097, 65_536, 65_537])), headers)


def cut(data: bytes, chance: random.Random) -> list[bytes]:
    places = sorted(chance.sample(range(1, len(data)), chance.choice([0, 3, 40])))
    return [data[start:end] for start, end in zip([0, *places], [*places, len(data)], strict=True)]


@pytest.mark.slow
async def test_both_paths_answer_the_same_bytes_alike_however_they_are_cut(endpoint, serve):
    servers = endpoint.server, (await serve(fast_path=False)).server
    for seed in range(150):
        chance = random.Random(seed)
        data = b"".join(any_request(chance) for _ in range(chance.randint(1, 12))) + LAST
        fast, parsed = [await Client(server).exchange(cut(data, chance), chance) for server in servers]
        assert re.findall(rb"HTTP/1.1 \d+", fast) == re.findall(rb"HTTP/1.1 \d+", parsed), seed
        assert APPLIED.sub(b"", fast) == APPLIED.sub(b"", parsed), seed


@pytest.mark.parametrize("step", [100, 250_000])
@pytest.mark.parametrize("name", ENDLESS)
async def test_input_without_end_is_refused_as_it_arrives(endpoint, name, step):
    start, filler = ENDLESS[name]
    data = start + filler * max(step, parser.HEADER_BYTES_MAX + 2 * parser.PIECE_BYTES)
    pieces = [data[at : at + step] for at in range(0, len(data), step)]
    assert (await Client(endpoint.server).exchange(pieces, random.Random(1))).startswith(b"HTTP/1.1 431")


@pytest.mark.slow
@pytest.mark.parametrize("request_", [get(b"a"), get(b"a?consistency=stale"), get(b"a", b"Sec-Fetch-Site: none\r\n")])
async def test_replies_are_made_only_as_fast_as_they_are_read(endpoint, request_):
    await endpoint.talk([put(b"a", b"v" * 20_000)], ["PUT"])
    client = Client(endpoint.server)
    replies = await client.exchange([request_ * 300 + LAST], random.Random(1))
    assert replies.count(b"v" * 20_000) == 300
    assert client.unread_max < 21_000


async def test_reads_that_are_confirmed_together_copy_one_large_value(endpoint):
    await endpoint.talk([put(b"a", b"v" * 20_000)], ["PUT"])
    client = Client(endpoint.server)
    client.connection.data_received(get(b"a") * 200)
    await until(lambda: client.written and all(slot.reply is not None for slot in client.connection._slots))
    assert client.unread + sum(len(slot.reply) for slot in client.connection._slots) < 21_000
    client.connection.connection_lost(None)


@pytest.mark.slow
async def test_pipelined_requests_are_parsed_as_they_are_answered(endpoint):
    client = Client(endpoint.server)
    requests = (b"GET /livez" + HOST + b"\r\n") * 2000
    client.connection.data_received(requests)
    while client.written.count(b"alive") < 500:
        assert client.is_paused
        assert len(client.connection.pipeline) < 120
        client.read()
        await asyncio.sleep(0)
    client.close()
    client.connection.connection_lost(None)
    client.connection.pipeline.clear()


async def test_the_client_that_is_stalled_longest_is_disconnected_at_the_limit(endpoint, monkeypatch):
    monkeypatch.setattr(admission, "UNSENT_BYTES_MAX", 600_000)
    await endpoint.talk([put(b"a", b"v" * 20_000)], ["PUT"])
    clients = [Client(endpoint.server) for _ in range(3)]
    for client in clients:
        client.connection.data_received(get(b"a?consistency=stale"))
    assert [client.is_closed for client in clients] == [True, False, False]
    for client in clients:
        client.connection.connection_lost(None)
    assert endpoint.server._server._admission._unsent_bytes == 0


async def test_a_reply_that_waits_behind_an_unread_one_is_counted(endpoint, monkeypatch):
    monkeypatch.setattr(admission, "UNSENT_BYTES_MAX", 600_000)
    await endpoint.talk([put(b"a", b"v" * 200_000)], ["PUT"])
    client = Client(endpoint.server)
    client.connection.data_received(get(b"a", b"Sec-Fetch-Site: none\r\n") * 2)
    await until(lambda: client.is_closed)
    client.connection.connection_lost(None)


@pytest.mark.full
async def test_a_node_under_a_cap_on_memory_withstands_input_past_every_limit(tmp_path):
    files = Files(tmp_path, bootstrap=True)
    (tmp_path / "tokens").write_text(f"write ann {hash_token('t')}\n")
    (tmp_path / "tokens").chmod(0o600)
    files.path(1).write_text(files.path(1).read_text() + '[security]\ntokens = "tokens"\n')
    url, token = files.addresses[1].management, b"Authorization: Bearer t\r\n"
    address = ("127.0.0.1", httpx.URL(url).port)
    with ExitStack() as stack:
        process = stack.enter_context(start_program(files, subprocess.DEVNULL))
        stack.callback(process.kill)
        wait_until_ready(process, url)
        reader, writer = await asyncio.open_connection(*address)
        stack.callback(writer.close)
        writer.write(put(b"a", b"v" * 2**20, token))
        assert (await read_reply(reader)).status == 200
        data_before, peak_before = memory(process, "VmData"), memory(process, "VmHWM")
        resource.prlimit(process.pid, resource.RLIMIT_DATA, (data_before + 150 * 2**20,) * 2)

        for start, filler in ENDLESS.values():
            for headers in (b"", token):
                with socket.create_connection(address, timeout=60) as client:
                    client.sendall(start.replace(HOST, HOST + headers) + filler * 4_000_000)
                    assert client.recv(12) in {b"HTTP/1.1 431", b"HTTP/1.1 401"}
        for unread in (get(b"a", token), get(b"a?consistency=stale", token), get(b"a", token + b"X: 1\r\n"), get(b"a")):
            client = stack.enter_context(socket.create_connection(address, timeout=0.5))
            with suppress(TimeoutError):
                client.sendall(unread * 200_000)

        writer.write(get(b"a", token))
        assert len((await read_reply(reader)).body) == 2**20
        assert memory(process, "VmHWM") - peak_before < 50 * 2**20


def memory(process: subprocess.Popen, name: str) -> int:
    return 1024 * int(re.search(rf"{name}:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())[1])
