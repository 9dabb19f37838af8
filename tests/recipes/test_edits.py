"""An entry is applied only by the code that it was written for: recipes/versions/edits.py, testing/edited_commands.py."""

from __future__ import annotations

import ast

import pytest

from raft_engine import ConfigError, NotYetSupported, RaftError, Rejected, prepare_deploy
from raft_engine.recipes.calling.codec import Request
from raft_engine.recipes.definition.calls import UnknownCall
from raft_engine.recipes.versions.admission import entry_for
from raft_engine.recipes.versions.replaying import may_fail_from_start
from raft_engine.recipes.versions.set_aside import set_aside
from raft_engine.testing.memory_cluster import MemoryCluster
from raft_engine.testing.replicated import check_upgrade
from raft_engine.types.deploys import Needs
from tests.polling import DEADLINE_S, until
from tests.recipes.banks import Bank, deploy, running
from tests.recipes.versions import as_of_0_9
from tests.service.services import REPLAYING

FREE = Bank()
CHARGING = FREE.then(fee=5)
PADDED = FREE.then(padding=1, is_declared=True)
FLAGGED = FREE.then(flags=("has_bonus",), is_declared=True)


def test_an_edited_command_pauses_from_the_preparation_until_the_last_member_has_it():
    cluster, app = running(FREE)
    assert 100 == app.deposit(1, 100)
    for step in (lambda: prepare_deploy(app, CHARGING.cls), lambda: deploy(cluster, CHARGING, 2)):
        step()
        for node in (1, 2):
            with pytest.raises(NotYetSupported, match="deposit pauses"):
                cluster.client(FREE.cls, node).deposit(2, 100)
        app.note(1)
    deploy(cluster, CHARGING, 1)
    app.deposit(3, 100)
    assert [{1: 100, 3: 95}] * 2 == [node.credited for node in cluster.nodes.values()]


def reported(cluster):
    aside = set_aside(cluster.nodes[1].raft_state, cluster.nodes)
    return aside and (aside.paused, aside.prepared)


def test_a_paused_command_is_reported_until_the_deploy_ends_or_is_cancelled():
    cluster, app = running(FREE)
    app.deposit(1, 100)
    prepare_deploy(app, CHARGING.cls)
    assert (["deposit"], True) == reported(cluster)
    prepare_deploy(app, None)
    assert reported(cluster) is None
    prepare_deploy(app, CHARGING.cls)
    deploy(cluster, CHARGING, 2)
    assert (["deposit"], False) == reported(cluster)
    deploy(cluster, CHARGING, 1)
    assert reported(cluster) is None


def test_a_declared_edit_is_not_reported_as_paused():
    cluster, app = running(FREE)
    prepare_deploy(app, PADDED.cls)
    assert reported(cluster) is None
    prepare_deploy(app, FLAGGED.cls)
    deploy(cluster, FLAGGED, 2)
    assert (sorted(FLAGGED.program.commands.keys() - FREE.program.commands.keys()), False) == reported(cluster)


def test_a_node_stops_before_an_entry_of_other_code():
    cluster, app = running(FREE)
    app.deposit(1, 100)
    machine = CHARGING.cls()
    with pytest.raises(UnknownCall, match=r"other code of the command deposit.*previous version.*check_upgrade"):
        machine.apply(cluster.log)
    assert {} == machine.credited


def test_a_declared_edit_neither_pauses_nor_stops_nor_warns(caplog):
    cluster, app = running(FREE)
    for key, bank in enumerate((PADDED, FREE)):
        for node in (1, 2):
            cluster.restart(node, bank.cls, None)
            assert 100 == app.deposit(key, 100)
    assert ([], "") == (caplog.messages, cluster.nodes[1]._raft_why_log_is_safer())


def test_a_declaration_holds_only_for_its_two_versions():
    edited_again = type("Again", (PADDED.then(fee=5).cls,), {"raft_equivalent": PADDED.cls.raft_equivalent})
    reverted_with_the_flag = type("Reverted", (FREE.cls,), {"__annotations__": {"has_bonus": bool}})
    for first, other in ((FREE.cls, edited_again), (FLAGGED.cls, reverted_with_the_flag)):
        with pytest.raises(NotYetSupported, match="deposit pauses"):
            MemoryCluster({1: first, 2: other}).client(first).deposit(1, 100)


def test_an_edit_behind_a_flag_is_equivalent_only_while_the_flag_is_set_aside():
    cluster, _ = running(FREE)
    deploy(cluster, FLAGGED)
    app = cluster.client(FLAGGED.cls)
    app.set_has_bonus(True)
    before = cluster.snapshot(2)
    assert 101 == app.deposit(1, 100)
    with pytest.raises(UnknownCall, match="other code"):
        cluster.restarted(FREE.cls, before)
    prepare_deploy(app, FREE.cls)
    prepared = cluster.snapshot(2)
    assert 100 == app.deposit(2, 100)
    assert {1: 101, 2: 100} == cluster.restarted(FREE.cls, prepared).credited


