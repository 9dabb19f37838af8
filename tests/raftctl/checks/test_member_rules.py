"""The rules that runbooks check before they take a member down. The member is node 3."""

from __future__ import annotations

import pytest

from raft_engine.common.limits import BULK_RESERVE_BYTES, LAG_MAX
from raftctl.advice import Command
from raftctl.checks.findings import LockHolder
from raftctl.checks.limits import CONTACT_MS_MIN, SPACE_RESERVE_BYTES
from raftctl.checks.member_rules import (
    advise_on_alarm,
    check_intact_copy,
    config_settled,
    no_lock,
    no_other_recovering,
    one_leader,
    others_healthy,
    quorum_without_target,
    snapshot_or_log,
    to_add_again,
    to_save_last_copy,
    tolerance_left,
    voters_up_without,
)
from raftctl.checks.space_rules import (
    check_space_on_new_member,
    enough_space,
    fits_only_without_old_data,
    space_after_purge,
    space_for_fewer_voters,
)
from raftctl.text import human_bytes
from tests.messages import mentions
from tests.raftctl.fake_cluster import FakeCluster, log_id
from tests.raftctl.polls import (
    BLANK,
    DAMAGED,
    FENCED,
    MIB,
    NOBODY,
    OLDER_COPY,
    RECOVERING,
    STOPPED,
    UNREACHABLE,
    cases,
    commands,
    poll,
)

LEADERLESS = {"leader": None}
OUTDATED = {"membership": {"configs": [[1, 2]]}}
ARMED = {"revert_armed": True}


@cases(
    "observed, verdict",
    {
        "all agree": (poll(), "ok"),
        "no leader": (poll(leader=None), "fail"),
        "the leader is silent": (poll(silent=[1]), "fail"),
        "a voter knows no leader": (poll(own={2: LEADERLESS}), "fail"),
        "a voter is in an earlier term": (poll(own={2: {"term": 1}}), "fail"),
        "a stopped voter": (poll(own={2: LEADERLESS | STOPPED}), "ok"),
        "an excluded voter": (poll(own={2: LEADERLESS | OLDER_COPY}), "ok"),
        "a learner": (poll(learners=1, own={4: LEADERLESS}), "ok"),
    },
)
def test_the_running_voters_must_agree_on_the_leader(observed, verdict):
    assert one_leader(observed).verdict == verdict


@cases(
    "observed, words",
    {
        "one voter": (poll(1), ["1 voter ", "node 1"]),
        "three voters": (poll(own={2: LEADERLESS}), ["3 voters", "no node", "node 1"]),
    },
)
def test_what_the_voters_report_of_the_leader_is_shown(observed, words):
    assert mentions(one_leader(observed).measured, *words)


@cases(
    "observed, words",
    {
        "no quorum": (poll(leader=None, silent=[1, 2]), ["there is no leader", "1 of 3"]),
        "a quorum": (poll(leader=None), ["3 voters", "no node"]),
        "the silent leader has a follower": (poll(silent=[1, 2]), ["1 voter ", "node 1 leads"]),
    },
)
def test_a_missing_leader_is_blamed_on_the_voters_only_if_the_quorum_is_certainly_lost(observed, words):
    assert mentions(one_leader(observed).measured, *words)


@pytest.mark.parametrize(("own", "ending"), [(LEADERLESS, "; the leader cannot reach node 2"), ({}, "leads term 2")])
def test_a_voter_that_is_cut_off_is_named_if_the_voters_disagree(own, ending):
    measured = one_leader(poll(own={2: own}, replication={2: UNREACHABLE})).measured
    assert (measured.startswith("3 voters"), measured.endswith(ending)) == (True, True)


@pytest.mark.parametrize(("silent", "advised"), [([1], ["doctor"]), ([1, 2], [])])
def test_an_election_is_expected_only_with_a_quorum(silent, advised):
    assert commands(one_leader(poll(silent=silent))) == advised


@cases(
    "observed, verdict, words",
    {
        "settled": (poll(), "ok", "; committed, known by all"),
        "joint": (poll(membership={"configs": [[1, 2], [1, 2, 3]]}), "fail", "changing"),
        "not committed": (poll(membership={"committed": False}), "fail", "not committed"),
        "a member is behind": (poll(own={2: OUTDATED}), "fail", "not yet known"),
        "a new learner is behind": (poll(learners=1, own={4: OUTDATED}), "ok", "known by all"),
        "a learner has missed its demotion": (
            poll(learners=1, own={4: {"membership": {"configs": [[1, 2, 3, 4]]}}}),
            "fail",
            "not yet known",
        ),
        "no other member runs": (poll(silent=[1, 2]), "fail", "no running member"),
        "the target is behind": (poll(own={3: OUTDATED}), "ok", "known by all"),
        "a stopped member is behind": (poll(own={2: OUTDATED | STOPPED}), "ok", "known by all"),
        "a member is cut off": (poll(own={2: OUTDATED}, replication={2: UNREACHABLE}), "ok", "known by all"),
    },
)
def test_the_membership_must_be_settled(observed, verdict, words):
    found = config_settled(observed, 3)
    assert found.verdict == verdict
    assert words in found.measured


