"""A deploy keeps existing calls working and drops no effect: recipes/versions/replaying.py, deploying.py."""

from __future__ import annotations

import importlib
import sys
from types import SimpleNamespace

import pytest

from raft_engine import NotYetSupported, Rejected, prepare_deploy
from raft_engine.recipes import deploying
from raft_engine.recipes.definition.calls import UnknownCall
from raft_engine.testing.memory_cluster import MemoryCluster
from raft_engine.testing.replicated import check_upgrade
from tests.recipes.golden import stored
from tests.recipes.versions import REFUND, TEMPLATE, as_of_0_9, version

DECLARED = ("#attribute", "receipts: list[int]"), ("#effect", "self.receipts.append(1)")
THROUGH_A_FUNCTION = (
    ("self._number = 100", "self._number, self.receipts = 100, []"),
    DECLARED[0],
    ("#subclass", "def note(app): app.receipts.append(1)"),
    ("#effect", "note(self)"),
)
new_attributes = pytest.mark.parametrize("edits", [DECLARED, THROUGH_A_FUNCTION], ids=["declared", "through a function"])


def book(cluster, module, node=1):
    cluster.client(module.Served, node).book(module.Booking(seat="1A"))


@pytest.mark.slow
@new_attributes
def test_an_existing_command_may_change_a_new_attribute(edits):
    check_upgrade(version().Served, version(*edits).Served, runs=1, calls=8)


@pytest.mark.slow
def test_a_change_may_move_into_a_function():
    moved = ("self._number += 1", "number = count(self)"), ("+ self._number)", "+ number)")
    function = "#subclass", "def count(app):\n    app._number += 1\n    return app._number"
    check_upgrade(version().Served, version(*moved, function).Served, runs=1, calls=8)


@pytest.mark.slow
def test_an_edit_is_safe_behind_a_new_attribute():
    switch = "#attribute", "is_free: bool\n    @command\n    def make_free(self) -> None: self.is_free = True"
    edit = "self.price +", "(0 if self.is_free else self.price) +"
    check_upgrade(version().Served, version(switch, edit).Served, runs=1, calls=8)


def test_a_node_refuses_an_entry_that_changes_an_attribute_which_it_lacks():
    old, new = version(), version(*DECLARED)
    cluster = MemoryCluster({1: new.Served})
    book(cluster, old)
    snapshot = cluster.snapshot(1)
    book(cluster, old)
    with pytest.raises(UnknownCall, match=r"receipts.*prepare_deploy"):
        cluster.restarted(old.Served, snapshot)
    assert [1, 1] == cluster.restarted(new.Served, snapshot).receipts


SHOP = """
import sys
from types import SimpleNamespace
from typing import ClassVar
from raft_engine import Replicated, command

helpers = sys.modules[__name__]

def count(order, shop): shop.total += 1
def note(shop): shop.notes.append(1)
def number(shop): shop._number += 1
def look(shop): return shop.total
def repeat(app, times): repeat(app, times - 1) if times else count(None, app)

class Old(Replicated):
    @command
    def place(self) -> None: ...

class New(Replicated):
    total: int
    notes: list[int]
    _number: {number} = 0

    @command
    def place(self) -> None: {effect}
"""


@pytest.fixture
def shop(effect, tmp_path, monkeypatch):
    (tmp_path / "deployed_shop.py").write_text(
        SHOP.format(effect=effect, number="int" if "number" in effect else "ClassVar")
    )
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("deployed_shop")
    yield SimpleNamespace(Old=as_of_0_9(module.Old), New=as_of_0_9(module.New))
    del sys.modules["deployed_shop"]


@pytest.mark.parametrize(
    "effect", ["count(None, self)", "count(shop=self, order=None)", "helpers.note(self)", "repeat(self, 2)", "number(self)"]
)
def test_a_rollback_keeps_what_only_a_function_changes(shop):
    cluster = MemoryCluster({1: shop.Old, 2: shop.Old})
    for node in (1, 2):
        cluster.restart(node, shop.New, None)
    app = cluster.client(shop.New)
    app.place()
    with pytest.raises(UnknownCall, match="prepare_deploy"):
        cluster.restarted(shop.Old, None)
    prepare_deploy(app, shop.Old)
    for cls in (shop.Old, shop.New):
        snapshot = cluster.snapshot(2)
        app.place()
        cluster.restart(2, cls, snapshot)
    assert [1, 1] == [node.total + len(node.notes) + node._number for node in cluster.nodes.values()]