def test_members_take_a_snapshot_when_a_version_is_prepared_and_after_a_call_that_came_late():
    cluster, app = running(FREE)
    request = Request(app.raft_codec, FREE.cls.deposit, {"key": 1, "amount": 100})
    late = entry_for(cluster.nodes[1].raft_codec, request.data, (1, 2), 0)
    state = cluster.nodes[2].raft_state
    steps = {lambda: app.note(1): False, lambda: prepare_deploy(app, CHARGING.cls): True}
    steps |= {lambda: app.note(2): False, lambda: cluster.write(late): True}
    for step, is_wanted in steps.items():
        state.wants_snapshot = False
        step()
        assert is_wanted == state.wants_snapshot


def test_the_version_that_operators_see_changes_with_a_helper_in_another_module():
    machines = FREE.cls(), CHARGING.cls()
    for machine in machines:
        machine.raft_state.code = "0123abcd"
    assert 2 == len({machine._raft_version() for machine in machines})


def test_an_edit_keeps_an_empty_node_from_the_whole_log():
    cluster, _ = running(FREE)
    assert not may_fail_from_start(cluster.nodes[1].raft_state, (1, 2))
    deploy(cluster, CHARGING, 2)
    assert may_fail_from_start(cluster.nodes[1].raft_state, (1, 2))


@pytest.mark.parametrize("later", [FLAGGED.then(fee=5), FLAGGED.retiring("has_bonus")], ids=["edit", "retirement"])
def test_a_member_without_fingerprints_counts_as_unchanged_and_keeps_a_change_from_being_prepared(later):
    cluster = MemoryCluster({1: FLAGGED.cls, 2: as_of_0_9(FLAGGED.cls)})
    app = cluster.client(FLAGGED.cls)
    assert [100, 100] == [cluster.client(FLAGGED.cls, node).deposit(node, 100) for node in (1, 2)]
    prepare_deploy(app, FLAGGED.cls)
    with pytest.raises(Rejected, match="node 2 of an earlier release would not notice"):
        prepare_deploy(app, later.cls)
    deploy(cluster, FLAGGED, 2)
    prepare_deploy(app, later.cls)


def test_the_check_prints_a_line_that_the_class_can_take_and_only_without_a_difference(capsys):
    check_upgrade(FREE.cls, PADDED.then().cls, runs=1, calls=8)
    line = capsys.readouterr().out.splitlines()[-1]
    assert PADDED.cls.raft_equivalent == ast.literal_eval(line.strip().removeprefix("raft_equivalent = "))
    check_upgrade(FREE.cls, PADDED.cls, runs=1, calls=8)
    with pytest.raises(AssertionError, match=r"differ.*paused=\['deposit'\]"):
        check_upgrade(FREE.cls, CHARGING.cls, runs=1, calls=8)
    check_upgrade(FREE.cls, CHARGING.cls, paused=["deposit"], runs=1, calls=8)
    assert "" == capsys.readouterr().out


def test_the_check_declares_no_command_that_never_succeeded(capsys):
    failing = FREE.then(fee=None)
    check_upgrade(failing.cls, failing.then(padding=2).cls, runs=1, calls=8)
    assert capsys.readouterr().out.startswith("No call of deposit has succeeded")


@pytest.mark.parametrize(("paused", "message"), [("deposit", "pass a list"), (["deposit"], "raft_equivalent names it")])
def test_the_check_refuses_a_pause_that_cannot_happen(paused, message):
    with pytest.raises(ValueError, match=message):
        check_upgrade(FREE.cls, PADDED.cls, paused=paused)


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 3])
async def test_a_forgotten_preparation_ends_the_start_and_loses_nothing(started, count):
    services = await started(count, machine=FREE.cls, config=REPLAYING)
    await services.rafts[1].state_machine.deposit(1, 100)
    await services.stop(1)
    with pytest.raises(ConfigError, match="other code of the command deposit"):
        await services.open(1, state_machine=CHARGING.cls)
    await services.start(1)
    assert {1: 100} == await services.rafts[1].state_machine.credits()


@pytest.mark.slow
async def test_a_call_of_a_member_that_missed_the_deploy_does_not_stop_the_others(started):
    services = await started(3, machine=FREE.cls)
    behind = services.rafts[3]
    app = behind.state_machine
    await app.note(1)
    request = Request(app.raft_codec, FREE.cls.deposit, {"key": 1, "amount": 100})
    late = entry_for(app.raft_codec, request.data, (1, 2, 3), 0)
    await services.stop(1, 2)
    await services.start(1, 2, state_machine=CHARGING.cls)
    for node in (1, 2):
        await services.rafts[node].state_machine.note(2)
    if await services.leader() is behind:
        await behind.trigger.transfer_leader(1, wait_s=DEADLINE_S)
    with pytest.raises(RaftError):
        await behind.client_write(late, forward=True, timeout_s=1)
    assert {} == await services.rafts[1].state_machine.credits()


@pytest.mark.slow
async def test_an_edit_does_not_start_beside_a_running_member_without_fingerprints(started, monkeypatch):
    services = await started(3, machine=FREE.cls)
    await services.stop(3)
    await services.start(3, state_machine=as_of_0_9(FREE.cls))
    older = services.rafts[3].state_machine
    monkeypatch.setitem(vars(older), "_raft_needs", lambda _members: Needs())
    for raft in services.rafts.values():
        await raft.state_machine.note(1)
    await until(lambda: 3 == len(services.rafts[1].state_machine.notes))
    await services.stop(1)
    with pytest.raises(ConfigError, match="edits the command deposit, which node 3"):
        await services.open(1, state_machine=CHARGING.cls)
