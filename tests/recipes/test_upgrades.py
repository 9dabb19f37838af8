"""Members with different versions of a class: raft_engine/recipes/definition/program.py, admission.py, state.py."""

from __future__ import annotations

import random
import re
from pathlib import Path

import pytest

from raft_engine import Damaged, NotYetSupported, Rejected
from raft_engine.recipes.calling.codec import Request
from raft_engine.recipes.definition.calls import UnknownCall
from raft_engine.recipes.versions.admission import entry_for
from raft_engine.testing.memory_cluster import MemoryCluster
from raft_engine.testing.replicated import check_upgrade
from tests.recipes.golden import stored
from tests.recipes.versions import ALLOWED, RECORDS, USES, version

FIELD, MEMBER, ATTRIBUTE = (ALLOWED[row][0] for row in ("a new field", "a new enum value", "a new attribute"))
RENAME = ("Booking", "Reservation")


def mixed(*edits, record="dataclass"):
    """Return both versions, and a cluster in which only node 1 runs the new one."""
    old, new = version(record=record), version(*edits, record=record)
    return old, new, MemoryCluster({1: new.Served, 2: old.Served})


def digests(cluster):
    return {b"".join(machine.raft_content()) for machine in cluster.nodes.values()}


def test_the_rows_are_those_of_the_docs():
    page = (Path(__file__).parents[2] / "docs" / "deploys.md").read_text()
    table = page.partition("| Change | What happens |")[2].partition("\n\n")[0]
    assert [*ALLOWED] == re.findall(r"^\| ([^|]+) \|", table, re.MULTILINE)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3 * len(ALLOWED)))
@pytest.mark.sampled(4)
def test_every_allowed_change_survives_an_upgrade_and_a_rollback(seed):
    chance = random.Random(seed)
    rows = [edits for number, edits in enumerate(ALLOWED.values()) if number == seed % len(ALLOWED) or chance.random() < 0.4]
    record = [*RECORDS][seed // len(ALLOWED)]
    new = version(*(chance.choice(edits) for edits in rows), record=record)
    check_upgrade(version(record=record).Served, new.Served, seed=seed, runs=1, calls=8)


@pytest.mark.slow
@pytest.mark.parametrize("row", USES)
def test_an_existing_command_may_use_an_addition_as_its_row_says(row):
    check_upgrade(version().Served, version(ALLOWED[row][0], *USES[row]).Served, runs=1, calls=8)


@pytest.mark.parametrize(
    ("edits", "message"),
    [
        ([FIELD, ("#effect", "booking.wheelchair = True")], "differ"),
        ([("self.price +", "self.price * 2 +")], "differ"),
        ([("#attribute", "count: int"), ("self._number += 1", "self.count += 1")], "book changes the attribute count"),
        ([("#field", "row: int")], "field row of Booking is new"),
        ([("#field", "id: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)")], "field id of Booking is new"),
        ([("def pay(", "def pay_now(")], "has no command 'pay'"),
        ([('    CASH = "cash"', "")], "'cash' is not a valid Method"),
        ([("paid: Method | None = None", "paid: Method | None = Method.CASH")], "differ"),
    ],
)
def test_the_check_finds_a_forbidden_change(edits, message):
    with pytest.raises(AssertionError, match=message):
        check_upgrade(version().Served, version(*edits).Served, runs=2)


@pytest.mark.parametrize(
    ("row", "call", "message"),
    [
        ("a new command or query", lambda app, new: app.refund("1A"), "has no command 'refund'"),
        ("a new parameter", lambda app, new: app.pay("1A", new.Method.CARD, tip=5), "pay does not take tip"),
        ("a wider type for a parameter", lambda app, new: app.book(new.Booking(seat="2A"), "phone"), "how of book"),
        ("a new field", lambda app, new: app.book(new.Booking(seat="2A", wheelchair=True)), "no field wheelchair"),
        ("a new enum value", lambda app, new: app.pay("1A", new.Method.VOUCHER), "no member 'voucher'"),
        ("a new subclass", lambda app, new: app.book(new.Reduced(seat="2A")), "no annotation names Reduced"),
    ],
)
def test_a_call_waits_until_every_member_can_apply_it(row, call, message):
    _, new, cluster = mixed(ALLOWED[row][0])
    cluster.client(new.Served, 2).book(new.Booking(seat="1A"))
    written = len(cluster.log)
    for node in (1, 2):
        with pytest.raises(NotYetSupported, match=rf"{message}.*yet on node 2"):
            call(cluster.client(new.Served, node), new)
    assert written == len(cluster.log)
    cluster.restart(2, new.Served, None)
    call(cluster.client(new.Served, 2), new)
    assert 1 == len(digests(cluster))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("annotation", "effect", "twice"), [("int", "self.log += 1", 2), ("list[int]", "self.log.append(1)", [1, 1])]
)
def test_a_command_that_also_changes_a_new_attribute_works_and_counts_only_calls_of_its_version(annotation, effect, twice):
    old, new = version(), version(("#attribute", f"log: {annotation}"), ("#effect", effect))
    cluster = MemoryCluster({1: old.Served, 2: old.Served})

    def book(node):
        cluster.client(old.Served, node).book(old.Booking(seat="1A"))

    book(1)
    for _ in range(2):  # node 1 replays the log, and node 2 restores snapshots
        cluster.restart(1, new.Served, None)
        for node in (1, 2):
            book(node)
        cluster.restart(2, new.Served, cluster.snapshot(2))
        book(1)
        assert 1 == len(digests(cluster))
        log = cluster.nodes[1].log
        for node in (1, 2):
            cluster.restart(node, old.Served, cluster.snapshot(node))
        book(1)
    assert (twice, 9) == (log, len(cluster.nodes[1].visits))


