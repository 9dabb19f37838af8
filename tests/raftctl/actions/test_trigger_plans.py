"""The plan of each trigger for a given poll: its steps, its rules, its request, and what counts as its effect."""

from __future__ import annotations

from types import SimpleNamespace
from unittest import mock

import msgspec
import pytest

from raft_engine.common.limits import LAG_MAX
from raft_engine.common.run_record import RunSummary
from raftctl.actions import election, triggers
from raftctl.actions.action import WAIT_S, Action
from raftctl.actions.purge import purge_log
from raftctl.advice import Command
from raftctl.checks.findings import Finding, refusal
from raftctl.checks.leader_fitness import best_successor
from raftctl.checks.trigger_rules import advise_on_lagging, has_working_leader, how_to_elect, why_catching_up, without_data
from raftctl.cluster.models import ActionReply, NodeSettings, NodeStatus
from raftctl.cluster.observation import NO_TIME, NodeError, NodeReport, Observation
from raftctl.config.settings import Flags
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from tests.messages import mentions
from tests.raftctl.fake_cluster import FakeCluster, log_id, url

SILENT = NodeError("unreachable", "connection refused")
STOPPED = {"state": "shutdown"}
RECOVERING = {"recovering": {"until": log_id(90)}}
DAMAGED = {"alarms": [{"code": "state_damaged"}]}
DRAINED = {"runtime_config": {"enable_elect": False}}
EMPTY = dict.fromkeys(("last_log", "committed", "applied", "snapshot"))
WAIT = Command("health", wait=True, timeout="15m")


def poll(
    nodes: dict[int, dict | NodeError | None] | None = None,
    *,
    targets: dict[int, dict] | None = None,
    leader: int | None = 1,
    voters: tuple[int, ...] = (1, 2, 3),
    learners: tuple[int, ...] = (),
) -> Observation:
    """Return a poll of `FakeCluster`, whose snapshots end at entry 50.

    Args:
        nodes: Changes to the status of a node, or why it has no status. None gives no reason.
        targets: Changes to what the leader reports of a node.
    """
    cluster = FakeCluster(voters)
    for node in learners:
        cluster.add_learner(node)
    cluster.lead(leader)
    for node, changes in (targets or {}).items():
        cluster.target(node).update(changes)
    reports = []
    for node, given in ({node: {} for node in cluster.nodes} | (nodes or {})).items():
        if isinstance(given, dict):
            reply = cluster.nodes.get(node, cluster.nodes[voters[-1]]) | {"node_id": node} | given
            status = msgspec.convert(reply, NodeStatus, str_keys=True)
            reports.append(NodeReport(node_id=node, management=url(node), status=status))
        else:
            reports.append(NodeReport(node_id=node, management=url(node), error=given))
    return Observation(nodes=tuple(reports))


def stalled(*nodes: int) -> dict:
    """Return the part of the leader's status that reports these nodes as stalled."""
    return {"stalled_members": nodes, "waiting_ms": {str(node): 9000 for node in nodes}}


def session(**flags: bool) -> SimpleNamespace:
    """Return a session that has time to spare, and whose client only notes its calls."""
    client = mock.Mock()
    client.purge_log.return_value = ActionReply(action="purge_log", node=1)
    client.settings.return_value = {1: NodeSettings({}, ())}
    deadline = SimpleNamespace(server_wait_s=lambda most_s: most_s)
    settings = SimpleNamespace(flags=Flags(**flags), may_ask=False)
    return SimpleNamespace(
        typed=None, flags=settings.flags, settings=settings, explains=True, deadline=deadline, client=client, engine=client
    )


def steps(action: Action) -> str:
    return "\n".join(map(str, action.steps))


def rule(action: Action, name: str) -> Finding:
    (found,) = [finding for finding in action.findings if finding.rule == name]
    return found


def objections(action: Action) -> dict[str, str]:
    """Return the verdict of each rule that does not hold."""
    return {finding.rule: finding.verdict for finding in action.findings if finding.verdict != "ok"}


# -- elect -----------------------------------------------------------------------------------------


def elect(observed: Observation, *, pre_vote: bool = True, **flags: bool) -> Action:
    return election.elect(session(**flags), observed, 2, pre_vote=pre_vote)


@pytest.mark.parametrize("pre_vote", [True, False])
def test_an_election_says_if_it_skips_the_pre_vote(pre_vote):
    action = elect(poll(), pre_vote=pre_vote)
    assert ("without" in action.what) == ("without" in steps(action)) == (not pre_vote)


@pytest.mark.parametrize(
    ("pre_vote", "leader", "scope"), [(False, 1, ["deposing node 1"]), (True, 1, []), (False, 2, []), (False, None, [])]
)
def test_the_confirmation_of_a_forced_election_covers_only_the_leader_that_it_deposes(pre_vote, leader, scope):
    assert elect(poll(leader=leader), pre_vote=pre_vote).scope == scope


@pytest.mark.parametrize(("pre_vote", "fate"), [(True, "stays"), (False, "deposed")])
def test_an_election_says_what_becomes_of_the_leader(pre_vote, fate):
    assert mentions(steps(elect(poll(), pre_vote=pre_vote)), "node 2 campaigns", "node 1", fate)


@pytest.mark.parametrize("hands_over", [True, False])
def test_deposing_a_leader_that_only_its_followers_reach_is_severe(hands_over):
    action = election.elect(session(), poll({1: SILENT}), 2, pre_vote=False, hands_over=hands_over)
    assert (action.tier, objections(action)) == (Tier.SEVERE, {"one-leader": "warn"})
    assert mentions(rule(action, "one-leader").measured, "node 1", "deposed")


@pytest.mark.parametrize(("leader", "pre_vote"), [(1, True), (None, False)])
def test_an_election_that_cannot_depose_a_silent_node_needs_no_name(leader, pre_vote):
    action = elect(poll({1: SILENT}, leader=leader), pre_vote=pre_vote)
    assert (action.tier, objections(action)) == (Tier.MODERATE, {})


