"""Clients of different make write and read through the real endpoint."""

from __future__ import annotations

import asyncio
import hashlib
import http.client
import json
import re
import shlex
import shutil
import urllib.request
from pathlib import Path

import httpx
import msgspec
import pytest

from raft_engine.management.protocol.access import Role, Security, Token
from raft_engine.types.ids import NodeId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.metrics import ServerState
from raft_engine.types.outcomes import RefusalCode
from tests.management.fakes import MEMBERSHIP, FakeNode, refused
from tests.management.recorded import RECORDED
from tests.samples import comparing

pytestmark = pytest.mark.slow

HERE = Path(__file__).parent
TIMEOUT_S = 240
"""A JVM that starts on a busy machine."""
NODE = """
const key = process.argv[1] + "/v1/kv/node-";
const stream = new ReadableStream({ start(c) { c.enqueue(Buffer.from("hel")); c.enqueue(Buffer.from("lo")); c.close(); } });
const say = async (path, options) => { const reply = await fetch(key + path, options); console.log(reply.status); return reply; };
await say("declared", { method: "PUT", body: "hello" });
await say("chunked", { method: "PUT", body: stream, duplex: "half" });
await say("large", { method: "PUT", body: Buffer.alloc(700000) });
await say("empty", { method: "PUT" });
console.log(await (await fetch(key + "declared")).text());
"""


async def run(*command: str, stdin: bytes = b"") -> str:
    """Return what a program prints; skip if it is not on this machine."""
    if shutil.which(command[0]) is None:
        pytest.skip(f"{command[0]} is not installed")
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, stderr=pipe)
    try:
        async with asyncio.timeout(TIMEOUT_S):
            out, err = await process.communicate(stdin)
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    assert process.returncode == 0, err.decode()
    return out.decode()


def values(endpoint, client: str) -> dict[str, bytes]:
    found, _ = endpoint.node.store.scan(client.encode(), b"", 100)
    return {key.decode().removeprefix(f"{client}-"): value for key, value, _ in found}


WRITTEN = {"declared": b"hello", "chunked": b"hello", "large": bytes(700_000), "empty": b""}


@pytest.mark.parametrize("packets", RECORDED.values(), ids=RECORDED.keys())
async def test_recorded_requests_store_their_value(endpoint, packets):
    get = b"GET /v1/kv/k HTTP/1.1\r\nHost: localhost\r\n\r\n"
    for pieces in (packets, [b"".join(packets)]):
        replies = await endpoint.talk([*pieces, get, *pieces, get], ["PUT", "GET"] * 2)
        assert [(reply.status, reply.body) for reply in replies[1::2]] == [(200, b"hello")] * 2


@pytest.mark.full
async def test_java(endpoint):
    if shutil.which("javac") is None:
        pytest.skip("no JDK is installed")
    out = await run("java", "-XX:TieredStopAtLevel=1", str(HERE / "HttpClients.java"), endpoint.url)
    assert out.split() == ["200"] * 5 + ["hello"]
    assert values(endpoint, "java") == {**WRITTEN, "expecting": b"hello"}


async def test_node(endpoint):
    assert (await run("node", "--input-type=module", "--eval", NODE, endpoint.url)).split() == ["200"] * 4 + ["hello"]
    assert values(endpoint, "node") == WRITTEN


async def test_the_samples_of_the_page_for_clients(endpoint):
    async def follow(section):
        for sample in [*section.left]:
            command = re.sub(r"http://127\.0\.0\.1:\d+", endpoint.url, sample.command)
            section.compare(sample.command, await run(*shlex.split(command)))

    with comparing("clients.md", "Writing") as section:
        await follow(section)
    with comparing("clients.md", "Reading") as section:
        await follow(section)