def test_a_change_of_members_waits_for_no_member():
    assert config_settled(poll(own={2: OUTDATED}), None).verdict == "ok"


def heard(millis, *, timeout_ms=None):
    return poll(own={1: {"election_timeout_max_ms": timeout_ms}}, replication={2: {"last_ack_ms_ago": millis}})


@cases(
    "observed, verdict",
    {
        "healthy": (poll(), "ok"),
        "only the target is silent": (poll(silent=[3]), "ok"),
        "no other voter": (NOBODY, "fail"),
        "lag at the limit": (poll(replication={2: {"lag": LAG_MAX}}), "ok"),
        "lag over the limit": (poll(replication={2: {"lag": LAG_MAX + 1}}), "fail"),
        "contact at the limit": (heard(CONTACT_MS_MIN), "ok"),
        "contact over the limit": (heard(CONTACT_MS_MIN + 1), "fail"),
        "contact within a long election timeout": (heard(5000, timeout_ms=5000), "ok"),
        "quorum contact at the limit": (poll(own={1: {"last_quorum_acked_ms_ago": CONTACT_MS_MIN}}), "ok"),
        "quorum contact over the limit": (poll(own={1: {"last_quorum_acked_ms_ago": CONTACT_MS_MIN + 1}}), "fail"),
        "quorum contact is not reported": (poll(own={1: {"last_quorum_acked_ms_ago": None}}), "ok"),
        "an ill voter before a healthy one": (poll(4, silent=[2]), "fail"),
    },
)
def test_the_other_voters_must_be_healthy(observed, verdict):
    assert others_healthy(observed, 3).verdict == verdict


@cases(
    "observed, words",
    {
        "damaged": (poll(own={2: DAMAGED}), "damaged"),
        "silent": (poll(silent=[2]), "does not answer"),
        "stopped": (poll(own={2: STOPPED}), "down"),
        "stalled": (poll(own={1: {"stalled_members": [2]}}), "kept an entry waiting"),
        "without a leader": (poll(leader=None), "unknown"),
        "never heard": (heard(None), "no contact"),
        "heard long ago": (heard(7000), "7.0 s"),
        "receives a snapshot": (poll(replication={2: {"state": "snapshot"}}), "snapshot"),
    },
)
def test_an_ill_voter_is_refused_with_the_reason(observed, words):
    found = others_healthy(observed, 3)
    assert (found.verdict, found.overridable) == ("fail", True)
    assert mentions(found.measured, "node 2", words)


@pytest.mark.parametrize(("silent", "is_offered"), [([], False), ([2], True)])
def test_an_override_is_offered_only_if_a_voter_is_ill(silent, is_offered):
    assert ("--override" in others_healthy(poll(silent=silent), 3).hint) == is_offered


@cases(
    "observed, verdict",
    {
        "all are well": (poll(), "ok"),
        "no leader": (poll(leader=None), "ok"),
        "another recovers": (poll(own={2: RECOVERING}), "fail"),
        "a member after the target recovers": (poll(4, own={4: RECOVERING}), "fail"),
        "another is blank": (poll(own={2: BLANK}), "fail"),
        "another has lost entries": (poll(replication={2: FENCED}), "fail"),
        "another may lose entries": (poll(replication={2: ARMED}), "fail"),
        "only the target": (poll(own={3: RECOVERING}, replication={3: FENCED | ARMED}), "ok"),
        "a new learner awaits its snapshot": (poll(learners=1, own={4: {"bootstrap_state": "blank"}}), "ok"),
        "a learner has lost its directory": (poll(learners=1, own={4: BLANK}), "fail"),
        "a blank node is no member": (poll(4, membership={"configs": [[1, 2, 3]]}, own={4: BLANK}), "ok"),
    },
)
def test_no_other_member_may_lack_data(observed, verdict):
    assert no_other_recovering(observed, 3).verdict == verdict


@pytest.mark.parametrize(("other", "verdict"), [(BLANK, "ok"), (RECOVERING, "fail")])
def test_other_blank_members_may_be_allowed_to_wait(other, verdict):
    observed = poll(5, own={2: other}, replication={2: FENCED})
    assert no_other_recovering(observed, 3, may_be_blank=True).verdict == verdict


def test_the_target_may_be_recovering_while_others_may_be_blank():
    assert no_other_recovering(poll(own={3: RECOVERING}), 3, may_be_blank=True).verdict == "ok"


