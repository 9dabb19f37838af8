"""A client follows the leader: raft_engine/recipes/client/leader_search.py."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import threading
from types import SimpleNamespace

import msgspec
import pytest

from raft_engine import RaftError, connect, query, sync
from raft_engine.api import session
from raft_engine.api.call_style import BLOCKING
from raft_engine.common.net.exchange import NoResponseError
from raft_engine.common.net.pool import BlockingPool, Response
from raft_engine.recipes import Shared
from raft_engine.recipes.client import endpoints, leader_search
from raft_engine.recipes.client.endpoints import Access, Endpoints
from raft_engine.recipes.client.leader_search import DETOURS
from raft_engine.types.reply import Reply
from tests.polling import DEADLINE_S
from tests.service.services import Services


def end_search():
    for thread in threading.enumerate():
        if thread.name == "raft-search":
            thread.join()


def hang(_body):
    raise NoResponseError from TimeoutError()


class Cluster:
    """The URLs "1" to "3" lead to those nodes, unless `faults` has a function for a URL. A call takes a second."""

    def __init__(self):
        self.leader, self.now, self.faults, self.called, self.asked = "3", 0, {}, "", ""
        self.caller = threading.get_ident()
        self.endpoints = Endpoints("123", Access(None, None, None, None, None), BLOCKING)

    def answer(self, node):
        return Response(200, b"{}", node, self.leader)

    async def request(self, url, _target, _headers, body, *_limits):
        if threading.get_ident() == self.caller:
            self.called += url
        else:
            self.asked += url
        return self.faults[url](body) if url in self.faults else self.answer(url)

    def calls(self, count, **options):
        """Return the URLs of all requests for which the caller has waited."""
        self.called = ""
        for _ in range(count):
            with contextlib.suppress(RaftError):
                BLOCKING.run(self.endpoints.post("/v1/commands", {"data": b""}, 1, **options))
            end_search()
            self.now += 1
        return self.called


@pytest.fixture
def cluster(monkeypatch):
    end_search()  # the search of an earlier test would ask this cluster
    made = Cluster()
    monkeypatch.setattr(BlockingPool, "request", made.request)
    monkeypatch.setattr(leader_search, "time", SimpleNamespace(monotonic=lambda: made.now))
    return made


def test_calls_follow_each_leader(cluster):
    for old, cluster.leader in ("13", "32", "21", "13"):
        assert cluster.calls(DETOURS + 20) == old * DETOURS + cluster.leader * 20


def test_a_short_script_does_not_search(cluster):
    assert (cluster.calls(5), cluster.asked) == ("11111", "")


@pytest.mark.parametrize("fault", [hang, lambda _: Response(401, b"", "3", "3"), lambda _: Response(200)])
def test_a_leader_gets_no_call_until_its_url_works(cluster, fault):
    cluster.faults["3"] = fault
    assert cluster.calls(500) == "1" * 500
    assert cluster.asked.count("3") < 15
    cluster.faults.clear()
    assert cluster.calls(130)[-1] == "3"


def test_a_follower_that_hangs_does_not_hide_the_leader(cluster):
    cluster.faults["2"] = hang
    assert cluster.calls(DETOURS + 1) == "1" * DETOURS + "3"


def test_a_leader_without_a_url_is_searched_once(cluster):
    cluster.leader = "4"
    assert (cluster.calls(300), sorted(cluster.asked)) == ("1" * 300, ["2", "3"])


def test_a_load_balancer_is_not_taken_for_the_leader(cluster):
    nodes = itertools.cycle("312")
    cluster.faults["3"] = lambda _: cluster.answer(next(nodes))
    assert cluster.calls(300) == "1" * 300


def test_a_url_at_which_only_calls_hang_is_tried_once(cluster):
    cluster.faults["3"] = lambda body: hang(body) if body else cluster.answer("3")
    assert cluster.calls(500).replace("1", "") == "3"


def test_calls_return_to_the_leader_after_an_error(cluster):
    cluster.calls(DETOURS)
    cluster.faults["3"] = lambda _: Response(502)
    assert cluster.calls(2) == "31"
    cluster.faults.clear()
    assert cluster.calls(DETOURS)[-1] == "3"


def test_calls_leave_a_leader_that_another_member_reports_as_replaced(cluster):
    cluster.calls(DETOURS)
    cluster.leader, cluster.faults["3"] = "2", hang
    assert cluster.calls(1, to_leader=False) + cluster.calls(1) == "11"


def test_only_a_short_poll_after_a_change_goes_to_the_leader(cluster):
    cluster.calls(DETOURS)
    polls = []
    for url in "13":
        cluster.faults[url] = lambda body, url=url: polls.append((url, json.loads(body)["watch_ms"])) or cluster.answer(url)
    for unless in (b"old", b"", b"", b"old", b""):  # the result is always empty
        BLOCKING.run(cluster.endpoints.post("/v1/queries", {"data": b"", "unless": unless, "watch_ms": 5000}, 1, 5))
    assert polls == [("3", 500), ("3", 500), ("1", 5000), ("1", 5000), ("3", 500)]


def test_a_renewal_does_not_wait_for_a_frozen_leader(cluster):
    cluster.calls(DETOURS)
    shared = sync.connect(Shared, "http://127.0.0.1", timeout_s=DEADLINE_S)
    shared.raft_client._process.get().endpoints = cluster.endpoints
    one = msgspec.json.encode(Reply(msgspec.msgpack.encode(1)))
    cluster.faults = {url: lambda _, url=url: cluster.answer(url)._replace(content=one) for url in "13"}
    shared.counter("n").add()
    cluster.leader, cluster.faults["3"], cluster.called = "2", hang, ""
    shared._queue_renew("jobs", 1)
    assert cluster.called == "1"


class Reports(Shared):
    @query
    def report(self) -> int:
        return 1


@pytest.mark.slow
async def test_real_calls_move_to_the_leader_except_for_the_queries_of_the_application(tmp_path, monkeypatch):
    monkeypatch.setattr(session, "ATTEMPT_S", DEADLINE_S)
    monkeypatch.setattr(endpoints, "CONNECT_S", DEADLINE_S)
    services, reply, nodes = Services(tmp_path, 2, Reports), Endpoints._reply, []
    monkeypatch.setattr(Endpoints, "_reply", lambda self, url, got: nodes.append(got.node) or reply(self, url, got))
    await services.start_without_ticks()
    try:
        for node in (1, 2):
            await connect(Reports, services.url(node, ""), timeout_s=120).counter("n").add()
        client = connect(Reports, [services.url(2, ""), services.url(1, "")], timeout_s=120)
        for _ in range(DETOURS):
            await client.counter("n").add()
        await asyncio.to_thread(end_search)
        await client.dict("d").set("k", 1)
        assert (await client.dict("d").get("k"), await client.report()) == (1, 1)
        assert nodes[-3:] == ["1", "1", "2"]
    finally:
        await services.stop()