def test_an_election_without_a_leader_is_sent_without_a_condition():
    mine = session()
    election.elect(mine, poll(leader=None), 2, pre_vote=True).send()
    assert mine.engine.elect.call_args.kwargs["expect"] is None


@pytest.mark.parametrize(
    ("nodes", "can_win"),
    [
        ({2: {"leader": None}}, False),
        ({2: {"leader": None}, 3: {"leader": None}}, True),
        ({2: {"leader": None}, 3: {"leader": None}, 4: {"leader": 1}}, True),
    ],
)
def test_a_pre_vote_cannot_win_while_a_quorum_of_voters_follows_the_leader(nodes, can_win):
    assert objections(elect(poll(nodes))) == ({} if can_win else {"can-win": "fail"})


def test_an_election_without_a_pre_vote_can_win_against_a_leader():
    assert objections(elect(poll(), pre_vote=False)) == {}


def test_a_failed_engine_cannot_campaign():
    assert objections(elect(poll({2: {"fatal": "disk full"}}))) == {"target-runs": "fail"}


@pytest.mark.parametrize(("changes", "verdict", "words"), [({}, "ok", "not recovering"), (RECOVERING, "fail", "entry 90")])
def test_a_recovering_node_cannot_campaign(changes, verdict, words):
    found = rule(elect(poll({2: changes}, leader=None)), "target-whole")
    assert (found.verdict, words in found.measured) == (verdict, True)


@pytest.mark.parametrize(
    ("observed", "words", "advised"),
    [
        (poll(voters=(1, 3), nodes={2: {}}), "1 and 3", "member add"),
        (poll({2: {"membership": {}}, 1: SILENT, 3: SILENT}, leader=None), "knows the voters", "doctor"),
    ],
)
def test_only_a_known_voter_can_campaign(observed, words, advised):
    found = rule(elect(observed), "target-voter")
    assert (found.verdict, words in found.measured, advised in found.hint) == ("fail", True, True)


def test_a_damaged_node_is_not_advised_to_be_elected():
    assert how_to_elect(poll({2: DAMAGED}), 2).commands == [Command("doctor")]


def test_electing_a_leader_without_a_quorum_fails_and_changes_nothing():
    cut_off = {"state": "unreachable", "last_ack_ms_ago": 60_000}
    observed = poll({2: SILENT, 3: SILENT}, targets={2: cut_off, 3: cut_off})
    with pytest.raises(CtlError) as raised:
        election.keep_leader(session(), observed).send()
    assert (raised.value.code, raised.value.unchanged) == ("no_quorum", True)


# -- forced election -------------------------------------------------------------------------------


def force(observed: Observation) -> Action:
    return election.elect(session(), observed, 2, pre_vote=False, hands_over=True)


@pytest.mark.parametrize(("flow", "waits"), [("replicate", False), ("snapshot", True)])
def test_a_forced_election_plans_a_handover(flow, waits):
    planned = steps(force(poll(targets={2: {"state": flow}})))
    assert ("hands over to node 2" in planned, "waits until" in planned) == (True, waits)


@pytest.mark.parametrize(
    ("observed", "expected"),
    [
        (poll({2: RECOVERING}), {}),
        (poll(targets={2: {"state": "unreachable"}}), {"target-reachable": "fail"}),
        (poll(targets={2: {"state": "unreachable"}}, voters=(1, 3), learners=(2,)), {"target-voter": "fail"}),
    ],
)
def test_a_forced_election_refuses_only_a_node_that_time_does_not_help(observed, expected):
    assert objections(force(observed)) == expected


def test_a_node_that_lacks_committed_entries_is_passed_over_for_the_newest_log():
    found = rule(force(poll({2: {"last_log": log_id(99)}}, leader=None)), "can-win")
    assert (found.verdict, found.hint.commands) == ("fail", [Command("trigger elect", force=True)])


@pytest.mark.parametrize(("leader", "pre_vote"), [(None, True), (1, False)])
def test_a_forced_election_without_a_quorum_keeps_the_pre_vote_unless_a_leader_is_followed(leader, pre_vote):
    assert force(poll({1: SILENT, 3: SILENT}, leader=leader)).requested.pre_vote is pre_vote


@pytest.mark.parametrize(
    ("observed", "works"),
    [
        (poll(), True),
        (poll(leader=None), False),
        (poll({1: stalled(1)}), False),
        (poll({2: STOPPED, 3: STOPPED}), False),
    ],
)
def test_a_leader_works_only_if_it_can_answer_writes(observed, works):
    assert has_working_leader(observed) is works


@pytest.mark.parametrize(
    ("nodes", "flow", "needs_only_time"),
    [
        ({}, "replicate", False),
        ({}, "probe", True),
        ({2: RECOVERING}, "replicate", True),
        ({}, "unreachable", False),
        ({}, "reverted", False),
        ({2: STOPPED}, "probe", False),
        ({1: stalled(1)}, "probe", False),
    ],
)
def test_a_node_is_catching_up_only_if_it_needs_nothing_but_time(nodes, flow, needs_only_time):
    assert bool(why_catching_up(poll(nodes, targets={2: {"state": flow}}), 2)) is needs_only_time


@pytest.mark.parametrize(("sent_bytes", "advised"), [(0, Command("doctor")), (1, WAIT)])
def test_a_node_that_has_rejected_a_snapshot_is_awaited_only_while_it_accepts_another(sent_bytes, advised):
    sending = {"state": "snapshot", "snapshot_sent_bytes": sent_bytes, "snapshot_size_bytes": 9}
    observed = poll({2: {"alarms": [{"code": "snapshot_rejected"}]}}, targets={2: sending, 3: {"state": "probe"}})
    assert advise_on_lagging(observed, [2, 3]).commands == [advised]


