"""Long steps on the event loop, a limited amount in each iteration:
raft_engine/runtime/yielding.py.
"""

from __future__ import annotations

import asyncio

import pytest

from raft_engine.runtime.yielding import Turns


@pytest.mark.parametrize(("size", "together"), [(500, 1), (100, 1), (50, 2), (20, 5)])
async def test_steps_share_a_round_until_it_is_full_and_keep_their_order(size, together):
    turns, order = Turns(100), []

    async def step(name: str) -> None:
        await turns.take(size)
        order.append(name)

    steps = asyncio.gather(*map(step, "abcdefg"))
    while not steps.done():
        await asyncio.sleep(0)
        order.append(" ")
    rounds = "".join(order).split()
    assert "".join(rounds) == "abcdefg"
    assert together == max(map(len, rounds))


async def test_a_caller_that_is_cancelled_does_not_keep_the_others_from_their_turn():
    turns = Turns(1)
    first, second, third = (asyncio.ensure_future(turns.take(1)) for _ in range(3))
    await asyncio.sleep(0)
    assert first.done()
    assert second.cancel()
    await asyncio.wait_for(third, 120)