async def test_curl(endpoint, tmp_path):
    file = tmp_path / "value"
    file.write_bytes(b"hello")
    (tmp_path / "large").write_bytes(bytes(700_000))
    key = endpoint.url + "/v1/kv/curl-"
    for name, options in {
        "declared": ["-X", "PUT", "--data-binary", "hello"],
        "upgrade": ["--http2", "-X", "PUT", "--data-binary", "hello"],
        "file": ["-T", str(file)],
        "chunked": ["-T", "-"],
        "old": ["--http1.0", "-T", str(file)],
        "large": ["-T", str(tmp_path / "large")],
        "empty": ["-X", "PUT", "--data-binary", ""],
    }.items():
        assert '"revision"' in await run("curl", "-sS", "--fail", *options, key + name, stdin=b"hello"), name
    assert values(endpoint, "curl") == {**WRITTEN, "upgrade": b"hello", "file": b"hello", "old": b"hello"}
    reply = await run("curl", "-sS", "-C", "2", "-T", str(file), key + "file")
    assert "Content-Range" in reply
    assert values(endpoint, "curl")["file"] == b"hello", "a resumed upload replaces nothing"
    reply = await run("curl", "-sS", "-X", "PUT", "-F", f"f=@{file}", key + "file")
    assert "curl -T FILE" in reply
    assert values(endpoint, "curl")["file"] == b"hello", "a form is no value"


async def test_httpx(endpoint):
    async def stream():
        yield b"hel"
        yield b"lo"

    async with httpx.AsyncClient(base_url=endpoint.url + "/v1/kv/", timeout=TIMEOUT_S) as client:
        for name, content in {"declared": b"hello", "chunked": stream(), "large": bytes(700_000), "empty": b""}.items():
            assert (await client.put(f"httpx-{name}", content=content)).status_code == 200
        assert (await client.get("httpx-declared")).text == "hello"
        assert (await client.put("httpx-declared", files={"f": b"hello"})).status_code == 400
    assert values(endpoint, "httpx") == WRITTEN


async def test_the_standard_library_of_python(endpoint):
    def write() -> None:
        connection = http.client.HTTPConnection("127.0.0.1", endpoint.port, timeout=TIMEOUT_S)
        for name, body in {
            "declared": b"hello",
            "chunked": iter([b"hel", b"lo"]),
            "large": bytes(700_000),
            "empty": b"",
        }.items():
            connection.request("PUT", f"/v1/kv/python-{name}", body, encode_chunked=True)
            assert connection.getresponse().read()
        connection.close()
        with urllib.request.urlopen(f"{endpoint.url}/v1/kv/python-declared", timeout=TIMEOUT_S) as reply:
            assert reply.read() == b"hello"

    await asyncio.to_thread(write)
    assert values(endpoint, "python") == WRITTEN


async def test_a_redirect_with_a_token(endpoint, serve):
    """curl leaves the token behind on the way to another port; the reply says what helps."""
    leader = FakeNode()
    port = (await serve(leader)).port
    follower = endpoint.node
    secret = Token(Role.ADMIN, "me", hashlib.sha256(b"sesame").digest())
    follower.security = leader.security = Security(frozenset(), (secret,))
    where = {**MEMBERSHIP.membership.nodes, NodeId(1): NodeAddress("127.0.0.1:1", f"http://127.0.0.1:{port}")}
    membership = msgspec.structs.replace(MEMBERSHIP.membership, nodes=where)
    follower.raft.change(membership=msgspec.structs.replace(MEMBERSHIP, membership=membership), state=ServerState.FOLLOWER)
    follower.raft.write_answer = refused(RefusalCode.NOT_LEADER, leader=NodeId(1))
    put = ["curl", "-sS", "-H", "Authorization: Bearer sesame", "-X", "PUT", "--data-binary", "hello"]
    url = f"{endpoint.url}/v1/kv/k?forward=redirect"
    assert "curl --location-trusted" in json.loads(await run(*put, "--location", url))["hint"]
    assert leader.store.get(b"k") is None
    await run(*put, "--fail", "--location-trusted", url)
    assert leader.store.get(b"k") == (b"hello", 13)