def test_the_member_that_lacks_data_is_named():
    assert "node 2" in no_other_recovering(poll(own={2: RECOVERING}), 3).measured


@pytest.mark.parametrize(
    ("snapshot", "purged", "verdict", "words"),
    [
        (0, 0, "ok", "no snapshot, log from 1 to 100"),
        (0, 1, "fail", "no snapshot, log from 2 to 100"),
        (50, 50, "ok", "up to 50, log from 51"),
        (50, 51, "fail", "up to 50, log from 52"),
        (100, 100, "ok", "no log after 100"),
    ],
)
def test_the_snapshot_and_the_log_of_the_leader_must_leave_no_gap(snapshot, purged, verdict, words):
    found = snapshot_or_log(poll(own={1: {"snapshot": log_id(snapshot), "purged": log_id(purged)}}), 3)
    assert found.verdict == verdict
    assert words in found.measured


@cases(
    "observed, verdict, advised",
    {
        "no leader": (poll(leader=None), "fail", []),
        "the leader is damaged": (poll(own={1: DAMAGED}), "fail", ["trigger transfer-leader"]),
        "only the target is intact": (poll(own={1: DAMAGED, 2: DAMAGED}), "fail", []),
        "the intact voter is silent": (poll(own={1: DAMAGED}, silent=[2]), "fail", []),
        "the damaged leader is the target": (poll(leader=3, own={3: DAMAGED}), "ok", []),
        "every successor is damaged": (poll(leader=3, own={1: DAMAGED, 2: DAMAGED}), "fail", []),
        "one successor is intact": (poll(leader=3, own={1: DAMAGED}), "ok", []),
        "the successor has a gap": (poll(leader=3, own={1: {"snapshot": None, "purged": log_id(1)}}), "fail", []),
    },
)
def test_the_data_must_come_from_an_intact_leader(observed, verdict, advised):
    found = snapshot_or_log(observed, 3)
    assert (found.verdict, commands(found)) == (verdict, advised)


SHORT = {"last_log": log_id(10)}
PURGED = {"purged": log_id(50)}
SAVE_NODE_3 = "backup save FILE --node 3 --stale"


@cases(
    "observed, leaving, advised",
    {
        "the intact leader": (poll(leader=3, own={1: DAMAGED, 2: DAMAGED}), [3], ["rejoin-node 1", "rejoin-node 2"]),
        "an intact follower": (poll(leader=2, own={1: DAMAGED, 2: DAMAGED}), [3], ["rejoin-node 2", "rejoin-node 1"]),
        "both intact voters": (poll(own={2: DAMAGED}), [1, 3], ["rejoin-node 2"]),
        "an intact learner": (poll(1, learners=1, own={1: DAMAGED}), [2], ["member promote 2", "doctor"]),
        "the other voter is silent": (poll(own={1: DAMAGED}, silent=[2]), [3], ["rejoin-node 1"]),
        "the other voter is recovering": (poll(own={1: DAMAGED, 2: RECOVERING}), [3], ["rejoin-node 1"]),
        "the other voter is blank": (poll(own={1: DAMAGED, 2: BLANK}), [3], ["rejoin-node 1"]),
        "the other voter needs a snapshot": (poll(leader=3, own={1: DAMAGED, 2: SHORT, 3: PURGED}), [3], ["rejoin-node 1"]),
        "a learner that stays": (
            poll(2, learners=1, own={1: DAMAGED, 2: DAMAGED}),
            [1],
            ["member promote 3", "doctor"],
        ),
        "a node that needs a snapshot": (poll(own={1: DAMAGED | PURGED, 2: DAMAGED, 3: SHORT}), [3], [SAVE_NODE_3]),
        "a damaged node": (poll(own=dict.fromkeys((1, 2, 3), DAMAGED)), [3], []),
        "a silent node": (poll(own={1: DAMAGED, 2: DAMAGED}, silent=[3]), [3], []),
    },
)
def test_no_copy_is_given_up_without_another_intact_voter(observed, leaving, advised):
    (found,) = check_intact_copy(observed, leaving)
    assert (found.verdict, found.overridable, commands(found)) == ("fail", False, advised)
    assert ("Every copy is damaged" in found.hint) == (advised in ([], [SAVE_NODE_3]))


@pytest.mark.parametrize("damaged", [(), (1,), (1, 3)])
def test_one_intact_voter_is_enough(damaged):
    assert check_intact_copy(poll(own=dict.fromkeys(damaged, DAMAGED)), [3]) == []


def test_a_voter_whose_log_ends_at_the_last_purged_entry_is_intact():
    assert check_intact_copy(poll(own={1: DAMAGED | PURGED, 2: {"last_log": log_id(50)}}), [3]) == []


