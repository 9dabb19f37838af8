"""A member does no needless work for a call."""

from __future__ import annotations

import asyncio
import base64
from unittest.mock import Mock

import httpx
import pytest

from raft_engine import AsyncShared, Shared, connect, sync
from raft_engine.errors import Stopped
from raft_engine.management.http.parser import ParsingConnection
from raft_engine.recipes.calling.codec import Request
from raft_engine.recipes.definition.program import Program
from raft_engine.service.local_results import LocalResults
from tests.polling import until
from tests.service.services import Services

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("steady_clock")]


@pytest.fixture
async def raft(started):
    raft = await (await started(1, AsyncShared(), insecure_allow_anyone=True)).leader()
    await until(lambda: raft.state_machine.raft_state.is_recorded)
    for _ in range(2):
        await raft.state_machine.counter("a").add(1)
    return raft


@pytest.mark.parametrize(("owner", "name"), [(LocalResults, "begin"), (Program, "missing_in")])
async def test_a_leader_neither_prepares_to_forward_nor_compares_programs_again(raft, monkeypatch, owner, name):
    monkeypatch.setattr(owner, name, Mock(side_effect=AssertionError))
    assert await raft.state_machine.counter("a").add(1) == 3


async def test_the_requests_of_connect_take_the_fast_path(started, monkeypatch):
    services = await started(1, AsyncShared)
    monkeypatch.setattr(ParsingConnection, "_feed", parse := Mock(side_effect=AssertionError))
    counter = connect(AsyncShared, services.url(1, ""), timeout_s=60).counter("a")
    await asyncio.gather(*(counter.add(1) for _ in range(4)))
    assert await counter.value() == 4
    blocking = sync.connect(Shared, services.url(1, ""), timeout_s=60).counter("a")
    assert await asyncio.to_thread(blocking.add, 1) == 5
    parse.assert_not_called()


async def test_a_leader_checks_a_write_once(started):
    raft = await (await started(1)).leader()
    raft._check = Mock()
    await raft.client_write(b"1", forward=True)
    raft._check.assert_called_once()


async def test_a_leader_announces_the_commit_of_its_last_call(tmp_path):
    services = Services(tmp_path, 2)
    try:
        leader = await services.start_without_ticks()
        await leader.client_write(b"1", forward=True)
        async with asyncio.timeout(45):  # ends before the first tick, which would announce the commit too
            await until(lambda: services.rafts[2].state_machine.value == 1)
    finally:
        await services.stop()


async def alone_and_together(raft, queries):
    """Check that a batch answers each query as if it came alone. Return the statuses, and the batch's reads."""
    calls = [{"data": base64.b64encode(data).decode()} for data in queries]
    async with httpx.AsyncClient(transport=httpx.ASGITransport(raft.management_app), base_url="http://127.0.0.1") as http:
        alone = [await http.post("/v1/queries?wait=99s", json=call) for call in calls]
        raft.read = Mock(wraps=raft.read)
        together = (await http.post("/v1/queries/batch?wait=99s", json={"calls": calls})).json()["replies"]
    assert together == [{"status": one.status_code, "result" if one.is_success else "problem": one.json()} for one in alone]
    return [one.status_code for one in alone], [read.kwargs for read in raft.read.call_args_list].count({"timeout_s": 99})


def counter_query(**arguments):
    return Request(Shared().raft_codec, Shared._counter_value, arguments).data


VALUES = [counter_query(name=name) for name in "ab"]


async def test_a_batch_of_short_queries_is_one_read(raft):
    assert await alone_and_together(raft, VALUES) == ([200, 200], 1)


@pytest.mark.parametrize("invalid", [b"?", counter_query()])
async def test_an_invalid_query_of_a_batch_fails_alone(raft, invalid):
    statuses, _ = await alone_and_together(raft, [invalid, *VALUES])
    assert [status == 200 for status in statuses] == [False, True, True]


async def test_a_refused_read_fails_each_query_and_is_not_repeated(raft, monkeypatch):
    monkeypatch.setattr(raft.forwarder, "until_readable", Mock(side_effect=Stopped("stopped")))
    assert await alone_and_together(raft, VALUES) == ([503, 503], 1)
