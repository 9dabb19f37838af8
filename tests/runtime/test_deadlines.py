from __future__ import annotations

import asyncio

import pytest

from raft_engine.runtime.deadlines import Deadlines


async def answered(deadlines, answer, timeout_s):
    deadlines.begin(answer, timeout_s)
    try:
        return await answer
    finally:
        deadlines.end(answer, timeout_s)


async def test_answers_behind_a_wait_that_takes_long_are_not_kept():
    loop = asyncio.get_running_loop()
    deadlines = Deadlines(loop)
    slow = loop.create_future()
    waiting = asyncio.create_task(answered(deadlines, slow, 60))
    await asyncio.sleep(0)
    most = 0
    for number in range(10_000):
        quick = loop.create_future()
        quick.set_result(number)
        assert await answered(deadlines, quick, 60) == number
        most = max(most, len(deadlines._waiting[60]))
    assert 1 == most
    slow.set_result("there")
    assert await waiting == "there"
    assert not deadlines._waiting
    assert not deadlines._timers


async def test_each_wait_ends_at_its_own_time_limit():
    loop = asyncio.get_running_loop()
    deadlines = Deadlines(loop)
    first, second, third = (loop.create_future() for _ in range(3))
    waits = [asyncio.create_task(answered(deadlines, answer, 0.01)) for answer in (first, second)]
    long_wait = asyncio.create_task(answered(deadlines, third, 60))
    for wait in waits:
        with pytest.raises(TimeoutError):
            await wait
    assert not long_wait.done()
    long_wait.cancel()
    with pytest.raises(asyncio.CancelledError):
        await long_wait
    assert third.cancelled()
    assert not deadlines._waiting