def test_a_silent_voter_is_named_because_it_may_have_intact_data():
    (found,) = check_intact_copy(poll(learners=1, own={1: DAMAGED, 3: DAMAGED}, silent=[2, 4]), [3])
    assert found.measured == "node 1 has no intact data, and node 2 is not up"
    assert "start node 2, which" in found.hint


REMOVED = {"configs": [[1, 2]], "incarnations": {}, "nodes": FakeCluster([1, 2]).nodes[1]["membership"]["nodes"]}
BOTH_DAMAGED = {1: DAMAGED, 2: DAMAGED}


@cases(
    "observed, node, is_kept",
    {
        "a removed node": (poll(membership=REMOVED, own=BOTH_DAMAGED), 3, True),
        "a member is intact": (poll(membership=REMOVED, own={1: DAMAGED}), 3, False),
        "the members are only silent": (poll(membership=REMOVED, leader=None, silent=[1, 2]), 3, False),
        "a node of another cluster": (poll(membership=REMOVED, own=BOTH_DAMAGED | {3: {"cluster_id": "f" * 32}}), 3, False),
        "a silent node": (poll(own=BOTH_DAMAGED, silent=[3]), 3, False),
        "no node": (poll(own=BOTH_DAMAGED), None, False),
    },
)
def test_a_node_is_kept_only_if_it_has_the_last_intact_copy(observed, node, is_kept):
    assert ("so keep it" in to_save_last_copy(observed, node)) == is_kept


@cases(
    "own, is_emptied",
    {"a former member": ({}, True), "a blank node": ({3: BLANK}, False), "the last intact copy": (BOTH_DAMAGED, False)},
)
def test_a_node_is_emptied_before_it_is_added_only_if_its_data_is_useless(own, is_emptied):
    observed = poll(membership=REMOVED, own=own)
    assert ("empty data directory" in to_add_again(observed, observed.status(3))) == is_emptied


def alarmed(code, **fields):
    return {"alarms": [{"code": code, "hint": "the node's own hint", **fields}]}


@cases(
    "observed, advised",
    {
        "only a learner is intact": (poll(1, learners=1, own={1: DAMAGED}), "member promote 2"),
        "a voter is intact too": (poll(learners=1, own={1: alarmed("state_damaged")}), "the node's own hint"),
        "no node is intact": (poll(1, own={1: alarmed("state_damaged")}), "the node's own hint"),
        "another alarm": (
            poll(1, learners=1, own={1: {"alarms": [*alarmed("no_space")["alarms"], *DAMAGED["alarms"]]}}),
            "own hint",
        ),
        "an alarm about the last intact copy": (
            poll(membership=REMOVED, own={1: {"alarms": [{"code": "other", "node": 3}, *DAMAGED["alarms"]]}, 2: DAMAGED}),
            "node 3 has intact data",
        ),
    },
)
def test_the_fix_of_an_alarm_knows_the_data_of_nodes_without_a_vote(observed, advised):
    status = observed.status(1)
    assert advised in advise_on_alarm(observed, status, status.alarms[0])


FILE = 900 * MIB
ROWS = 200 * MIB + 10 * 1000
STORE = {"keys": 1000, "bytes": 200 * MIB, "file_bytes": FILE}
UNMEASURED = STORE | {"file_bytes": 0}
CHECKPOINT = {"snapshot_is_point": True}
UNCHECKED = CHECKPOINT | {"alarms": [{"code": "state_unchecked"}]}


def with_store(leader, target):
    """Return a poll with changes to the leader and to node 3."""
    both = {"kv": STORE}
    return poll(own={1: both | leader, 3: both | target})


@cases(
    "leader, target, data_bytes",
    {
        "no store": ({"kv": None}, {}, 0),
        "a full snapshot": ({}, {}, FILE + ROWS),
        "a database file": (CHECKPOINT, {}, FILE),
        "a file of unknown size": (CHECKPOINT | {"kv": UNMEASURED}, {}, ROWS),
        "an unchecked database": (UNCHECKED, {}, FILE),
    },
)
def test_the_target_needs_space_for_what_it_receives(leader, target, data_bytes):
    needed = SPACE_RESERVE_BYTES + data_bytes
    polls = [with_store(leader, target | {"free_bytes": free}) for free in (needed - 1, needed)]
    assert [enough_space(observed, 3).verdict for observed in polls] == ["fail", "ok"]


def test_a_quota_of_unknown_size_refuses_no_rebuild():
    observed = with_store({}, {"free_bytes": 0, "over_quota": True})
    found = enough_space(observed, 3)
    assert (found.verdict, found.overridable) == ("warn", True)


