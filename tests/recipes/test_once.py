"""Each call is carried out once: raft_engine/recipes/calling/once.py, replicated.py."""

from __future__ import annotations

import asyncio
import random

import pytest
from msgspec import ValidationError

from raft_engine import ExactlyOnce, Fatal, ForwardToLeader, OutcomeUnknown, Overloaded, Refusal, RefusalCode, StorageFailed
from raft_engine.api.call_style import AWAITED
from raft_engine.api.exactly_once import OPEN, Expired, write_data
from raft_engine.recipes import Replicated, Shared, command
from raft_engine.recipes.calling import once
from raft_engine.transport.forwarding import ForwardedReply, ForwardingConnection
from tests.core.builder import at, entry
from tests.recipes.golden import make_states, stored
from tests.service.services import Services


class Seats(Replicated):
    taken: dict[str, str]

    @command
    def reserve(self, seat: str, name: str) -> set[str]:
        if seat in self.taken:
            raise TakenError(f"{seat} is taken by {self.taken[seat]}")
        self.taken[seat] = name
        return {*self.taken}

    @command
    def free(self, seat: str) -> object:
        del self.taken[seat]
        return object()


class TakenError(Exception):
    """The seat is reserved."""


def call(index: int, serial: int, what: str, /, *, session: int = 1, floor: int = 1, **arguments: object):
    return entry(1, index, write_data(session, serial, floor, Seats.encode(what, arguments, now_ms=index)))


def restored(machine: Replicated) -> Replicated:
    other = type(machine)()
    other.restore(machine.snapshot(), at(1, 99))
    return other


@pytest.fixture
async def services(tmp_path):
    """Three members that the test starts. They are stopped after it."""
    services = Services(tmp_path)
    yield services
    await services.stop()


@pytest.mark.slow
async def test_each_call_counts_once_when_the_leader_fails(services, monkeypatch):
    shared = {node_id: Shared() for node_id in services.members}
    await asyncio.gather(*(services.start(node_id, state_machine=shared[node_id]) for node_id in shared))
    leader = await services.leader()
    others = [machine for node_id, machine in shared.items() if node_id != leader.node_id]
    await others[0].counter("hits").add(0)
    real, answers = ForwardingConnection.write, 0

    async def write(connection, data):
        """The leader ends after ten writes whose answers are lost."""
        nonlocal answers
        reply = await real(connection, data)
        answers += 1
        if answers == 10:
            leader.fail(StorageFailed("its disk is gone"))
        return reply if answers > 10 else ForwardedReply(reply.number, None, RefusalCode.OUTCOME_UNKNOWN, "lost")

    monkeypatch.setattr(ForwardingConnection, "write", write)
    await asyncio.gather(*(machine.counter("hits").add() for _ in range(50) for machine in others))
    assert 100 == await others[0].counter("hits").value()
    with pytest.raises(Fatal):
        await shared[leader.node_id].counter("hits").add()


@pytest.mark.parametrize("machine", [lambda made: made, restored], ids=["same", "restored"])
def test_a_repeated_call_has_the_first_result(machine):
    seats = Seats()
    assert [1] == seats.apply([entry(1, 1, OPEN)])
    first = seats.apply([call(2, 1, "reserve", seat="1a", name="x"), call(3, 2, "reserve", seat="1b", name="y")])
    (failure,) = seats.apply([call(4, 3, "reserve", seat="1a", name="z")])
    seats.apply([call(5, 4, "free", seat="1b")])
    seats = machine(seats)
    assert [{"1a"}, {"1a", "1b"}] == first
    assert first == seats.apply([call(6, 1, "reserve", seat="1a", name="x"), call(7, 2, "reserve", seat="1b", name="y")])
    (again,) = seats.apply([call(8, 3, "reserve", seat="1a", name="z")])
    assert TakenError is type(again.error) is type(failure.error)
    (lost,) = seats.apply([call(9, 4, "free", seat="1b")])
    assert isinstance(lost.error, OutcomeUnknown)
    assert {"1a": "x"} == seats.taken


def test_a_call_of_a_session_that_was_dropped_is_not_carried_out():
    seats = Seats()
    assert [Expired(7)] == seats.apply([call(2, 1, "reserve", session=7, seat="1a", name="x")])
    assert {} == seats.taken


def test_a_report_of_a_version_is_checked_and_may_be_repeated():
    seats = Seats()
    with pytest.raises(ValidationError):
        seats.check(Seats.encode("", {"node": 1}, now_ms=1))
    report = {"node": -1, "version": 2}
    assert [1, None, None] == seats.apply([entry(1, 1, OPEN), call(2, 1, "", **report), call(3, 1, "", **report)])
    assert {-1: 2} == seats.versions


