"""Which disk calls count as waiting, and for which node."""

from __future__ import annotations

import time
from pathlib import Path

from raft_engine.storage.disk_calls import PROGRESS_S, DiskCall, calls_in


def test_a_call_concerns_only_its_own_node_and_only_while_it_lasts():
    with DiskCall(Path("/n1/sm")), DiskCall(Path("/n10/sm")), DiskCall(None):
        assert {call.path for call in calls_in(Path("/n1"))} == {Path("/n1/sm"), None}
    assert not any(call.path for call in calls_in(Path("/n1")))


def test_a_thread_that_computes_is_not_waiting():
    call = DiskCall(None)
    assert [call.waited_ms(1000) for _ in range(3)] == [0, 1000, 2000]
    until = time.thread_time() + 2 * PROGRESS_S
    while time.thread_time() < until:
        pass
    assert call.waited_ms(1000) == 0


def test_a_wait_begins_anew_with_each_completed_write(tmp_path):
    call = DiskCall(None)
    assert [call.waited_ms(1000) for _ in range(3)] == [0, 1000, 2000]
    (tmp_path / "page").write_bytes(b"1")
    assert [call.waited_ms(1000) for _ in range(3)] == [1000, 2000, 3000]
