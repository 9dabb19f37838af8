"""How a new run treats earlier runs and the lock, and what the cluster remembers of the new run."""

from __future__ import annotations

import math
from unittest import mock

import pytest

from raft_engine.common.run_record import LOCK_KEY, RunProgress
from raftctl.errors import CtlError
from raftctl.keys.engine_client import EngineClient
from raftctl.runbook import runner
from raftctl.runbook.journal import find_run, read_runs
from raftctl.runbook.lock import ClusterLock
from raftctl.runbook.past_runs import PAST_RUNS_KEY
from tests.messages import mentions
from tests.raftctl.fake_cluster import REFUSED
from tests.raftctl.killing import expire, the_run
from tests.raftctl.toy_runbook import (
    JSON,
    dead_run,
    ended,
    fails,
    past_runs,
    printed,
    record_past_run,
    registered_toy,
    runbook,
    session,
    start,
)

FORCE = ["no-lock"]


@pytest.fixture
def toy(raftctl, cluster, clock, monkeypatch):
    kind = registered_toy(monkeypatch)
    kind.still_holds = lambda _self, _observed: True
    return kind


@pytest.fixture
def refuse_writes(monkeypatch):
    """Return a function that makes the next writes fail. The function returns a list of the keys that are tried."""

    def refuse(code, times=math.inf):
        put, tried = EngineClient.kv_put, []

        def putting(client, key, *arguments, **options):
            tried.append(key)
            if len(tried) <= times:
                raise CtlError(code, "not now")
            return put(client, key, *arguments, **options)

        monkeypatch.setattr(EngineClient, "kv_put", putting)
        return tried

    return refuse


# -- a dead run of this machine --------------------------------------------------------------------


@pytest.mark.parametrize(
    ("at", "params", "outcome"),
    [
        ("do b", {}, "done"),
        ("do b", {"timeout_s": 1.0}, "done"),
        ("do b", {"driver": "manual"}, "taken_over"),
        ("precheck a", {}, "taken_over"),
    ],
)
def test_a_repeated_command_resumes_a_begun_run_with_the_same_means(toy, at, params, outcome):
    run = dead_run(toy, at)
    start(params)
    last = find_run(run).records[-1]
    assert (last["outcome"], last["exit_code"]) == (outcome, 0)


@pytest.mark.parametrize("kept", [None, RunProgress()])
def test_a_run_whose_finished_steps_no_longer_count_is_replaced(toy, kept):
    run = dead_run(toy)
    toy.inherit = lambda *_arguments: kept
    start()
    assert (find_run(run).outcome, toy.calls[0]) == ("taken_over", "precheck a")


def test_a_dead_run_with_another_goal_is_left_alone(toy):
    run = dead_run(toy, number=6)
    start(override=FORCE)
    assert find_run(run).outcome == "unfinished"


@pytest.mark.slow
def test_a_run_that_replaces_a_dead_run_knows_the_members_before_that_run(toy, cluster):
    dead_run(toy)
    cluster.add_learner(4)
    assert [*start({"driver": "manual"}).members_before_run] == ["1", "2", "3"]


def test_a_run_that_replaces_the_cluster_takes_over_no_dead_run(toy):
    toy.replaces_cluster = True
    run = dead_run(toy)
    start({"driver": "manual"})
    assert find_run(run).outcome == "unfinished"


def test_a_run_that_has_changed_the_cluster_id_is_resumed_by_its_command(toy, cluster):
    toy.replaces_cluster = True
    dead_run(toy)
    for status in cluster.nodes.values():
        status["cluster_id"] = "d" * 32
    start()
    assert [run.outcome for run in read_runs()] == ["done"]


@pytest.mark.parametrize("is_done", [False, True])
def test_explain_ignores_earlier_runs(toy, cluster, capsys, is_done):
    toy.happens_once = True
    record_past_run(cluster, "x", "done") if is_done else dead_run(toy)
    its = session(output=JSON)
    its.only_explain()
    runner.start(its, runbook())
    assert "run" not in printed(capsys)


# -- work that another run has done ----------------------------------------------------------------