@pytest.mark.slow
async def test_a_command_has_a_session_before_every_member_has_announced_its_program(services):
    class Silent(Shared):
        async def announce(self, raft):
            """Announce nothing."""

    await asyncio.gather(services.start(1, 2, state_machine=Shared), services.start(3, state_machine=Silent))
    shared = services.rafts[1].state_machine
    assert 1 == await shared.counter("hits").add()
    assert 1 == len(shared.raft_state.sessions)


@pytest.mark.slow
async def test_a_session_that_was_dropped_is_replaced(started, monkeypatch):
    services = await started(1, machine=Shared)
    shared = services.rafts[1].state_machine
    await shared.counter("hits").add()
    monkeypatch.setattr(shared.raft_state.sessions, "_sessions_max", 1)
    await services.rafts[1].session()
    assert 2 == await shared.counter("hits").add()


@pytest.mark.slow
async def test_a_call_that_was_not_sent_in_time_is_refused(started, monkeypatch):
    services = await started(1, machine=Shared)
    shared = services.rafts[1].state_machine
    await shared.counter("hits").add()
    monkeypatch.setattr(once, "WITHIN_S", 0.0)
    with pytest.raises(Overloaded):
        await shared.counter("hits").add()
    assert 1 == await shared.counter("hits").value()


async def test_callers_that_wait_for_the_first_session_share_one_deadline():
    opened = []

    async def no_quorum(left_s: float):
        opened.append(left_s)
        await asyncio.sleep(left_s + 0.01)
        raise OutcomeUnknown(Refusal(RefusalCode.TIMED_OUT, "no quorum"))

    writer, deadline = once.SessionWriter(AWAITED), AWAITED.now() + 0.05
    errors = await asyncio.gather(*(writer.write(no_quorum, b"", deadline, 0.05) for _ in range(4)), return_exceptions=True)
    assert [ForwardToLeader] * 4 == [type(error) for error in errors]
    assert len(opened) <= 1


@pytest.mark.full
async def test_thousands_of_calls_at_once_are_all_carried_out(started, monkeypatch):
    monkeypatch.setattr(once, "WITHIN_S", 300.0)  # a busy machine takes its time
    services = await started(1, machine=Shared)
    shared = services.rafts[1].state_machine
    sums = await asyncio.gather(*(shared.counter("hits").add() for _ in range(3000)))
    assert [*range(1, 3001)] == sorted(sums)


@pytest.mark.slow
async def test_a_command_inside_exactly_once_fails_with_a_hint(started):
    shared = Shared()
    await started(1, machine=lambda: ExactlyOnce(shared))
    with pytest.raises(RuntimeError, match="each call once"):
        await shared.counter("hits").add()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_how_calls_are_batched_and_when_a_node_is_restored_makes_no_difference(seed):
    dice = random.Random(seed)
    history = [entry(1, 1, OPEN), entry(1, 2, OPEN)]
    for index in range(3, 120):
        what, seat = dice.choice(["reserve", "free"]), dice.choice("abc")
        arguments = {"seat": seat} | ({"name": str(index)} if what == "reserve" else {})
        numbers = {"session": dice.randint(1, 3), "floor": dice.randint(1, 9)}
        history.append(call(index, dice.randint(1, 20), what, **numbers, **arguments))
    one, other = Seats(), Seats()
    one.apply(history)
    at_entry = 0
    while at_entry < len(history):
        size = dice.randint(1, 30)
        other.apply(history[at_entry : at_entry + size])
        other, at_entry = restored(other), at_entry + size
    assert [*one.snapshot()] == [*other.snapshot()]


@pytest.mark.parametrize("version", [1, 2])
def test_the_states_of_versions_1_and_2_equal_a_replay_of_their_logs(version):
    read, made = stored.restored(Shared, f"shared-{version}").raft_state, Shared()
    make_states.fill(made, version)
    assert made.raft_state.values() == read.values()
    assert made.raft_state.sessions.to_bytes() == read.sessions.to_bytes()
    assert (version == 2) == bool(len(read.sessions))


async def test_a_session_that_cannot_be_opened_reports_its_cause_and_no_unknown_outcome():
    async def unanswered(_left_s: float):
        raise OutcomeUnknown(Refusal(RefusalCode.TIMED_OUT, "the request may still take effect"))

    writer = once.SessionWriter(AWAITED, lambda: "http://a;b did not reply")
    with pytest.raises(ForwardToLeader) as caught:
        await writer.write(unanswered, b"", AWAITED.now() + 60, 60)
    assert "http://a;b did not reply; the command was not carried out" == caught.value.refusal.detail
