"""How a run is resumed, aborted and rehearsed from its journal."""

from __future__ import annotations

import pytest

from raftctl.advice import Command
from raftctl.checks.findings import finding
from raftctl.output.prompt import Tier
from raftctl.runbook import runner
from raftctl.runbook.journal import Journal
from raftctl.runbook.lock import ClusterLock
from tests.messages import mentions
from tests.raftctl.fake_cluster import REFUSED
from tests.raftctl.killing import the_run
from tests.raftctl.toy_runbook import (
    JSON,
    abort,
    dead_run,
    ended,
    fails,
    printed,
    record_past_run,
    registered_toy,
    resume,
    session,
    start,
)


@pytest.fixture
def toy(raftctl, cluster, clock, monkeypatch):
    return registered_toy(monkeypatch)


@pytest.fixture
def rehearsed(capsys):
    """Return a function that rehearses the only run, and returns the plan."""

    def rehearse(*, undo=False):
        runner.rehearse(session(output=JSON, dry_run=True), the_run(), undo=undo)
        return printed(capsys)

    return rehearse


def end_as(run, outcome):
    journal, _file = Journal.reopen(run)
    journal.write("run_ended", outcome=outcome, exit_code=0, message="the last word")
    journal.close()


def broken_rule(_run, _observed):
    return [finding("toy-rule", False, "no", "yes")]


# -- resume and abort ------------------------------------------------------------------------------


@pytest.mark.parametrize(("go_on", "verb"), [(resume, "resume"), (abort, "roll back")])
def test_the_plan_says_in_which_direction_the_run_goes(toy, capsys, go_on, verb):
    dead_run(toy)
    go_on()
    assert f"{verb} toy" in capsys.readouterr().err


@pytest.mark.slow
def test_only_the_repeated_command_is_confirmed_again(toy):
    toy.tier = Tier.MODERATE
    dead_run(toy, yes=True)
    assert ended(start).code == "confirmation_needed"
    resume()


@pytest.mark.parametrize(("first", "second", "sent"), [("old", None, "old"), ("old", "new", "new"), (None, None, "")])
def test_a_resumed_run_keeps_its_reason_unless_it_gets_a_new_one(toy, first, second, sent):
    dead_run(toy, reason=first)
    assert resume(reason=second).changes.reason == sent


@pytest.mark.parametrize("finds_work", [False, True])
def test_a_resumed_run_reports_work_that_its_plan_did_not_see(toy, capsys, finds_work):
    toy.receipt = lambda *_: {"changed": False}
    dead_run(toy)
    if finds_work:
        toy.acts["do c"] = lambda run: run.session.changes.begin_on_machine()
    resume(output=JSON)
    assert printed(capsys)["changed"] is finds_work
    assert the_run().records[-1]["receipt"]["changed"] is finds_work


def test_tools_are_tried_before_a_resume_but_not_before_an_abort(toy):
    dead_run(toy)
    toy.acts["try c"] = fails("config")
    assert ended(resume).code == "config"
    abort()


@pytest.mark.slow
def test_a_resume_takes_the_lock_of_another_run_only_on_request(toy):
    dead_run(toy)
    ClusterLock(session().client, "other", "toy").take(force=True)
    assert ended(resume).code == "locked"
    resume(override=["no-lock"])


@pytest.mark.slow
def test_a_refused_resume_offers_both_ways_to_end_the_run(toy):
    run = dead_run(toy)
    toy.acts["rules b"] = broken_rule
    assert [*ended(resume).hint.commands] == [Command("runs resume", run), Command("runs abort", run)]


def test_an_abort_reports_the_run_as_undone(toy, capsys):
    run = dead_run(toy)
    abort(output=JSON)
    result = printed(capsys)
    assert (result["run"], result["outcome"], "aborted" in result["message"]) == (run, "undone", True)


def test_an_abort_that_fails_needs_attention(toy):
    dead_run(toy)
    toy.acts["undo a"] = fails()
    assert ended(abort).code == "needs_attention"


@pytest.mark.parametrize(("acts", "code"), [({}, "undone"), ({"undo a": fails()}, "needs_attention")])
def test_only_a_finished_rollback_advises_to_start_again(toy, acts, code):
    dead_run(toy, "undo a")
    toy.acts |= acts
    error = ended(resume)
    assert (error.code, Command("drain", 5) in error.hint.commands) == (code, code == "undone")


def test_a_finished_rollback_reports_the_failure_that_began_it(toy):
    dead_run(toy, "undo a")
    assert "it did not work" in ended(resume).message


# -- runs that cannot go on ------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("other", "named"), [({"cluster": "production"}, "'production'"), ({"cluster_id": "d" * 32}, "another cluster")]
)
def test_the_refusal_in_another_cluster_says_which_cluster_answers(toy, cluster, other, named):
    dead_run(toy, "lock")
    for status in cluster.nodes.values():
        status.update(other)
    error = ended(resume)
    assert (named in error.message, error.unchanged) == (True, True)


def test_the_refusal_of_other_steps_says_that_nothing_was_changed(toy):
    dead_run(toy, "lock")
    toy.steps = lambda _self: []
    assert ended(resume).unchanged


@pytest.mark.parametrize("undo", [False, True])
def test_a_rehearsal_refuses_a_journal_with_other_steps(toy, rehearsed, undo):
    dead_run(toy)
    toy.steps = lambda self: [self._step("a"), self._step("b")]
    assert ended(lambda: rehearsed(undo=undo)).code == "journal_damaged"


