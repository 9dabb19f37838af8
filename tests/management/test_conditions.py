"""If-Match and If-None-Match, in every form that RFC 9110 gives them."""

from __future__ import annotations

import asyncio
import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raft_engine.kv.commands import encode_put
from raft_engine.management.protocol.conditions import read_preconditions
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.request_response import Fields
from raft_engine.types.outcomes import RefusalCode
from tests.management.fakes import refused

PRESENT = 13
"""The revision at which the fake node's first write puts a key."""


@pytest.fixture
async def present(client):
    assert (await client.put("/v1/kv/k", content=b"old")).json()["revision"] == PRESENT


# (headers, written if the key is at revision 13, written if it is absent)
WRITES = [
    ({"if-match": "*"}, True, False),
    ({"if-match": '"13"'}, True, False),
    ({"if-match": "13"}, True, False),
    ({"if-match": '"12", "13"'}, True, False),
    ({"if-match": '"12",,"13" ,'}, True, False),
    ({"if-match": '"12"'}, False, False),
    ({"if-match": '"12", "14"'}, False, False),
    ({"if-match": 'W/"13"'}, False, False),
    ({"if-match": '"another-one"'}, False, False),
    ({"if-match": "9" * 40}, False, False),
    ({"if-none-match": "*"}, False, True),
    ({"if-none-match": '"13"'}, False, True),
    ({"if-none-match": 'W/"13"'}, False, True),
    ({"if-none-match": '"1", W/"13"'}, False, True),
    ({"if-none-match": '"12"'}, True, True),
    ({"if-match": '"13"', "if-none-match": '"12"'}, True, False),
    ({"if-match": '"13"', "if-none-match": "*"}, False, False),
]


@pytest.mark.parametrize(("headers", "is_written", "_"), WRITES)
@pytest.mark.parametrize("method", ["PUT", "DELETE"])
async def test_a_write_of_a_key_that_is_there(node, client, present, method, headers, is_written, _):
    reply = await client.request(method, "/v1/kv/k", content=b"new", headers=headers)
    assert reply.status_code == (200 if is_written else 412)
    assert (node.store.get(b"k") == (b"old", PRESENT)) is not is_written
    if not is_written:
        assert (reply.json()["revision"], reply.headers["etag"]) == (PRESENT, '"13"')


@pytest.mark.parametrize(("headers", "_", "is_written"), WRITES)
async def test_a_write_of_a_key_that_is_absent(node, client, headers, _, is_written):
    reply = await client.put("/v1/kv/k", content=b"new", headers=headers)
    assert reply.status_code == (200 if is_written else 412)
    assert (node.store.get(b"k") is not None) is is_written


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"if-none-match": '"13"'}, 304),
        ({"if-none-match": 'W/"13"'}, 304),
        ({"if-none-match": '"12", "13"'}, 304),
        ({"if-none-match": "*"}, 304),
        ({"if-none-match": '"12"'}, 200),
        ({"if-match": "*"}, 200),
        ({"if-match": '"13"'}, 200),
        ({"if-match": '"12"'}, 412),
        ({"if-match": 'W/"13"'}, 412),
        ({"if-match": '"12"', "if-none-match": '"13"'}, 412),
    ],
)
@pytest.mark.parametrize("method", ["GET", "HEAD"])
async def test_a_read_of_a_key_that_is_there(client, present, method, headers, status):
    reply = await client.request(method, "/v1/kv/k", headers=headers)
    assert (reply.status_code, reply.headers["etag"]) == (status, '"13"')


@pytest.mark.parametrize("headers", [{"if-match": "*"}, {"if-none-match": "*"}, {"if-match": '"13"'}])
async def test_an_absent_key_is_404_whatever_its_tag_should_be(client, headers):
    assert (await client.get("/v1/kv/k", headers=headers)).status_code == 404


async def test_a_key_that_is_written_meanwhile_is_judged_anew(node, client, present):
    """The local copy is behind: the entry's own condition decides."""
    behind = node.store.get
    node.store.get = lambda key: (b"older", 5)
    assert (await client.put("/v1/kv/k", content=b"new", headers={"if-match": "*"})).status_code == 200
    reply = await client.put("/v1/kv/k", content=b"newer", headers={"if-none-match": '"14", "15"'})
    assert (reply.status_code, reply.json()["revision"]) == (412, 15)
    node.store.get = behind
    assert node.store.get(b"k")[0] == b"new"


async def test_a_key_that_never_stands_still_is_given_up_with_nothing_written(node, client, present, monkeypatch):
    apply, loop = node.raft.apply, asyncio.get_running_loop()
    begun = loop.time()
    monkeypatch.setattr(loop, "time", lambda: begun + node.raft.now.applied.index - PRESENT)  # a second for each entry

    def overtaken(data: bytes):
        apply(encode_put(b"k", b"somebody else's"))
        return apply(data)

    node.raft.apply = overtaken
    reply = await client.put("/v1/kv/k", params={"timeout": "5s"}, content=b"new", headers={"if-match": "*"})
    assert (reply.status_code, reply.json()["code"]) == (503, "overloaded")
    assert node.store.get(b"k")[0] == b"somebody else's"


async def test_a_node_that_does_not_lead_refuses_before_it_judges(node, client, present):
    node.raft.write_answer = refused(RefusalCode.NOT_LEADER)
    for headers in ({"if-match": "*"}, {"if-match": '"1", "2"'}):
        assert (await client.put("/v1/kv/k", content=b"new", headers=headers)).status_code == 421


@pytest.mark.parametrize(
    ("headers", "status"), [({"if-match": '"1"'}, 412), ({"if-none-match": "*"}, 412), ({"if-match": "*"}, 200)]
)
@pytest.mark.parametrize("path", ["/v1/trigger/heartbeat", "/v1/kv"])
async def test_what_has_no_tag_is_not_changed_on_condition_of_one(node, client, path, headers, status):
    body = {"ops": [{"op": "put", "key": "k", "value_base64": ""}]} if path == "/v1/kv" else {}
    reply = await client.post(path, json=body, headers=headers)
    assert reply.status_code == status
    assert bool(node.raft.trigger.calls or node.store.get(b"k")) is (status == 200)


async def test_the_status_has_a_tag_like_any_other(client):
    tag = (await client.get("/v1/status")).headers["etag"]
    assert (await client.get("/v1/status", headers={"if-none-match": f'"x", W/{tag}'})).status_code == 304
    assert (await client.get("/v1/status", headers={"if-none-match": '"x"'})).status_code == 200
    assert (await client.get("/v1/status", headers={"if-match": tag})).status_code == 200
    assert (await client.get("/v1/status", headers={"if-match": '"x"'})).status_code == 412


@given(st.binary(max_size=40))
def test_no_bytes_break_the_reader_of_tags(value):
    with contextlib.suppress(ProblemError):
        wanted = read_preconditions(Fields(if_match=value))
        assert wanted.allow(1) is (wanted.if_match.is_any or b"1" in wanted.if_match.strong)
