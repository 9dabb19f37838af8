"""The rules of `rejoin-node`, with and without `--blank`. The node is node 3 unless a test names another."""

from __future__ import annotations

import pytest

from raftctl.checks.findings import LockHolder, refusal
from raftctl.checks.rejoin_rules import (
    blank_rules,
    comparable,
    quorum_stays,
    rejoin_rules,
    rules_to_start,
    voters_have_quorum,
    wipe_rules,
)
from tests.messages import mentions
from tests.raftctl.polls import (
    BLANK,
    FENCED,
    NOBODY,
    OLDER_COPY,
    RECOVERING,
    STOPPED,
    STRANGER,
    UNREACHABLE,
    cases,
    commands,
    named,
    poll,
)

READMIT = ["rejoin-node 3"]
READMIT_OR_REPLACE = [*READMIT, "replace-node 3 --with URL"]
ADD = ["member add 3=127.0.0.1:9203,http://127.0.0.1:9103 --voter"]
DIRECTORY_GONE = {"fatal": "moved", "fatal_code": "directory_gone"}
EARLIER_INCARNATION = {"incarnation": "e" * 32}
NO_MEMBER = {"configs": [[1, 2]], "incarnations": {}}
DRAINED = {"runtime_config": {"enable_elect": False}}
OLD_PROGRAM = {"application": "shop 1"}
NEW_PROGRAM = {"application": "shop 2"}
DEAD = poll(silent=[3], replication={3: UNREACHABLE})


def refusing(findings):
    return [found.rule for found in findings if found.verdict.refuses]


def identity(observed):
    return named("identity", rejoin_rules(observed, 3, None))


def blank_target(observed, *, starts=False, retires=True):
    return named("blank-target", blank_rules(observed, 3, None, starts=starts, retires=retires))


def holders(observed, target):
    return named("holders-without-target", wipe_rules(observed, target))


def test_a_node_of_a_healthy_cluster_may_rejoin():
    assert refusing(rejoin_rules(poll(), 3, None)) == []


@cases(
    "observed, lock_holder, refused",
    {
        "the others are healthy": (DEAD, None, []),
        "another voter is silent": (poll(silent=[2, 3]), None, ["others-healthy", "holders-without-target"]),
        "another run holds the lock": (DEAD, LockHolder("a restart is in progress", "wait"), ["no-lock"]),
    },
)
def test_the_start_of_a_dead_node_depends_on_the_rest_of_the_cluster(observed, lock_holder, refused):
    assert refusing(rules_to_start(observed, 3, lock_holder)) == refused


@pytest.mark.parametrize(("lock_holder", "code"), [(LockHolder("a restart runs", "wait"), "locked"), (None, "refused")])
def test_only_a_held_lock_is_reported_as_locked(lock_holder, code):
    found = named("no-lock", rejoin_rules(poll(replication={3: {"revert_armed": True}}), 3, lock_holder))
    assert refusal([found], "rejoin").code == code


@pytest.mark.parametrize("target", [1, 3])
def test_a_dead_node_may_be_started_while_it_has_permission_to_rejoin(target):
    observed = poll(leader=2, silent=[target], replication={target: UNREACHABLE | {"revert_armed": True}})
    assert refusing(rules_to_start(observed, target, None)) == []


@cases(
    "observed, words, advised",
    {
        "silent": (DEAD, "connection refused", READMIT_OR_REPLACE),
        "unknown": (poll(2), "no member", READMIT),
        "its directory is gone": (poll(own={3: DIRECTORY_GONE}), "moved", READMIT),
        "an older copy": (poll(own={3: OLDER_COPY}), "lost", READMIT),
        "it has lost entries": (poll(replication={3: FENCED}), "lost", READMIT),
        "an earlier incarnation": (poll(own={3: EARLIER_INCARNATION}), "lost", READMIT),
        "no member": (poll(membership=NO_MEMBER), "not a member", ADD),
        "blank and no member": (poll(membership=NO_MEMBER, own={3: BLANK}), "not a member", ADD),
        "another cluster id": (poll(own={3: {"cluster_id": "d" * 32}}), "demo/3", []),
        "another cluster name": (poll(own={3: {"cluster": "billing"}}), "billing/3", []),
    },
)
def test_a_node_that_is_not_the_known_member_is_refused(observed, words, advised):
    found = identity(observed)
    assert (found.verdict, commands(found)) == ("fail", advised)
    assert words in found.measured