def test_a_command_that_only_reads_a_new_attribute_sees_its_first_value_until_every_member_has_it():
    check = ("#effect", "self.charged.append(booking.seat in self.notes)")
    old, new = version(("#effect", "self.charged.append(False)")), version(ATTRIBUTE, check)
    cluster = MemoryCluster({1: new.Served, 2: new.Served})
    app = cluster.client(new.Served)
    app.reserve("1A")
    app.note("1A")
    cluster.restart(2, old.Served, cluster.snapshot(2))
    app.book(new.Booking(seat="1A"))
    assert [False, False] == [node.charged[-1] for node in cluster.nodes.values()]
    assert ["1A"] == [*cluster.nodes[1].notes]


def test_a_call_that_no_member_has_is_both_rejected_and_not_yet_supported():
    cluster = MemoryCluster({1: version().Served})
    with pytest.raises(NotYetSupported) as raised:
        cluster.client(version(ATTRIBUTE).Served).note("1A")
    assert isinstance(raised.value, Rejected)


def test_a_member_that_is_joining_does_not_count_as_old():
    cls = version().Served
    cluster = MemoryCluster({1: cls})
    codec = cluster.nodes[1].raft_codec
    cluster.write(entry_for(codec, Request(codec, cls.reserve, {"seat": "1A"}).data, [1, 4], 1))
    assert ["1A"] == [*cluster.nodes[1].by_seat]


def test_a_member_reports_its_since_to_the_members_of_0_9():
    new = version(("@command\n    def reserve", "@command(since=2)\n    def reserve"))
    assert 2 == MemoryCluster({7: new.Served}).nodes[7].raft_versions[7]


def test_clients_of_both_names_of_a_class_are_served_by_both_members():
    old, new, cluster = mixed(RENAME)
    for node in (1, 2):
        assert old.Booking(seat="1A") == cluster.client(old.Served, node).book(old.Booking(seat="1A"))
        assert new.Reservation(seat="2A") == cluster.client(new.Served, node).book(new.Reservation(seat="2A"))


def test_an_alias_settles_a_rename_that_is_ambiguous():
    twin = (
        "#subclass",
        "@dataclasses.dataclass\nclass Group(Booking): ...\n@dataclasses.dataclass\nclass Crew(Booking): ...",
    )
    old, renames = version(twin), (twin, ("Group", "Party"), ("Crew", "Staff"))
    cluster = MemoryCluster({1: old.Served})
    cluster.client(old.Served).book(old.Crew(seat="1A"))
    with pytest.raises(Damaged, match="class Crew"):
        cluster.restarted(version(*renames).Served, cluster.snapshot(1))
    new = version(*renames, ("class App(", "Crew, Group = Staff, Party\nclass App("))
    assert new.Staff is type(cluster.restarted(new.Served, cluster.snapshot(1)).by_seat["1A"])


