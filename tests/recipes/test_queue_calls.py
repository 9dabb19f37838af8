"""The arguments and waits of a queue's calls, by a clock that only the test moves: raft_engine/recipes/queues.py."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from raft_engine.api.call_style import BLOCKING
from raft_engine.recipes import Shared, command, queues
from raft_engine.recipes.calling import waiting
from raft_engine.testing.memory_cluster import Clock, MemoryCluster


class Pipeline(Shared):
    @command
    def take_job(self, wait_s: float) -> str | None:
        return self.queue("jobs").take(wait_s=wait_s)


@pytest.fixture
def cluster():
    return MemoryCluster({1: Pipeline}, Clock(0))


@pytest.fixture
def shared(cluster, monkeypatch):
    """Return a client whose pauses move the cluster's clock and take no time."""

    async def sleep(seconds):
        cluster.clock.advance(seconds)

    shared = cluster.client(Pipeline)
    client = shared.raft_client
    client.style = SimpleNamespace(sleep=sleep, run=BLOCKING.run, result=BLOCKING.result, signal=BLOCKING.signal)
    for module in (queues, waiting):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=client.lease_time))
    return shared


@pytest.fixture
def jobs(shared):
    jobs = shared.queue("jobs")
    jobs.put("a")
    return jobs


def test_a_command_takes_items_until_the_queue_is_empty(shared, jobs):
    assert ["a", None] == [shared.take_job(0), shared.take_job(0)]


def test_a_wait_outlasts_a_long_poll_that_ends_without_an_item(shared, monkeypatch):
    jobs, long_poll = shared.queue("jobs"), waiting.Watch.next

    async def end_just_before_a_put(_watch, _deadline):
        monkeypatch.setattr(waiting.Watch, "next", long_poll)
        jobs.put("late")

    monkeypatch.setattr(waiting.Watch, "next", end_just_before_a_put)
    assert "late" == jobs.take(wait_s=600)


def test_a_take_goes_on_waiting_if_another_caller_has_got_the_none(shared, monkeypatch):
    jobs, read, long_poll = shared.queue("jobs"), waiting.Watch.now, waiting.Watch.next
    shared.queue_put("jobs", None)

    async def lose_the_offer(watch):
        offer = await read(watch)
        jobs.take()
        return offer

    async def poll_after_a_put(watch, deadline):
        jobs.put("late")
        return await long_poll(watch, deadline)

    monkeypatch.setattr(waiting.Watch, "now", lose_the_offer)
    monkeypatch.setattr(waiting.Watch, "next", poll_after_a_put)
    assert "late" == jobs.take(wait_s=600)


def test_a_claim_takes_the_next_item_if_another_caller_has_got_the_first(jobs, monkeypatch):
    read = waiting.Watch.now

    async def lose_the_offer(watch):
        offer = await read(watch)
        assert "a" == jobs.take()
        monkeypatch.setattr(waiting.Watch, "now", read_after_a_put)
        return offer

    async def read_after_a_put(watch):
        jobs.put("b")
        return await read(watch)

    monkeypatch.setattr(waiting.Watch, "now", lose_the_offer)
    assert "b" == jobs.claim().item


def test_a_command_cannot_wait_for_an_item(shared):
    with pytest.raises(RuntimeError, match="wait_s"):
        shared.take_job(1)


def test_an_expired_claim_does_not_make_a_waiting_take_write(cluster, jobs, monkeypatch):
    jobs.claim(ttl_s=1)
    cluster.clock.advance(1)
    monkeypatch.setattr(cluster, "write", lambda _: pytest.fail("an entry was written"))
    assert jobs.take(wait_s=0.01) is None


@pytest.mark.parametrize("delay_s", [600, waiting.SECONDS_MAX])
def test_a_released_item_returns_exactly_after_its_delay(cluster, jobs, delay_s):
    jobs.release(jobs.claim().token, delay_s=delay_s)
    cluster.clock.advance(delay_s - 0.25)
    assert jobs.claim() is None
    cluster.clock.advance(0.25)
    assert "a" == jobs.claim().item


@pytest.mark.parametrize("method", ["ack", "renew", "release"])
@pytest.mark.parametrize("token", [0, -1, "7", None])
def test_a_token_must_be_a_positive_number(method, token):
    with pytest.raises(ValueError, match="token"):
        getattr(Shared().queue("jobs"), method)(token)


def test_the_lowest_token_is_accepted(jobs):
    assert jobs.ack(1) is False
