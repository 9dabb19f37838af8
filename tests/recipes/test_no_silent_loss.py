"""Each acknowledged change is on every member, unless the member that took it said that it was set aside.
Queries give the same answer on every member, and that answer is current.

A seed draws a class, and a life of deploys, with calls between all steps. A deploy may be rolled back by one or two
versions, and then be repeated. At any step, a member may stop, catch up from a snapshot while it runs, or be rebuilt.
The classes have no source text, and so no fingerprints. test_random_deploys.py has edits and retirements.
"""

from __future__ import annotations

import contextlib
import random
import sys

import pytest

from raft_engine import Damaged, NotYetSupported, Rejected, prepare_deploy
from raft_engine.recipes import replicated
from raft_engine.recipes.definition.calls import UnknownCall
from raft_engine.recipes.values.exact import CannotKeep
from raft_engine.recipes.versions import replaying, set_aside
from raft_engine.testing.memory_cluster import MemoryCluster
from tests.recipes.versions import ALLOWED, FEE, USES, version

SEEDS = range(40)
NODES = (1, 2, 3)
LAYERS = ["[{}]", "({},)", "{{'inner': {}}}", "types.SimpleNamespace(inner={})", "collections.deque([{}])"]
UNSTORABLE = ["threading.Lock()", "threading.Event()", "iter('ab')", "(lambda: booking)"]
BOOKED = """@query
    def booked(self) -> int:
        #answer
        if self.counted_revision != self.revision:
            self.counted, self.counted_revision = len(self.by_seat), self.revision
        return self.counted

    @query
    def takings(self) -> int:
        return sum(self.charged)
    #methods"""
CACHE = [
    ("#attribute", "raft_local = ('counted', 'counted_revision')\n    revision: int\n    #attribute"),
    ("super().__init__()", "super().__init__()\n        self.counted, self.counted_revision = 0, -1"),
    ("#effect", "self.revision += 1\n        #effect"),
    ("#methods", BOOKED),
]
"""A query with a cache, as in "Keep a cache" in docs/classes.md."""
USE_COPY = """has_copy: bool
    copied_seats: list[str]

    @command
    def use_copy(self, is_on: bool) -> None:
        self.has_copy, self.copied_seats = is_on, [*self.by_seat] if is_on else []
    #attribute"""
COPY = [
    ("#attribute", USE_COPY),
    ("#effect", "if self.has_copy: self.copied_seats.append(booking.seat)\n        #effect"),
    ("#answer", "if self.has_copy: return len(self.copied_seats)"),
]
"""A copy of other data behind a flag, as in "Edit a command". The query answers from the copy."""
NEW_NAMES = [("has_copy", "has_second_copy"), ("copied_seats", "seats_copied_again")]


def ledger(name, chance, *, may_be_unstorable=False):
    """Return the edits that add a dict, in which `book` stores a value for each seat."""
    value = chance.choice(UNSTORABLE) if may_be_unstorable and chance.random() < 0.3 else "1"
    for layer in chance.choices(LAYERS, k=chance.randrange(4)):
        value = layer.format(value)
    annotated = "#attribute", f"{name}: dict[str, typing.Any]\n    #attribute"
    assigned = "super().__init__()", f"super().__init__()\n        self.{name} = {{}}"
    return [
        annotated,
        *chance.choice([[], [assigned]]),
        ("#effect", f"self.{name}[booking.seat] = {value}\n        #effect"),
    ]


