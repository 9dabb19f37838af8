"""A deploy keeps existing calls working and drops no effect: recipes/replaying.py, deploying.py."""

from __future__ import annotations

import importlib
import sys

import pytest

from raft_engine import NotYetSupported, Rejected, prepare_deploy
from raft_engine.recipes import announcing, deploying
from raft_engine.recipes.calls import UnknownCall
from raft_engine.testing.memory_cluster import MemoryCluster
from raft_engine.testing.replicated import check_upgrade
from tests.recipes.versions import REFUND, TEMPLATE, version

DECLARED = ("#attribute", "receipts: list[int]"), ("#effect", "self.receipts.append(1)")
THROUGH_A_FUNCTION = (
    ("self._number = 100", "self._number, self.receipts = 100, []"),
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


@new_attributes
def test_a_node_refuses_an_entry_that_changes_an_attribute_which_it_lacks(edits):
    old, new = version(), version(*edits)
    cluster = MemoryCluster({1: new.Served})
    book(cluster, old)
    snapshot = cluster.snapshot(1)
    book(cluster, old)
    with pytest.raises(UnknownCall, match=r"receipts.*prepare_deploy"):
        cluster.restarted(old.Served, snapshot)
    assert [1, 1] == cluster.restarted(new.Served, snapshot).receipts


@new_attributes
def test_a_prepared_rollback_works_beside_writes(edits):
    old, new = version(), version(*edits)
    cluster = MemoryCluster({1: new.Served, 2: new.Served})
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
        MemoryCluster({1: cls}).client(cls).raft_send(deploying._EXPECT, b"\x01")


def test_a_command_waits_if_its_versions_store_the_effect_in_different_attributes():
    old = version(*DECLARED)
    cluster = MemoryCluster({1: old.Served, 2: version(*DECLARED, ("receipts", "tickets")).Served})
    with pytest.raises(NotYetSupported, match="receipts"):
        book(cluster, old)


def test_version_4_keeps_its_rules(monkeypatch, caplog):
    monkeypatch.setattr(announcing, "RECIPES_VERSION", 4)
    old, new = version(), version(*DECLARED)
    cluster = MemoryCluster({1: new.Served, 2: new.Served})
    book(cluster, old)
    cluster.restart(2, old.Served, None)
    assert "receipts" in caplog.text
    with pytest.raises(NotYetSupported, match=r"book changes the attribute receipts.* yet on node 2"):
        book(cluster, old)
    with pytest.raises(NotYetSupported, match="later raft_engine"):
        prepare_deploy(cluster.client(new.Served), old.Served)


def test_edited_code_warns_once_if_it_applies_earlier_entries(tmp_path, monkeypatch, caplog):
    for name, effect in (("before_edit", ""), ("after_edit", "raise ValueError")):
        (tmp_path / f"{name}.py").write_text(TEMPLATE.replace("(#base)", "").replace("#effect", effect))
        monkeypatch.delitem(sys.modules, name, raising=False)
    monkeypatch.syspath_prepend(tmp_path)
    old, new = map(importlib.import_module, ("before_edit", "after_edit"))
    cluster, booking = MemoryCluster({1: old.App}), old.Booking()
    booking.seat = "1A"
    for _ in range(2):
        cluster.client(old.App).book(booking)
    cluster.restart(1, old.App, None)
    cluster.restart(1, new.App, cluster.snapshot(1))
    cluster.client(new.App).pay("1A", new.Method.CARD)
    assert [] == caplog.messages
    cluster.restart(1, new.App, None)
    assert [True] == ["check_upgrade" in message for message in caplog.messages]
