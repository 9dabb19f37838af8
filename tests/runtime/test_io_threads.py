"""The threads of an engine: raft_engine/common/system/threads.py."""

from __future__ import annotations

from concurrent.futures import wait
from threading import Barrier, Event, Thread

import pytest

from raft_engine.common.system import threads
from raft_engine.common.system.threads import Workers


def test_work_runs_side_by_side_and_returns_its_results():
    workers, meeting = Workers(3, "test"), Barrier(3, timeout=30)
    together = [workers.submit(meeting.wait) for _ in range(3)]
    assert [0, 1, 2] == sorted(future.result() for future in together)
    assert [*range(50)] == [future.result() for future in [workers.submit(lambda n=n: n) for n in range(50)]]
    assert [*range(5)] == [*workers.map(int, "01234")]
    workers.shutdown()


def test_an_exception_is_that_of_the_future():
    workers = Workers(1, "test")
    failed = workers.submit(int, "x")
    with pytest.raises(ValueError, match="invalid literal"):
        failed.result()
    assert 5 == workers.submit(int, "5").result()
    workers.shutdown()


@pytest.mark.parametrize("cancels", [True, False])
def test_a_shutdown_waits_for_running_work_and_cancels_the_rest_if_asked(cancels):
    workers, begun, may_end = Workers(1, "test"), Event(), Event()

    def work() -> str:
        begun.set()
        may_end.wait()
        return "done"

    running, later = workers.submit(work), workers.submit(str)
    begun.wait()
    workers.shutdown(wait=False, cancel_futures=cancels)
    may_end.set()
    workers.shutdown()
    wait([running, later])
    assert ("done", cancels) == (running.result(), later.cancelled())
    with pytest.raises(RuntimeError, match="shut down"):
        workers.submit(str)


def test_a_thread_that_could_not_start_is_started_for_the_next_job(monkeypatch):
    class Refused(Thread):
        def start(self):
            raise RuntimeError("can't start new thread")

    workers, done = Workers(1, "test"), []
    with monkeypatch.context() as limit:
        limit.setattr(threads, "Thread", Refused)
        with pytest.raises(RuntimeError):
            workers.submit(done.append, "refused")
    workers.submit(done.append, "accepted")
    workers.shutdown()
    assert done == ["accepted"]


def test_the_existing_threads_do_the_work_if_no_further_thread_can_start(monkeypatch):
    def refuse(_thread):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    may_end = Event()
    with Workers(2, "test") as workers, monkeypatch.context() as limit:
        workers.submit(may_end.wait, 30)
        limit.setattr(Thread, "start", refuse)
        queued = workers.submit(str, 1)
        may_end.set()
    assert "1" == queued.result()
