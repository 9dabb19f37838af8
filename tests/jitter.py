"""`--jitter SEED` changes the order of threads and of the event loop, so that a race in a test shows.

For each test, the seed decides which kinds of step are late: the start of a thread, a call in a
thread pool, a thread's message to the event loop, a flush, and a turn of the event loop. On an idle
machine the same side wins a race nearly always, so repeating a test finds much less.
"""

from __future__ import annotations

import asyncio
import os
import selectors
import threading
from random import Random
from time import sleep

import pytest

DELAYS_S = (0, 0, 0.002, 0.03, 0.12)
STEPS_ALWAYS_LATE = 10
STEPS_WITH_FULL_CHANCE = 100
"""Later steps are delayed ever more rarely, so that a test with many steps does not take much longer."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--jitter", metavar="SEED", help="delay threads, flushes and the event loop at random")


class _Delay:
    """Makes one kind of step late."""

    def __init__(self, random: Random) -> None:
        self._random, self._longest_s, self._steps = random, random.choice(DELAYS_S), 0

    def before(self, function):
        def delayed(*arguments, **options):
            self._steps += 1
            chance = 1 if self._steps <= STEPS_ALWAYS_LATE else min(0.5, STEPS_WITH_FULL_CHANCE / 2 / self._steps)
            if self._longest_s and self._random.random() < chance:
                sleep(self._random.uniform(0, self._longest_s))
            return function(*arguments, **options)

        return delayed


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item):
    if (seed := item.config.option.jitter) is None:
        return (yield)
    random = Random(f"{seed} {item.nodeid}")
    in_pool, submit = _Delay(random), asyncio.BaseEventLoop.run_in_executor

    def submit_late(loop, pool, function, *arguments):
        return submit(loop, pool, in_pool.before(function), *arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(asyncio.BaseEventLoop, "run_in_executor", submit_late)
        for owner, name in (
            (threading.Thread, "run"),
            (asyncio.BaseEventLoop, "call_soon_threadsafe"),
            (selectors.DefaultSelector, "select"),
            (os, "fsync"),
            (os, "fdatasync"),
        ):
            patch.setattr(owner, name, _Delay(random).before(getattr(owner, name)))
        return (yield)
