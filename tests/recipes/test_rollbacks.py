"""What follows a rollback: recipes/versions/starting.py, set_aside.py, testing/revived_data.py."""

from __future__ import annotations

import re
import time

import pytest

from raft_engine import Awaited, Replicated, command, prepare_deploy, query
from raft_engine.recipes.versions.edits import equivalence
from raft_engine.recipes.versions.replaying import may_fail_from_start
from raft_engine.testing.memory_cluster import MemoryCluster
from raft_engine.testing.replicated import check_upgrade
from tests.polling import until
from tests.recipes.versions import ALLOWED, REFUND, version
from tests.service.services import REPLAYING, node_of

NODES = (1, 2)
PLAIN: list[tuple[str, str]] = []
FIXED = [("#methods", REFUND)]
RECEIPTS = [("#attribute", "receipts: list[int]"), ("#effect", "self.receipts.append(1)")]


class Stock(Replicated):
    stock: int = 100

    @command
    def sell(self, count: int) -> None:
        self.stock -= count

    @query
    def left(self) -> int:
        return self.stock


class Sites(Stock):
    by_site: dict[str, int]
    has_sites: bool

    @command
    def sell(self, count: int) -> None:
        self.stock -= count
        if self.has_sites:
            self.by_site["main"] -= count

    @command
    def use_sites(self, is_on: bool = True) -> None:
        self.has_sites = is_on
        self.by_site = {"main": self.stock}

    @query
    def left(self) -> int:
        return sum(self.by_site.values()) if self.has_sites else self.stock


Sites.raft_equivalent = {"sell": equivalence("sell", Stock().raft_state.full_program, Sites().raft_state.full_program)}


class StockAgain(Stock):
    raft_retired = ("by_site", "has_sites")


class AsyncSites(Sites, Awaited): ...


class Numbered(Stock):
    """The counter behind its flag misses the sales of a rollback, which does no harm."""

    is_numbered: bool
    number: int

    @command
    def sell(self, count: int) -> None:
        self.stock -= count
        self.number += self.is_numbered

    @command
    def begin_numbers(self) -> None:
        self.is_numbered = True


class Reserving(Stock):
    """Its flag changes a query, but guards no data."""

    has_reserve: bool

    @command
    def keep_reserve(self) -> None:
        self.has_reserve = True

    @query
    def left(self) -> int:
        return self.stock - self.has_reserve


class Counting(Stock):
    """An existing command fills its attribute without a flag, so every deploy leaves a gap."""

    sales: int

    @command
    def sell(self, count: int) -> None:
        self.stock -= count
        self.sales += 1

    @query
    def left(self) -> int:
        return self.stock + 1000 * self.sales


class Timed(Stock):
    """Its query has another result each time."""

    @query
    def clock(self) -> int:
        return time.monotonic_ns()


class TimedNumbers(Numbered, Timed): ...


def deploy(cluster, cls, nodes=NODES):
    for node in nodes:
        cluster.restart(node, cls, cluster.snapshot(node))


def with_sites():
    cluster = MemoryCluster(dict.fromkeys(NODES, Stock))
    deploy(cluster, Sites)
    app = cluster.client(Sites)
    app.use_sites()
    return cluster, app


def test_queries_agree_with_commands_about_an_attribute_that_is_set_aside():
    cluster, app = with_sites()
    prepare_deploy(app, Stock)
    app.sell(10)
    assert (90, 90) == (app.left(), app.look(lambda stock: stock.left()))
    deploy(cluster, Stock, [2])
    app.sell(10)
    assert (80, 80) == (app.left(), app.look(lambda stock: stock.left()))
    assert (True, {"main": 100}) == (cluster.nodes[1].has_sites, cluster.nodes[1].by_site)
    del cluster.nodes[2]  # a removed member does not count
    assert app.look(lambda stock: stock.has_sites)


def test_a_failing_query_leaves_the_stored_values():
    cluster, app = with_sites()
    prepare_deploy(app, Stock)
    with pytest.raises(KeyError):
        app.look(lambda stock: stock.by_site["main"])
    assert {"main": 100} == cluster.nodes[1].by_site


def test_a_single_node_hides_nothing_until_it_has_announced_its_version():
    cluster, _ = with_sites()
    deploy(cluster, Stock)
    assert cluster.restarted(Sites, cluster.snapshot(1)).raft_reading(lambda stock: stock.has_sites, [1])


