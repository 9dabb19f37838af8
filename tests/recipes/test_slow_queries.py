"""A slow query is not taken for a member that hangs: raft_engine/recipes/calling/slow_queries.py."""

from __future__ import annotations

import asyncio
import socket
import threading
from unittest.mock import AsyncMock

import pytest

from raft_engine import Replicated, connect, query
from raft_engine.api import session
from raft_engine.common.net.awaited_pool import AwaitedPool
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.recipes.calling import slow_queries
from raft_engine.recipes.client import endpoints, remote
from tests.polling import DEADLINE_S, until

pytestmark = pytest.mark.slow


class Reports:
    """A cluster in which the first run of a query lasts until `may_end` is set."""

    def __init__(self):
        self.runs, self.codes, self.may_end = [], [], threading.Event()

    async def start(self, started, count):
        runs, may_end = self.runs, self.may_end

        class Slow(Replicated):
            @query
            def report(self) -> int:
                runs.append(self)
                number = len(runs)
                if number == 1:
                    may_end.wait(DEADLINE_S)
                return number

        services = await started(count, machine=Slow)
        self.kind, self.urls = Slow, [services.url(node, "") for node in services.members]
        for raft in services.rafts.values():  # so that no read waits for entries behind the query
            await until(lambda raft=raft: len(raft.state_machine.raft_state.programs.of_members) == count)

    def ask(self, *first_urls):
        return asyncio.ensure_future(connect(self.kind, [*first_urls, *self.urls], timeout_s=120).report())


@pytest.fixture
def reports(started, monkeypatch, patient_calls):
    reports, exchange = Reports(), AwaitedPool.request

    async def recording(pool, *request):
        response = await exchange(pool, *request)
        reports.codes.append(endpoints._problem(response).code)
        return response

    monkeypatch.setattr(AwaitedPool, "request", recording)
    monkeypatch.setattr(endpoints, "REPLY_S", DEADLINE_S)
    monkeypatch.setattr(slow_queries, "KEPT_S", DEADLINE_S)
    monkeypatch.setattr(session, "ATTEMPT_S", 0.2)
    yield reports
    reports.may_end.set()


async def test_a_query_that_outlasts_its_attempts_runs_once(reports, started):
    await reports.start(started, 2)
    report = reports.ask()
    await until(lambda: reports.codes.count("still_running") >= 3)
    reports.may_end.set()
    assert (1, 1) == (await report, len(reports.runs))


async def test_a_late_thread_does_not_run_a_dropped_query():
    late, runs = [], []

    async def look(function):
        late.append(function)
        await asyncio.Event().wait()

    with pytest.raises(ProblemError, match="not begun"):
        await slow_queries.SlowQueries(AsyncMock(look=look)).reply(b"ticket", lambda: runs.append(1), 0)
    late[0](None)
    assert [] == runs


async def test_an_equal_call_gets_one_run_of_its_own(reports, started):
    await reports.start(started, 1)
    first = reports.ask()
    await until(lambda: "still_running" in reports.codes)
    reports.codes.clear()
    second = reports.ask()
    await until(lambda: reports.codes.count("timed_out") >= 2)
    reports.may_end.set()
    assert (1, 2) == (await first, await second)


async def test_other_queries_leave_a_busy_member(reports, started):
    await reports.start(started, 2)
    first = reports.ask()
    await until(lambda: reports.runs)
    assert 2 == await reports.ask()
    reports.may_end.set()
    assert 1 == await first


async def test_a_query_that_is_stuck_on_one_member_goes_to_another_in_the_end(reports, started, monkeypatch):
    monkeypatch.setattr(remote, "PATIENCE", 0.005)
    await reports.start(started, 2)
    assert 2 == await reports.ask()


async def test_a_silent_member_is_left(reports, started, monkeypatch):
    monkeypatch.setattr(endpoints, "REPLY_S", 0.1)
    await reports.start(started, 1)
    reports.may_end.set()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert await reports.ask(f"http://127.0.0.1:{silent.getsockname()[1]}")
