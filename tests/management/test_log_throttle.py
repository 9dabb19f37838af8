"""What is logged once a minute: raft_engine/diagnostics/log_throttle.py."""

from __future__ import annotations

from raft_engine.diagnostics.log_throttle import KEPT_MAX, REMEMBERED_S, Recent


def test_the_same_is_logged_once_a_minute():
    times = [0.0]
    recent = Recent(lambda: times[0])
    assert [True, True, False] == [recent.is_new(what) for what in ("a", "b", "a")]
    times[0] = REMEMBERED_S
    assert [True, False] == [recent.is_new(what) for what in ("a", "a")]


def test_strangers_cannot_fill_the_memory():
    recent = Recent(lambda: 0.0)
    assert KEPT_MAX == sum(recent.is_new(str(number)) for number in range(2 * KEPT_MAX))