def test_a_state_of_version_3_keeps_shared_objects_when_its_classes_are_renamed():
    new = version(RENAME, ("Visit", "Stay"))
    state = stored.restored(new.Served, "v3/booked")
    assert state.by_seat["1A"] is state.visits[0].booking
    assert (new.Reservation, new.Stay) == (type(state.by_seat["1A"]), type(state.visits[0]))


def test_an_earlier_version_keeps_an_attribute_that_it_lacks_with_its_classes_and_shared_objects():
    own_class = ("class App(", "@dataclasses.dataclass\nclass Note:\n    booking: Booking\n\nclass App(")
    old = version()
    new = version(
        own_class,
        ATTRIBUTE,
        ("notes: dict[str, Booking]", "notes: dict[str, Note]"),
        ("= self.by_seat[seat]", "= Note(self.by_seat[seat])"),
    )
    cluster = MemoryCluster({1: new.Served, 2: new.Served})
    cluster.client(new.Served).reserve("1A")
    cluster.client(new.Served).note("1A")
    cluster.restart(2, old.Served, cluster.snapshot(2))
    cluster.client(old.Served).pay("1A", old.Method.CASH)
    cluster.restart(2, new.Served, cluster.snapshot(2))
    assert new.Method.CASH is cluster.nodes[2].notes["1A"].booking.paid
    assert 1 == len(digests(cluster))


@pytest.mark.parametrize(
    ("edit", "record", "call", "message"),
    [
        (FIELD, "slots", lambda app, new: app.book(new.Booking(seat="2A", wheelchair=True)), "the field wheelchair"),
        (FIELD, "struct", lambda app, new: app.book(new.Booking(seat="2A", wheelchair=True)), "the field wheelchair"),
        (MEMBER, "dataclass", lambda app, new: app.pay("1A", new.Method.VOUCHER), "'voucher' is not a valid Method"),
    ],
)
def test_an_earlier_version_refuses_data_that_it_cannot_hold(edit, record, call, message):
    old, new = version(record=record), version(edit, record=record)
    cluster = MemoryCluster({1: new.Served})
    cluster.client(new.Served).book(new.Booking(seat="1A"))
    for snapshot in (None, cluster.snapshot(1)):
        assert [old.Booking(seat="1A")] == [*cluster.restarted(old.Served, snapshot).by_seat.values()]
    call(cluster.client(new.Served), new)
    with pytest.raises(Damaged, match=message):
        cluster.restarted(old.Served, cluster.snapshot(1))
    with pytest.raises(UnknownCall, match="previous version"):
        cluster.restarted(old.Served, None)


def test_the_program_changes_with_a_field_but_not_with_the_name_of_the_class_or_a_body():
    same = [version(), version(("class App(", "class Venue(")), version(("#effect", "self.charged.append(0)"))]
    assert 1 == len({module.Served().raft_program() for module in same})
    assert same[0].Served().raft_program() != version(FIELD).Served().raft_program()


def test_data_from_before_version_4_is_not_reset_to_a_first_value():
    cluster = MemoryCluster({})
    cluster.log = [None] * 2
    cluster.restart(1, version(("= 1000", "= 1200")).Served, (2, [stored.state("v3/repriced")]))
    assert cluster.nodes[1].raft_state.is_recorded
    assert (5, ["1A"]) == (cluster.nodes[1].price, [*cluster.nodes[1].by_seat])


@pytest.mark.slow
@pytest.mark.parametrize("edit", [FIELD, RENAME])
def test_examples_may_be_objects_of_the_old_version(edit):
    old = version()
    examples = {"booking": [old.Booking(seat="a")], "method": [old.Method.CASH]}
    check_upgrade(old.Served, version(edit).Served, examples=examples, runs=1)