# -- lost election ---------------------------------------------------------------------------------


def defeat(before: Observation, after: Observation, refusal: CtlError, *, is_forced: bool = False) -> CtlError:
    """Return the error after node 2 has lost. The next poll is `after`, and a wait for a leader finds node 3 in term 4."""
    mine = session()
    mine.engine.elect.side_effect = refusal
    mine.observe = mock.Mock(return_value=after)
    mine.observe_with_leader = mock.Mock(return_value=poll({3: {"term": 4}}, leader=3))
    with pytest.raises(CtlError) as caught:
        election.elect(mine, before, 2, pre_vote=False, hands_over=is_forced).send()
    return caught.value


@pytest.mark.parametrize(
    ("leader", "code", "waits"),
    [(1, "election_lost", True), (1, "pre_vote_refused", False), (None, "election_lost", False)],
)
def test_a_new_leader_is_awaited_only_if_the_lost_campaign_has_deposed_one(leader, code, waits):
    observed = poll(leader=leader)
    message = defeat(observed, observed, CtlError(code, "too few votes")).message
    assert ("too few votes" in message, "now leads" in message) == (True, waits)


def test_forcing_the_election_of_the_leader_has_no_work_and_no_pre_vote():
    action = force(poll(leader=2))
    assert (action.has_work, action.requested.pre_vote) == (False, False)


def test_a_campaign_that_is_lost_after_a_failed_handover_is_not_advised_again(monkeypatch):
    lost = CtlError("election_lost", "")
    monkeypatch.setattr(election, "force_election", mock.Mock(side_effect=lost))
    assert defeat(poll(), poll(leader=3), lost, is_forced=True).hint.commands == [Command("doctor")]


def test_a_forced_election_that_is_lost_is_not_advised_again():
    error = defeat(poll(leader=None), poll(leader=3), CtlError("election_lost", ""), is_forced=True)
    assert error.hint.commands == [Command("doctor")]


@pytest.mark.parametrize(
    ("after", "advice"),
    [
        (poll({1: SILENT}), "the others follow node 1"),
        (poll({1: SILENT, 3: SILENT}), "leader 1 does not answer"),
        (poll({2: {"last_log": log_id(99)}}, leader=None), "node 1 has a newer log"),
        (poll(leader=None), "check the disks"),
    ],
)
def test_a_lost_election_that_leaves_no_leader_names_the_likely_cause(after, advice):
    assert advice in defeat(after, after, CtlError("election_lost", "")).hint


# -- heartbeat -------------------------------------------------------------------------------------


def test_a_heartbeat_goes_from_the_leader_to_the_others():
    action = triggers.heartbeat(session(), poll(leader=2))
    assert action.node == 2
    assert mentions(steps(action), "node 2", "1 and 3")


@pytest.mark.parametrize(("age_ms", "is_seen"), [(WAIT_S * 1000 - 1, True), (WAIT_S * 1000 + 1, False)])
def test_an_acknowledgement_older_than_the_wait_proves_no_heartbeat(age_ms, is_seen):
    after = poll(targets={2: {"last_ack_ms_ago": age_ms}, 3: {"last_ack_ms_ago": None}})
    assert bool(triggers.heartbeat(session(), poll()).seen(after)) is is_seen


@pytest.mark.parametrize(("silent", "expected"), [([3], {}), ([2, 3], {"quorum": "warn"})])
def test_a_bare_quorum_causes_no_warning(silent, expected):
    observed = poll(dict.fromkeys(silent, SILENT), targets={node: {"state": "unreachable"} for node in silent})
    assert objections(triggers.heartbeat(session(), observed)) == expected


def test_voters_that_answer_the_leader_are_not_called_missing():
    assert objections(triggers.heartbeat(session(), poll({2: SILENT, 3: SILENT}))) == {}


@pytest.mark.parametrize("leader", [1, None])
def test_the_warning_of_a_lost_quorum_names_a_node_that_still_leads(leader):
    found = rule(elect(poll({2: STOPPED, 3: STOPPED}, leader=leader)), "quorum")
    assert ("leads" in found.measured) is (leader is not None)


# -- snapshot --------------------------------------------------------------------------------------


@pytest.mark.parametrize("status", [STOPPED, EMPTY])
@pytest.mark.parametrize(("dry_run", "expected"), [(True, {"target-runs": "fail"}), (False, {})])
def test_only_the_dry_run_of_a_snapshot_foresees_a_refusal(status, dry_run, expected):
    assert objections(triggers.snapshot(session(dry_run=dry_run), poll({3: status}), 3)) == expected


@pytest.mark.parametrize(("code", "message"), [("blank", "node 3 is empty"), ("snapshot_deferred", "its own words")])
def test_only_the_refusal_of_a_blank_node_is_explained(code, message):
    mine = session()
    mine.engine.snapshot.side_effect = CtlError(code, "its own words")
    with pytest.raises(CtlError, match=message):
        triggers.snapshot(mine, poll({3: EMPTY}), 3).send()


@pytest.mark.parametrize(
    ("observed", "words", "advised"),
    [
        (poll({3: EMPTY}, targets={3: {"state": "snapshot"}}), "snapshot", WAIT),
        (poll({3: EMPTY}), "is empty", Command("doctor")),
        (poll({3: {"applied": None}}), "no entry yet", Command("doctor")),
        (poll({3: {"applied": None}}, leader=None), "no leader", Command("trigger elect")),
    ],
)
def test_a_node_without_data_has_its_reason_and_remedy(observed, words, advised):
    why, hint = without_data(observed, observed.status(3))
    assert (words in why, hint.commands[-1]) == (True, advised)


# -- purge -----------------------------------------------------------------------------------------


