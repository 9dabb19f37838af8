"""Does a thread get an answer if the engine's event loop ends just after the question?"""

from __future__ import annotations

import asyncio
import gc
import threading
from concurrent.futures import Future

import pytest

from raft_engine.errors import Stopped
from raft_engine.runtime.cross_thread import Home, result_of, submit
from raft_engine.runtime.metrics_watch import MetricsWatch
from raft_engine.types.ids import PeerId
from raft_engine.types.metrics import RaftMetrics, ServerState

LAST = RaftMetrics(PeerId(1, "1" * 32), ServerState.SHUTDOWN)


def test_metrics_are_the_last_ones_if_the_loop_ends_before_it_answers():
    loop, is_asked, answer = asyncio.SelectorEventLoop(), threading.Event(), Future()
    call_soon = loop.call_soon_threadsafe

    def queue_and_report(*arguments):
        call_soon(*arguments)
        is_asked.set()

    def last_turn():
        watch = MetricsWatch(lambda: LAST, Home())
        loop.stop()
        threading.Thread(target=lambda: answer.set_result(watch.current()), daemon=True).start()
        is_asked.wait(60)

    loop.call_soon_threadsafe = queue_and_report
    loop.call_soon(last_turn)
    loop.run_forever()
    loop.close()
    assert LAST == answer.result(20)


def test_work_that_an_ended_loop_has_dropped_is_an_error():
    with pytest.raises(Stopped):
        result_of(Future(), lambda: True)


def test_work_that_a_closed_loop_has_not_started_causes_no_warning(recwarn):
    loop = asyncio.SelectorEventLoop()
    future = submit(asyncio.Event().wait, loop)
    loop.close()
    with pytest.raises(Stopped):
        result_of(future, loop.is_closed)
    del future
    gc.collect()
    assert [] == [str(warning.message) for warning in recwarn]


def test_a_timeout_of_the_work_itself_is_raised():
    future = Future()
    future.set_exception(TimeoutError("of the work"))
    with pytest.raises(TimeoutError, match="of the work"):
        result_of(future, lambda: False)
