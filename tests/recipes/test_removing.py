"""Removing an attribute splits no data, and nothing is set aside unseen: recipes/versions/removing.py, set_aside.py."""

from __future__ import annotations

import copy

import httpx
import pytest

from raft_engine import ConfigError, Rejected, prepare_deploy
from raft_engine.recipes.versions import removing
from raft_engine.recipes.versions.removing import objection, readers, removed_attributes
from raft_engine.recipes.versions.set_aside import set_aside
from raft_engine.recipes.versions.starting import check_version
from raft_engine.testing.memory_cluster import MemoryCluster
from raft_engine.testing.replicated import check_upgrade
from raft_engine.types.deploys import Needs
from tests.polling import until
from tests.recipes.versions import FEE, FEE_FOR_GOOD, NO_FEE_FLAG, REFUND, version
from tests.service.services import node_of

RECEIPTS = [("#attribute", "receipts: list[int]"), ("#effect", "self.receipts.append(1)")]
FILLED = "self.recent.append(booking.seat)\n        if len(self.recent) > 2: "
RECENT = [("#attribute", "recent: list[str]"), ("#effect", f"{FILLED}del self.recent[0]")]
QUOTA = [("#attribute", "recent: list[str]"), ("#effect", f"{FILLED}self.charged.append(5)")]
UNANNOTATED = [("has_fee: bool", "has_fee = False")]
IN_A_DICT = [
    ("has_fee: bool", ""),
    ("self._number = 100", "self._number, self.has_fee = 100, {'on': False}"),
    ("self.has_fee = True", "self.has_fee['on'] = True"),
    ("if self.has_fee:", "if self.has_fee['on']:"),
]


def without_flag():
    return version(*FEE, *FEE_FOR_GOOD, *NO_FEE_FLAG)


def in_use(*edits, enabled=True):
    """Return a cluster that was upgraded from the template to these edits, and a client that has used them."""
    module = version(*edits)
    cluster = MemoryCluster(dict.fromkeys((1, 2), version().Served))
    for node in (1, 2):
        cluster.restart(node, module.Served, None)
    app = cluster.client(module.Served)
    if enabled and hasattr(app, "enable_has_fee"):
        app.enable_has_fee()
    app.book(module.Booking(seat="1A"))
    return cluster, app


async def announced(started, cls):
    services = await started(3, machine=cls)
    await until(lambda: 3 == len(services.rafts[1].state_machine.raft_state.programs.of_members))
    return services


def objection_to(module, cluster):
    state = cluster.restarted(module.Served, cluster.snapshot(1)).raft_state
    needs = Needs(readers=readers(cluster.nodes[2].raft_state))
    return objection(state, removed_attributes(state, cluster.nodes), 2, needs)


@pytest.mark.slow
@pytest.mark.parametrize("form", [[], UNANNOTATED, IN_A_DICT], ids=["annotated", "unannotated", "in a dict"])
@pytest.mark.parametrize("enabled", [False, True])
def test_a_flag_cannot_go_while_it_is_set_and_read(form, enabled):
    cluster, _ = in_use(*FEE, *form, enabled=enabled)
    for module in (without_flag(), version()):
        assert enabled == ("has_fee, which the command book may still read on node 2" in objection_to(module, cluster))


@pytest.mark.parametrize(
    "edits",
    [
        pytest.param([*FEE, *FEE_FOR_GOOD], id="no command reads it"),
        pytest.param(RECEIPTS, id="commands only fill it"),
        pytest.param(RECENT, id="commands fill and trim it"),
        pytest.param(
            [*RECEIPTS, ("#methods", "@command\n    def last(self) -> int: return self.receipts[-1]")],
            id="its reader goes too",
        ),
    ],
)
def test_other_attributes_can_go(edits):
    assert "" == objection_to(version(), in_use(*edits)[0])


@pytest.mark.slow
def test_a_prepared_rollback_may_hide_a_flag_but_a_prepared_removal_may_not():
    cluster, app = in_use(*FEE)
    with pytest.raises(Rejected, match=r"never run.*has_fee.*retire-a-flag"):
        prepare_deploy(app, without_flag().Served)
    prepare_deploy(app, version().Served)
    assert "" == objection_to(version(), cluster)


@pytest.mark.slow
def test_an_attribute_that_affects_only_itself_goes_in_one_prepared_deploy():
    cluster, app = in_use(*RECENT)
    later = version(("#methods", REFUND))
    prepare_deploy(app, later.Served)
    for node in (1, 2):
        assert "" == objection_to(later, cluster)
        cluster.restart(node, later.Served, cluster.snapshot(node))
        for seat in "ABC":
            cluster.client(later.Served).book(later.Booking(seat=seat))
        assert cluster.nodes[1].charged == cluster.nodes[2].charged


@pytest.mark.slow
def test_a_quota_cannot_go_although_its_reader_also_changes_it():
    cluster, app = in_use(*QUOTA)
    later = version(("#methods", REFUND))
    with pytest.raises(Rejected, match="recent, which the command book may still read"):
        prepare_deploy(app, later.Served)
    assert "recent, which the command book may still read" in objection_to(later, cluster)