def purge(upto: int | None, *, strict: bool = False, snapshots: bool | None = False, **status) -> Action:
    """Plan a purge on the leader."""
    observed = poll({1: status})
    return purge_log(session(), observed, 1, upto, strict=strict, snapshots=snapshots)


@pytest.mark.parametrize(
    ("upto", "status", "is_taken"),
    [
        (50, {}, False),
        (51, {}, True),
        (51, STOPPED, False),
        (60, {"purged": log_id(60)}, False),
        (999, {"snapshot": log_id(100)}, False),
    ],
)
def test_a_snapshot_is_taken_first_only_if_it_lets_more_be_purged(upto, status, is_taken):
    action = purge(upto, snapshots=True, **status)
    assert (action.first is not None) == ("takes a snapshot" in steps(action)) == is_taken


@pytest.mark.parametrize(
    ("upto", "purged", "words"),
    [
        (11, 10, ["delete entry 11 ", "1 to 50"]),
        (12, 10, ["delete entries 11 to 12 ", "1 to 50"]),
        (50, 10, ["delete entries 11 to 50 ", "1 to 50"]),
        (70, 10, ["delete entries 11 to 50 ", "asked for 70"]),
        (70, 50, ["no entry", "asked for 70"]),
        (10, 10, ["already", "10"]),
    ],
)
def test_a_purge_names_the_entries_that_it_deletes(upto, purged, words):
    assert mentions(steps(purge(upto, purged=log_id(purged))), *words)


@pytest.mark.parametrize(("upto", "strict", "last"), [(40, False, 40), (70, False, 50), (70, True, 70), (None, False, 50)])
def test_the_question_of_a_purge_names_its_last_entry(upto, strict, last):
    assert purge(upto, strict=strict).what.endswith(f"entry {last}")


@pytest.mark.parametrize("upto", [None, 999])
def test_a_confirmed_purge_does_not_grow_with_a_later_snapshot(upto):
    assert purge(upto).again(poll({1: {"snapshot": log_id(80)}})).what.endswith("entry 50")


@pytest.mark.parametrize(("free_mib", "is_taken"), [(20, True), (19, False)])
def test_a_snapshot_is_taken_unasked_only_with_twice_its_size_free(free_mib, is_taken):
    action = purge(70, snapshots=None, free_bytes=free_mib * 2**20, kv={"keys": 1, "bytes": 10 * 2**20})
    assert (action.first is not None) == is_taken


def test_a_class_whose_size_is_not_reported_takes_its_snapshot():
    mine = session()
    mine.engine.space.return_value = {1: SILENT}
    observed = poll({1: {"free_bytes": 2**30, "kv": None, "application": "shop"}})
    assert purge_log(mine, observed, 1, 70, strict=False).first is not None


@pytest.mark.parametrize(
    ("status", "why"),
    [
        ({"free_bytes": 0}, "lacks the space"),
        ({"free_bytes": 0, "applied": log_id(50)}, None),
        (STOPPED | {"applied": log_id(50)}, "stopped engine"),
        (STOPPED | {"last_log": None}, "stopped engine"),
    ],
)
def test_a_purge_warns_if_it_ends_before_what_the_node_could_cover(status, why):
    action = purge(70, snapshots=None, **status)
    assert action.falls_short == (why is not None)
    assert why is None or why in rule(action, "ends-at-upto").measured


def test_a_purge_up_to_a_missing_snapshot_names_no_entry_as_asked_for():
    assert "asked" not in " ".join(purge(None, snapshot=None).steps)


@pytest.mark.parametrize("snapshots", [False, True])
def test_a_limit_of_zero_purges_nothing(snapshots):
    action = purge_log(session(), poll(), 1, 0, strict=False, snapshots=snapshots)
    assert (action.requested.upto, action.has_work, action.first) == (0, False, None)


def test_a_snapshot_of_one_entry_lets_that_entry_be_purged():
    assert purge(None, snapshot=log_id(1)).requested.upto == 1


@pytest.mark.parametrize(("snapshots", "sent"), [(False, 50), (True, 100)])
def test_a_purge_is_sent_with_the_planned_limit(snapshots, sent):
    mine = session()
    purge_log(mine, poll(), 1, 999, strict=False, snapshots=snapshots).send()
    assert mine.engine.purge_log.call_args.args == (1, sent)


def test_a_purge_without_a_snapshot_is_sent_for_the_first_entry_only():
    mine = session()
    purge_log(mine, poll({1: {"snapshot": None}}), 1, 999, strict=False, snapshots=False).send()
    assert mine.engine.purge_log.call_args.args == (1, 1)


@pytest.mark.parametrize(("snapshot", "words"), [(log_id(50), "the snapshot ends at 50"), (None, "there is no snapshot")])
def test_a_purge_says_why_it_ends_early(snapshot, words):
    assert f"but {words})" in steps(purge(70, snapshot=snapshot))


def test_only_a_snapshot_on_its_own_is_followed_by_the_automatic_purge():
    assert "then purges" in steps(triggers.snapshot(session(), poll(), 1))
    assert not any(words in steps(purge(70, snapshots=True)) for words in ("then purges", "automatic purge"))


@pytest.mark.parametrize(("matching", "is_named"), [(39, True), (40, False)])
def test_a_purge_names_a_follower_that_still_needs_the_entries(matching, is_named):
    observed = poll(targets={3: {"matching": log_id(matching)}})
    assert ("node 3" in steps(purge_log(session(), observed, 1, 40, strict=False))) is is_named


@pytest.mark.parametrize(("upto", "tier"), [(10, Tier.MILD), (11, Tier.MODERATE)])
def test_a_purge_that_is_already_done_needs_no_confirmation(upto, tier):
    assert purge(upto, purged=log_id(10)).tier is tier