@pytest.mark.parametrize("fields", [BLANK, {"bootstrap_state": "blank"}, EARLIER_INCARNATION | {"last_log": None}])
def test_a_node_with_a_new_directory_is_sent_to_a_blank_rejoin(fields):
    found = identity(poll(own={3: fields}))
    assert (found.verdict, commands(found)) == ("fail", READMIT)
    assert "is new" in found.hint


def test_a_learner_that_is_receiving_its_first_snapshot_is_not_rebuilt():
    observed = poll(2, learners=1, own={3: {"bootstrap_state": "blank"}}, replication={3: {"state": "snapshot"}})
    found = identity(observed)
    assert (found.verdict, "its first snapshot" in found.measured) == ("fail", True)


def test_a_directory_is_not_called_new_if_no_incarnation_is_expected():
    found = identity(poll(membership={"incarnations": {}}))
    assert (found.verdict, found.measured.endswith("none expected"), commands(found)) == ("fail", True, [])


@cases(
    "changes, warned_of",
    {
        "the leader sends the data": ({"leader": 1}, ["node 1"]),
        "the leader runs the same program": ({"leader": 2}, []),
        "any other voter may succeed the node": ({"leader": 3}, ["node 1"]),
        "no leader": ({"leader": None}, []),
        "the node is silent": ({"silent": [3]}, []),
    },
)
def test_a_source_with_another_program_is_warned_of(changes, warned_of):
    observed = poll(own={1: OLD_PROGRAM, 2: NEW_PROGRAM, 3: NEW_PROGRAM}, **changes)
    assert [found.measured.partition(" runs")[0] for found in comparable(observed, 3)] == warned_of


def test_a_wiped_node_that_kept_its_vote_is_still_the_known_member():
    found = identity(poll(own={3: RECOVERING}, replication={3: FENCED}))
    assert (found.verdict, commands(found)) == ("ok", [])


@pytest.mark.parametrize("rule", [identity, blank_target])
def test_incarnations_are_shown_by_their_first_eight_digits(rule):
    words = rule(poll(own={3: BLANK})).measured.replace(",", "").split()
    assert {"bbbbbbbb", "33333333"} <= {*words}


@pytest.mark.parametrize("rule", [identity, blank_target, lambda observed: blank_target(observed, starts=True)])
def test_a_stranger_in_place_of_the_node_is_refused_with_the_advice_of_the_poll(rule):
    found = rule(poll(misplaced=[3]))
    assert (found.verdict, found.hint) == ("fail", STRANGER.hint)


@pytest.mark.parametrize(("leader", "verdict", "who"), [(1, "ok", "node 1"), (None, "ok", "no node"), (3, "step", "node 3")])
def test_only_a_leader_hands_over_first(leader, verdict, who):
    found = named("not-leader", rejoin_rules(poll(leader=leader), 3, None))
    assert found.verdict == verdict
    assert found.measured.startswith(who)


@cases(
    "observed, target, verdict",
    {
        "no node answers": (NOBODY, 3, "fail"),
        "the only voter": (poll(1), 1, "fail"),
        "the learner of the only voter": (poll(1, learners=1), 2, "ok"),
        "one other of two": (poll(2), 2, "warn"),
        "two others of three": (poll(), 3, "ok"),
        "one other of three": (poll(silent=[2]), 3, "fail"),
        "three others of four": (poll(4), 3, "ok"),
        "two others of four": (poll(4, silent=[2]), 3, "warn"),
        "one of those two is drained": (poll(4, silent=[2], own={1: DRAINED}), 3, "warn"),
        "a learner stops no writes": (poll(2, learners=1), 3, "ok"),
        "a learner and three of four voters": (poll(4, learners=1, silent=[2]), 5, "ok"),
        "a learner and two of four voters": (poll(4, learners=1, silent=[2, 3]), 5, "fail"),
    },
)
def test_every_quorum_must_include_a_holder_of_the_barrier(observed, target, verdict):
    assert holders(observed, target).verdict == verdict


