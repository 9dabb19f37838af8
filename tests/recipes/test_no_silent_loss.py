"""Each acknowledged change is on every member, unless the member that took it said that it was set aside.

A seed draws a class, and a life of deploys, rollbacks, stops and snapshots, with calls between all steps.
"""

from __future__ import annotations

import contextlib
import random

import pytest

from raft_engine import Damaged, NotYetSupported, Rejected, prepare_deploy
from raft_engine.recipes.definition.calls import UnknownCall
from raft_engine.recipes.definition.tracking import Tracker
from raft_engine.recipes.values.exact import CannotKeep
from raft_engine.recipes.versions import removing, set_aside
from raft_engine.testing.memory_cluster import MemoryCluster
from raft_engine.types.deploys import Needs
from tests.recipes.versions import ALLOWED, FEE, FEE_FOR_GOOD, NO_FEE_FLAG, USES, version

SEEDS = range(40)
NODES = (1, 2, 3)
LAYERS = ["[{}]", "({},)", "{{'inner': {}}}", "types.SimpleNamespace(inner={})", "collections.deque([{}])"]
UNSTORABLE = ["threading.Lock()", "threading.Event()", "iter('ab')", "(lambda: booking)"]


def ledger(name, chance, *, may_be_unstorable=False):
    """Return the edits that add a dict, in which `book` stores a value for each seat."""
    value = chance.choice(UNSTORABLE) if may_be_unstorable and chance.random() < 0.3 else "1"
    for layer in chance.choices(LAYERS, k=chance.randrange(4)):
        value = layer.format(value)
    annotated = "#attribute", f"{name}: dict[str, typing.Any]\n    #attribute"
    assigned = "super().__init__()", f"super().__init__()\n        self.{name} = {{}}"
    return [chance.choice([annotated, assigned]), ("#effect", f"self.{name}[booking.seat] = {value}\n        #effect")]


class Life:
    """Three members, what their disks hold, and what their clients were told."""

    def __init__(self, seed):
        self.chance = random.Random(seed)
        self.edits = [("import dataclasses", "import collections, threading, types, dataclasses"), *FEE]
        self.edits += ledger("accounts", self.chance, may_be_unstorable=True)
        self.first = version(*self.edits)
        self.running = dict.fromkeys(NODES, self.first.Served)
        self.snapshots = dict.fromkeys(NODES)
        self.cluster = MemoryCluster(self.running)
        self.clients = {node: self.cluster.client(self.first.Served, node) for node in NODES}
        self.clients[1].enable_has_fee()
        self.promised = {name: set() for name in ("by_seat", "accounts", "receipts", "notes")}

    def run(self):
        rows = sorted(self.chance.sample([*ALLOWED], 2), key=[*ALLOWED].index)
        changes = [[ALLOWED[row][0], *USES.get(row, ())] for row in rows]
        retirement = self.chance.choice([[FEE_FOR_GOOD, NO_FEE_FLAG], [FEE_FOR_GOOD + NO_FEE_FLAG]])
        for steps in ([ledger("receipts", self.chance)], retirement):
            at = self.chance.randint(0, len(changes))
            changes[at:at] = steps
        for change in changes:
            self.disturb()
            if change is not NO_FEE_FLAG or FEE_FOR_GOOD[0] in self.edits:
                self.deploy(change)
        self.disturb()

    def deploy(self, change):
        old, new = self.running[1], version(*self.edits, *change).Served
        if not self.roll(new):
            return
        self.edits += change
        app = self.cluster.client(new)
        for name in app.raft_state.commands:
            if name.startswith("enable_") and self.chance.random() < 0.5:
                getattr(app, name)()
        self.book()
        if self.chance.random() < 0.5:
            prepare_deploy(app, old)
            self.book()
            if self.chance.random() < 0.7 and all(self.snapshot(node) for node in NODES) and self.roll(old):
                assert self.roll(new)
            prepare_deploy(app, None)

    def roll(self, cls):
        """Restart the members one at a time. Only the first one may refuse the version, which ends the deploy."""
        first, *others = self.chance.sample(NODES, 3)
        if not self.restart(first, cls):
            assert self.start(first, self.running[first])
            return False
        for node in others:
            if not self.restart(node, cls):  # its error asks for a snapshot
                assert self.start(node, self.running[node])
                assert self.snapshot(node)
                assert self.start(node, cls)
        return True

    def disturb(self):
        node = self.chance.choice(NODES)
        self.book()
        self.snapshot(self.chance.choice(NODES))
        assert self.restart(node, self.running[node])

    def snapshot(self, node, *, is_last=False):
        with contextlib.suppress(CannotKeep):
            taken = self.cluster.snapshot(node)
            if not (is_last and self.cluster.nodes[node]._raft_why_log_is_safer()):
                self.snapshots[node] = taken
                return True
        return False

    def restart(self, node, cls):
        if self.chance.random() < 0.6:  # otherwise the process is killed
            self.snapshot(node, is_last=True)
        self.book(but=node)
        return self.start(node, cls)

    def start(self, node, cls):
        try:
            machine = self.cluster.restarted(cls, self.snapshots[node])
        except (UnknownCall, Damaged):
            return False
        if removed := removing.removed_attributes(machine.raft_state, NODES):
            other = node % len(NODES) + 1
            needs = Needs(readers=removing.readers(self.cluster.nodes[other].raft_state))
            if removing.objection(machine.raft_state, removed, other, needs):
                return False
        self.running[node], self.cluster.nodes[node] = cls, machine
        self.cluster._announce()
        self.book()
        return True

    def book(self, but=None):
        node = self.chance.choice([node for node in NODES if node != but])
        member, seat = self.cluster.nodes[node], str(len(self.cluster.log))
        aside = set_aside.set_aside(member.raft_state, NODES)
        with contextlib.suppress(NotYetSupported, Rejected):
            self.clients[node].book(self.first.Booking(seat=seat))
            for name, seats in self.promised.items():
                if hasattr(member, name) and not (aside and name in aside.attributes):
                    seats.add(seat)
        self.check()

    def check(self):
        def bookings(member):
            return [
                (seat, one.paid and one.paid.value, getattr(one, "wheelchair", False), hasattr(one, "percent"))
                for seat, one in member.by_seat.items()
            ]

        first = self.cluster.nodes[1]
        for node, member in self.cluster.nodes.items():
            assert (first.charged, bookings(first)) == (member.charged, bookings(member)), f"node {node} differs"
            for name, seats in self.promised.items():
                assert seats <= {*getattr(member, name, seats)}, f"node {node} has lost a change to {name}"


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.sampled(8)
def test_no_acknowledged_change_is_lost_silently(seed):
    life = Life(seed)
    life.run()
    assert life.promised["accounts"]


FAULTS = {
    "a snapshot leaves data out": (Tracker, "_holds_data", False, "lost a change to accounts", 1),
    "nothing names what is set aside": (set_aside, "set_aside", None, "lost a change to (receipts|notes)", 0),
    "a flag may go while it is read": (removing, "objection", "", "differs", 9),
}
"""A function, its faulty result, the finding, and the seed at which the search begins."""


@pytest.mark.slow
@pytest.mark.parametrize("fault", FAULTS)
def test_a_known_fault_is_found(fault, monkeypatch):
    owner, name, result, finding, first_seed = FAULTS[fault]
    monkeypatch.setattr(owner, name, lambda *_: result)
    with pytest.raises(AssertionError, match=finding):
        [Life(seed).run() for seed in SEEDS[first_seed:]]