@cases(
    "leader, target, snapshot_bytes",
    {
        "it has a full snapshot": ({}, {}, 0),
        "it sends its database file": (CHECKPOINT, {}, 0),
        "it must take a full snapshot": (CHECKPOINT | {"kv": UNMEASURED}, {}, ROWS),
    },
)
def test_the_leader_needs_space_for_what_it_sends(leader, target, snapshot_bytes):
    needed = BULK_RESERVE_BYTES + snapshot_bytes
    polls = [with_store(leader | {"free_bytes": free}, target) for free in (needed - 1, needed, None)]
    assert [enough_space(observed, 3).verdict for observed in polls] == ["fail", "ok", "ok"]


@cases(
    "observed, words, advised",
    {
        "the leader is full": (poll(own={1: {"free_bytes": 5}}), "5 B free on node 1", ["trigger transfer-leader --to 2"]),
        "the target is full": (poll(own={3: {"free_bytes": 5}}), "5 B", []),
        "the full target leads": (poll(leader=3, own={3: {"free_bytes": 5}}), "5 B", []),
        "the target is silent": (poll(silent=[3]), "unknown", []),
        "no node answers": (NOBODY, "unknown", []),
    },
)
def test_a_lack_of_space_is_explained_and_can_be_overridden(observed, words, advised):
    found = enough_space(observed, 3)
    assert (found.verdict, found.overridable, commands(found)) == ("fail", True, advised)
    assert words in found.measured


@pytest.mark.parametrize(("copied_bytes", "verdict"), [(6, "fail"), (7, "ok")])
def test_the_space_of_an_early_copy_counts_as_free(copied_bytes, verdict):
    copy = {"index": 100, "state": "fetching", "stored_bytes": copied_bytes}
    observed = poll(own={3: {"free_bytes": SPACE_RESERVE_BYTES - 7, "early_copy": copy}})
    assert enough_space(observed, 3).verdict == verdict


@pytest.mark.parametrize(("is_full", "verdict"), [(True, "ok"), (False, "fail")])
def test_the_reserve_of_a_full_store_is_enough_for_a_rebuild(is_full, verdict):
    reserve = {"reserve_bytes": 1, "available_bytes": 1, "refuses_writes": is_full}
    observed = poll(own={1: {"reserve": reserve}, 3: {"free_bytes": BULK_RESERVE_BYTES}})
    assert enough_space(observed, 3).verdict == verdict


@pytest.mark.parametrize(
    ("voters", "missing", "verdicts"), [({3}, 1, ["warn"]), ({3}, 0, []), ({2}, 1, []), ({2, 3, 4}, 1, [])]
)
def test_fewer_than_three_voters_need_room_for_full_snapshots(voters, missing, verdicts):
    observed = with_store({}, CHECKPOINT | {"free_bytes": SPACE_RESERVE_BYTES + 2 * ROWS - missing})
    assert [found.verdict for found in space_for_fewer_voters(observed, voters)] == verdicts


@cases(
    "status, verdicts",
    {
        "the first snapshot does not fit": (CHECKPOINT | {"free_bytes": ROWS - 1}, ["fail"]),
        "only the first snapshot fits": (CHECKPOINT | {"free_bytes": ROWS}, ["warn"]),
        "no snapshot yet": ({"snapshot": None, "free_bytes": 0}, ["warn"]),
        "it writes full snapshots already": ({"free_bytes": 0}, []),
        "no database file": (CHECKPOINT | {"kv": UNMEASURED, "free_bytes": 0}, []),
        "unknown free space": (CHECKPOINT | {"free_bytes": None}, []),
    },
)
def test_fewer_voters_are_refused_only_if_a_node_would_stop(status, verdicts):
    assert [found.verdict for found in space_for_fewer_voters(with_store({}, status), {2, 3})] == verdicts


def test_a_voter_that_would_stop_is_told_to_make_room_for_two_snapshots():
    (found,) = space_for_fewer_voters(with_store({}, CHECKPOINT | {"free_bytes": 100 * MIB}), {3})
    assert mentions(str(found.hint), "free 364", "node 3")


@pytest.mark.parametrize(("voters", "expected"), [(3, [("warn", True)]), (2, [])])
def test_only_the_change_to_fewer_than_three_voters_gets_one_overridable_warning(voters, expected):
    tight = CHECKPOINT | {"kv": STORE, "free_bytes": ROWS}
    findings = space_for_fewer_voters(poll(voters, own={1: tight, 2: tight}), {1, 2})
    assert [(found.verdict, found.overridable) for found in findings] == expected


