"""How fast snapshots go to one target: raft_engine/runtime/snapshot_pacing.py."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from raft_engine.config import Config
from raft_engine.runtime import snapshot_pacing as pace_module
from raft_engine.runtime.snapshot_pacing import CHUNK_BYTES_MIN, LATE_S, SOON_S, Pace


class Clock:
    """Time that passes only on demand."""

    def __init__(self) -> None:
        self.now = 100.0

    def monotonic(self) -> float:
        return self.now


@pytest.fixture
def clock(monkeypatch):
    clock = Clock()
    monkeypatch.setattr(pace_module, "time", clock)
    return clock


def sizes(pace: Pace, clock: Clock, answered_after: list[float]) -> list[int]:
    """Send a chunk for each answer, and return the sizes of those that followed."""
    found = []
    for seconds in answered_after:
        pace.send_when_due(1, lambda: None)
        clock.now += seconds
        found.append(pace.next_chunk_bytes())
    return found


async def test_without_a_limit_everything_is_sent_at_once():
    pace, sent = Pace(Config()), []
    for number in range(3):
        pace.send_when_due(10**9, lambda number=number: sent.append(number))
    assert [0, 1, 2] == sent


def test_several_large_chunks_are_in_flight_only_on_a_quick_and_idle_node(clock, monkeypatch):
    def window(after_s: float, factor: float = 0.0, **settings) -> int:
        monkeypatch.setattr(pace_module, "DEMAND", SimpleNamespace(factor=factor))
        pace = Pace(Config(**settings))
        pace.send_when_due(1, lambda: None)
        clock.now += after_s
        return pace.next_window()[1]

    assert window(SOON_S) == pace_module.CHUNKS_AHEAD
    assert window(1.0) == window(SOON_S, factor=1.0) == window(SOON_S, snapshot_send_bytes_per_s=10**9) == 1


def test_an_early_copy_has_several_chunks_in_flight_beside_clients(clock, monkeypatch):
    monkeypatch.setattr(pace_module, "DEMAND", SimpleNamespace(factor=1.0))
    pace = Pace(Config(), yields_to_clients=False)
    pace.send_when_due(1, lambda: None)
    clock.now += SOON_S
    assert pace.next_window()[1] == pace_module.CHUNKS_AHEAD


def test_an_encrypted_early_copy_has_small_chunks_beside_clients_unless_its_link_is_slow(clock, monkeypatch):
    pace = Pace(Config(), yields_to_clients=False, is_encrypted=True)

    def chunk_kib(round_trip_s, factor=1.0):
        monkeypatch.setattr(pace_module, "DEMAND", SimpleNamespace(factor=factor))
        pace.send_when_due(1, lambda: None)
        clock.now += round_trip_s
        return pace.next_window()[0] // 1024

    assert [chunk_kib(each) for each in (SOON_S, 0.1, 0.1, SOON_S, 0.1)] == [128, 256, 512, 128, 256]
    assert chunk_kib(SOON_S, factor=0.0) == 1024


def test_chunks_are_small_while_answers_come_soon(clock):
    pace = Pace(Config())
    assert CHUNK_BYTES_MIN == pace.next_chunk_bytes()
    assert [CHUNK_BYTES_MIN] * 3 == sizes(pace, clock, [SOON_S / 2] * 3)


def test_chunks_grow_up_to_the_setting_where_the_way_is_long_and_shrink_again(clock):
    pace = Pace(Config(snapshot_max_chunk_size_bytes=5 * CHUNK_BYTES_MIN))
    grown = sizes(pace, clock, [LATE_S * 2] * 4)
    assert [2 * CHUNK_BYTES_MIN, 4 * CHUNK_BYTES_MIN, 5 * CHUNK_BYTES_MIN, 5 * CHUNK_BYTES_MIN] == grown
    assert [5 * CHUNK_BYTES_MIN] == sizes(pace, clock, [(SOON_S + LATE_S) / 2])
    assert [5 * CHUNK_BYTES_MIN // 2, 5 * CHUNK_BYTES_MIN // 4, CHUNK_BYTES_MIN] == sizes(pace, clock, [SOON_S / 2] * 3)


def test_a_setting_below_the_smallest_chunk_counts(clock):
    pace = Pace(Config(snapshot_max_chunk_size_bytes=1000))
    assert [1000] * 2 == sizes(pace, clock, [SOON_S / 2, LATE_S * 2])


async def test_with_a_limit_the_next_chunk_waits_until_the_one_before_has_had_its_time(clock, monkeypatch):
    pace, sent, waiting = Pace(Config(snapshot_send_bytes_per_s=1000)), [], []
    monkeypatch.setattr(asyncio.get_running_loop(), "call_later", lambda delay_s, send: waiting.append((delay_s, send)))
    pace.send_when_due(10, lambda: sent.append("first"))
    pace.send_when_due(10, lambda: sent.append("second"))
    assert ["first"] == sent
    ((delay_s, send),) = waiting
    assert pytest.approx(0.010) == delay_s
    send()
    assert ["first", "second"] == sent


def test_chunks_are_small_enough_that_several_fit_into_the_time_after_which_one_counts_as_lost(clock):
    pace = Pace(Config(snapshot_send_bytes_per_s=80_000, install_snapshot_timeout_ms=1000))
    assert [10_000] == sizes(pace, clock, [1.0])


def test_a_chunk_is_never_empty():
    assert Pace(Config(snapshot_send_bytes_per_s=1)).next_chunk_bytes() == 1


@pytest.mark.parametrize(("mbit", "round_trip_s", "largest_kib"), [(10, 0.0, 256), (20, 0.2, 256), (1000, 0.2, 1024)])
def test_chunks_grow_on_a_long_link_but_not_on_a_narrow_one(clock, mbit, round_trip_s, largest_kib):
    pace = Pace(Config())
    found = [pace.next_chunk_bytes()]
    for _ in range(10):
        found += sizes(pace, clock, [round_trip_s + found[-1] * 8 / (mbit * 1e6)])
    assert max(found) == largest_kib * 1024