@pytest.mark.parametrize(("upto", "failed"), [(9, set()), (10, set()), (11, {"snapshot-covers", "target-runs"})])
def test_a_purge_that_is_already_done_needs_neither_a_snapshot_nor_an_engine(upto, failed):
    assert objections(purge(upto, purged=log_id(10), snapshot=None, **STOPPED)).keys() == failed


@pytest.mark.parametrize(("status", "words"), [(EMPTY, "is empty"), (EMPTY | STOPPED, "has no snapshot")])
def test_a_purge_calls_only_a_running_node_empty(status, words):
    found = rule(purge(40, **status), "snapshot-covers")
    assert (found.verdict, words in found.measured) == ("fail", True)


def test_a_snapshot_of_one_entry_counts_as_a_snapshot():
    assert objections(purge(40, snapshot=log_id(1))) == {}


@pytest.mark.parametrize(("snapshot", "words"), [(log_id(50), "ends at 50"), (None, "no snapshot")])
def test_a_refused_purge_says_where_the_snapshot_ends(snapshot, words):
    assert words in rule(purge(70, strict=True, snapshot=snapshot), "snapshot-covers").measured


@pytest.mark.parametrize(
    ("given", "advised"),
    [
        ({}, Command("purge-log", upto=100, node=1, snapshot=True)),
        (STOPPED, Command("doctor")),
        ({"fatal": "disk full"}, Command("doctor")),
    ],
)
def test_a_strict_purge_of_all_applied_entries_advises_how_to_get_a_snapshot(given, advised):
    assert rule(purge(100, strict=True, **given), "snapshot-covers").hint.commands == [advised]


@pytest.mark.parametrize(
    ("status", "helps"), [({"purged": log_id(49)}, True), ({"purged": log_id(50)}, False), (STOPPED, False)]
)
def test_a_purge_without_strict_is_offered_only_if_it_would_delete_entries(status, helps):
    assert ("without --strict" in rule(purge(70, strict=True, **status), "snapshot-covers").hint) is helps


@pytest.mark.parametrize(("upto", "is_cut"), [(50, False), (70, True)])
def test_an_observed_purge_says_if_it_was_cut(upto, is_cut):
    seen = purge(upto).seen(poll({1: {"purged": log_id(50)}}))
    assert ("up to 50" in seen, "asked" in seen) == (True, is_cut)


@pytest.mark.parametrize("snapshots", [False, True])
def test_a_report_says_what_was_asked(snapshots):
    mine = session()
    mine.engine.purge_log.return_value = ActionReply(action="purge_log", node=1, observed=True, detail="purged")
    detail = purge_log(mine, poll(), 1, 999, strict=False, snapshots=snapshots).send().detail
    assert (detail.startswith("purged"), "asked for 999" in detail) == (True, True)


def full_disk(purgeable_bytes: int | None = 300) -> dict:
    """Return the status of a node that a full disk has stopped, and that needs 900 free bytes."""
    return STOPPED | {"full_disk": {"purgeable_bytes": purgeable_bytes, "needed_bytes": 900}}


@pytest.mark.parametrize(("free", "is_taken"), [(2**20 - 1, False), (2**20, True), (None, True)])
def test_a_snapshot_is_taken_unless_the_disk_is_known_to_be_nearly_full(free, is_taken):
    assert (purge(70, snapshots=None, free_bytes=free).first is not None) is is_taken


@pytest.mark.parametrize(("status", "starts"), [(full_disk(), True), (STOPPED, False), ({}, False)])
def test_a_purge_starts_only_an_engine_that_a_full_disk_has_stopped(status, starts):
    action = purge(50, purged=log_id(50), **status)
    assert ("start the engine" in steps(action), action.has_work) == (starts, starts)


@pytest.mark.parametrize(
    ("before", "after", "is_seen"),
    [(full_disk(), {}, True), (full_disk(), STOPPED, False), (full_disk(), {"fatal": "ENOSPC"}, False), ({}, STOPPED, True)],
)
def test_only_a_purge_on_a_full_disk_waits_for_the_engine(before, after, is_seen):
    assert bool(purge(50, **before).seen(poll({1: after | {"purged": log_id(50)}}))) is is_seen


@pytest.mark.parametrize("before", [full_disk(), {"free_bytes": 0}])
@pytest.mark.parametrize(
    ("after", "leader", "is_seen"),
    [({}, 1, True), ({"applied": log_id(99)}, 1, False), ({"applied": log_id(100, term=1)}, 1, False), ({}, None, False)],
)
def test_on_a_full_disk_a_purge_waits_until_the_engine_serves(before, after, leader, is_seen):
    mine = session()
    mine.engine.purge_log.return_value = ActionReply(action="purge_log", node=2, observed=True, detail="started")
    action = purge_log(mine, poll({2: before}), 2, 50, strict=False)
    assert not action.send().observed
    assert ("started" in (action.seen(poll({2: after | {"purged": log_id(50)}}, leader=leader)) or "")) is is_seen


@pytest.mark.parametrize(("before", "waits"), [(full_disk(), True), ({}, False)])
def test_only_a_purge_on_a_full_disk_waits_longer_while_the_node_catches_up(before, waits):
    assert purge(50, **before).works(poll()) is waits


def test_a_purge_on_a_full_disk_does_not_wait_for_the_purges_of_a_quorum():
    after = poll({1: {"purged": log_id(50)}, 2: full_disk(), 3: full_disk()}, leader=None)
    assert "quorum" in purge(50, **full_disk()).seen(after)


def test_the_report_of_a_purge_on_a_full_disk_says_what_was_asked():
    mine = session()
    mine.engine.purge_log.return_value = ActionReply(action="purge_log", node=1, observed=True, detail="purged")
    assert "asked for 999" in purge_log(mine, poll({1: full_disk()}), 1, 999, strict=False).send().detail