@cases(
    "purged, target, warns",
    {
        "the snapshot just fits": (None, {"free_bytes": SPACE_RESERVE_BYTES}, False),
        "a byte is missing": (None, {"free_bytes": SPACE_RESERVE_BYTES - 1}, True),
        "a full disk has stopped it": (None, {"free_bytes": SPACE_RESERVE_BYTES, "full_disk": {}}, True),
        "unknown free space": (None, {"free_bytes": None}, False),
        "an empty log": (None, {"last_log": None}, False),
        "one entry": (None, {"last_log": log_id(1)}, True),
        "it has all purged entries": (None, {"last_log": log_id(50)}, False),
        "it can still catch up from the log": (log_id(49), {}, True),
        "it needs a snapshot anyway": (log_id(49), {"last_log": log_id(48)}, False),
    },
)
def test_a_purge_warns_if_it_causes_a_snapshot_that_may_not_fit(purged, target, warns):
    behind = {"last_log": log_id(49), "free_bytes": 0}
    observed = poll(own={1: {"purged": purged}, 2: behind, 3: behind | target})
    findings = space_after_purge(observed, observed.leader, 50, [3])
    assert [(found.verdict, found.overridable) for found in findings] == ([("warn", True)] if warns else [])


def test_a_full_leader_is_told_how_much_to_free():
    found = enough_space(poll(own={1: {"free_bytes": BULK_RESERVE_BYTES - 7}}), 3)
    assert "free 7 B on node 1" in found.hint


@pytest.mark.parametrize(
    ("free", "advised"), [(BULK_RESERVE_BYTES, ["trigger transfer-leader --to 2"]), (BULK_RESERVE_BYTES - 1, []), (None, [])]
)
def test_only_a_node_with_space_is_proposed_in_place_of_a_full_leader(free, advised):
    assert commands(enough_space(poll(own={1: {"free_bytes": 5}, 2: {"free_bytes": free}}), 3)) == advised


OLD_FILE = 300 * MIB
OLD_DATA = {"kv": STORE | {"file_bytes": OLD_FILE}}
DISCARD = ["rejoin-node 3 --discard-old-data"]


def lacking(missing_bytes, target=OLD_DATA, store=STORE):
    """Return a poll in which node 3 lacks so many bytes for the leader's store while it keeps its old data."""
    free = SPACE_RESERVE_BYTES + store["file_bytes"] + ROWS - missing_bytes
    return with_store({"kv": store}, target | {"free_bytes": free})


@cases(
    "target, store, old_bytes",
    {
        "its own file": (OLD_DATA, STORE, OLD_FILE),
        "the leader's file if it reports no store": ({"kv": None}, STORE, FILE),
        "the leader's file if it has applied nothing": (OLD_DATA | {"applied": None}, STORE, FILE),
        "the leader's rows if no file is measured": ({"kv": UNMEASURED}, UNMEASURED, ROWS),
        "its log too": (OLD_DATA | {"log_bytes": 7}, STORE, OLD_FILE + 7),
    },
)
def test_discarded_data_counts_as_free_space(target, store, old_bytes):
    found = [enough_space(lacking(missing, target, store), 3, discards=True) for missing in (old_bytes + 1, old_bytes)]
    assert [one.verdict for one in found] == ["fail", "ok"]
    assert {"without the old data" in one.measured for one in found} == {old_bytes > 0}


def test_the_size_that_the_node_has_measured_replaces_the_estimate():
    assert [enough_space(lacking(7), 3, discards=True, old_bytes=old).verdict for old in (6, 7)] == ["fail", "ok"]


@pytest.mark.parametrize(("full", "verdict"), [((1,), "ok"), ((1, 2), "fail")])
def test_the_space_of_the_successor_counts_if_the_target_leads(full, verdict):
    assert enough_space(poll(leader=3, own={node: {"free_bytes": 5} for node in full}), 3).verdict == verdict


@pytest.mark.parametrize(("missing", "verdict"), [(0, "ok"), (1, "warn")])
def test_a_rebuild_warns_if_the_reserve_will_not_fit(missing, verdict):
    reserve = {"reserve": {"reserve_bytes": 500 * MIB, "available_bytes": 500 * MIB}}
    assert enough_space(with_store(CHECKPOINT | reserve, {"free_bytes": FILE + 500 * MIB - missing}), 3).verdict == verdict


def test_the_warning_of_the_reserve_uses_the_reserve_of_the_target():
    target = {
        "free_bytes": FILE + 400 * MIB,
        "reserve": {"reserve_bytes": 500 * MIB, "available_bytes": 0},
    }
    found = enough_space(with_store(CHECKPOINT, target), 3)
    assert (found.verdict, found.overridable) == ("warn", True)
    assert mentions(found.measured, "GiB free", "puts are refused")