@pytest.mark.parametrize(("voters", "target", "is_alone"), [(1, 1, True), (1, 2, False), (2, 1, False)])
def test_only_a_single_voter_is_told_that_it_has_no_others(voters, target, is_alone):
    assert ("no others" in holders(poll(voters, learners=1), target).hint) == is_alone


@pytest.mark.parametrize(("own", "may_grow"), [({}, True), (STOPPED, False)])
def test_a_single_voter_is_advised_to_grow_only_while_it_is_up(own, may_grow):
    assert ("member add" in holders(poll(1, own={1: own}), 1).hint) == may_grow


@pytest.mark.parametrize(("silent", "advised"), [([], []), ([2], ["doctor"])])
def test_the_doctor_is_advised_only_if_holders_are_missing(silent, advised):
    assert commands(holders(poll(silent=silent), 3)) == advised


def test_writes_must_not_stop_while_all_holders_are_drained():
    found = holders(poll(2, own={1: DRAINED}), 2)
    assert (found.verdict, commands(found)) == ("fail", ["drain 1 --undo"])
    assert mentions(found.measured, "writes stop", "drained")


@cases(
    "observed, verdict",
    {
        "no node answers": (NOBODY, "ok"),
        "the others are a quorum": (poll(), "ok"),
        "the quorum needs the node": (poll(silent=[2]), "fail"),
        "one of two voter sets needs the node": (poll(membership={"configs": [[1, 2, 3], [1, 3]]}), "fail"),
        "a learner": (poll(2, learners=1, silent=[2]), "ok"),
        "it is stopped already": (poll(silent=[2], own={3: STOPPED}), "ok"),
        "it recovers under a leader": (poll(silent=[2], own={3: RECOVERING}), "fail"),
        "it recovers without a leader": (poll(leader=None, silent=[2], own={3: RECOVERING}), "ok"),
        "only the leader reaches it": (poll(silent=[2, 3]), "fail"),
        "no node reaches it": (poll(silent=[2, 3], replication={3: UNREACHABLE}), "ok"),
        "it is silent but has a follower": (poll(leader=3, silent=[2, 3]), "fail"),
        "it is silent and no node leads": (poll(leader=None, silent=[2, 3]), "ok"),
    },
)
def test_a_node_is_not_stopped_while_writes_depend_on_it(observed, verdict):
    found = quorum_stays(observed, 3)
    assert (found.verdict, commands(found)) == (verdict, ["doctor"] if verdict == "fail" else [])


@pytest.mark.parametrize(("voters", "verdict"), [(1, "ok"), (2, "ok"), (3, "fail"), (4, "ok"), (5, "fail")])
def test_a_plan_may_stop_writes_only_with_one_voter_or_an_even_number(voters, verdict):
    assert quorum_stays(poll(voters, silent=[2, 3]), 1, planned=True).verdict == verdict


def test_writes_do_not_stop_unless_the_plan_says_so():
    assert quorum_stays(poll(2), 2).verdict == "fail"


@pytest.mark.parametrize(
    ("silent", "verdict", "words"), [([3], "ok", "2 and 4 are"), ([3, 4], "fail", "node 2 is"), ([2, 3, 4], "fail", "none")]
)
def test_a_majority_of_the_new_voters_must_be_up(silent, verdict, words):
    found = voters_have_quorum(poll(learners=1, silent=silent), [2, 3, 4])
    assert found.verdict == verdict
    assert words in found.measured


@cases(
    "observed, refused",
    {
        "blank": (poll(own={3: BLANK}), []),
        "another member is blank too": (poll(5, own={2: BLANK, 3: BLANK}), ["others-healthy"]),
        "fenced and without a leader": (poll(own={3: {"leader": None}}, replication={3: FENCED}), []),
        "it leads": (poll(leader=3), ["blank-target"]),
    },
)
def test_the_rules_that_refuse_a_blank_rejoin(observed, refused):
    assert refusing(blank_rules(observed, 3, None, starts=False)) == refused


