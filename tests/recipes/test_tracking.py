"""Snapshots have the undeclared attributes that commands change, and no others: recipes/definition/tracking.py."""

from __future__ import annotations

import functools
import itertools
import threading

import pytest

from raft_engine import Replicated, command, query
from raft_engine.testing.memory_cluster import MemoryCluster
from tests.core.builder import at


def cluster_with(function, **members):
    """Return a class whose command calls `function`, and a cluster of it."""

    class App(Replicated):
        _in_class = 0

        def __init__(self):
            super().__init__()
            self._count, self._items, self._cache, self.name = 0, [], {}, "any"
            self._ids, self._guard = itertools.count(), threading.Lock()

        @command
        def run(self):
            return function(self)

        @query
        def fill(self):
            self._cache["a"] = self._latest = vars(self)["_other"] = 1

        @functools.cached_property
        def constant(self):
            return 1

    cls = type("App", (App,), members)
    return cls, MemoryCluster({1: cls})


def counting(name, assign):
    return lambda app: assign(app, name, getattr(app, name, 0) + 1) or getattr(app, name)


ASSIGNMENTS = [setattr, object.__setattr__, lambda app, name, value: vars(app).update({name: value})]


@pytest.mark.parametrize(
    "count",
    [
        *(counting(name, assign) for name in ("_count", "_in_class", "_created") for assign in ASSIGNMENTS),
        lambda app: app._items.append(1) or len(app._items),
        lambda app: vars(app)["_items"].append(1) or len(vars(app)["_items"]),
    ],
)
def test_a_change_through_a_function_survives_restarts(count):
    cls, cluster = cluster_with(count)
    _, empty = cluster.snapshot(1)
    for expected in (1, 2, 3):
        assert expected == cluster.client(cls).run()
        for _ in range(2):
            cluster.restart(1, cls, cluster.snapshot(1))
    cluster.nodes[1].restore(empty, at(1, 2))
    assert 1 == cluster.client(cls).run()


def test_what_only_queries_and_other_threads_change_stays_out(caplog):
    def read(app):
        thread = threading.Thread(target=setattr, args=(app, "name", "first"))
        thread.start()
        thread.join()
        return app.name, app.constant

    cls, cluster = cluster_with(read)
    for _ in range(2):
        cluster.client(cls).run()
        cluster.client(cls).fill()
    assert (["now_ms"], "") == ([*cluster.nodes[1].raft_state.values()], caplog.text)


def test_an_object_that_no_command_uses_may_refuse_to_be_read():
    class Proxy:
        def __getattribute__(self, name):
            raise LookupError(name)

    machine = cluster_with(id)[0]()
    machine.request = Proxy()
    assert MemoryCluster({1: lambda: machine}).snapshot(1)


def test_a_local_attribute_stays_out():
    cls, cluster = cluster_with(counting("_count", setattr), raft_local=("_count",))
    cluster.client(cls).run()
    assert 0 == cluster.restarted(cls, cluster.snapshot(1))._count


def test_data_that_only_a_function_uses_fails_the_snapshot_if_it_cannot_be_stored():
    cls, cluster = cluster_with(lambda app: next(app._ids))
    assert 0 == cluster.client(cls).run()
    with pytest.raises(TypeError, match=r"App\._ids"):
        cluster.snapshot(1)


def test_a_list_that_a_function_only_reads_is_not_replaced():
    cls, cluster = cluster_with(lambda app: len(app._items))
    items = cluster.nodes[1]._items
    items.append("of this process")
    cluster.client(cls).run()
    cluster.nodes[1].restore(cluster.snapshot(1)[1], at(1, 2))
    assert cluster.nodes[1]._items is items


@pytest.mark.parametrize("size", [1, 5000])
def test_a_change_that_follows_a_read_is_stored(size):
    added = []
    cls, cluster = cluster_with(lambda app: app._items.extend(added))
    cluster.nodes[1]._items = [0] * size
    cluster.client(cls).run()
    added.append(1)
    cluster.client(cls).run()
    assert [0] * size + [1] == cluster.restarted(cls, cluster.snapshot(1))._items


def two_processes(**of_second):
    """Return the first node of a cluster of one class, after a command has assigned its attribute `link`."""
    cls, _ = cluster_with(lambda app: setattr(app, "link", 1))
    first, second = cls(), cls()
    first.link = None
    vars(second).update(of_second)
    MemoryCluster({1: lambda: first, 2: lambda: second}).client(cls).run()
    return first


def test_an_attribute_that_another_process_cannot_store_is_not_set_aside():
    assert 1 == two_processes(link=threading.Lock()).link


def test_an_attribute_that_another_process_lacks_is_set_aside_with_a_warning(caplog):
    node = two_processes()
    assert (None, True) == (node.link, "App.link is missing" in caplog.text)
    assert {node.raft_program()} == {one.interface_id for one in node.raft_state.programs.by_id.values()}


def test_a_class_may_have_the_name_raft_forwarded():
    assert 0 == cluster_with(id, __annotations__={"raft_forwarded": int})[0]().raft_forwarded


def test_a_lock_is_left_out_with_a_warning(caplog):
    cls, cluster = cluster_with(lambda app: app._guard.locked())
    cluster.client(cls).run()
    cluster.restart(1, cls, cluster.snapshot(1))
    assert (False, True) == (cluster.client(cls).run(), "App._guard" in caplog.text)