class Life:
    """Three members, what their disks hold, and what their clients were told."""

    def __init__(self, seed):
        self.chance = random.Random(seed)
        self.edits = [("import dataclasses", "import collections, threading, types, dataclasses"), *FEE, *CACHE]
        self.edits += ledger("accounts", self.chance, may_be_unstorable=True)
        self.first = version(*self.edits)
        self.versions = [self.first.Served]
        """The classes that were deployed, in their order."""
        self.running = dict.fromkeys(NODES, self.first.Served)
        self.snapshots = dict.fromkeys(NODES)
        self.purged = set()
        """The members whose log no longer begins with the first entry."""
        self.cluster = MemoryCluster(self.running)
        self.clients = {node: self.cluster.client(self.first.Served, node) for node in NODES}
        self.clients[1].enable_has_fee()
        self.promised = {name: set() for name in ("by_seat", "accounts", "receipts", "notes")}
        self.book()
        self.can_snapshot = self.take_snapshot(1) is not None

    def run(self):
        rows = sorted(self.chance.sample([*ALLOWED], 2), key=[*ALLOWED].index)
        changes = [[ALLOWED[row][0], *USES.get(row, ())] for row in rows]
        for steps in ([ledger("receipts", self.chance)], [COPY]):
            at = self.chance.randint(0, len(changes))
            changes[at:at] = steps
        for change in changes:
            self.disturb()
            self.deploy(change)
        self.disturb()

    def deploy(self, change):
        new = version(*self.edits, *change).Served
        if not self.roll(new):
            return
        self.edits += change
        self.versions.append(new)
        self.set_flags()
        if self.chance.random() < 0.4:
            return
        if not self.can_snapshot or self.chance.random() < 0.2:
            self.roll_back(self.versions[-2], calls_it_off=True)
        elif change is COPY and self.chance.random() < 0.5:
            self.roll_back_with_the_flag_set()
        else:
            self.roll_back_and_deploy_again()

    def set_flags(self):
        app = self.cluster.client(self.running[1])
        for name in app.raft_state.commands:
            if name.startswith("enable_") and self.chance.random() < 0.5:
                getattr(app, name)()
        self.book()
        if hasattr(app, "use_copy"):
            app.use_copy(True)
            self.book()

    def clear_flags(self, old):
        app = self.cluster.client(self.running[1])
        if hasattr(app, "use_copy") and not hasattr(old, "use_copy"):
            app.use_copy(False)

    def roll_back_and_deploy_again(self):
        """Go back one version, or two. Two take two rollbacks, unless the team tries to skip one."""
        way_back = self.chance.choice([[-2], [-2, -3], [-3]]) if len(self.versions) > 2 else [-2]
        for place in way_back:
            if not self.roll_back(self.versions[place]):
                break
        for cls in self.versions[self.versions.index(self.running[1]) + 1 :]:
            self.disturb()
            self.snapshot_all(purges=True)
            assert self.roll(cls), "a version is refused when it is deployed again"
        self.set_flags()

    def roll_back_with_the_flag_set(self):
        """Forget to clear the flag, and mend that with new names, as the guide says."""
        if self.roll_back(self.versions[-2], clears_flags=False):
            self.edits += NEW_NAMES
            self.versions[-1] = version(*self.edits).Served
            assert self.roll(self.versions[-1])
        self.cluster.client(self.versions[-1]).use_copy(True)

    def roll_back(self, old, *, clears_flags=True, calls_it_off=False):
        """Follow "Roll back", and return whether the members have taken the version. The guide of 0.6.0 purges no log."""
        app = self.cluster.client(self.running[1])
        if clears_flags:
            self.clear_flags(old)
        try:
            prepare_deploy(app, old)
        except Rejected:
            assert old is not self.versions[self.versions.index(self.running[1]) - 1], "one version back is refused"
            return False
        self.book()
        if not calls_it_off:
            self.snapshot_all(purges=self.chance.random() < 0.5)
            if self.roll(old):
                return True
        prepare_deploy(app, None)
        return False

    def roll(self, cls):
        """Restart the members one at a time. Only the first one may refuse the version, which ends the deploy."""
        first, *others = self.chance.sample(NODES, 3)
        if not self.restart(first, cls):
            assert self.start(first, self.running[first])
            return False
        for node in others:
            if self.chance.random() < 0.2:
                self.disturb()
            if not self.restart(node, cls):  # its error asks for a snapshot
                assert self.start(node, self.running[node])
                assert self.snapshot(node)
                assert self.start(node, cls)
        return True

    def disturb(self):
        node, leader = self.chance.sample(NODES, 2)
        self.book()
        if self.chance.random() < 0.5:
            self.snapshot(self.chance.choice(NODES))
        self.chance.choice([self.restart_unchanged, self.catch_up, self.rebuild])(node, leader)

    def restart_unchanged(self, node, _leader):
        assert self.restart(node, self.running[node])

    def catch_up(self, node, leader):
        if self.can_snapshot:
            self.cluster.lagging.add(node)
            self.book(but=node)
            assert self.snapshot(leader)
            self.purged |= {leader, node}
            self.snapshots[node] = self.snapshots[leader]
            if self.chance.random() < 0.3:  # entries follow the snapshot
                self.book(but=node)
            self.cluster.catch_up(node, self.snapshots[node])
            self.check()

    def rebuild(self, node, leader):
        """Wipe a member. The leader sends its whole log if it still has that, and otherwise its snapshot."""
        self.purge_first_entries()
        if leader in self.purged:
            self.snapshots[node] = self.snapshots[leader]
            self.purged.add(node)
        else:
            self.snapshots[node] = None
            self.purged.discard(node)
        assert self.start(node, self.running[node]), f"node {node} cannot be rebuilt"

    def purge_first_entries(self):
        """Do what `Announcer` does on each member in the background."""
        for node, member in self.cluster.nodes.items():
            if self.snapshots[node] and replaying.may_fail_from_start(member.raft_state, NODES):
                self.purged.add(node)

    def snapshot_all(self, *, purges):
        if all(self.snapshot(node) for node in NODES) and purges:
            self.purged.update(NODES)
        self.purge_first_entries()

    def take_snapshot(self, node):
        with contextlib.suppress(CannotKeep):
            return self.cluster.snapshot(node)
        return None

    def snapshot(self, node, *, is_last=False):
        taken = self.take_snapshot(node)
        if taken is None or (is_last and self.cluster.nodes[node]._raft_why_log_is_safer()):
            return False
        self.snapshots[node] = taken
        return True

    def restart(self, node, cls):
        if self.chance.random() < 0.6:  # otherwise the process is killed
            self.snapshot(node, is_last=True)
        self.book(but=node)
        return self.start(node, cls)

    def start(self, node, cls):
        try:
            machine = self.cluster.restarted(cls, self.snapshots[node])
        except UnknownCall, Damaged:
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

        members = {node: member for node, member in self.cluster.nodes.items() if node not in self.cluster.lagging}
        first = members[min(members)]
        for node, member in members.items():
            assert (first.charged, bookings(first)) == (member.charged, bookings(member)), f"node {node} differs"
            for name, seats in self.promised.items():
                assert seats <= {*getattr(member, name, seats)}, f"node {node} has lost a change to {name}"
        current = len(self.promised["by_seat"]), sum(first.charged)
        answers = {node: (self.clients[node].booked(), self.clients[node].takings()) for node in members}
        assert 1 == len({*answers.values()}), f"the answers disagree: {answers}"
        assert {current} == {*answers.values()}, "all members give an old answer"


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.sampled(8)
def test_no_acknowledged_change_is_lost_silently(seed):
    life = Life(seed)
    life.run()
    assert life.promised["accounts"]