@cases(
    "observed, starts, verdict, advised",
    {
        "a voter that the run starts": (DEAD, True, "ok", []),
        "a voter that the run cannot start": (DEAD, False, "fail", READMIT_OR_REPLACE),
        "a learner": (poll(2, learners=1, silent=[3]), True, "fail", []),
        "an unknown node": (poll(2), True, "fail", []),
    },
)
def test_a_silent_node_must_be_a_voter_that_the_run_starts(observed, starts, verdict, advised):
    found = blank_target(observed, starts=starts)
    assert (found.verdict, commands(found), "started" in found.measured) == (verdict, advised, starts)


@cases(
    "observed, verdict, advised",
    {
        "blank": (poll(own={3: BLANK}), "ok", []),
        "it has its data": (poll(), "fail", ["rejoin-node 3"]),
        "its directory is gone": (poll(own={3: DIRECTORY_GONE}), "fail", READMIT),
        "of another cluster": (poll(own={3: BLANK | {"cluster": "billing"}}), "fail", []),
        "no member": (poll(membership=NO_MEMBER, own={3: BLANK}), "fail", []),
        "no incarnation is known": (poll(membership={"incarnations": {}}), "fail", ["rejoin-node 3"]),
        "a blank learner": (poll(2, learners=1, own={3: BLANK}), "fail", ["trigger allow-next-revert --to 3"]),
        "a learner with its data": (poll(2, learners=1), "fail", []),
        "an earlier incarnation": (poll(own={3: EARLIER_INCARNATION}, replication={3: UNREACHABLE}), "ok", []),
        "an older copy without a quorum": (poll(own={3: OLDER_COPY}, silent=[2]), "fail", ["recover plan REPORT"]),
    },
)
def test_a_blank_rejoin_is_for_a_voter_that_has_lost_its_data(observed, verdict, advised):
    found = blank_target(observed)
    assert (found.verdict, commands(found)) == (verdict, advised)


@pytest.mark.parametrize(("retires", "verdict", "advised"), [(True, "ok", []), (False, "fail", READMIT)])
def test_an_older_copy_is_accepted_only_if_the_run_moves_it_aside(retires, verdict, advised):
    found = blank_target(poll(own={3: OLDER_COPY}), retires=retires)
    assert (found.verdict, commands(found), "moved aside" in found.measured) == (verdict, advised, retires)
    assert mentions(found.measured, "33333333", "older copy")


@pytest.mark.parametrize(("is_asked", "verdict"), [(False, "fail"), (True, "warn")])
def test_a_blank_node_with_data_elsewhere_is_refused_unless_the_operator_calls_it_lost(is_asked, verdict):
    alarm = {"code": "data_elsewhere", "detail": "the node's data is in /srv/old"}
    rules = blank_rules(poll(own={3: BLANK | {"alarms": [alarm]}}), 3, None, starts=False, is_asked=is_asked)
    found = named("blank-target", rules)
    assert (found.verdict, found.measured) == (verdict, alarm["detail"])


def test_the_older_copy_of_a_learner_gets_no_advice_for_a_voter():
    found = blank_target(poll(2, learners=1, own={3: OLDER_COPY}), retires=False)
    assert (found.verdict, commands(found)) == ("fail", [])


def test_an_earlier_incarnation_is_refused_while_the_present_one_runs():
    found = blank_target(poll(own={3: EARLIER_INCARNATION}))
    assert found.verdict == "fail"
    assert "another process" in found.measured


@cases(
    "observed, starts, verdict",
    {
        "not started yet": (poll(silent=[3]), True, "ok"),
        "silent": (poll(silent=[3]), False, "fail"),
        "full": (poll(own={3: BLANK | {"free_bytes": 5}}), True, "fail"),
    },
)
def test_space_is_checked_unless_the_node_is_yet_to_be_started(observed, starts, verdict):
    found = named("space", blank_rules(observed, 3, None, starts=starts))
    assert (found.verdict, found.overridable) == (verdict, True)


@pytest.mark.parametrize(("level", "refused"), [(0, ["all-upgraded"]), (1, [])])
def test_a_node_on_an_earlier_release_is_not_rebuilt_after_the_upgrade_is_finished(level, refused):
    finished = {"level": 1, "upgrade_finished": True}
    observed = poll(own={1: finished, 2: finished, 3: {"level": level, "upgrade_finished": None}})
    assert refusing(rejoin_rules(observed, 3, None)) == refused