@cases(
    "free, flow, verdict",
    {
        "all fits": (FILE + SPACE_RESERVE_BYTES, None, "ok"),
        "the reserve does not fit": (FILE + SPACE_RESERVE_BYTES - 1, None, "warn"),
        "the transfer just fits": (FILE + BULK_RESERVE_BYTES, None, "warn"),
        "the transfer does not fit": (FILE + BULK_RESERVE_BYTES - 1, None, "fail"),
        "the disk is full, or reports no size": (0, None, "warn"),
        "a member that has a part of the data": (FILE, "snapshot", "warn"),
        "a member that has all data": (SPACE_RESERVE_BYTES, "replicate", "ok"),
    },
)
def test_a_new_member_needs_space_for_the_data_and_should_have_its_reserve(free, flow, verdict):
    new = {"free_bytes": free, "kv": {"file_bytes": 28672}}
    own = {1: CHECKPOINT | {"kv": STORE}, 4: new}
    with_learner = poll(learners=1, own=own, replication={4: {"state": flow or "probe"}})
    observed = with_learner if flow else poll(own=own)
    assert check_space_on_new_member(observed, with_learner.status(4)).verdict == verdict


@pytest.mark.parametrize(("observed", "status"), [(poll(leader=None), poll().status(3)), (poll(), None)])
def test_the_space_of_a_new_member_is_unknown_without_a_leader_or_a_status(observed, status):
    assert "unknown" in check_space_on_new_member(observed, status).measured


def test_a_new_member_that_reports_no_store_is_told_to_free_space_for_the_database_and_the_reserve():
    new = {"free_bytes": FILE - 7 * MIB, "kv": None}
    own = {1: CHECKPOINT | {"kv": STORE}, 4: new}
    found = check_space_on_new_member(poll(own=own), poll(learners=1, own=own).status(4))
    assert f"free {human_bytes(SPACE_RESERVE_BYTES + 7 * MIB)} on node 4" in found.hint


@pytest.mark.parametrize(("free", "verdict"), [(FILE, "ok"), (STORE["bytes"], "fail")])
def test_a_new_member_with_the_store_in_memory_needs_space_only_for_a_snapshot(free, verdict):
    own = {1: CHECKPOINT | {"kv": STORE}, 4: {"free_bytes": free, "kv": {}}}
    assert check_space_on_new_member(poll(own=own), poll(learners=1, own=own).status(4)).verdict == verdict


@pytest.mark.parametrize(("free", "verdict"), [(2 * ROWS, "warn"), (2 * ROWS - 1, "fail")])
def test_unused_pages_of_the_leader_refuse_no_member_that_gets_rows(free, verdict):
    own = {1: {"kv": STORE}, 4: {"free_bytes": free, "kv": {"file_bytes": 28672}}}
    assert check_space_on_new_member(poll(own=own), poll(learners=1, own=own).status(4)).verdict == verdict


def test_without_a_leader_the_target_needs_the_reserve_whatever_it_discards():
    polls = [poll(leader=None, own={3: {"free_bytes": free}}) for free in (SPACE_RESERVE_BYTES - 1, SPACE_RESERVE_BYTES)]
    assert [enough_space(observed, 3, discards=True).verdict for observed in polls] == ["fail", "ok"]


@pytest.mark.parametrize(("missing", "expected"), [(0, False), (1, True), (OLD_FILE, True), (OLD_FILE + 1, False)])
def test_a_rebuild_may_fit_only_without_the_old_data(missing, expected):
    assert fits_only_without_old_data(lacking(missing), 3) is expected


def test_data_that_is_kept_does_not_count_as_free_space():
    found = enough_space(lacking(1), 3)
    assert found.verdict == "fail"
    assert "old data" not in found.measured


@cases(
    "observed, discards, words, advised",
    {
        "little is missing": (lacking(7), False, "free 7 B on node 3", DISCARD),
        "discarding is just enough": (lacking(OLD_FILE), False, "or give up", DISCARD),
        "discarding is not enough": (lacking(OLD_FILE + 1), False, "or free only 1 B, and give up", DISCARD),
        "discarding saves a tenth": (lacking(70, {"kv": STORE | {"file_bytes": 7}}), False, "only 63 B", DISCARD),
        "discarding saves too little": (lacking(71, {"kv": STORE | {"file_bytes": 7}}), False, "free 71 B", []),
        "the run discards already": (lacking(OLD_FILE + 7), True, "free 7 B on node 3", []),
    },
)
def test_a_full_target_is_told_how_to_make_space(observed, discards, words, advised):
    found = enough_space(observed, 3, discards=discards)
    assert words in found.hint
    assert commands(found) == advised


def test_a_target_with_just_enough_space_gets_no_advice():
    assert not enough_space(lacking(0), 3).hint.steps


WITH_OLDER_COPY = poll(own={3: RECOVERING | OLDER_COPY})