def returns(owner, name, result):
    return owner, name, lambda *_: result


EMPTIED_CACHE = [*CACHE, ("self.revision += 1", "self.counted_revision = -1")]
FAULTS = {
    "nothing names what is set aside": ([returns(set_aside, "set_aside", None)], "lost a change to (receipts|notes)", 0),
    "commands empty the cache": ([(sys.modules[__name__], "CACHE", EMPTIED_CACHE)], "the answers disagree", 0),
    "a rollback leaves the flags set": ([returns(Life, "clear_flags", None)], "all members give an old answer", 2),
    "queries see what is set aside": ([returns(replicated, "hidden_from_queries", ())], "all members give an old answer", 2),
    "a rebuilt node replays a newer version": ([returns(replaying, "may_fail_from_start", False)], "cannot be rebuilt", 2),
}
"""The replacements that plant a fault, the finding, and the seed at which the search begins."""


@pytest.mark.slow
@pytest.mark.sampled(4)
@pytest.mark.parametrize("fault", FAULTS)
def test_a_known_fault_is_found(fault, monkeypatch):
    replacements, finding, first_seed = FAULTS[fault]
    for owner, name, replacement in replacements:
        monkeypatch.setattr(owner, name, replacement)
    with pytest.raises(AssertionError, match=finding):
        [Life(seed).run() for seed in SEEDS[first_seed:]]
