"""States of earlier versions are read, and each version begins alike on all nodes: recipes/stored/state.py."""

from __future__ import annotations

from collections import Counter, OrderedDict
from decimal import Decimal

import msgspec
import pytest

from raft_engine.recipes.versions import announcing
from raft_engine.testing.memory_cluster import MemoryCluster
from tests.core.builder import at, entry
from tests.recipes.golden import make_rollback, make_theatre, stored
from tests.recipes.golden.make_shops import made, path_of
from tests.recipes.golden.plain_calls import diary
from tests.recipes.golden.shop import Fatal, Order, Shop, Unreadable
from tests.recipes.nodes import Node


def golden(cls, version):
    machine = cls()
    machine.restore([path_of(cls, version).read_bytes()], at(1, 9))
    return machine


@pytest.mark.parametrize("version", [2, 3])
def test_the_golden_state_of_a_class_is_read(version):
    shop = golden(Shop, version)
    assert made(Shop, version).raft_state.values() == shop.raft_state.values()
    assert {2: ["apples", "pears"], 3: ["pears", "apples"]}[version] == [*shop.waiting]


@pytest.mark.parametrize("version", [2, 3])
def test_a_state_that_does_not_fit_its_annotations_is_read(version):
    state = golden(Unreadable, version)
    assert (None, None, {"a": 2.5}, {"shop": "1.4"}) == (state.last_audit, state.owner, state.halves, state.versions)
    assert (Counter, OrderedDict, {"a": [1]}) == (type(state.counts), type(state.ordered), state.lists)
    assert (Order("a", Decimal("1.50")), version) == (state.ordered["a"], state.raft_versions[-1])


def test_version_5_begins_with_the_last_member(monkeypatch):
    with monkeypatch.context() as earlier:
        earlier.setattr(announcing, "RECIPES_VERSION", 4)
        cluster = MemoryCluster({1: Shop, 2: Shop})
    for node, version in ((1, 4), (2, 5)):
        while due := announcing.due_entries(cluster.nodes[node].raft_state, node, cluster.nodes, has_snapshot=False):
            cluster.write(due[0])
        assert {version} == {machine.raft_state.version for machine in cluster.nodes.values()}
        assert version == cluster.snapshot(1)[1][0][1] == cluster.restarted(Shop, cluster.snapshot(1)).raft_state.version


def test_the_golden_log_and_state_of_version_4_give_the_same_state():
    replayed, restored = make_theatre.Theatre(), make_theatre.Theatre()
    for index, data in enumerate(msgspec.msgpack.decode(make_theatre.LOG.read_bytes()), start=1):
        replayed.apply([entry(1, index, data)])
    restored.restore([make_theatre.STATE.read_bytes()], at(1, index))
    assert [*replayed.raft_content()] == [*restored.raft_content()]
    assert (make_theatre.TICKET, True) == (restored.tickets[0], restored.tickets[0] is restored.by_seat["1A"])
    assert 4000 <= restored.raft_state.leases.age_ms(restored.locks["job"].changed)


def test_version_5_is_written_unchanged():
    cluster = make_rollback.made()
    assert make_rollback.LOG.read_bytes() == msgspec.msgpack.encode([entry.data for entry in cluster.log])
    assert make_rollback.STATE.read_bytes() == b"".join(cluster.snapshot(1)[1])


def test_the_golden_log_and_state_of_version_5_give_the_same_state():
    replayed, restored, state = make_rollback.later(), make_rollback.later(), make_rollback.STATE.read_bytes()
    for index, data in enumerate(msgspec.msgpack.decode(make_rollback.LOG.read_bytes()), start=1):
        replayed.apply([entry(1, index, data)])
    restored.restore([state], at(1, index))
    assert state == b"".join(replayed.snapshot()) == b"".join(restored.snapshot())
    assert (2, ["before"]) == (restored._number, restored.receipts)


def test_a_node_takes_a_snapshot_when_version_4_begins_only_if_it_has_applied_commands_before():
    for calls in (0, 1):
        cluster = MemoryCluster({})
        cluster.log = [entry(1, 1, Shop.encode("counter_add", {"name": "a", "number": 1}, now_ms=1))] * calls
        cluster.restart(1, Shop, None)
        assert bool(calls) == cluster.nodes[1].raft_state.wants_snapshot


def test_a_snapshot_of_version_2_with_the_exact_form_keeps_the_order_of_dicts():
    shop = stored.restored(Shop, "v2/shop-with-exact")
    assert made(Shop, 2).raft_state.values() == shop.raft_state.values()
    assert (["pears", "apples"], False) == ([*shop.waiting], shop.raft_state.is_exact)


@pytest.mark.slow
@pytest.mark.parametrize(("has_restored", "oldest"), [(True, "apples"), (False, "pears")])
def test_dicts_are_sorted_once_if_some_member_has_restored_version_2(has_restored, oldest):
    nodes = [Node(Shop, is_exact=False) for _ in range(3)]
    for node in nodes:
        node.machine, node.index = made(Shop, 2), 9
    nodes[1].restart()
    if has_restored:
        nodes[2].machine = golden(Shop, 2)
    for node in nodes:
        if has_restored:
            node.call("", node=0, version=2)
        for member in (1, 2, 3):
            assert not node.machine.raft_state.is_exact
            node.call("", node=-member, version=3, members=[1, 2, 3])
    assert [oldest] * 3 == [node.call("serve_oldest") for node in nodes]
    assert 1 == len({b"".join(node.machine.raft_content()) for node in nodes})


def test_empty_names_stay_until_all_members_know_version_3():
    node = Node(Shop, is_exact=False)
    node.call("set_add", name="seen", item=1)
    node.call("set_discard", name="seen", item=1)
    assert {"seen": set()} == node.machine.sets


def test_a_state_that_version_2_could_not_hold_is_read():
    assert [2**64] == [*stored.restored(Fatal, "v2/fatal").recent]


def test_the_golden_log_and_state_with_plain_calls_give_the_same_state():
    replayed = stored.replayed(diary, "v5/plain-calls")
    assert stored.state("v5/plain-calls") == b"".join(replayed.snapshot())
    assert [*replayed.raft_content()] == [*stored.restored(diary, "v5/plain-calls").raft_content()]