@cases(
    "observed, retires, verdict, advised",
    {
        "no run": (poll(), False, "ok", []),
        "no node answers": (NOBODY, False, "ok", []),
        "a permission": (poll(replication={3: ARMED}), False, "fail", ["trigger allow-next-revert --to 3 --no-allow"]),
        "a recovery": (poll(own={3: RECOVERING}), False, "fail", ["health --wait"]),
        "a recovery that can end": (poll(own={3: RECOVERING}), True, "fail", ["health --wait"]),
        "an engine that cannot start": (poll(own={3: RECOVERING | {"alarms": [{"code": "cannot_start"}]}}), False, "ok", []),
        "an older copy that stays": (WITH_OLDER_COPY, False, "fail", ["rejoin-node 3"]),
        "an older copy that is set aside": (WITH_OLDER_COPY, True, "ok", []),
    },
)
def test_signs_of_another_run_are_refused(observed, retires, verdict, advised):
    found = no_lock(observed, 3, None, retires=retires)
    assert (found.verdict, commands(found)) == (verdict, advised)


def test_the_advice_about_a_lock_comes_before_other_advice():
    observed = poll(own={3: RECOVERING}, replication={3: ARMED})
    assert commands(no_lock(observed, 3, LockHolder("run 7", Command("runs resume")))) == ["runs resume"]


def test_a_lock_can_be_overridden():
    found = no_lock(poll(), 3, LockHolder("run 7", ""))
    assert (found.verdict, found.measured, found.overridable) == ("fail", "run 7", True)


@pytest.mark.parametrize(("left_ms", "ending"), [(None, "less data"), (5000, "5.0 s)")])
def test_a_permission_is_shown_with_its_time_limit(left_ms, ending):
    observed = poll(replication={3: ARMED | {"revert_armed_ms_left": left_ms}})
    assert no_lock(observed, 3, None).measured.endswith(ending)


@pytest.mark.parametrize(
    ("voters", "silent", "verdict", "tolerance"),
    [(3, [], "ok", 0), (3, [2], "fail", -1), (4, [2], "fail", -1), (5, [], "ok", 1), (5, [2], "ok", 0)],
)
def test_the_target_does_not_count_towards_the_quorum(voters, silent, verdict, tolerance):
    observed = poll(voters, silent=silent)
    assert (quorum_without_target(observed, 3).verdict, tolerance_left(observed, 3)) == (verdict, tolerance)


@pytest.mark.parametrize(("voters", "words"), [(2, "data directory of node 2"), (3, "start node 3")])
def test_only_a_cluster_of_two_needs_the_old_directory_for_a_quorum(voters, words):
    assert words in quorum_without_target(poll(voters, silent=[2, 3]), 2).hint


@pytest.mark.parametrize(("silent", "ending"), [([3], "without node 3"), ([2, 3], "(node 2 does not answer)")])
def test_the_other_voters_that_are_away_are_named(silent, ending):
    assert voters_up_without(poll(silent=silent), 3).endswith(ending)


@pytest.mark.parametrize(("own", "advised"), [({}, []), (STOPPED, []), (BLANK, ["recover plan REPORT"])])
def test_two_voters_are_told_of_a_recovery_only_for_a_lost_directory(own, advised):
    assert commands(quorum_without_target(poll(2, own={2: own}), 2)) == advised


def test_two_older_copies_do_not_wait_for_each_other():
    observed = poll(5, own={2: OLDER_COPY, 3: OLDER_COPY}, replication={2: FENCED, 3: FENCED})
    assert no_other_recovering(observed, 3, may_be_blank=True).verdict == "ok"
    assert no_other_recovering(observed, 4).verdict == "fail"


def test_a_fenced_node_need_not_know_the_voters():
    outdated = {"membership": {"configs": [[1, 2, 3]], "log_id": log_id(0, 0)}}
    assert config_settled(poll(5, own={2: outdated}), 3).verdict == "fail"
    assert config_settled(poll(5, own={2: outdated}, replication={2: FENCED}), 3).verdict == "ok"


@pytest.mark.parametrize(("own", "advised"), [({}, []), (BLANK, ["doctor"])])
def test_a_member_that_lacks_data_leads_to_doctor(own, advised):
    assert commands(no_other_recovering(poll(own={2: own}), 3)) == advised


def test_only_the_ill_voters_are_named():
    assert others_healthy(poll(5, silent=[4]), 3).measured == "node 4 does not answer"


@cases("observed, advised", {"empty": (poll(own={2: BLANK}), ["rejoin-node 2"]), "down": (poll(silent=[2]), [])})
def test_a_cluster_with_a_quorum_is_advised_no_recovery(observed, advised):
    assert commands(quorum_without_target(observed, 3)) == advised


def test_a_healthy_one_of_two_voters_is_not_to_be_restored():
    assert "restore" not in quorum_without_target(poll(2), 2).hint


def test_a_directory_is_restored_only_if_starting_the_others_is_not_enough():
    assert "only if" in quorum_without_target(poll(5, leader=None, silent=[4, 5], own={2: BLANK}), 3).hint
