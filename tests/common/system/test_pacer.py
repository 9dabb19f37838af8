"""The pace of long work, and what an engine reports to it."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from raft_engine.common.system import pacer
from raft_engine.common.system.pacer import FACTOR_MAX, FACTOR_MIN, IDLE_AFTER_S, PAUSE_MAX_S, Demand, Pacer
from raft_engine.runtime import demand_meter
from raft_engine.runtime.demand_meter import DemandMeter
from raft_engine.types.counters import Counters

TICK_MS = 10.0


class Machine:
    """An engine's meter and a pacer, on a clock that the test moves."""

    def __init__(self, monkeypatch):
        self.now = 0.0
        monkeypatch.setattr(pacer, "time", SimpleNamespace(monotonic=lambda: self.now))
        self.blocks_read = 0
        monkeypatch.setattr(pacer, "blocks_read", lambda: self.blocks_read)
        demand = Demand()
        monkeypatch.setattr(pacer, "DEMAND", demand)
        monkeypatch.setattr(demand_meter, "DEMAND", demand)
        self.counters = Counters()
        self.meter = DemandMeter(self.counters, TICK_MS)
        self.paused = []
        self.pacer = Pacer(SimpleNamespace(wait=self.paused.append))

    def ticks(self, count, *, applied=0, reads=0, late_ms=0.0):
        for _ in range(count):
            self.now += (TICK_MS + late_ms) / 1000
            self.counters.applied_entries += applied
            self.meter.reads += reads
            self.meter.tick(self.now * 1000)

    def pause_after(self, step_s, blocks=0):
        self.paused.clear()
        self.pacer.begin_step()
        self.now += step_s
        self.blocks_read += blocks
        self.pacer.pause()
        return pytest.approx(sum(self.paused))


@pytest.fixture
def machine(monkeypatch):
    return Machine(monkeypatch)


def test_an_idle_node_never_pauses(machine):
    machine.ticks(10, late_ms=100)
    assert machine.pause_after(0.002) == 0


@pytest.mark.parametrize("served", ["applied", "reads"])
def test_clients_without_delay_cause_short_pauses(machine, served):
    machine.ticks(50, **{served: 1})
    assert machine.pause_after(0.002) == 0.002 * FACTOR_MIN


def test_work_may_have_a_lower_limit_for_its_pauses(machine):
    machine.pacer = Pacer(SimpleNamespace(wait=machine.paused.append), factor_max=3)
    machine.ticks(10, applied=1, late_ms=8)
    assert machine.pause_after(0.002) == 0.006


def test_a_read_gets_half_of_the_time_however_late_the_event_loop_is(machine, monkeypatch):
    monkeypatch.setattr(pacer, "threading", SimpleNamespace(Event=lambda: SimpleNamespace(wait=machine.paused.append)))
    machine.ticks(10, applied=1, late_ms=8)
    for step_s in pacer.paced([0.002, 0.004]):
        machine.now += step_s
    assert machine.paused == pytest.approx([0.002, 0.004])


def test_a_read_pauses_only_for_the_disk_while_a_caller_waits_for_it(machine):
    machine.pacer = pacer.ReadPacer(SimpleNamespace(wait=machine.paused.append))
    machine.ticks(10, applied=1, late_ms=8)
    callers = []
    with pacer.awaited(lambda: bool(callers)):
        assert machine.pause_after(0.002) == 0.002
        callers.append("an operator")
        assert machine.pause_after(0.002, blocks=8) == 0.002
        assert machine.pause_after(0.002) == 0
    assert machine.pause_after(0.002) == 0.002


def test_a_read_shows_progress_once_it_is_long_and_until_it_hangs(machine):
    machine.pacer = pacer.ReadPacer()
    machine.pause_after(pacer.LONG_READ_S / 2)
    assert not pacer.is_reading()
    machine.pause_after(pacer.LONG_READ_S)
    assert pacer.is_reading()
    machine.now += pacer.READ_STEP_MAX_S
    assert not pacer.is_reading()


def test_a_late_event_loop_lengthens_pauses_until_it_recovers(machine):
    machine.ticks(10, applied=1, late_ms=8)
    assert machine.pause_after(0.002) == 0.002 * FACTOR_MAX
    assert machine.pause_after(0.02) == PAUSE_MAX_S
    machine.ticks(50, applied=1)
    assert machine.pause_after(0.002) == 0.002 * FACTOR_MIN


def test_a_slow_sync_lengthens_pauses(machine):
    machine.counters.append_batches += 1
    machine.ticks(10)
    assert machine.pause_after(0.002) == 0.002 * FACTOR_MAX


def test_pauses_end_with_the_last_client(machine):
    machine.ticks(10, applied=1, late_ms=8)
    machine.ticks(round(IDLE_AFTER_S * 1000 / TICK_MS))
    assert machine.pause_after(0.002) == 0


def test_short_steps_are_added_up(machine):
    machine.ticks(50, applied=1)
    machine.pacer.begin_step()
    for _ in range(4):
        machine.now += 0.0003
        machine.pacer.pause()
    assert machine.paused == [pytest.approx(0.0012 * FACTOR_MIN)]
