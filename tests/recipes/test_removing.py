"""Removing an attribute splits no data, and nothing is set aside unseen: recipes/versions/removing.py, set_aside.py."""

from __future__ import annotations

import httpx
import pytest

from raft_engine import ConfigError, NotYetSupported, Rejected, command, prepare_deploy
from raft_engine.recipes.definition.calls import UnknownCall
from raft_engine.recipes.versions.set_aside import set_aside
from raft_engine.testing.memory_cluster import MemoryCluster
from raft_engine.testing.replicated import check_upgrade
from tests.polling import until
from tests.recipes.banks import TEMPLATE, Bank, deploy, running
from tests.recipes.versions import version

RECEIPTS = [("#attribute", "receipts: list[int]"), ("#effect", "self.receipts.append(1)")]
HEAP = Bank(heaps=("sizes",))
NO_HEAP = HEAP.retiring("sizes", is_declared=True)
FLAG = Bank(flags=("has_bonus",))
NO_FLAG = FLAG.retiring("has_bonus", is_declared=True)


def in_use(*edits):
    """Return a cluster that was upgraded from the template to these edits, and a client that has used them."""
    module = version(*edits)
    cluster = MemoryCluster(dict.fromkeys((1, 2), version().Served))
    for node in (1, 2):
        cluster.restart(node, module.Served, None)
    app = cluster.client(module.Served)
    app.book(module.Booking(seat="1A"))
    return cluster, app


async def announced(started, cls):
    services = await started(3, machine=cls)
    await until(lambda: 3 == len(services.rafts[1].state_machine.raft_state.programs.of_members))
    return services


def digests(cluster):
    return {b"".join(machine.raft_content()) for machine in cluster.nodes.values()}


def test_old_members_keep_running_a_retired_attribute_and_digests_leave_it_out():
    cluster, app = running(HEAP)
    cluster.nodes[2].sizes.append(0)
    assert 2 == len(digests(cluster))
    prepare_deploy(app, NO_HEAP.cls)
    assert 1 == len(digests(cluster))
    prepared = cluster.snapshot(2)
    app.deposit(1, 100)
    cluster.restart(2, NO_HEAP.cls, prepared)
    cluster.client(HEAP.cls, 2).deposit(2, 200)
    assert ([100, 200], None) == (cluster.nodes[1].sizes, set_aside(cluster.nodes[1].raft_state, (1, 2)))
    deploy(cluster, NO_HEAP, 1)
    app.deposit(3, 300)
    assert (1, {1: 100, 2: 200, 3: 300}) == (len(digests(cluster)), app.credits())


def test_the_command_that_used_a_retired_attribute_pauses_without_a_declaration():
    _, app = running(HEAP)
    prepare_deploy(app, HEAP.retiring("sizes").cls)
    with pytest.raises(NotYetSupported, match="deposit pauses"):
        app.deposit(1, 100)


def test_a_command_without_source_pauses_while_it_would_change_a_retired_attribute():
    cluster, app = in_use(*RECEIPTS)
    new = version(("#attribute", "raft_retired = ('receipts',)"))
    prepare_deploy(app, new.Served)
    for node in (2, 1):
        with pytest.raises(NotYetSupported, match="book pauses"):
            app.book(new.Booking(seat="1B"))
        app.reserve("1C")
        cluster.restart(node, new.Served, cluster.snapshot(node))
    cluster.client(new.Served).book(new.Booking(seat="1B"))


def test_a_retired_attribute_can_return_until_a_call_has_missed_it():
    cluster, app = running(HEAP)
    app.deposit(1, 100)
    deploy(cluster, NO_HEAP)
    app.note(1)
    assert [100] == cluster.restarted(HEAP.cls, cluster.snapshot(1)).sizes
    app.deposit(2, 200)
    with pytest.raises(ConfigError, match="sizes, whose data a later version has retired"):
        cluster.restarted(HEAP.cls, cluster.snapshot(1))
    with pytest.raises(Rejected, match="sizes, whose data was retired"):
        prepare_deploy(app, HEAP.cls)


def test_a_flag_goes_in_one_deploy_and_can_be_rolled_back():
    cluster, app = running(FLAG)
    app.set_has_bonus(True)
    for key, bank in enumerate((NO_FLAG, FLAG)):
        prepare_deploy(app, bank.cls)
        for node in (1, 2):
            snapshot = cluster.snapshot(node)
            app.deposit(10 * key + node, 100)
            cluster.restart(node, bank.cls, snapshot)
    assert [dict.fromkeys((1, 2, 11, 12), 101)] * 2 == [node.credited for node in cluster.nodes.values()]


def test_a_call_from_before_the_retirement_is_not_applied_as_if_the_flag_had_been_set():
    cluster, app = running(FLAG)
    app.deposit(1, 100)
    with pytest.raises(UnknownCall, match="other code of the command deposit"):
        cluster.restarted(NO_FLAG.cls, None)


def with_rates(declaration):
    """Return a bank whose fee comes from the attribute `rates`, which has this declaration."""
    edits = {"#fee": "0", "- FEE#padding": "- self.rates['fee']", "#ledger": "credited", "#attributes": declaration}
    return version(*edits.items(), template=f"from typing import ClassVar{TEMPLATE}", has_source=True).Served


def test_state_can_become_a_constant_of_the_same_name():
    old = with_rates("rates: dict[str, int] = {'fee': 1}")
    new = with_rates("rates: ClassVar = {'fee': 1}; raft_retired = ('rates',)")
    cluster = MemoryCluster({1: old, 2: old})
    app = cluster.client(old)
    prepare_deploy(app, new)
    for node in (1, 2):
        with pytest.raises(NotYetSupported, match="deposit pauses"):
            app.deposit(1, 100)
        cluster.restart(node, new, cluster.snapshot(node))
    assert 99 == app.deposit(1, 100)
    prepare_deploy(app, new)


