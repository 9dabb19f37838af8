"""Finds tests that fail on a busy machine: `pytest -p tests.stalls` pauses asyncio's event loop between its turns.

Each test is paused before its first turns, and then at random until it has had its share of pauses.
"""

from __future__ import annotations

import asyncio
import itertools
import random
import time
from unittest import mock

import pytest

PAUSES_S = (0.015, 0.03, 0.12)
FIRST_TURNS = 10
PAUSES_MAX = 32
CHANCE = 0.15


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call():
    dice = random.Random()
    turns, pauses = itertools.count(), itertools.count()
    run_once = asyncio.BaseEventLoop._run_once

    def stall_and_run_once(loop):
        if (next(turns) < FIRST_TURNS or dice.random() < CHANCE) and next(pauses) < PAUSES_MAX:
            time.sleep(dice.choice(PAUSES_S))
        run_once(loop)

    with mock.patch.object(asyncio.SelectorEventLoop, "_run_once", stall_and_run_once):
        return (yield)
