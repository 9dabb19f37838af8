"""The nodes of an application compare their states: server/scrub.py and service/program.py."""

from __future__ import annotations

import asyncio
import importlib

import httpx
import pytest

from raft_engine import ConfigError, Refused, SuppliesDigest
from raft_engine.api.exactly_once import OPEN, ExactlyOnce
from raft_engine.common.programs import hashes_own_snapshot
from raft_engine.errors import Damaged
from raft_engine.kv.digests import MARK_DATA
from raft_engine.server import scrub
from raft_engine.server.key_value_host import KeyValueHost
from raft_engine.service.program import program_of
from raft_engine.service.state_machine import ServiceMachine
from raft_engine.storage.directory.state_note import Note, read_note, write_note
from raft_engine.types.log_id import LogId
from tests.polling import DEADLINE_S, until
from tests.service.lottery import Lottery, edited
from tests.service.services import Counter, Services, node_of

pytestmark = pytest.mark.slow


class NewCounter(Counter):
    def snapshot(self):
        return iter([b"+%d" % self.value])


class Padded(Counter):
    """Encodes equal states differently after a restore, and has a method `digest` for its own purposes."""

    padding = b""

    def snapshot(self):
        return iter([b"%d" % self.value, self.padding])

    def digest(self):
        return b"%d" % self.value

    def restore(self, chunks, last_log_id):
        super().restore(chunks, last_log_id)
        self.padding = b" "


class Digested(Padded, SuppliesDigest):
    pass


def alarms(services):
    found = {number: [one.code for one in node_of(raft).alarms] for number, raft in services.rafts.items()}
    return {number: codes for number, codes in found.items() if codes}


async def test_a_class_that_calls_random_raises_an_alarm_and_nobody_is_blamed(started):
    services = await started(machine=Lottery, scrub_interval_s=1)
    await services.rafts[1].state_machine.draw()
    await until(lambda: alarms(services) == {number: ["state_differs"] for number in (1, 2, 3)})
    await services.rafts[1].state_machine.draw()


async def test_a_requested_digest_begins_a_round_whose_finding_names_the_attribute(started, monkeypatch):
    monkeypatch.setattr(scrub, "PAUSE_MIN_S", 3600)
    services = await started(machine=Lottery)
    lotteries = [raft.state_machine for raft in services.rafts.values()]
    await until(lambda: all(len(one.raft_state.programs.of_members) == 3 for one in lotteries))
    lotteries[2].ticket = 1.0
    async with httpx.AsyncClient(timeout=DEADLINE_S, trust_env=False) as http, asyncio.timeout(DEADLINE_S):
        assert lotteries[2]._raft_version() == (await http.get(services.url(3, "/v1/status"))).json()["application"]
        while 3 not in alarms(services):  # an election may append an entry meanwhile
            await http.get(services.url(3, "/v1/digest"))
            await asyncio.sleep(1)
    assert ", in ticket" in node_of(services.rafts[3]).alarms[0].detail


async def test_a_node_with_edited_code_stays_in_service_if_it_differs(started):
    services = await started(machine=Lottery, scrub_interval_s=1)
    await services.stop(3)
    await services.start(3, state_machine=edited, scrub_interval_s=1)
    lottery = services.rafts[3].state_machine
    await until(lambda: lottery.raft_state.programs.code.get(3) == "edited")
    lottery.ticket = 1.0
    await services.rafts[3].client_write(OPEN, forward=True)
    await until(lambda: any("in ticket" in alarm.detail for alarm in node_of(services.rafts[3]).alarms))
    assert 1.0 == await services.rafts[3].read(lambda it: it.ticket)


def test_a_class_is_not_comparable_with_the_same_class_on_0_4_0():
    assert program_of(Lottery()) != Lottery().raft_program()


async def restart_from_snapshot(services, note):
    await services.rafts[3].client_write(b"1", forward=True)
    await services.rafts[3].trigger.snapshot(wait_s=DEADLINE_S)
    directory = node_of(services.rafts[3]).data_dir.state_machine_path
    await services.stop(3)
    write_note(directory, note)
    await services.start(3, scrub_interval_s=1)
    return node_of(services.rafts[3])