def test_a_constant_that_has_become_state_can_be_rolled_back():
    old = with_rates("rates: ClassVar = {'fee': 1}")
    new = with_rates("rates: dict[str, int] = {'fee': 1}\n    @command\n    def raise_fee(self): self.rates['fee'] = 5")
    cluster = MemoryCluster({1: new, 2: new})
    cluster.client(new).raise_fee()
    cluster.restart(1, old, cluster.snapshot(1))
    for node in (1, 2):
        cluster.client(old, node).deposit(node, 100)
    assert [{1: 99, 2: 99}] * 2 == [node.credited for node in cluster.nodes.values()]


def test_an_attribute_cannot_be_both_kept_and_retired():
    with pytest.raises(TypeError, match="sizes is named in raft_retired"):
        HEAP.then(retired=("sizes",)).cls()


def test_only_a_version_that_has_run_may_lack_an_attribute_without_retiring_it():
    cluster, app = running(Bank())
    deploy(cluster, HEAP)
    app.deposit(1, 100)
    prepare_deploy(app, Bank().cls)
    for lacking, name in ((Bank(fee=5), "sizes"), (HEAP.then(ledger="renamed"), "credited")):
        with pytest.raises(Rejected, match=rf"never run.*raft_retired = \('{name}',\)"):
            prepare_deploy(app, lacking.cls)


def test_a_version_that_only_leaves_out_commands_and_their_data_can_be_prepared():
    class Closing(Bank().cls):
        is_closed: bool

        @command
        def close(self) -> None:
            self.is_closed = True

    app = MemoryCluster({1: Closing}).client(Closing)
    app.close()
    prepare_deploy(app, Bank(padding=1).cls)
    with pytest.raises(NotYetSupported, match="prepared"):
        app.close()


def test_the_check_passes_both_kinds_of_retirement_and_finds_a_flag_that_is_not_set(capsys):
    check_upgrade(HEAP.cls, NO_HEAP.then().cls, runs=1, calls=8)
    assert NO_HEAP.cls.raft_equivalent["deposit"] in capsys.readouterr().out
    options = {"paused": ["set_has_bonus"], "examples": {"is_on": [False]}, "runs": 2, "calls": 8}
    check_upgrade(FLAG.cls, NO_FLAG.then().cls, before_deploy=lambda bank: bank.set_has_bonus(True), **options)
    assert NO_FLAG.cls.raft_equivalent["deposit"] in capsys.readouterr().out
    with pytest.raises(AssertionError, match="differ"):
        check_upgrade(FLAG.cls, NO_FLAG.cls, before_deploy=lambda bank: bank.set_has_bonus(False), **options)


@pytest.mark.slow
def test_both_causes_are_reported_until_they_end():
    cluster, app = in_use(*RECEIPTS)

    def reported(members=(1, 2)):
        aside = set_aside(cluster.nodes[1].raft_state, members)
        return aside and (aside.attributes, aside.lacking, aside.prepared, "prepare_deploy(app, None)" in aside.hint)

    prepare_deploy(app, version().Served)
    assert (["receipts"], [], True, True) == reported()
    prepare_deploy(app, None)
    assert reported() is None
    cluster.restart(2, version().Served, cluster.snapshot(2))
    assert (["receipts"], [2], False, False) == reported()
    assert reported(members=[1]) is None


def test_a_cache_of_one_process_is_not_reported():
    cached = version(("self._number = 100", "self._number, self.cache = 100, {}"), ("#attribute", "raft_local = ('cache',)"))
    cluster = MemoryCluster({1: cached.Served, 2: version().Served})
    cluster.client(cached.Served).reserve("1A")
    assert [None, None] == [set_aside(node.raft_state, cluster.nodes) for node in cluster.nodes.values()]


@pytest.mark.slow
async def test_status_metrics_and_log_name_the_attribute_while_the_old_member_is_down(started, caplog):
    services = await announced(started, version().Served)
    await services.stop()
    await services.start(1, 2, state_machine=version(*RECEIPTS).Served)
    for node in (2, 1):
        await services.rafts[node].state_machine.reserve("1A")
    async with httpx.AsyncClient(verify=False, trust_env=False, timeout=120) as client:
        status = (await client.get(services.url(1, "/v1/status"))).json()
        metrics = (await client.get(services.url(1, "/metrics"))).text
    assert (["receipts"], [3], []) == (status["set_aside"]["attributes"], status["set_aside"]["lacking"], status["alarms"])
    assert 'raft_attribute_set_aside{attribute="receipts",cause="deploy"} 1' in metrics
    assert "receipts is missing from the class on node 3" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize(("upgraded", "cause"), [((1, 2, 3), "prepare_deploy"), ((1, 2), "deploy")])
async def test_the_metric_blames_prepare_deploy_only_if_no_member_lacks_the_attribute(started, upgraded, cause):
    services = await announced(started, version().Served)
    await services.stop()
    await services.start(*upgraded, state_machine=version(*RECEIPTS).Served)
    for node in reversed(upgraded):
        await services.rafts[node].state_machine.reserve("1A")
    await prepare_deploy(services.rafts[1].state_machine, version().Served)
    async with httpx.AsyncClient(verify=False, trust_env=False, timeout=120) as client:
        metrics = (await client.get(services.url(1, "/metrics"))).text
    assert f'raft_attribute_set_aside{{attribute="receipts",cause="{cause}"}} 1' in metrics