@pytest.mark.parametrize(
    ("leader", "status", "is_named"), [(None, full_disk(), True), (None, {}, False), (1, full_disk(), False)]
)
def test_a_follower_names_a_lagging_node_only_if_a_full_disk_has_left_no_leader(leader, status, is_named):
    observed = poll({2: status, 3: {"last_log": log_id(39)}}, leader=leader)
    assert ("node 3" in steps(purge_log(session(), observed, 2, 40, strict=False))) is is_named


@pytest.mark.parametrize(
    ("upto", "strict", "failed"), [(50, True, "frees-space"), (51, True, "snapshot-covers"), (51, False, "frees-space")]
)
def test_a_purge_on_a_full_disk_must_free_space_unless_strict_refuses_it_first(upto, strict, failed):
    assert objections(purge(upto, strict=strict, free_bytes=0, **full_disk(0))) == {failed: "fail"}


@pytest.mark.parametrize(
    ("purgeable", "status", "verdict", "words"),
    [
        (None, {"free_bytes": 0}, "ok", ["measuring"]),
        (300, {"free_bytes": 0}, "ok", ["300 B"]),
        (0, {"free_bytes": 900}, "ok", ["900 B free"]),
        (0, {"free_bytes": 0, "over_quota": True}, "ok", ["higher disk quota"]),
        (0, {"free_bytes": 899}, "fail", ["has 899 B", "no whole log file"]),
        (0, {"free_bytes": 0, "snapshot": None}, "fail", ["has 0 B", "no snapshot"]),
    ],
)
def test_a_full_disk_needs_log_to_delete_or_enough_free_space(purgeable, status, verdict, words):
    found = rule(purge(50, **full_disk(purgeable), **status), "frees-space")
    assert found.verdict == verdict
    assert mentions(found.measured, *words)


# -- transfer --------------------------------------------------------------------------------------


def transfer(observed: Observation, to: int | None = 2) -> Action:
    return triggers.transfer_leader(session(dry_run=True), observed.with_broken_links(frozenset()), to)


def test_a_transfer_names_the_leader_that_hands_over():
    action = transfer(poll(leader=3))
    assert (action.node, "node 3 leads" in steps(action)) == (3, True)


@pytest.mark.parametrize("is_drained", [True, False])
def test_a_transfer_says_if_its_target_is_drained(is_drained):
    observed = poll({2: {"runtime_config": {"enable_elect": not is_drained}}})
    assert ("drained" in steps(transfer(observed))) is is_drained


@pytest.mark.parametrize(("to", "probes"), [(None, True), (2, True), (1, False), (4, False)])
def test_links_are_not_probed_for_a_target_that_leads_or_is_down(to, probes):
    mine = session(dry_run=True)
    mine.deadline.left_s = 60
    mine.client.unreached_peers.return_value = {}
    triggers.transfer_leader(mine, poll({4: STOPPED}, voters=(1, 2, 3, 4)), to)
    assert mine.client.unreached_peers.called is probes


def test_a_transfer_to_the_leader_is_reported_as_observed():
    assert transfer(poll(), 1).send().observed


def test_a_transfer_without_a_leader_considers_every_voter():
    assert transfer(poll(leader=None), None).requested.to == 1


def test_a_lag_of_one_entry_decides_between_successors():
    assert transfer(poll(targets={2: {"lag": 1}}), None).requested.to == 3


def test_a_voter_that_only_the_leader_reaches_is_preferred_to_a_drained_one():
    observed = poll({2: DRAINED, 3: SILENT})
    assert best_successor(observed, [2, 3]) == 3


@pytest.mark.parametrize(("lag", "expected"), [(LAG_MAX, {}), (LAG_MAX + 1, {"target-caught-up": "fail"})])
def test_the_target_of_a_transfer_may_lag_up_to_the_limit(lag, expected):
    assert objections(transfer(poll(targets={2: {"lag": lag}}))) == expected


@pytest.mark.parametrize(("lag", "advised"), [(7, []), (LAG_MAX + 1, [WAIT])])
def test_a_transfer_names_the_lag_and_advises_to_wait_if_it_is_too_high(lag, advised):
    found = rule(transfer(poll(targets={2: {"lag": lag}})), "target-caught-up")
    assert (str(lag) in found.measured.replace(",", ""), found.hint.commands) == (True, advised)


@pytest.mark.parametrize(("status", "helps"), [(RECOVERING, True), (STOPPED, False)])
def test_waiting_for_an_absent_target_is_advised_only_if_it_helps(status, helps):
    assert (WAIT in rule(transfer(poll({2: status})), "target-reachable").hint.commands) is helps


@pytest.mark.parametrize(
    ("observed", "advised"),
    [
        (poll({2: STOPPED}, voters=(1, 2)), "doctor"),
        (poll(voters=(1,), learners=(2, 3)), "member promote 2"),
        (poll(voters=(1,)), "member add"),
    ],
)
def test_a_leader_without_a_successor_is_told_how_to_get_one(observed, advised):
    with pytest.raises(CtlError) as caught:
        transfer(observed, None)
    assert advised in caught.value.hint


def test_a_transfer_to_the_leader_does_not_judge_its_fitness():
    assert objections(transfer(poll({1: DAMAGED}), 1)) == {}


@pytest.mark.parametrize(("flow", "waits"), [("probe", [WAIT]), ("replicate", [])])
def test_a_learner_is_advised_to_be_promoted_once_it_has_caught_up(flow, waits):
    action = transfer(poll(learners=(4,), targets={4: {"state": flow}}), 4)
    assert rule(action, "target-voter").hint.commands == [*waits, Command("member promote", 4)]


def test_a_voter_is_not_advised_to_be_promoted():
    assert not rule(transfer(poll()), "target-voter").hint


@pytest.mark.parametrize(
    ("given", "flow", "may_override"),
    [(SILENT, "replicate", True), (SILENT, "unreachable", False), (STOPPED, "replicate", False)],
)
def test_only_a_target_that_the_leader_alone_reaches_can_be_overridden(given, flow, may_override):
    observed = poll({2: given}, targets={2: {"state": flow}})
    assert rule(transfer(observed), "target-reachable").overridable is may_override


