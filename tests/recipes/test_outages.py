"""A wait for a lock or an item ends without it only if the cluster has said so: recipes/locks.py, queues.py."""

from __future__ import annotations

import asyncio

import pytest

from raft_engine import ForwardToLeader, Shared
from raft_engine.types.outcomes import Refusal, RefusalCode
from tests.recipes.virtual_time import Client, Fate, Job, at, in_virtual_time, now

TIMEOUT_S = 10
WAIT_S = 3
WAITS = ["take", "claim", "a lock", "one lock object"]


class CutOff(Client):
    """Gets no answer from second 1 until `outage_ends`. Like a real client, it tries each request for `TIMEOUT_S`."""

    outage_ends = 0.0

    async def _send(self, name, arguments, carry_out):
        if name == "watch" and now() < 1 < now() + arguments["wait_s"]:  # the outage begins during this long poll
            await asyncio.sleep(1 - now())
        if not 1 <= now() < self.outage_ends:
            return await super()._send(name, arguments, carry_out)
        left_s = self.outage_ends - now()
        silence = ForwardToLeader(Refusal(RefusalCode.NO_LEADER, "no member answered"))
        self.plan(name, Fate(silence, request_s=TIMEOUT_S) if left_s > TIMEOUT_S else Fate(request_s=left_s))
        return await super()._send(name, arguments, carry_out)


async def outcomes(job, wait, outage_ends):
    """Return how two waits of one process end. Only the first of them watches the cluster."""
    job.client.outage_ends = outage_ends
    job.occupy()
    lock = job.lock(WAIT_S)
    begin = {
        "take": lambda: job.shared.queue("jobs").take(wait_s=WAIT_S),
        "claim": lambda: job.shared.queue("jobs").claim(wait_s=WAIT_S),
        "a lock": lambda: job.lock(WAIT_S).acquire(),
        "one lock object": lock.acquire,
    }[wait]
    return await asyncio.gather(begin(), begin(), return_exceptions=True)


@pytest.mark.parametrize("wait", WAITS)
@in_virtual_time
async def test_a_silent_cluster_is_neither_an_empty_queue_nor_a_busy_lock(wait):
    job = Job(client=CutOff)
    assert [ForwardToLeader] * 2 == [type(outcome) for outcome in await outcomes(job, wait, outage_ends=1000)]
    assert now() <= WAIT_S + 2 * TIMEOUT_S


@pytest.mark.parametrize("wait", WAITS)
@pytest.mark.parametrize("outage_ends", [0, WAIT_S + 1, WAIT_S + 6])
@in_virtual_time
async def test_a_short_outage_at_the_deadline_raises_nothing(wait, outage_ends):
    job = Job(client=CutOff)
    assert [False if "lock" in wait else None] * 2 == await outcomes(job, wait, outage_ends)
    assert not job.inspect().waiting


@in_virtual_time
async def test_items_that_arrive_during_a_short_outage_are_delivered():
    job = Job(client=CutOff)
    for item in ("first", "second"):
        at(2, job.cluster.client(Shared).queue("jobs").put, item)
    assert {"first", "second"} == set(await outcomes(job, "take", outage_ends=WAIT_S + 6))


@in_virtual_time
async def test_a_waiter_that_is_cut_off_tries_to_leave_the_queue():
    job = Job(client=CutOff)
    await outcomes(job, "a lock", outage_ends=1000)
    await asyncio.sleep(0)
    assert 2 == len(job.client.moments("lock_release"))