def test_an_attribute_cannot_go_if_the_line_that_writes_it_also_passes_it_on():
    cluster, _ = in_use(("#attribute", "last: int"), ("#effect", "self.last, self.price = self.last + 1, self.last"))
    assert "last, which the command book may still read" in objection_to(version(), cluster)


@pytest.mark.parametrize(
    ("attribute", "effect", "fails_without_its_data"),
    [
        ("sold: dict[str, int]", "self.sold[booking.seat] += 1", True),
        ("sold: dict[str, int]", "self.sold[booking.seat] = self.sold[booking.seat] + 1", True),
        ("sold: dict[str, int]", "self.sold.setdefault(booking.seat, 0); self.sold[booking.seat] += 1", False),
        ("sold: dict[str, int] = {'1A': 0}", "self.sold[booking.seat] += 1", True),
        ("sold: dict[str, int] = {'1A': 0}", "self.sold['1A'] += 1", False),
        ("sold: typing.Counter[str]", "self.sold[booking.seat] += 1", False),
    ],
)
def test_an_attribute_cannot_go_if_a_command_needs_its_items(attribute, effect, fails_without_its_data):
    offer = "#methods", "@command\n    def offer(self, seat: str) -> None: self.sold[seat] = 0"
    module = version(("#attribute", attribute), ("#effect", effect), offer)
    cluster = MemoryCluster(dict.fromkeys((1, 2), module.Served))
    cluster.client(module.Served).offer("1A")
    cluster.client(module.Served).book(module.Booking(seat="1A"))
    assert fails_without_its_data == ("sold, which the command book may still read" in objection_to(version(), cluster))


@pytest.mark.slow
def test_both_deploys_that_retire_a_flag_pass_the_check():
    class Enabled(version(*FEE).Served):
        has_fee = True

    unread = version(*FEE, *FEE_FOR_GOOD).Served
    check_upgrade(Enabled, unread, runs=1, calls=8)
    check_upgrade(unread, without_flag().Served, runs=1, calls=8)


@pytest.mark.slow
async def test_a_refused_version_leaves_the_data_alone_and_a_whole_restart_is_not_refused(started):
    old, new = version(*FEE), version(("#attribute", 'raft_retired = ("has_fee",)'))
    services = await announced(started, old.Served)
    await services.rafts[1].state_machine.enable_has_fee()
    await services.stop(1)
    await services.rafts[2].state_machine.book(old.Booking(seat="1A"))
    with pytest.raises(ConfigError, match="has_fee"):
        await services.open(1, state_machine=new.Served)
    await services.start(1)
    for raft in services.rafts.values():
        assert [1101, 5] == await raft.state_machine.look(lambda app: app.charged)
    await services.stop()
    await services.start(1, 2, state_machine=new.Served)
    await services.rafts[1].state_machine.book(new.Booking(seat="2A"))


@pytest.mark.slow
async def test_a_node_that_learns_of_the_flag_while_it_catches_up_stops_before_it_announces_itself(started):
    old, new = version(*FEE, *IN_A_DICT), without_flag()
    services = await announced(started, old.Served)
    await services.rafts[1].state_machine.enable_has_fee()
    services.rafts[1].fail(ConfigError("this node stops without a snapshot"))
    await services.stop(1)
    await services.start(1, state_machine=new.Served)
    await until(lambda: "has_fee" in (node_of(services.rafts[1]).fatal or ""))
    await services.rafts[2].state_machine.book(old.Booking(seat="1A"))
    assert [1101, 5] == services.rafts[2].state_machine.charged


@pytest.mark.slow
@pytest.mark.parametrize("returns", [False, True])
async def test_a_stricter_verdict_lets_a_node_restart_with_the_version_that_it_runs(started, monkeypatch, returns):
    old, new = version(*RECEIPTS), version(("#methods", REFUND), ("#attribute", 'raft_retired = ("receipts",)'))
    services = await announced(started, old.Served)
    await services.rafts[1].state_machine.book(old.Booking(seat="1A"))

    async def deploy(module, node):
        await services.rafts[node].state_machine.reserve("1A")
        await services.stop(node)
        await services.start(node, state_machine=module.Served)
        own = module.Served().raft_state.full_program.id
        await until(
            lambda: all(own == raft.state_machine.raft_state.programs.of_members[node] for raft in services.rafts.values())
        )

    if returns:
        for node in (1, 2, 3):
            await deploy(new, node)
    before = services.rafts[1].state_machine.raft_state.programs
    await deploy(old if returns else new, 1)

    monkeypatch.setattr(removing, "commands_reading", lambda _, names: {name: ["book"] for name in names})
    unaware = copy.copy(services.rafts[1].state_machine.raft_state)  # as after a crash, until the log is applied again
    unaware.programs = before
    await check_version(unaware, services.rafts[1])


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
    cached = version(("self._number = 100", "self._number, self.cache = 100, {}"))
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
