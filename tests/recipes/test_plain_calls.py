"""A cluster from before 0.4.0 keeps plain calls until its last member asks: raft_engine/recipes/versions/announcing.py."""

from __future__ import annotations

import dataclasses
import functools

import pytest

from raft_engine import Shared, command
from raft_engine.errors import LockLost
from raft_engine.recipes.calling.codec import Request, decode_any_call
from raft_engine.recipes.stored.state import CALLS, TRACKED
from raft_engine.recipes.versions.admission import PlainOnly
from raft_engine.recipes.versions.announcing import REPORT, Report, due_entries, entry_of
from raft_engine.testing.memory_cluster import MemoryCluster
from raft_engine.testing.replicated import in_memory

MEMBERS = (1, 2, 3)


@dataclasses.dataclass
class Tag:
    name: str


@dataclasses.dataclass
class Post:
    tag: Tag

    def __post_init__(self):
        self.tag.name = self.tag.name or None


class App(Shared):
    @command
    def name_in(self, post: Post) -> str | None:
        return post.tag.name


ASKING = functools.partial(App, exact_calls=True)


def settle(cluster, nodes=MEMBERS):
    for node in nodes * 4:
        for data in due_entries(cluster.nodes[node].raft_state, node, cluster.nodes, has_snapshot=False):
            cluster.write(data)
    return cluster


def of_version_3(make=App):
    cluster = MemoryCluster({})
    cluster.nodes = {node: cluster.restarted(make, None) for node in MEMBERS}
    for node in MEMBERS:
        cluster.write(entry_of(REPORT, Report(-node, 3, MEMBERS)))
    return cluster


def keeps_plain(cluster):
    """Return the answer on which the members, a replay and a restored snapshot agree."""
    machines = [*cluster.nodes.values(), cluster.restarted(App, None), cluster.restarted(App, cluster.snapshot(1))]
    (answer,) = {machine.raft_state.keeps_plain_calls for machine in machines}
    return answer


def test_a_new_cluster_has_exact_calls():
    assert not keeps_plain(MemoryCluster(dict.fromkeys(MEMBERS, App)))


def test_calls_are_plain_after_each_entry_of_an_upgrade():
    machine = App()
    for entry in settle(of_version_3()).log:
        machine.apply([entry])
        assert machine.raft_state.keeps_plain_calls
    assert TRACKED == machine.raft_state.version


@pytest.mark.slow
def test_exact_calls_begin_when_all_members_ask_at_once():
    cluster = settle(of_version_3())
    for node, make in ((1, ASKING), (2, ASKING), (1, App), (3, ASKING), (1, ASKING)):
        assert keeps_plain(cluster)
        cluster.restart(node, make, cluster.snapshot(node))
    assert not keeps_plain(cluster)


@pytest.mark.slow
def test_exact_calls_begin_when_the_member_that_does_not_ask_is_removed():
    cluster = settle(of_version_3())
    for node in (1, 2):
        cluster.restart(node, ASKING, None)
    del cluster.nodes[3]
    assert not keeps_plain(settle(cluster, (1, 2)))


def test_neither_a_rollback_nor_a_late_report_brings_plain_calls_back():
    cluster = settle(of_version_3(ASKING))
    cluster.restart(1, App, None)
    cluster.write(entry_of(REPORT, Report(CALLS, 3)))
    assert not keeps_plain(cluster)


def test_a_member_of_0_4_that_completes_the_upgrade_ends_plain_calls():
    cluster = settle(of_version_3(), (1, 2))
    cluster.write(entry_of(REPORT, Report(-3, 4, MEMBERS)))
    assert not keeps_plain(settle(cluster, (1, 2)))
    assert not keeps_plain(settle(cluster))


def test_the_entry_of_a_plain_call_names_its_program():
    cluster = settle(of_version_3())
    request = Request(App().raft_codec, App.name_in, {"post": Post(Tag("a"))})
    with pytest.raises(PlainOnly):
        cluster.call(1, request.data)
    assert "a" == cluster.call(1, request.plain())[2]
    assert cluster.nodes[1].raft_state.program.id == decode_any_call(cluster.log[-1].data).program


def test_a_constructor_may_leave_a_value_of_another_type():
    data = App.encode("name_in", {"post": {"tag": {"name": ""}}}, now_ms=1)
    assert dict.fromkeys(MEMBERS) == settle(of_version_3()).call(1, data)


def test_with_plain_calls_only_release_reports_a_lost_lock():
    cluster = settle(of_version_3())
    client = cluster.client(App)
    with client.lock("block", ttl_s=3600) as lock:
        cluster.clock.advance(3601)
        assert not lock.is_held
    lock = client.lock("call", ttl_s=3600)
    assert lock.acquire()
    cluster.clock.advance(3601)
    with pytest.raises(LockLost):
        lock.release()


@pytest.mark.parametrize("name", ["counters", "dicts", "sets", "queues", "locks"])
@pytest.mark.parametrize("value", [5, ["a"], {"a": 1}])
def test_a_class_may_keep_its_own_data_under_a_name_of_shared(name, value):
    with pytest.warns(UserWarning, match="Shared needs"):
        app = in_memory(type("Own", (App,), {"__annotations__": {name: type(value)}, name: value}))
    assert "a" == app.name_in(Post(Tag("a")))
    app.raft_time_noted()
    assert value == getattr(app, name)