@pytest.mark.parametrize(
    ("given", "flow", "words"),
    [
        ({}, "replicate", "answers"),
        ({}, "unreachable", "at 127.0.0.1:9202"),
        ({}, "reverted", "excluded"),
        (RECOVERING, "replicate", "recovering"),
    ],
)
def test_a_transfer_says_whether_its_target_takes_part(given, flow, words):
    observed = poll({2: given}, targets={2: {"state": flow}})
    assert words in rule(transfer(observed), "target-reachable").measured


@pytest.mark.parametrize(
    ("leader_says", "flow", "words"),
    [(stalled(2), "snapshot", "snapshot"), (stalled(2), "replicate", "stalled"), ({}, "snapshot", "answers")],
)
def test_a_target_that_waits_for_a_snapshot_is_not_called_stalled(leader_says, flow, words):
    observed = poll({1: leader_says}, targets={2: {"state": flow}})
    assert words in rule(transfer(observed), "target-reachable").measured


def test_a_target_that_was_not_polled_counts_as_unreachable():
    assert objections(transfer(Observation(nodes=poll().nodes[:2]), 3)) == {"target-reachable": "fail"}


def test_a_target_without_a_known_address_is_still_reported_as_cut_off():
    observed = poll({1: {"membership": {"configs": [[1, 2, 3]]}}}, targets={2: {"state": "unreachable"}})
    assert "cannot reach" in rule(transfer(observed), "target-reachable").measured


@pytest.mark.parametrize(("nodes", "runs"), [({4: {}}, True), ({}, False)])
def test_the_error_for_a_non_member_says_if_such_a_node_runs(nodes, runs):
    with pytest.raises(CtlError) as caught:
        transfer(poll(nodes), 4)
    assert (caught.value.code, "running" in caught.value.message) == ("node_not_found", runs)
    assert ("member add" in caught.value.hint) is runs


# -- allow-next-revert -----------------------------------------------------------------------------


def revert(observed: Observation, *, allow: bool = True, ttl_s: float = 30.0) -> Action:
    return triggers.allow_next_revert(session(dry_run=True), observed, 3, allow=allow, ttl_s=ttl_s)


@pytest.mark.parametrize(
    ("allow", "verb", "step", "tier"), [(True, "allow", "accepts", Tier.SEVERE), (False, "revoke", "fences", Tier.MILD)]
)
def test_granting_and_revoking_have_their_own_plans(allow, verb, step, tier):
    action = revert(poll(), allow=allow)
    assert (action.what.split()[0], step in steps(action), action.tier) == (verb, True, tier)


@pytest.mark.parametrize(("ttl_s", "words"), [(30.0, "for 30"), (0.0, "until")])
def test_a_permission_says_how_long_it_lasts(ttl_s, words):
    assert words in steps(revert(poll(), ttl_s=ttl_s))


def test_a_permission_is_requested_of_the_leader_in_milliseconds():
    action = revert(poll(leader=2))
    assert (action.node, action.requested.ttl_ms) == (2, 30_000)


@pytest.mark.parametrize(("allow", "sent_s"), [(True, 30), (False, 0)])
def test_only_a_grant_is_sent_with_its_lifetime(allow, sent_s):
    mine = session()
    mine.changes = mock.Mock()
    triggers.allow_next_revert(mine, poll(), 3, allow=allow, ttl_s=30.0).send()
    assert mine.engine.allow_next_revert.call_args.kwargs["ttl_s"] == sent_s


@pytest.mark.parametrize("is_armed", [False, True])
def test_no_record_of_the_command_ends_a_permission(is_armed):
    mine = session()
    mine.changes = mock.Mock()
    triggers.allow_next_revert(mine, poll(targets={3: {"revert_armed": is_armed}}), 3, allow=True, ttl_s=30.0).send()
    assert mine.changes.forbids_further_writes is True
    mine.changes.begin.assert_called_once_with(records_first=not is_armed)


@pytest.mark.parametrize("allow", [True, False])
def test_an_observed_permission_is_told_from_a_revocation(allow):
    seen = revert(poll(), allow=allow).seen(poll(targets={3: {"revert_armed": allow}}))
    assert ("may not" in seen) is not allow


def test_the_leader_cannot_be_allowed_to_revert():
    assert objections(revert(poll(leader=3))) == {"target-not-leader": "fail"}


@pytest.mark.parametrize(("nodes", "advised"), [({}, "transfer-leader"), ({1: STOPPED, 2: STOPPED}, "doctor")])
def test_a_leader_that_is_to_revert_is_advised_to_hand_over_if_it_can(nodes, advised):
    assert advised in rule(revert(poll(nodes, leader=3)), "target-not-leader").hint


@pytest.mark.parametrize("observed", [poll({2: STOPPED}, leader=None), poll({2: STOPPED}, voters=(1, 2), learners=(3,))])
def test_only_a_voter_under_a_leader_is_said_to_be_needed_for_the_quorum(observed):
    assert "quorum-without-target" not in objections(revert(observed))


@pytest.mark.parametrize(
    ("permitted", "verdict", "words"), [([], "ok", "none"), ([4], "ok", "4"), ([4, 5], "fail", "4 and 5")]
)
def test_two_voters_of_five_may_revert(permitted, verdict, words):
    observed = poll(voters=(1, 2, 3, 4, 5), targets={node: {"revert_armed": True} for node in permitted})
    found = rule(revert(observed), "few-reverts")
    assert (found.verdict, found.measured.endswith(words)) == (verdict, True)
    assert found.hint.commands == [Command("trigger allow-next-revert", to=node, no_allow=True) for node in permitted]


