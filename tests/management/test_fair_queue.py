"""A crowd at a fair queue holds up no other request."""

from __future__ import annotations

import asyncio

import pytest

from raft_engine.management.fair_queue import FairQueue, Ticket


async def enqueue(queue, tickets, served):
    async def visit(ticket):
        async with queue.place(ticket):
            served.append(ticket.number)

    tasks = [asyncio.create_task(visit(Ticket(*ticket))) for ticket in tickets]
    await asyncio.sleep(0)
    return tasks


@pytest.mark.parametrize(
    ("tickets", "order"),
    [
        ([*enumerate("aaaaa")], [4, 0, 3, 1, 2]),
        ([*enumerate("abcde")], [4, 0, 3, 1, 2]),
        ([*enumerate("aaabaaaa")], [7, 0, 6, 3, 5, 1, 4, 2]),
        ([(2, "a"), (0, "a"), (1, "a")], [2, 0, 1]),
    ],
)
async def test_the_newest_request_alternates_with_each_client_s_oldest(tickets, order):
    queue, served = FairQueue(1), []
    async with queue.place(Ticket(-1, "")):
        tasks = await enqueue(queue, tickets, served)
    await asyncio.gather(*tasks)
    assert served == order


async def test_cancelled_requests_leave_their_places():
    queue, served = FairQueue(1), []
    async with queue.place(Ticket(-1, "")):
        waiting, other, admitted = await enqueue(queue, enumerate("abc"), served)
        waiting.cancel()
    admitted.cancel()
    await other
    assert (served, queue.locked()) == ([1], False)
