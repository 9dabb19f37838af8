"""Waiting for items, and claims: raft_engine/recipes/queues.py."""

from __future__ import annotations

import asyncio

import pytest

from raft_engine import connect
from raft_engine.recipes import Shared, command

pytestmark = pytest.mark.slow


class Orders(Shared):
    @command
    def finish(self, token: int) -> None:
        if self.queue("jobs").ack(token):
            self.counter("done").add()

    @command
    def put_all(self, items: list[int | None]) -> None:
        for item in items:
            self.queue("jobs").put(item)


@pytest.fixture
async def services(started):
    return await started(1, Orders)


@pytest.fixture(params=["member", "client"])
def shared(request, services):
    return services.rafts[1].state_machine if request.param == "member" else connect(Orders, services.url(1, ""))


async def test_each_waiting_caller_gets_one_item(shared):
    jobs = shared.queue("jobs")
    taken = asyncio.gather(*(jobs.take(wait_s=None) for _ in range(5)))
    for number in range(5):
        await jobs.put(number)
    assert [*range(5)] == sorted(await taken)


async def test_a_waiting_take_returns_a_none_that_a_command_has_put(shared):
    await shared.put_all([None, 1, None, None, 2, 3])
    jobs = shared.queue("jobs")
    assert [None, 1, None] == [await jobs.take(wait_s=None) for _ in range(3)]
    assert [None, 2] == [await jobs.take(), await jobs.take()]


async def test_waiting_at_an_empty_queue_writes_nothing(shared, services):
    jobs = shared.queue("jobs")
    assert [None] * 3 == [await jobs.take(wait_s=0.05), await jobs.claim(), await jobs.claim(wait_s=0.05)]
    assert 0 == len(services.rafts[1].state_machine.raft_state.sessions)


async def test_a_claim_ends_once(shared, services):
    jobs = shared.queue("jobs")
    await jobs.put({"order": 7})
    claim = await jobs.claim(ttl_s=600)
    assert ({"order": 7}, 1, 0, 1) == (claim.item, claim.attempt, await jobs.size(), await jobs.claimed())
    assert await jobs.claim() is None
    assert await jobs.renew(claim.token)
    for _ in range(2):
        await shared.finish(claim.token)
    assert [False] * 3 == [await end(claim.token) for end in (jobs.ack, jobs.renew, jobs.release)]
    assert (1, {}) == (await shared.counter("done").value(), services.rafts[1].state_machine.dicts)


async def test_an_expired_or_released_item_is_claimed_again(shared):
    jobs = shared.queue("jobs")
    await shared.queue_put("jobs", None)  # as a client of 0.9.0 may
    first = await jobs.claim(ttl_s=0.05)
    second = await jobs.claim(ttl_s=600, wait_s=None)
    assert not await jobs.ack(first.token)
    assert await jobs.release(second.token)
    assert not await jobs.ack(second.token)
    third = await jobs.claim(ttl_s=600)
    assert (2, 3) == (second.attempt, third.attempt)
    assert first.token < second.token < third.token
    assert await jobs.release(third.token, delay_s=600)
    assert (None, 1) == (await jobs.claim(), await jobs.claimed())


async def test_a_deleted_queue_has_no_claims(shared):
    jobs = shared.queue("jobs")
    await jobs.put("a")
    claim = await jobs.claim()
    assert (True, False, False) == (await jobs.delete(), await jobs.ack(claim.token), await jobs.delete())


async def test_a_claim_survives_a_snapshot_and_a_restart(services):
    jobs = services.rafts[1].state_machine.queue("jobs")
    await jobs.put("a")
    claim = await jobs.claim(ttl_s=600)
    await services.rafts[1].trigger.snapshot()
    await services.stop()
    await services.start()
    jobs = services.rafts[1].state_machine.queue("jobs")
    assert (None, True) == (await jobs.claim(), await jobs.ack(claim.token))
