"""Backups over HTTP: one at a time, fetched whole or in parts, released when no longer wanted."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import io

import httpx
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raft_engine.api import backup_stream
from raft_engine.api.backup import PIECE_BYTES
from raft_engine.errors import Refused
from raft_engine.kv.commands import encode_put
from raft_engine.kv.stream import decode_state
from raft_engine.management import kept_backups
from raft_engine.management.protocol.access import Role, Security, Token
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.request_response import Fields
from raft_engine.management.routes.ranges import wanted_range
from raft_engine.storage.backup_format import BackupReader
from raft_engine.types.outcomes import RefusalCode
from tests.management.fakes import refused
from tests.management.wire import until
from tests.properties import examples

pytestmark = pytest.mark.slow

VALUE = bytes(range(256)) * 4000


@pytest.fixture
def http(http, node):
    node.raft.apply(encode_put(b"k", VALUE))
    return http


async def test_it_is_fetched_whole_and_in_parts(http):
    made = (await http.post("/v1/backup")).json()
    assert (made["observed"], made["current"], made["taken_at"]) == (True, True, "2026-12-18T14:00:07.123Z")
    path = f"/v1/backup/{made['id']}"
    whole = await http.get(path)
    data = whole.content
    assert whole.status_code == 200
    assert len(data) == made["size_bytes"] > 2 * PIECE_BYTES
    assert hashlib.sha256(data).hexdigest() == made["sha256"] == whole.headers["etag"].strip('"')
    assert whole.headers["content-disposition"] == 'attachment; filename="demo_1-20261218T140007Z-13.raftbackup"'
    backup = BackupReader(io.BytesIO(data).read, "file")
    assert decode_state(backup.chunks(), backup.snapshot.last_log_id).items == {b"k": (VALUE, 13)}

    size, etag = len(data), whole.headers["etag"]
    for asked, part in [
        ("bytes=0-0", range(1)),
        ("bytes=100-", range(100, size)),
        (f"bytes={PIECE_BYTES - 1}-{PIECE_BYTES + 9}", range(PIECE_BYTES - 1, PIECE_BYTES + 10)),
        ("bytes=-50", range(size - 50, size)),
        (f"bytes=-{10 * size}", range(size)),
        (f"bytes=5-{10 * size}", range(5, size)),
    ]:
        reply = await http.get(path, headers={"Range": asked, "If-Range": etag})
        assert (reply.status_code, reply.content) == (206, data[part.start : part.stop])
        assert reply.headers["content-range"] == f"bytes {part.start}-{part.stop - 1}/{size}"


@pytest.mark.parametrize(
    "headers",
    [
        {"Range": "bytes=5-3"},
        {"Range": "bytes=0-1,5-6"},
        {"Range": "lines=1-2"},
        {"Range": "bytes=x"},
        {"Range": "bytes=5-", "If-Range": '"another"'},
        {"Range": "bytes=5-", "If-Range": "Fri, 18 Dec 2026 14:00:07 GMT"},
        {},
    ],
    ids=str,
)
async def test_what_is_no_range_of_this_backup_gets_all_of_it(http, headers):
    made = (await http.post("/v1/backup")).json()
    reply = await http.get(f"/v1/backup/{made['id']}", headers=headers)
    assert (reply.status_code, len(reply.content)) == (200, made["size_bytes"])
    assert "content-range" not in reply.headers


@given(st.integers(1, 50), st.none() | st.integers(0, 60), st.none() | st.integers(0, 60))
@settings(max_examples=examples(150))
def test_a_range_is_the_part_that_it_names(size, first, last):
    """Offsets as in RFC 9110 14.1.2, against a list of all of them."""
    fields = Fields(range=b"bytes=%b-%b" % tuple(b"" if end is None else b"%d" % end for end in (first, last)))
    everything = list(range(size))
    if first is None:
        named = None if last is None else everything[-last:] if last else []
    else:
        named = (
            None
            if last is not None and last < first
            else everything[first:]
            if last is None
            else everything[first : last + 1]
        )
    try:
        found = wanted_range(fields, size, b"tag")
        answer = None if found is None else list(found)
    except ProblemError as problem:
        answer = problem.status
    assert answer == (416 if named == [] else named)


@given(st.binary(max_size=30))
def test_any_bytes_are_a_range_or_none(data):
    with contextlib.suppress(ProblemError):
        found = wanted_range(Fields(range=data), 10, b"tag")
        assert found is None or 0 <= found.start < found.stop <= 10


async def test_conditions_hold_for_it(http):
    made = (await http.post("/v1/backup")).json()
    path, tag = f"/v1/backup/{made['id']}", f'"{made["sha256"]}"'
    beyond = await http.get(path, headers={"Range": f"bytes={made['size_bytes']}-"})
    assert (beyond.status_code, beyond.json()["code"]) == (416, "range_not_satisfiable")
    assert beyond.headers["content-range"] == f"bytes */{made['size_bytes']}"
    assert (await http.get(path, headers={"If-None-Match": tag})).status_code == 304
    assert (await http.get(path, headers={"If-Match": '"another"'})).status_code == 412
    head = await http.head(path, headers={"Range": "bytes=5-9"})
    assert (head.status_code, head.headers["content-length"]) == (200, str(made["size_bytes"]))
    assert (await http.get(path, headers={"If-Match": tag, "Range": "bytes=5-9"})).status_code == 206


async def test_one_that_takes_long_is_found_by_its_id(http, endpoint):
    trigger = endpoint.node.raft.trigger
    trigger.gate = asyncio.Event()
    made = await http.post("/v1/backup?wait=0")
    assert (made.status_code, made.json()["observed"], made.json()["sha256"]) == (202, False, None)
    path = f"/v1/backup/{made.json()['id']}"
    assert (await http.get(f"{path}?wait=0")).json()["code"] == "timed_out"
    second = await http.post("/v1/backup")
    assert (second.status_code, second.json()["code"]) == (409, "busy")
    fetching = asyncio.create_task(http.get(f"{path}?wait=1m"))
    trigger.gate.set()
    assert (await fetching).status_code == 200


async def test_the_event_loop_sends_little_of_it_in_one_turn(http, endpoint):
    """So writes go on beside a download."""
    kept = endpoint.server.app.context.backups.find((await http.post("/v1/backup")).json()["id"])
    loop, sent = asyncio.get_running_loop(), [0]

    def turn():
        sent.append(0)
        turns[0] = loop.call_soon(turn)

    turns = [loop.call_soon(turn)]
    async for piece in kept.read(range((await kept.ready(60)).size_bytes)):
        sent[-1] += len(piece)
    turns[0].cancel()
    assert sum(sent) > len(VALUE)
    assert max(sent) == PIECE_BYTES


async def test_the_reason_of_a_failed_backup_is_in_the_reply(http, endpoint):
    endpoint.node.raft.trigger.outcome = Refused(refused(RefusalCode.NO_QUORUM, "two of three are silent"))
    assert (await http.post("/v1/backup")).json()["code"] == "no_quorum"
    endpoint.node.raft.trigger.gate = asyncio.Event()
    made = await http.post("/v1/backup?wait=0")
    assert made.status_code == 202, "the one before has failed, so it is in nobody's way"
    endpoint.node.raft.trigger.gate.set()
    reply = await http.get(f"/v1/backup/{made.json()['id']}")
    assert (reply.status_code, reply.json()["code"]) == (503, "no_quorum")


async def test_the_next_one_waits_until_the_last_is_read(http, monkeypatch):
    first = (await http.post("/v1/backup")).json()
    busy = await http.post("/v1/backup", json={"stale": True})
    assert (busy.status_code, busy.json()["code"], busy.headers["retry-after"]) == (409, "busy", "5")
    monkeypatch.setattr(kept_backups, "RESUMED_WITHIN_S", 0.0)
    second = (await http.post("/v1/backup", json={"stale": True})).json()
    assert not second["current"]
    assert (await http.get(f"/v1/backup/{first['id']}")).json()["code"] == "backup_not_found"
    dropped = await http.delete(f"/v1/backup/{second['id']}")
    assert (dropped.status_code, dropped.json()["changed"]) == (200, True)
    assert not (await http.delete(f"/v1/backup/{second['id']}")).json()["changed"]
    assert (await http.get(f"/v1/backup/{second['id']}")).status_code == 404


async def test_it_is_dropped_when_it_was_not_requested_for_a_long_time(http, endpoint, monkeypatch):
    monkeypatch.setattr(kept_backups, "KEPT_S", 0.0)
    made = (await http.post("/v1/backup")).json()
    await until(lambda: endpoint.server.app.context.backups._kept is None)
    assert (await http.get(f"/v1/backup/{made['id']}")).status_code == 404


async def test_a_reader_whose_backup_is_let_go_gets_no_whole_reply(http, endpoint):
    for number in range(30):  # more than sockets buffer
        endpoint.node.raft.apply(encode_put(b"k%d" % number, VALUE))
    made = (await http.post("/v1/backup?wait=2m")).json()

    async def read_slowly() -> None:
        async with http.stream("GET", f"/v1/backup/{made['id']}") as reply:
            assert reply.headers["content-length"] == str(made["size_bytes"])
            await http.delete(f"/v1/backup/{made['id']}")
            async for _ in reply.aiter_raw():
                pass

    with pytest.raises(httpx.RemoteProtocolError, match="without sending complete message body"):
        await read_slowly()


async def test_a_stream_comes_in_parts_and_its_checksum_with_the_last(http, endpoint, monkeypatch):
    monkeypatch.setattr(backup_stream, "AHEAD_BYTES", len(VALUE))
    monkeypatch.setattr(backup_stream, "BEHIND_BYTES", len(VALUE))
    for number in range(5):
        endpoint.node.raft.apply(encode_put(b"k%d" % number, VALUE))
    made = (await http.post("/v1/backup-stream")).json()
    assert (made["observed"], made["size_bytes"], made["sha256"]) == (True, None, None)
    path, data, parts = f"/v1/backup/{made['id']}", b"", []
    while not parts or not parts[-1].headers["content-range"].endswith(f"/{len(data)}"):
        parts.append(await http.get(path, headers={"Range": f"bytes={len(data)}-{len(data) + 499_999}"}))
        data += parts[-1].content
    assert parts[0].headers["content-range"] == "bytes 0-499999/*"
    assert int(parts[0].headers["x-raft-estimated-size"]) == pytest.approx(len(data), rel=0.01)
    assert parts[-1].headers["etag"] == f'"{hashlib.sha256(data).hexdigest()}"'
    assert (await http.get(path, headers={"Range": "bytes=-9"})).content == data[-9:]
    assert (await http.get(path)).json()["code"] == "backup_not_found"


async def test_a_stream_is_fetched_whole(http):
    made = (await http.post("/v1/backup-stream")).json()
    reader = BackupReader(io.BytesIO((await http.get(f"/v1/backup/{made['id']}")).content).read, "it")
    assert decode_state(reader.chunks(), reader.snapshot.last_log_id).items[b"k"][0] == VALUE


async def test_only_an_operator_gets_one(http, endpoint):
    tokens = tuple(Token(role, "t", hashlib.sha256(str(role).encode()).digest()) for role in (Role.READ, Role.OPERATE))
    endpoint.node.security = Security(frozenset({"127.0.0.1"}), tokens)
    made = await http.post("/v1/backup", headers={"Authorization": f"Bearer {Role.OPERATE}"})
    assert made.status_code == 200
    for method, path in [("POST", "/v1/backup"), ("GET", f"/v1/backup/{made.json()['id']}")]:
        refusal = await http.request(method, path, headers={"Authorization": f"Bearer {Role.READ}"})
        assert refusal.status_code == 403


async def test_metrics_say_when_the_last_one_was_recorded(http, endpoint):
    assert "raft_backup_timestamp_seconds" not in (await http.get("/metrics")).text
    record = (
        b'{"taken_at":"2026-12-18T14:00:07Z","last_log_id":{"term":5,"node_id":3,"index":18204},'
        b'"size_bytes":100,"sha256":"5a","host":"h","path":"/backup/x"}'
    )
    endpoint.node.raft.apply(encode_put(b"raftctl/backup", record))
    assert "\nraft_backup_timestamp_seconds 1797602407\n" in (await http.get("/metrics")).text
    of_old_cluster = record[:-1] + b',"cluster_id":"of a cluster that this one replaced"}'
    for useless in (b"something else", of_old_cluster):
        endpoint.node.raft.apply(encode_put(b"raftctl/backup", useless))
        assert "raft_backup_timestamp_seconds" not in (await http.get("/metrics")).text