@pytest.mark.slow
@pytest.mark.parametrize("new", [Sites, AsyncSites])
def test_the_check_finds_outdated_data_unless_the_flag_is_cleared(new, caplog):
    with pytest.raises(AssertionError, match=r"left\(\) from .* brings back by_site .*before_rollback"):
        check_upgrade(Stock, new)
    check_upgrade(Stock, new, before_rollback=lambda stock: stock.use_sites(is_on=False))
    assert "brings back" not in caplog.text


@pytest.mark.slow
@pytest.mark.sampled(4)
@pytest.mark.parametrize(
    ("old", "new", "warns"),
    [(Stock, Numbered, True), (Timed, TimedNumbers, True), (Stock, Reserving, False), (Stock, Counting, False)],
)
def test_the_check_passes_a_flag_that_returns_without_harm(old, new, warns, caplog):
    check_upgrade(old, new)
    assert warns == ("brings back" in caplog.text)


def after(*history):
    """Return a cluster that has run these edits of the template."""
    cluster = MemoryCluster(dict.fromkeys(NODES, version(*history[0]).Served))
    for edits in history:
        module = version(*edits)
        deploy(cluster, module.Served)
        cluster.client(module.Served).book(module.Booking(seat="1A"))
    return cluster


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_one_run_of_the_check_tries_the_flag_both_ways(seed):
    with pytest.raises(AssertionError, match="brings back by_site"):
        check_upgrade(Stock, Sites, seed=seed, runs=1)


@pytest.mark.slow
async def test_a_deploy_after_a_rollback_warns_of_a_flag_that_returns(started, caplog):
    services = await started(1, machine=Stock)
    await services.rafts[1].state_machine.sell(1)
    await services.stop()
    await services.start(state_machine=Sites)
    await services.rafts[1].state_machine.use_sites()
    await prepare_deploy(services.rafts[1].state_machine, Stock)
    for cls in (Stock, Sites):
        assert "the earlier value" not in caplog.text
        await services.stop()
        await services.start(state_machine=cls)
        await services.rafts[1].state_machine.sell(1)
    assert "the earlier value of by_site, has_sites" in caplog.text


@pytest.mark.parametrize(
    ("history", "may_fail"),
    [
        pytest.param([PLAIN, RECEIPTS], False, id="a new attribute"),
        pytest.param([PLAIN, FIXED], False, id="a new command"),
        pytest.param([PLAIN, RECEIPTS, PLAIN, RECEIPTS], False, id="deployed again"),
        pytest.param([PLAIN, ALLOWED["a new parameter"], PLAIN], True, id="a rollback"),
        pytest.param([RECEIPTS, PLAIN], True, id="a removed attribute"),
        pytest.param([FIXED, PLAIN], True, id="a removed command"),
    ],
)
def test_only_a_rollback_or_a_removal_keeps_an_empty_node_from_the_whole_log(history, may_fail):
    assert may_fail == may_fail_from_start(after(*history).nodes[1].raft_state, NODES)


@pytest.mark.slow
async def test_a_rolled_back_node_purges_only_its_first_entry(started):
    services = await started(1, machine=Sites)
    await services.rafts[1].state_machine.use_sites()
    await services.stop()
    await services.start(state_machine=StockAgain)
    await until(lambda: services.rafts[1].metrics().purged.index)
    assert 1 == services.rafts[1].metrics().purged.index


@pytest.mark.slow
async def test_a_node_that_learns_of_an_entry_that_it_cannot_replay_names_the_steps_of_a_rebuild(started):
    services = await started(3, machine=Sites, config=REPLAYING)
    await services.rafts[1].state_machine.use_sites()
    await services.stop()
    await services.start(1, state_machine=Stock)
    await services.start(2, 3)
    node = node_of(services.rafts[1])
    await until(lambda: node.fatal)
    assert re.search(r"previous version.*; hint: .*purge-log.*rejoin-node", node.fatal)


def test_a_prepared_rollback_counts_but_a_deploy_under_way_does_not():
    cluster = after(PLAIN)
    deploy(cluster, version(*RECEIPTS).Served, [2])
    assert [False, False] == [may_fail_from_start(node.raft_state, NODES) for node in cluster.nodes.values()]
    prepare_deploy(cluster.client(version().Served), version().Served)
    assert may_fail_from_start(cluster.nodes[2].raft_state, NODES)