@pytest.mark.parametrize(
    ("past", "done_by"),
    [
        ([("x", "done", 5), ("y", "done", 5)], "y"),
        ([("x", "done", 5), ("y", "undone", 5)], "x"),
        ([("x", "done", 6)], None),
    ],
)
def test_work_that_happens_once_is_credited_to_the_last_run_that_did_it(toy, cluster, capsys, past, done_by):
    toy.happens_once = True
    for run, outcome, number in past:
        record_past_run(cluster, run, outcome, number=number)
    start(output=JSON, dry_run=True)
    assert printed(capsys).get("run") == done_by


def test_the_run_that_finished_a_dead_run_is_credited_before_later_runs(toy, cluster, capsys):
    toy.happens_once = True
    run = dead_run(toy)
    record_past_run(cluster, "first", "done", run)
    record_past_run(cluster, "second", "done")
    start(output=JSON)
    result = printed(capsys)
    assert (result["run"], result["changed"], toy.calls) == ("first", False, [])
    assert mentions(result["message"], run, "first")


def test_the_reason_for_doing_nothing_is_printed_as_a_sentence(toy, cluster, capsys):
    toy.happens_once = True
    record_past_run(cluster, "x", "done")
    start()
    assert capsys.readouterr().out.startswith("Toy ")


@pytest.mark.parametrize(("happens_once", "holds"), [(False, True), (True, False)])
def test_finished_work_is_done_again_if_it_may_recur_or_its_result_is_gone(toy, cluster, happens_once, holds):
    toy.happens_once, toy.still_holds = happens_once, lambda _self, _observed: holds
    record_past_run(cluster, "x", "done")
    start()
    assert "do a" in toy.calls


def test_a_dead_run_is_resumed_although_an_earlier_run_did_the_same_work(toy, cluster):
    dead_run(toy)
    toy.happens_once = True
    record_past_run(cluster, "x", "done")
    start()
    assert the_run().outcome == "done"


@pytest.mark.parametrize(
    ("successor", "dry_run", "outcome", "works"),
    [
        ("done", False, "finished_elsewhere", False),
        ("undone", False, "taken_over", True),
        ("done", True, "unfinished", False),
    ],
)
def test_a_dead_run_with_a_successor_is_closed_unless_in_a_dry_run(toy, cluster, successor, dry_run, outcome, works):
    run = dead_run(toy)
    record_past_run(cluster, "x", successor, run)
    start(dry_run=dry_run)
    assert (find_run(run).outcome, "do a" in toy.calls) == (outcome, works)


@pytest.mark.parametrize(("holder", "stays"), [("x", False), ("y", True)])
def test_the_lock_that_the_finished_run_left_is_released(toy, cluster, holder, stays):
    toy.happens_once = True
    record_past_run(cluster, "x", "done")
    ClusterLock(session().client, holder, "toy").take()
    start()
    assert (LOCK_KEY in cluster.keys) is stays


def test_a_dry_run_does_not_try_to_release_the_lock_of_the_finished_run(toy, cluster):
    toy.happens_once = True
    record_past_run(cluster, "x", "done")
    ClusterLock(session().client, "x", "toy").take()
    with mock.patch.object(EngineClient, "kv_delete") as delete:
        start(dry_run=True)
    assert not delete.called


def test_past_runs_are_not_requested_if_no_node_answers(toy, cluster):
    toy.happens_once = True
    cluster.down.update(dict.fromkeys(cluster.nodes, REFUSED))
    with mock.patch.object(EngineClient, "kv_get", side_effect=fails("unreachable")) as read:
        ended(start)
    assert not read.called


# -- a dead run of another machine -----------------------------------------------------------------


def test_a_takeover_continues_with_the_steps_and_the_state_of_the_earlier_run(toy):
    seen = []
    dead_run(toy, elsewhere=True)
    toy.acts["do b"] = lambda run: seen.append((run.is_resumed, run.progress.facts["done"]))
    start(override=FORCE)
    assert (toy.calls[0], seen) == ("precheck b", [(True, {"a": 5})])


