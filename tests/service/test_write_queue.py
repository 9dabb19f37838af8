"""Writes from another event loop than the engine's: raft_engine/service/write_queue.py."""

from __future__ import annotations

import asyncio
from unittest import mock

import pytest

from raft_engine.errors import Stopped
from raft_engine.service.write_queue import HandedOverWrites


class Engine:
    """Takes writes and answers them on demand."""

    def __init__(self) -> None:
        self.submitted: list = []
        self.news = asyncio.Event()

    def submit_write(self, data, done) -> None:
        self.submitted.append((data, done))
        self.news.set()


@pytest.fixture
async def engine():
    return Engine()


@pytest.fixture
async def way(engine):
    return HandedOverWrites(engine.submit_write, asyncio.get_running_loop())


@pytest.fixture
async def write(way, engine):
    """Begin a write, and return the task that waits for it."""

    async def wait(data, timeout_s):
        answer = way.begin(data, timeout_s)
        try:
            return await answer
        finally:
            way.end(answer, timeout_s)

    async def begin(data, timeout_s):
        task = asyncio.create_task(wait(data, timeout_s))
        engine.news.clear()
        await engine.news.wait()
        return task

    return begin


async def test_a_write_that_the_engine_refuses_fails_alone():
    def submit(data, done):
        if data == b"bad":
            raise ValueError("no command")
        done(data)

    way = HandedOverWrites(submit, asyncio.get_running_loop())
    bad, good = way.begin(b"bad", 60), way.begin(b"good", 60)
    assert b"good" == await good
    with pytest.raises(ValueError, match="no command"):
        await bad


async def test_each_write_has_its_own_time_limit(write):
    long_wait, hasty, unlimited = await write(b"1", 60), await write(b"2", 0.01), await write(b"3", None)
    with pytest.raises(TimeoutError):
        await hasty
    assert not long_wait.done()
    assert not unlimited.done()


async def test_writes_with_one_limit_end_in_turn_also_beside_answered_ones(way, write, engine):
    loop = asyncio.get_running_loop()
    with mock.patch.object(loop, "time", return_value=loop.time()):  # no limit passes before the answer
        answers = [await write(b"%d" % number, 0.05) for number in range(4)]
        engine.submitted[1][1]("second")
        assert await answers[1] == "second"
    later = await write(b"later", 0.05)
    for answer in (answers[0], answers[2], answers[3], later):
        with pytest.raises(TimeoutError):
            await answer


async def test_answers_are_forgotten_and_late_or_unwanted_ones_ignored(way, write, engine):
    answers = [await write(b"%d" % number, 0.01 if number == 1 else 60 + number % 2) for number in range(5)]
    with pytest.raises(TimeoutError):
        await answers[1]
    answers[2].cancel()
    for data, done in engine.submitted:
        done(data)
    assert await asyncio.gather(answers[0], answers[3], answers[4]) == [b"0", b"3", b"4"]
    assert not way._deadlines._waiting
    assert not way._deadlines._timers


@pytest.mark.slow
async def test_a_write_that_the_ending_loop_drops_is_refused(started):
    raft = await (await started(1)).leader()
    writes = raft._connect_loop(asyncio.get_running_loop())
    loop = asyncio.get_running_loop()
    dropped = asyncio.Event()
    writes._begun._drain = lambda: loop.call_soon_threadsafe(dropped.set)  # as if scheduled in the last turn of the loop
    answer = asyncio.create_task(raft.client_write(b"1", timeout_s=None))
    await dropped.wait()
    await raft.shutdown()
    with pytest.raises(Stopped):
        await asyncio.wait_for(answer, 20)
