"""Which disk calls count as waiting, and for which node."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from raft_engine.storage.disk_calls import PROGRESS_S, DiskCall, calls_in


def test_a_call_concerns_only_its_own_node_and_only_while_it_lasts():
    with DiskCall(Path("/n1/sm")), DiskCall(Path("/n10/sm")), DiskCall(None):
        assert {call.path for call in calls_in(Path("/n1"))} == {Path("/n1/sm"), None}
    assert not any(call.path for call in calls_in(Path("/n1")))


@pytest.fixture
def in_thread():
    """The engine's thread measures the wait of another thread."""
    with ThreadPoolExecutor(1) as thread:
        yield lambda function, *arguments: thread.submit(function, *arguments).result()


def test_a_thread_that_computes_is_not_waiting(in_thread):
    def compute():
        until = time.thread_time() + 2 * PROGRESS_S
        while time.thread_time() < until:
            pass

    call = in_thread(DiskCall, None)
    assert [call.waited_ms(1000) for _ in range(3)] == [0, 1000, 2000]
    in_thread(compute)
    assert call.waited_ms(1000) == 0


@pytest.mark.parametrize("use", [Path.read_bytes, lambda path: path.write_bytes(b"2")], ids=["read", "write"])
def test_a_wait_begins_anew_with_each_completed_read_or_write(in_thread, tmp_path, use):
    (tmp_path / "page").write_bytes(b"1")
    call = in_thread(DiskCall, None)
    assert [call.waited_ms(1000) for _ in range(3)] == [0, 1000, 2000]
    in_thread(use, tmp_path / "page")
    assert [call.waited_ms(1000) for _ in range(3)] == [1000, 2000, 3000]
