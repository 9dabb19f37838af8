"""States of earlier versions are read, and each version begins alike on all nodes: recipes/stored/state.py."""

from __future__ import annotations

import dataclasses
from collections import Counter, OrderedDict
from decimal import Decimal

import msgspec
import pytest

from raft_engine import ConfigError, Refused, Replicated, SnapshotDeferred
from raft_engine.api.exactly_once import OPEN, write_data
from raft_engine.recipes.calling.codec import Request
from raft_engine.recipes.stored.state import CALLS, PLAIN_CALLS, TRACKED
from raft_engine.recipes.stored.state_writing import content
from raft_engine.recipes.versions import announcing
from raft_engine.testing.memory_cluster import MemoryCluster
from tests.core.builder import at, entry
from tests.polling import until
from tests.recipes.golden import make_retirement, make_rollback, stored, theatre
from tests.recipes.golden.make_shops import made, path_of
from tests.recipes.golden.plain_calls import EVENING, Diary, diary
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


def announce(cluster, node, *, has_snapshot=False):
    for data in announcing.due_entries(cluster.nodes[node].raft_state, node, cluster.nodes, has_snapshot=has_snapshot):
        cluster.write(data)


def unannounced(make, log):
    """Return three members that have applied this log, and have written nothing yet."""
    cluster = MemoryCluster({})
    cluster.log = log
    cluster.nodes = {node: cluster.restarted(make, None) for node in (1, 2, 3)}
    return cluster


def reports(version):
    datas = [announcing.entry_of(announcing.REPORT, announcing.Report(-node, version, (1, 2, 3))) for node in (1, 2, 3)]
    return [entry(1, index, data) for index, data in enumerate(datas, start=1)]


@pytest.mark.parametrize(
    ("make", "log"),
    [(Shop, []), (Shop, reports(3)), (theatre.Theatre, stored.entries("v4/theatre"))],
    ids=["new", "version 3", "version 4"],
)
def test_version_5_begins_with_the_first_member(make, log):
    cluster = unannounced(make, [*log])
    announce(cluster, 2)
    assert {TRACKED} == {machine.raft_state.version for machine in cluster.nodes.values()}
    assert [] == announcing.due_entries(cluster.nodes[2].raft_state, 2, cluster.nodes, has_snapshot=False)


@pytest.mark.parametrize(("has_snapshot", "oldest"), [(True, "apples"), (False, "pears")])
def test_a_state_of_version_2_waits_for_the_last_member_which_may_have_a_snapshot(has_snapshot, oldest):
    cluster = unannounced(Shop, reports(2))
    for item in ("pears", "apples"):
        cluster.write(Shop.encode("order", {"item": item, "price": "1"}, now_ms=1))
    for node in (1, 2, 1, 2):
        announce(cluster, node)
    assert not cluster.nodes[1].raft_state.is_exact
    announce(cluster, 3, has_snapshot=has_snapshot)
    announce(cluster, 1)
    assert (TRACKED, oldest) == (cluster.nodes[1].raft_state.version, cluster.client(Shop).serve_oldest())


def test_a_state_of_version_2_goes_on_once_the_missing_member_is_removed():
    cluster = unannounced(Shop, reports(2))
    for node in (1, 2):
        announce(cluster, node)
    del cluster.nodes[3]
    for _ in range(2):
        announce(cluster, 1)
    assert TRACKED == cluster.nodes[2].raft_state.version


@pytest.mark.slow
async def test_a_call_names_the_wait_of_a_state_of_version_2(started):
    class Earlier(Shop):
        async def announce(self, raft):
            if raft.node_id == 1:
                await raft.client_write(reports(2)[1].data, forward=True)
                await super().announce(raft)

    raft = (await started(2, machine=Earlier)).rafts[1]
    await until(lambda: -1 in raft.state_machine.raft_versions)
    with pytest.raises(Refused, match="until every member has started"):
        await raft.run(lambda engine: raft.state_machine.raft_announcer.until_ready(engine, 3))


@pytest.mark.parametrize("version", [2, 3])
def test_an_earlier_state_is_written_in_encoding_5_and_has_no_digest(version):
    shop, again = golden(Shop, version), Shop()
    chunks = [*shop.snapshot()]
    again.restore(chunks, at(1, 9))
    assert (b"\xc1\x05", shop.raft_versions) == (chunks[0], again.raft_versions)
    assert repr(shop.raft_state.values()) == repr(again.raft_state.values())
    with pytest.raises(SnapshotDeferred):
        shop.raft_content()


def test_the_first_member_switches_a_cluster_with_plain_calls_for_good():
    cluster = unannounced(diary, stored.entries("v5/plain-calls"))
    announce(cluster, 1)
    cluster.write(announcing.entry_of(announcing.REPORT, announcing.Report(CALLS, PLAIN_CALLS)))
    assert EVENING.day == cluster.client(Diary).note(EVENING)
    for machine in (cluster.nodes[3], cluster.restarted(diary, None), cluster.restarted(diary, cluster.snapshot(2))):
        assert ([2, 2, 1], ["set", "set", "SortedSet"]) == (machine.days, machine.kinds)


def test_a_retry_gets_the_result_of_a_plain_call():
    cluster = unannounced(diary, stored.entries("v5/plain-calls"))
    session = next(one.index for one in cluster.log if one.data == OPEN)
    announce(cluster, 1)
    request = Request(cluster.nodes[1].raft_codec, Diary.note, {"at": EVENING})
    assert 2 == request.finish(cluster.call(1, write_data(session, 1, 1, request.data))[1])


@dataclasses.dataclass
class Labels:
    by_name: dict[str, int]
    by_number: dict[int, int]


class Labelled(Replicated):
    items: list[Labels]


def test_a_large_value_is_sorted_in_the_batches_of_version_2():
    """Version 2 left the dicts in a dataclass unsorted if their batch had a key that is no string."""
    node = Node(Labelled, is_exact=False)
    node.machine.items = [Labels({"b": 1, "a": 2}, {1: 1} if number == 1000 else {}) for number in range(1002)]
    node.call("", node=0, version=2)
    node.call("", node=-1, version=3, members=[1])
    assert ["a"] * 1000 + ["b"] * 2 == [next(iter(labels.by_name)) for labels in node.machine.items]


def test_the_golden_log_and_state_of_version_4_give_the_same_state():
    replayed, restored = stored.replayed(theatre.Theatre, "v4/theatre"), stored.restored(theatre.Theatre, "v4/theatre")
    assert [*replayed.raft_content()] == [*restored.raft_content()]
    assert (theatre.TICKET, True) == (restored.tickets[0], restored.tickets[0] is restored.by_seat["1A"])
    assert 4000 <= restored.raft_state.leases.age_ms(restored.locks["job"].changed)


def test_programs_with_fingerprints_are_written_unchanged():
    cluster = make_retirement.made()
    assert make_retirement.LOG.read_bytes() == msgspec.msgpack.encode([entry.data for entry in cluster.log])
    assert make_retirement.STATE.read_bytes() == b"".join(cluster.snapshot(1)[1])


def test_the_golden_retirement_opens_only_without_the_attribute():
    earlier = stored.replayed(make_retirement.Earlier, "programs-2/retirement")
    later = stored.restored(make_retirement.Later, "programs-2/retirement")
    assert (6, [1, 2, 3], 6) == (earlier._total, earlier.sizes, later._total)
    with pytest.raises(ConfigError, match="sizes"):
        stored.restored(make_retirement.Earlier, "programs-2/retirement")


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
    assert 1 == len({b"".join(content(node.machine.raft_state, {})) for node in nodes})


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