def test_a_revocation_causes_no_warning():
    assert objections(revert(poll({2: RECOVERING}), allow=False)) == {}


# -- start of an engine ----------------------------------------------------------------------------


def start(observed: Observation, run: RunSummary | None = None) -> Action:
    return triggers.start_engine(session(), observed, 3, run)


def run_on(node: int) -> RunSummary:
    return RunSummary(id="r", running=True, operator="ann", step=1, steps=2, nodes=[node], text="a rejoin", command="")


@pytest.mark.parametrize(("is_running", "code"), [(True, "locked"), (False, "refused")])
def test_a_start_is_locked_out_only_while_the_run_is_alive(is_running, code):
    run = msgspec.structs.replace(run_on(3), running=is_running)
    assert refusal(start(poll({3: STOPPED}), run).findings, "start").code == code


@pytest.mark.parametrize(("status", "tier", "words"), [(STOPPED, Tier.MODERATE, "starts"), ({}, Tier.MILD, "already")])
def test_only_the_start_of_a_stopped_engine_needs_confirmation(status, tier, words):
    action = start(poll({3: status}))
    assert (action.tier, words in steps(action)) == (tier, True)


@pytest.mark.parametrize("drained", [2, 3])
def test_a_start_says_if_it_ends_a_drain(drained):
    assert ("ends the drain" in steps(start(poll({3: STOPPED} | {drained: STOPPED | DRAINED})))) is (drained == 3)


def test_a_start_accepts_the_override_even_if_no_run_is_in_its_way():
    assert rule(start(poll({3: STOPPED})), "no-lock").overridable


def test_an_engine_that_a_run_has_stopped_starts_only_with_an_override():
    found = rule(start(poll({3: STOPPED}), run_on(3)), "no-lock")
    assert (found.verdict, found.measured, found.overridable) == ("fail", "a rejoin", True)
    assert refusal([found], "start").code == "locked"


@pytest.mark.parametrize(("status", "run"), [(STOPPED, None), (STOPPED, run_on(2)), ({}, run_on(3))])
def test_a_run_that_has_not_stopped_the_engine_does_not_refuse_its_start(status, run):
    assert objections(start(poll({3: status}), run)) == {}


# -- all triggers ----------------------------------------------------------------------------------

PLANS = {
    "elect": elect,
    "heartbeat": lambda observed: triggers.heartbeat(session(dry_run=True), observed),
    "snapshot": lambda observed: triggers.snapshot(session(), observed, 3),
    "purge": lambda observed: purge_log(session(), observed, 3, 40, strict=False),
    "transfer": transfer,
    "revert": revert,
    "start": start,
}


@pytest.mark.parametrize("name", ["heartbeat", "transfer", "revert"])
def test_an_explanation_without_a_leader_shows_the_failed_rule(name):
    action = PLANS[name](poll(leader=None))
    assert (action.node, objections(action)["one-leader"]) == (None, "fail")


@pytest.mark.parametrize(
    ("name", "at_goal"),
    [
        ("elect", poll(leader=2)),
        ("snapshot", poll({3: {"snapshot": log_id(100)}})),
        ("transfer", poll(leader=2)),
        ("revert", poll(targets={3: {"revert_armed": True}})),
    ],
)
def test_a_trigger_has_work_unless_its_goal_is_reached(name, at_goal):
    assert (PLANS[name](poll()).has_work, PLANS[name](at_goal).has_work) == (True, False)


@pytest.mark.parametrize("name", PLANS)
def test_no_effect_is_seen_while_no_node_answers(name):
    action, after = PLANS[name](poll()), poll(dict.fromkeys((1, 2, 3), SILENT))
    assert (action.seen(after), action.works(after)) == (None, False)


@pytest.mark.parametrize(
    ("name", "short", "reached"),
    [
        ("snapshot", {"snapshot": log_id(99)}, {"snapshot": log_id(100)}),
        ("purge", {"purged": log_id(39)}, {"purged": log_id(40)}),
        ("start", STOPPED, {}),
    ],
)
def test_an_effect_is_seen_once_the_node_has_reached_the_goal(name, short, reached):
    action = PLANS[name](poll())
    assert [bool(action.seen(poll({3: status}))) for status in (short, reached)] == [False, True]


@pytest.mark.parametrize(
    ("given", "words"),
    [
        (STOPPED, "node 3 has a stopped engine"),
        (STOPPED | {"fatal": "no space left"}, "node 3 has a stopped engine (no space left)"),
        (EMPTY, "node 3 is empty"),
        (SILENT, "does not answer (connection refused)"),
        (None, "does not answer (no answer)"),
        (NodeError(NO_TIME, "too late"), "not polled (too late)"),
        (NodeError("other_cluster", "is of cluster shop"), "node 3 is of cluster shop"),
    ],
)
def test_a_member_that_is_left_out_has_its_reason(given, words):
    (left,) = triggers.left_out(poll({3: given}), Command("trigger snapshot"))
    assert words in left.why


@pytest.mark.parametrize("stranger", [None, 9])
def test_only_members_are_left_out(stranger):
    observed = Observation(nodes=(NodeReport(node_id=stranger, management=url(9), error=SILENT), *poll({3: SILENT}).nodes))
    assert [left.node for left in triggers.left_out(observed, Command("trigger snapshot"))] == [3]


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (None, "unreachable"),
        (NodeError(NO_TIME, "too late"), "unreachable"),
        (NodeError("other_cluster", ""), "other_cluster"),
    ],
)
def test_a_node_of_another_cluster_is_not_called_unreachable(error, code):
    with pytest.raises(CtlError) as caught:
        triggers.reachable_status(poll({3: error}), 3)
    assert caught.value.code == code


def test_the_error_for_an_unknown_node_lists_the_known_nodes():
    with pytest.raises(CtlError, match="1, 2 and 3"):
        triggers.reachable_status(poll(), 9)