@pytest.mark.parametrize("effect", ["look(self)", "count(self, SimpleNamespace(total=0))", "id(self)"])
def test_a_function_that_leaves_an_attribute_alone_stops_no_node(shop):
    cluster = MemoryCluster({1: shop.New})
    cluster.client(shop.New).place()
    cluster.restart(1, shop.Old, None)
    cluster.client(shop.Old).place()


@pytest.mark.parametrize("effect", ["number(self)"])
@pytest.mark.parametrize(("name", "warns"), [("v4/uncounted", True), ("v4/counted", False)])
def test_an_earlier_snapshot_warns_of_a_counter_that_it_lacks(shop, name, warns, caplog):
    stored.restored(shop.New, name)
    assert warns == ("New._number begins again" in caplog.text)


@pytest.mark.parametrize("effect", ["number(self)"])
def test_a_present_snapshot_may_lack_an_unused_counter(shop, caplog):
    cluster = MemoryCluster({1: shop.New})
    cluster.restarted(shop.New, cluster.snapshot(1))
    assert [] == caplog.messages


@pytest.mark.slow
@new_attributes
def test_a_prepared_rollback_works_beside_writes(edits):
    old, new = version(), version(*edits)
    cluster = MemoryCluster({1: old.Served, 2: old.Served})
    for node in (1, 2):
        cluster.restart(node, new.Served, None)
    book(cluster, old)
    prepare_deploy(cluster.client(new.Served), old.Served)
    for module in (new, old, new):  # a restart with the same version changes nothing
        for node in (1, 2):
            snapshot = cluster.snapshot(node)
            book(cluster, old, node)
            cluster.restart(node, module.Served, snapshot)
    book(cluster, old)
    assert [([1, 1], 8)] * 2 == [(node.receipts, len(node.visits)) for node in cluster.nodes.values()]


def test_a_prepared_deploy_holds_back_other_commands_until_it_is_cancelled():
    new = version(("#methods", REFUND))
    app = MemoryCluster({1: new.Served}).client(new.Served)
    prepare_deploy(app, version().Served)
    with pytest.raises(NotYetSupported, match="prepare_deploy"):
        app.refund("1A")
    prepare_deploy(app, None)
    app.refund("1A")


def test_an_invalid_program_is_not_written():
    cls = version().Served
    with pytest.raises(Rejected, match="prepare_deploy"):
        MemoryCluster({1: cls}).client(cls).raft_send(deploying._PREPARE, b"\x01", [])


def test_a_command_waits_if_its_versions_store_the_effect_in_different_attributes():
    old = version(*DECLARED)
    cluster = MemoryCluster({1: old.Served, 2: version(*DECLARED, ("receipts", "tickets")).Served})
    with pytest.raises(NotYetSupported, match="receipts"):
        book(cluster, old)


def test_an_entry_of_version_4_only_warns_of_an_attribute_that_the_node_lacks(caplog):
    assert ["1A"] == [*stored.replayed(version().Served, "v4/receipts").by_seat]
    assert "receipts" in caplog.text


def test_edited_code_warns_once_if_it_applies_entries_without_a_fingerprint(tmp_path, monkeypatch, caplog):
    for name, effect in (("before_edit", ""), ("after_edit", "raise ValueError")):
        (tmp_path / f"{name}.py").write_text(TEMPLATE.replace("(#base)", "").replace("#effect", effect))
        monkeypatch.delitem(sys.modules, name, raising=False)
    monkeypatch.syspath_prepend(tmp_path)
    old, new = map(importlib.import_module, ("before_edit", "after_edit"))
    cluster, booking = MemoryCluster({1: as_of_0_9(old.App)}), old.Booking()
    booking.seat = "1A"
    for _ in range(2):
        cluster.client(old.App).book(booking)
    cluster.restart(1, as_of_0_9(old.App), None)
    cluster.restart(1, new.App, cluster.snapshot(1))
    cluster.client(new.App).pay("1A", new.Method.CARD)
    assert [] == caplog.messages
    cluster.restart(1, new.App, None)
    (warning,) = caplog.messages
    assert "check_upgrade" in warning


def test_an_attribute_that_moves_into_raft_local_needs_a_value():
    old, local = version(*DECLARED), ("#methods", "raft_local = ('receipts',)")
    cluster = MemoryCluster({1: old.Served})
    book(cluster, old)
    with pytest.raises(UnknownCall, match=r"receipts, which has no value.*__init__"):
        cluster.restarted(version(*DECLARED, local).Served, None)
    assert ["1A"] == [*cluster.restarted(version(*DECLARED, local, THROUGH_A_FUNCTION[0]).Served, None).by_seat]
