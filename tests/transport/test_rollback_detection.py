"""Which start of a peer descends from the last known one:
raft_engine/transport/rollback_detection.py.
"""

from __future__ import annotations

import pytest

from raft_engine.transport.rollback_detection import INCARNATIONS_KEPT, Boots
from raft_engine.types.ids import Boot
from tests.transport.peers import peer

BOB, CAROL = peer(2), peer(3)


def runs(*names: str, upto: int | None = None) -> tuple[Boot, ...]:
    """Runs 1, 2, … under these names (or those that end with run `upto`), newest first."""
    newest = len(names) if upto is None else upto
    return tuple(Boot(newest - back, name) for back, name in enumerate(reversed(names)))


@pytest.mark.parametrize(
    ("known", "now"),
    [
        (runs("a"), runs("a")),
        (runs("a"), runs("a", "b")),
        (runs("a"), runs("a", "b", "c")),
        (runs("a", "b"), runs("b", "c", upto=3)),
        (runs("a"), runs("x", "y", upto=40)),
        (runs("a"), ()),
        ((), runs("a")),
    ],
    ids=["the same run", "the next one", "two later", "few names are told", "too long ago to tell", "not told", "not known"],
)
def test_a_run_that_goes_on_from_the_known_one_is_taken(known, now):
    boots = Boots()
    boots.learn_unless_stale(BOB, known)
    assert "" == boots.learn_unless_stale(BOB, now)


@pytest.mark.parametrize(
    ("now", "why"),
    [
        (runs("a"), "it was started 1 times, but its peers know start 2 of node 2"),
        (runs("a", "x"), "its start 2 is not the one that is known"),
        (runs("a", "x", "y"), "its start 2 is not the one that is known"),
    ],
    ids=["an earlier run", "the same number", "a later run of the copy"],
)
def test_a_run_of_an_older_copy_is_not_taken(now, why):
    boots = Boots()
    boots.learn_unless_stale(BOB, runs("a", "b"))
    assert boots.learn_unless_stale(BOB, now).startswith(why)
    assert "" == boots.learn_unless_stale(BOB, runs("a", "b", "c")), "the right one still is"


def test_a_copy_that_has_not_taken_part_does_not_outdate_the_directory_that_was_copied():
    boots = Boots()
    boots.learn_unless_stale(BOB, runs("a", "b"))
    assert "" == boots.learn_unless_stale(BOB, runs("a", "b", "copy"), is_unconfirmed=True)
    assert "" == boots.learn_unless_stale(BOB, runs("a", "b", "another copy"), is_unconfirmed=True)
    assert ({BOB: Boot(3, "another copy")}, {BOB: Boot(2, "b")}) == (boots.known, boots.took_part)
    assert boots.learn_unless_stale(BOB, runs("a", "x")), "an older one is outdated all the same"
    assert "" == boots.learn_unless_stale(BOB, runs("a", "b", "c"))
    assert ({BOB: Boot(3, "c")}, {}) == (boots.known, boots.took_part)
    assert boots.learn_unless_stale(BOB, runs("a", "b", "copy"), is_unconfirmed=True)


def test_a_copy_outdates_the_directory_that_was_copied_from_the_moment_it_takes_part():
    kept = []
    boots = Boots(known={BOB: Boot(2, "b")}, changed=lambda: kept.append(boots.took_part))
    copy = runs("a", "b", "copy")
    boots.learn_unless_stale(BOB, copy, is_unconfirmed=True)
    boots.takes_part(BOB, Boot(3, "another"))
    assert "" == boots.why_stale(BOB, runs("a", "b", "c"))
    boots.takes_part(BOB, copy[0])
    assert [{BOB: Boot(2, "b")}, {}] == kept
    assert boots.learn_unless_stale(BOB, runs("a", "b", "c"))
    boots.learn_unless_stale(BOB, copy, is_unconfirmed=True)
    assert boots.learn_unless_stale(BOB, runs("a", "b", "c")), "a late greeting changes nothing"


def test_the_first_start_that_is_heard_of_may_be_that_of_a_copy():
    boots = Boots()
    boots.learn_unless_stale(BOB, runs("a", "copy"), is_unconfirmed=True)
    again = Boots(known=boots.known, took_part=boots.took_part)
    assert "" == again.learn_unless_stale(BOB, runs("a", "b"))


def test_what_is_known_is_kept_when_it_is_news():
    kept: list[dict] = []
    boots = Boots(changed=lambda: kept.append(boots.known))
    for heard in (runs("a"), runs("a"), runs("a", "b"), runs("a", "x"), ()):
        boots.learn_unless_stale(BOB, heard)
    assert [{BOB: Boot(1, "a")}, {BOB: Boot(2, "b")}] == kept


def test_what_was_known_before_a_restart_counts():
    boots = Boots(known={BOB: Boot(2, "b")})
    assert boots.learn_unless_stale(BOB, runs("a", "x"))


def test_the_latest_incarnations_of_a_node_are_remembered():
    boots = Boots()
    for incarnation in range(INCARNATIONS_KEPT + 3):
        boots.learn_unless_stale(peer(2, incarnation=incarnation), runs("a"))
    boots.learn_unless_stale(CAROL, runs("c"))
    assert {*(peer(2, incarnation=incarnation) for incarnation in range(3, INCARNATIONS_KEPT + 3)), CAROL} == set(
        boots.known
    )


def test_an_incarnation_that_is_seen_again_is_not_the_oldest_any_more():
    boots = Boots()
    for incarnation in range(INCARNATIONS_KEPT):
        boots.learn_unless_stale(peer(2, incarnation=incarnation), runs("a"))
    boots.learn_unless_stale(peer(2, incarnation=0), runs("a", "b"))
    boots.learn_unless_stale(peer(2, incarnation=99), runs("a"))
    assert (True, False) == (peer(2, incarnation=0) in boots.known, peer(2, incarnation=1) in boots.known)


def test_made_up_nodes_do_not_fill_the_memory(monkeypatch):
    monkeypatch.setattr("raft_engine.transport.rollback_detection.KNOWN_MAX", 3)
    boots = Boots()
    for node_id in range(2, 9):
        assert "" == boots.learn_unless_stale(peer(node_id), runs("a"))
    assert [2, 3, 4] == [known.node_id for known in boots.known]


def test_each_peer_and_each_incarnation_has_its_own_runs():
    boots = Boots()
    boots.learn_unless_stale(BOB, runs("a", "b"))
    assert "" == boots.learn_unless_stale(CAROL, runs("x"))
    assert "" == boots.learn_unless_stale(peer(2, incarnation=1), runs("x"))


def test_the_addresses_of_members_are_stored_when_they_change():
    kept = []
    boots = Boots(changed=lambda: kept.append(dict(boots.addresses)))
    for where in ({BOB: "b:1"}, {BOB: "b:1"}, {BOB: "b:2"}):
        boots.members_are_at(where)
    assert [{BOB: "b:1"}, {BOB: "b:2"}] == kept