def test_a_takeover_gives_way_if_the_earlier_run_has_written_its_lock_since_the_plan(toy, cluster):
    dead_run(toy, elsewhere=True)
    toy.acts["try c"] = lambda _run: cluster.rewrite_lock(expires_at="2999-01-01T00:00:00Z")
    assert (ended(start, override=FORCE).code, toy.calls) == ("locked", [])


def test_a_takeover_does_not_warn_of_a_run_that_has_lost_the_lock_since_the_poll(toy, cluster):
    dead_run(toy, number=6, elsewhere=True)
    expire(cluster)
    its = session(override=FORCE, dry_run=True)
    its.observe()
    dead_run(toy, elsewhere=True)
    runner.start(its, runbook())
    assert its.output.warnings == []


def test_the_takeover_of_a_rollback_needs_no_tools_of_the_steps_ahead(toy):
    dead_run(toy, "undo a", elsewhere=True)
    toy.acts["try c"] = fails("config")
    assert (ended(start, override=FORCE).code, toy.calls) == ("undone", ["undo a"])


@pytest.mark.parametrize(
    ("refused", "has_stopped_writes", "is_tried"), [(0, False, True), (0, True, False), (math.inf, False, False)]
)
def test_a_takeover_is_recorded_before_its_first_step_if_writes_are_possible(
    toy, refuse_writes, refused, has_stopped_writes, is_tried
):
    seen = []
    dead_run(toy, elsewhere=True)
    tried = refuse_writes("no_quorum", refused)
    toy.has_stopped_writes = lambda _self, _run: has_stopped_writes
    toy.acts["do b"] = lambda _run: seen.extend(tried)
    start(override=FORCE)
    assert (PAST_RUNS_KEY in seen) is is_tried


def test_a_takeover_of_work_on_a_healthy_node_is_recorded_as_no_repair(toy, cluster):
    toy.node = 3
    run = dead_run(toy, elsewhere=True)
    start(override=FORCE)
    assert [(one.outcome, [*one.took_over], one.repaired) for one in past_runs(cluster)] == [("done", [run], None)]


# -- the lock --------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(("code", "is_unlocked"), [("no_leader", False), ("writes_refused", True)])
def test_a_run_waits_out_an_election_and_says_so_if_it_has_no_lock(toy, refuse_writes, capsys, code, is_unlocked):
    refuse_writes(code, 1)
    start()
    assert ("cannot lock" in capsys.readouterr().err) is is_unlocked


@pytest.mark.parametrize(("code", "times"), [("no_leader", math.inf), ("forbidden", 1)])
def test_a_new_run_that_cannot_take_the_lock_begins_no_step(toy, refuse_writes, code, times):
    refuse_writes(code, times)
    assert (ended(start).code, toy.calls) == (code, [])


def test_a_run_that_replaces_the_cluster_writes_nothing_to_it(toy, cluster):
    toy.replaces_cluster, toy.rebuilds, toy.node = True, True, 3
    start(is_fix=True)
    assert cluster.mutations == []


# -- repairs ---------------------------------------------------------------------------------------

DAMAGE = {"code": "state_damaged", "detail": "d", "hint": "", "node": 3}


@pytest.mark.parametrize(
    ("status", "is_fix", "repaired"),
    [
        ({}, False, []),
        ({}, True, [3]),
        (None, False, [3]),
        ({"alarms": [DAMAGE]}, False, [3]),
        ({"state": "shutdown"}, False, [3]),
    ],
)
def test_the_rebuild_of_a_faulty_node_is_recorded_as_a_repair(toy, cluster, status, is_fix, repaired):
    toy.rebuilds, toy.node = True, 3
    cluster.down.update({3: REFUSED}) if status is None else cluster.nodes[3].update(status)
    start(is_fix=is_fix)
    assert [one.repaired for one in past_runs(cluster)] == repaired


def test_other_work_on_a_faulty_node_is_no_repair(toy, cluster):
    toy.node = 3
    start(is_fix=True)
    assert past_runs(cluster) == []


def test_a_repair_that_was_rolled_back_counts(toy, cluster):
    toy.rebuilds, toy.node = True, 3
    toy.acts["do b"] = fails()
    ended(start, is_fix=True)
    assert [(one.repaired, one.outcome) for one in past_runs(cluster)] == [(3, "undone")]