def test_a_run_that_replaces_the_cluster_is_resumed_while_no_node_answers(toy, cluster):
    toy.replaces_cluster = True
    dead_run(toy)
    cluster.down.update(dict.fromkeys(cluster.nodes, REFUSED))
    resume()
    assert the_run().outcome == "done"


def test_a_run_that_replaces_the_cluster_reads_no_keys_when_it_is_resumed(toy, cluster):
    toy.replaces_cluster = True
    dead_run(toy)
    cluster.requests.clear()
    resume()
    assert {path for _, _, path, _ in cluster.requests} == {"/v1/status"}


def test_a_run_that_another_run_has_finished_is_closed(toy, cluster):
    record_past_run(cluster, "successor", "done", dead_run(toy))
    resume()
    last = the_run().records[-1]
    assert (last["outcome"], last["exit_code"], "successor" in last["message"]) == ("finished_elsewhere", 0, True)


def test_a_run_that_another_run_has_taken_over_is_closed_and_refused(toy, cluster):
    record_past_run(cluster, "successor", "unfinished", dead_run(toy))
    assert (ended(resume).code, the_run().outcome, toy.calls) == ("refused", "taken_over", [])


def test_a_run_whose_work_was_done_in_another_way_is_closed(toy):
    dead_run(toy)
    toy.why_needless = lambda *_arguments: "the node was rebuilt"
    resume()
    assert (the_run().outcome, toy.calls) == ("finished_elsewhere", [])


@pytest.mark.parametrize(
    ("outcome", "go_on"), [("finished_elsewhere", abort), ("taken_over", abort), ("taken_over", resume)]
)
def test_the_refusal_of_a_closed_run_says_what_became_of_it(toy, outcome, go_on):
    end_as(dead_run(toy), outcome)
    error = ended(go_on)
    assert (error.code, error.message, error.unchanged) == ("refused", "the last word", True)


def test_a_run_that_was_rolled_back_can_be_aborted_again_but_not_resumed(toy, capsys):
    end_as(dead_run(toy, "lock"), "undone")
    abort(output=JSON)
    result = printed(capsys)
    assert (result["outcome"], result["changed"], ended(resume).code) == ("undone", False, "refused")


def test_the_resume_of_a_finished_run_reports_no_change(toy, capsys):
    start(quiet=True)
    capsys.readouterr()
    resume(output=JSON)
    result = printed(capsys)
    assert (result["outcome"], result["changed"]) == ("done", False)


# -- rehearsals ------------------------------------------------------------------------------------


@pytest.mark.parametrize("down", [[], [1, 2, 3]], ids=["reachable", "unreachable"])
@pytest.mark.parametrize(
    ("at", "undo", "first"), [("do b", False, "step b"), ("do b", True, "roll back"), ("undo a", False, "roll back")]
)
def test_a_rehearsal_begins_with_the_next_step(toy, cluster, rehearsed, capsys, down, at, undo, first):
    dead_run(toy, at)
    cluster.down.update(dict.fromkeys(down, REFUSED))
    if down:
        assert ended(lambda: rehearsed(undo=undo)).code == "unreachable"
    plan = printed(capsys) if down else rehearsed(undo=undo)
    assert plan["steps"][0].startswith(first)


def test_a_dry_run_of_the_repeated_command_rehearses_the_resume(toy, capsys):
    dead_run(toy)
    start(output=JSON, dry_run=True)
    assert (printed(capsys)["steps"][0], toy.calls) == ("step b", [])


def test_a_rehearsal_has_the_progress_and_the_tier_of_the_journal(toy, rehearsed):
    run = dead_run(toy)
    plan = rehearsed()
    assert (plan["run"], plan["steps_begun"], plan["steps_done"], plan["tier"]) == (run, ["a", "b"], ["a"], "mild")
    assert mentions(plan["steps"], "unfinished", "done: a")


def test_a_rehearsal_of_an_ended_run_has_no_steps(toy, rehearsed):
    end_as(dead_run(toy, "lock"), "undone")
    assert "step a" not in rehearsed(undo=True)["steps"]
    assert ended(rehearsed).rule_ids == ("run-open",)


def test_a_rehearsal_names_the_run_that_has_done_the_work(toy, cluster, rehearsed):
    record_past_run(cluster, "successor", "done", dead_run(toy, "lock"))
    assert "successor" in rehearsed()["steps"][0]


@pytest.mark.slow
def test_a_rehearsal_is_refused_like_the_resume(toy, rehearsed):
    dead_run(toy)
    toy.acts["rules b"] = broken_rule
    assert ended(rehearsed).rule_ids == ("toy-rule",)


def test_a_rehearsal_tries_the_tools_of_a_resume_but_not_of_an_abort(toy, rehearsed):
    dead_run(toy)
    toy.acts["try c"] = fails("needs_attention")
    rehearsed(undo=True)
    assert ended(rehearsed).rule_ids == ("tools-work",)


@pytest.mark.parametrize(("go_on", "is_shown"), [(resume, False), (start, True)])
def test_quiet_hides_the_rest_of_a_plan_unless_a_question_follows(toy, monkeypatch, capsys, go_on, is_shown):
    toy.tier = Tier.MODERATE
    dead_run(toy, yes=True)
    monkeypatch.setattr("raftctl.session.is_interactive", lambda _settings: True)
    monkeypatch.setattr("raftctl.session.Session.confirm", lambda *_question: None)
    capsys.readouterr()
    go_on(quiet=True)
    assert ("Plan:" in capsys.readouterr().err) == is_shown