@pytest.mark.parametrize("note", [Note(), Note(differs="stored by 0.4.0"), Note(is_copy=True)], ids=repr)
async def test_other_bytes_in_a_snapshot_only_raise_an_alarm(started, note):
    services = await started(machine=Padded, scrub_interval_s=1)
    node = await restart_from_snapshot(services, note)
    await until(lambda: alarms(services) == {3: ["state_differs"]})
    assert "pickle" in node.alarms[0].detail
    await until(lambda: Note() == read_note(node.data_dir.state_machine_path))
    assert 1 == await services.rafts[3].read(lambda counter: counter.value)
    services.rafts[3].state_machine.padding = b""
    await until(lambda: alarms(services) == {})


@pytest.mark.parametrize("machine", [Digested, lambda: ExactlyOnce(Digested())], ids=["bare", "wrapped"])
async def test_a_supplied_digest_is_compared_instead_of_the_snapshot(started, machine):
    node = await restart_from_snapshot(await started(machine=machine, scrub_interval_s=1), Note())
    await until(lambda: node.comparison and node.comparison.equal == (1, 2))


def test_the_program_says_what_its_digests_cover():
    assert hashes_own_snapshot(program_of(Padded()))
    assert not any(map(hashes_own_snapshot, ("", KeyValueHost().program, program_of(Digested()), program_of(Lottery()))))


async def test_a_node_that_differs_from_the_majority_answers_no_call(started):
    services = await started(machine=Digested, scrub_interval_s=1)
    bad = await services.leader()
    await bad.client_write(b"1")
    bad.state_machine.value += 100
    await until(
        lambda: alarms(services) == {bad.node_id: ["state_damaged"]} and bad.current_leader not in {None, bad.node_id}
    )
    with pytest.raises(Refused, match="out of service"):
        await bad.read(lambda counter: counter.value)
    with pytest.raises(Refused, match="out of service"):
        await bad.client_write(b"1", forward=True)
    assert (await services.rafts[bad.current_leader].client_write(b"1")).result == 2


@pytest.mark.parametrize(
    "options", [{"state_machine": NewCounter}, {"scrub_interval_s": 0}], ids=["version", "switched off"]
)
async def test_a_node_with_another_program_is_not_comparable(started, options):
    services = await started(scrub_interval_s=1)
    await services.stop(3)
    await services.start(3, **({"scrub_interval_s": 1} | options))
    services.rafts[3].state_machine.value += 100
    await until(lambda: (found := node_of(services.rafts[1]).comparison) and found.not_comparable == (3,))
    if "state_machine" in options:
        await until(lambda: (found := node_of(services.rafts[3]).comparison) and found.not_comparable == (1, 2))
    assert alarms(services) == {}


@pytest.mark.parametrize(
    ("error", "raised"), [(OSError("no space"), {}), (Damaged("a file is altered", path="sm"), {1: ["state_damaged"]})]
)
async def test_a_snapshot_that_fails_at_a_mark_does_not_end_the_engine(started, monkeypatch, error, raised):
    services = await started(1)
    raft = await services.leader()

    def fail():
        raise error

    monkeypatch.setattr(raft.state_machine, "snapshot", fail)
    await raft.barrier(marker=MARK_DATA)
    await raft.read_index()
    await until(lambda: alarms(services) == raised)
    assert (await raft.client_write(b"1")).result == 1


def test_the_program_changes_with_the_source_of_the_class(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    for name, step in (("one", 1), ("same", 1), ("other", 2)):
        (tmp_path / f"tally_{name}.py").write_text(f"class Tally:\n    step = {step}\n")
    one, same, other = (importlib.import_module(f"tally_{name}").Tally() for name in ("one", "same", "other"))
    assert program_of(one) == program_of(same) == program_of(ExactlyOnce(one)) != program_of(other)


async def test_a_negative_interval_is_refused(tmp_path):
    with pytest.raises(ConfigError, match="scrub_interval_s"):
        await Services(tmp_path, 1).open(1, scrub_interval_s=-1)


def test_only_a_complete_restore_clears_the_damage_of_an_application(tmp_path):
    machine = ServiceMachine(Counter(), tmp_path / "keys")
    machine.keys.known_damage.record("a page is altered")
    with pytest.raises(ValueError, match="no number"):
        machine.restore([b"no number"], LogId(1, 1, 5))
    assert machine.keys.known_damage.reason == "a page is altered"
    machine.restore([b"7"], LogId(1, 1, 5))
    assert (machine.inner.value, machine.keys.known_damage.reason) == (7, "")
