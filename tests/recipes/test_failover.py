"""A client gets past one member that cannot answer: raft_engine/recipes/client/remote.py, endpoints.py, watching.py."""

from __future__ import annotations

import asyncio
import contextlib

import msgspec
import pytest

from raft_engine import AsyncShared, ForwardToLeader, connect, watch
from raft_engine.common.net.awaited_pool import AwaitedPool
from raft_engine.common.net.exchange import NoResponseError, NotSentError
from raft_engine.common.net.pool import Response
from raft_engine.recipes import watching
from raft_engine.types.reply import Reply
from tests.recipes.virtual_time import in_virtual_time, now

URLS = ["http://127.0.0.1:1", "http://127.0.0.1:2"]
SEVEN = Response(200, msgspec.json.encode(Reply(msgspec.msgpack.encode(7))), node="2")


@pytest.fixture(autouse=True)
def patient_calls():
    """Keeps the real time limits, which cost nothing in virtual time."""


@pytest.mark.parametrize("timeout_s", [0.3, 1, 1.5, 10])
@pytest.mark.parametrize("method", ["add", "value"])
@pytest.mark.parametrize("failure", [NoResponseError, NotSentError])
@in_virtual_time
async def test_a_silent_first_member_leaves_time_for_the_next(monkeypatch, failure, method, timeout_s):
    async def request(_pool, url, _target, _headers, _body, connect_s, reply_s):
        if url != URLS[0]:
            return SEVEN
        await asyncio.sleep(connect_s if failure is NotSentError else reply_s)
        raise failure("timed out")

    monkeypatch.setattr(AwaitedPool, "request", request)
    assert 7 == await getattr(connect(AsyncShared, URLS, timeout_s=timeout_s).counter("hits"), method)()


@pytest.mark.parametrize(
    ("outage_s", "outcome"), [(5, contextlib.nullcontext()), (2 * watching.OUTAGE_S, pytest.raises(ForwardToLeader))]
)
@in_virtual_time
async def test_a_watch_with_a_short_timeout_outlasts_an_election_and_reports_an_outage(monkeypatch, outage_s, outcome):
    async def request(*_):
        await asyncio.sleep(0.3)
        return (
            SEVEN
            if now() > outage_s
            else Response(503, b'{"type": "urn:raft-engine:problem:no_leader", "code": "no_leader"}', node="2")
        )

    monkeypatch.setattr(AwaitedPool, "request", request)
    with outcome:
        assert 7 == await anext(watch(connect(AsyncShared, URLS, timeout_s=1).counter("hits").value))


async def test_a_new_query_finds_the_upgraded_member_behind_a_load_balancer(monkeypatch):
    members = [
        SEVEN,
        *[Response(409, b'{"type": "urn:raft-engine:problem:not_yet_supported", "code": "not_yet_supported"}', node="1")]
        * 2,
    ]

    async def request(*_):
        return members[-1]

    monkeypatch.setattr(AwaitedPool, "request", request)
    monkeypatch.setattr(AwaitedPool, "drop_idle", lambda _: members.pop())
    assert 7 == await connect(AsyncShared, URLS[0]).counter("hits").value()


@in_virtual_time
async def test_a_command_on_a_slow_disk_may_use_all_of_a_short_timeout(monkeypatch):
    async def request(_pool, _url, _target, _headers, _body, _connect_s, reply_s):
        await asyncio.sleep(min(commit_s, reply_s))
        if reply_s < commit_s:
            raise NoResponseError("timed out")
        return SEVEN

    monkeypatch.setattr(AwaitedPool, "request", request)
    hits, commit_s = connect(AsyncShared, URLS, timeout_s=1).counter("hits"), 0
    await hits.add()
    commit_s = 0.98
    assert 7 == await hits.add()
