"""Concurrent calls share requests: raft_engine/recipes/client/batches.py."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from raft_engine.api.call_style import AWAITED, BLOCKING
from raft_engine.recipes.client import batches
from raft_engine.recipes.client.batches import Batches, SenderInterruptedError
from raft_engine.types.reply import BATCH_CALLS_MAX
from tests.polling import until


class Member:
    """Answers each call with its negative, when the test lets it."""

    def __init__(self) -> None:
        self.batches = Batches(AWAITED, (ConnectionError,))
        self.requests = []
        self.replies = asyncio.Semaphore(0)

    async def send(self, calls):
        self.requests.append(calls)
        await self.replies.acquire()
        if 13 in calls:
            raise ConnectionResetError
        return [-call for call in calls]

    async def begin(self, *calls, to="member"):
        tasks = [asyncio.create_task(self.batches.exchange(to, call, self.send)) for call in calls]
        await asyncio.sleep(0)
        return tasks

    async def answer(self, tasks):
        for _ in tasks:
            self.replies.release()
        return await asyncio.gather(*tasks, return_exceptions=True)


@pytest.fixture
def member(monkeypatch):
    monkeypatch.setattr(batches, "QUEUE_S", 3600)
    return Member()


async def test_the_first_call_goes_at_once_and_those_that_arrive_meanwhile_go_together(member):
    tasks = await member.begin(1, 2, 3, 4)
    assert member.requests == [[1]]
    assert await member.answer(tasks) == [-1, -2, -3, -4]
    assert (member.requests, member.batches._queues) == ([[1], [2, 3, 4]], {})


async def test_callers_that_repeat_their_calls_stay_in_one_batch(member):
    async def repeat(call):
        for _ in range(3):
            await member.batches.exchange("member", call, send)

    async def send(calls):
        member.requests.append(calls)
        await asyncio.sleep(0)
        return calls

    await asyncio.gather(*map(repeat, range(5)))
    assert [*map(len, member.requests)] == [1, 5, 5, 4]


async def test_calls_for_different_destinations_share_nothing(member):
    await member.answer(await member.begin(1) + await member.begin(2, to="other"))
    assert member.requests == [[1], [2]]


async def test_a_batch_has_a_limit(member):
    calls = range(100, 102 + BATCH_CALLS_MAX)
    assert await member.answer(await member.begin(*calls)) == [-call for call in calls]
    assert [*map(len, member.requests)] == [1, BATCH_CALLS_MAX, 1]


async def test_a_request_that_fails_fails_only_its_own_calls(member):
    assert [*map(type, await member.answer(await member.begin(1, 13, 14)))] == [int, *[ConnectionResetError] * 2]


@pytest.mark.parametrize("cancelled", [1, 2])
async def test_a_call_that_is_cancelled_in_the_queue_is_not_sent(member, cancelled):
    tasks = await member.begin(0, 1, 2)
    tasks.pop(cancelled).cancel()
    assert await member.answer(tasks) == [0, cancelled - 3]
    assert member.requests == [[0], [3 - cancelled]]


async def test_a_batch_outlasts_the_cancellation_of_its_sender(member):
    first, sender, other = await member.begin(1, 2, 3)
    await member.answer([first])
    await until(lambda: len(member.requests) == 2)
    sender.cancel()
    assert await member.answer([other]) == [-3]


async def test_a_request_that_hangs_does_not_hold_up_the_queue(member, monkeypatch):
    monkeypatch.setattr(batches, "QUEUE_S", 0.001)
    tasks = await member.begin(1, 2, 3)
    await until(lambda: member.requests == [[1], [2, 3]])
    assert await member.answer(tasks) == [-1, -2, -3]


@pytest.mark.parametrize("interruption", [SystemExit, RuntimeError])
async def test_the_threads_of_a_batch_learn_that_its_sender_was_interrupted(member, interruption):
    shared, may_answer = Batches(BLOCKING, (ConnectionError,)), threading.Event()

    async def send(calls):
        member.requests.append(calls)
        if len(calls) > 1:
            raise interruption
        may_answer.wait(60)
        return calls

    with ThreadPoolExecutor(3) as pool:
        calls = []
        for number in range(3):
            calls.append(pool.submit(BLOCKING.run, shared.exchange("member", number, send)))
            await until(lambda number=number: member.requests and len(shared._queues["member"]) == number)
        may_answer.set()
    assert [type(call.exception()) for call in calls] == [type(None), interruption, SenderInterruptedError]
    assert shared._queues == {}


def test_each_of_many_threads_gets_its_own_answers_in_order():
    shared, sent = Batches(BLOCKING), []

    async def send(calls):
        sent.extend(calls)
        await BLOCKING.sleep(0.0001)  # lets other threads queue
        return calls

    def calls_of(thread):
        return [(thread, number) for number in range(50)]

    def repeat(thread):
        return [BLOCKING.run(shared.exchange("member", call, send)) for call in calls_of(thread)]

    with ThreadPoolExecutor(16) as pool:
        assert [*pool.map(repeat, range(16))] == [*map(calls_of, range(16))]
    assert sorted(sent, key=lambda call: call[0]) == [call for thread in range(16) for call in calls_of(thread)]
