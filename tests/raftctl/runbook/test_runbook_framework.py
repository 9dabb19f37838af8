"""The engine of runbooks, with a runbook of its own: order, journal, undo, going on, and what stops
a run where it is.
"""

from __future__ import annotations

import json
from typing import Any

import msgspec
import pytest

from raft_engine.common.run_record import LOCK_KEY as KEY
from raftctl.checks.findings import finding
from raftctl.runbook import journal, lock, registry, takeover
from raftctl.runbook.builtin.rolling_restart import RestartState
from raftctl.runbook.framework import Run, point_of_no_return
from raftctl.runbook.journal import find_run, read_runs
from raftctl.runbook.state import Facts, facts_of, state_of
from tests.messages import mentions
from tests.raftctl.killing import the_run
from tests.raftctl.toy_runbook import Toy, abort, ended, fails, registered_toy, resume, session, start


@pytest.fixture
def toy(raftctl, cluster, clock, monkeypatch):
    return registered_toy(monkeypatch)


def test_each_step_is_prechecked_done_and_seen_to_be_done(toy):
    start()
    assert [f"{verb} {name}" for name in "abc" for verb in ("precheck", "do", "verify")] == toy.calls
    assert "done" == the_run().outcome


def test_what_is_begun_is_written_before_and_what_is_done_after_it(toy):
    seen: list[str] = []
    toy.acts["do b"] = lambda run: (
        [seen.append(f"{r['event']} {r.get('step', '')}") for r in find_run(run.run_id).records] and {}
    )
    start()
    assert ["run_begun ", "step_begun a", "step_done a", "step_begun b"] == seen


def test_the_state_reaches_later_steps_and_the_receipt(toy):
    seen: Facts = {}
    toy.acts["do c"] = lambda run: seen.update(run.progress.facts)
    start()
    for facts in (seen, the_run().records[-1]["receipt"]):
        assert (facts["seed"], facts["done"]) == (7, {"a": 5, "b": 5})


def test_a_refusal_names_rule_number_and_threshold_and_leaves_nothing(toy, cluster, monkeypatch):
    monkeypatch.setattr(Toy, "holds", False)
    error = ended(start)
    assert (5, ("toy-rule",)) == (error.exit_code, error.rule_ids)
    assert {"toy-rule": {"measured": "2 of 3", "threshold": "3 of 3"}} == error.measured
    assert [] == [*toy.calls, *read_runs(), *cluster.mutations]
    start(override=["toy-rule"])
    assert 5 == ended(lambda: start(override=["no-lock"])).exit_code


def test_the_lock_is_held_while_it_runs_and_not_afterwards(toy, cluster):
    seen: list[bool] = []
    toy.acts["do b"] = lambda run: seen.append(KEY in cluster.keys) or {}
    start()
    assert ([True], {}) == (seen, cluster.keys)


def test_a_failure_is_undone_latest_first_and_a_step_without_undo_left_out(toy, cluster):
    toy.acts["do c"] = fails()
    error = ended(start)
    assert ("undone", 8) == (error.code, error.exit_code)
    assert mentions(error.message, "'Step c'", "it did not work", "rolled back 'Step c' and 'Step a'")
    assert ["undo c", "undo a"] == toy.calls[-2:]
    assert {} == cluster.keys
    assert "undone" == the_run().outcome


def test_an_effect_that_is_not_seen_is_a_failure(toy):
    toy.acts["verify b"] = fails()
    assert "undone" == ended(start).code


def test_a_precheck_that_fails_has_begun_nothing(toy):
    toy.acts["precheck a"] = fails("refused", "not now")
    error = ended(start)
    assert ("refused", "not now") == (error.code, error.message)
    assert ["precheck a"] == toy.calls


def test_ctrl_c_undoes_and_is_130(toy):
    def interrupted(_run: Run) -> Any:
        raise KeyboardInterrupt

    toy.acts["do b"] = interrupted
    error = ended(start)
    assert (error.exit_code, error.code, "rolled back 'Step a'" in error.message) == (130, "interrupted", True)
    assert "interrupted" == the_run().outcome


def test_when_there_is_no_way_back_it_says_why_and_secures(toy, monkeypatch):
    toy.acts["do c"] = fails()
    monkeypatch.setattr(Toy, "reason", "the bridge is burnt")
    error = ended(start)
    assert 9 == error.exit_code
    assert "the bridge is burnt" in error.message
    assert error.hint is not None
    assert "runs resume" in error.hint
    assert "runs abort" not in error.hint
    assert "secure" == toy.calls[-1]
    assert "undo c" not in toy.calls


def test_nothing_is_changed_when_it_is_unknown_whether_it_can_be_undone(toy, monkeypatch):
    toy.acts["do c"] = fails()
    monkeypatch.setattr(Toy, "why_no_undo", lambda self, run: fails("unauthorized", "no token")(run))
    error = ended(start)
    assert 9 == error.exit_code
    assert mentions(error.message, "unknown", "no token")
    assert "verify b" == toy.calls[-3]
    assert "needs_attention" == the_run().outcome


def test_an_undo_that_finds_no_way_back_turns_forward_again(toy):
    def too_late(_run: Run) -> Any:
        raise point_of_no_return("too late")

    toy.acts |= {"do c": fails(), "undo a": too_late}
    error = ended(start)
    assert 9 == error.exit_code
    assert ["undo c", "undo a", "secure"] == toy.calls[-3:]
    toy.acts.clear()
    toy.calls.clear()
    resume()
    assert ["precheck c", "do c", "verify c"] == toy.calls
    assert "done" == the_run().outcome


@pytest.mark.slow
def test_what_came_after_an_undone_step_is_done_again(toy):
    def too_late(_run: Run) -> Any:
        raise point_of_no_return("too late")

    toy.acts |= {"do c": fails(), "undo a": too_late}
    ended(start)
    toy.acts = {"do c": fails()}
    toy.calls.clear()
    ended(resume)
    assert ["undo c", "undo a"] == toy.calls[-2:]
    assert "undone" == the_run().outcome


@pytest.mark.slow
def test_an_undo_that_fails_can_be_gone_on_with_and_only_undoes(toy):
    toy.acts |= {"do c": fails(), "undo a": fails(message="no power")}
    error = ended(start)
    assert (9, "needs_attention") == (error.exit_code, the_run().outcome)
    assert mentions(error.message, "rollback", "'Step a'", "no power")
    assert "runs resume" in error.hint
    toy.acts.clear()
    toy.calls.clear()
    error = ended(resume)
    assert ["undo a"] == toy.calls
    assert (8, "undone", "undone") == (error.exit_code, error.code, the_run().outcome)
    assert "no power" not in error.message
    assert "as asked" not in error.message


def test_a_run_that_is_over_is_not_gone_on_with(toy, capsys):
    start()
    done = list(toy.calls)
    capsys.readouterr()
    resume()  # shows the receipt again
    assert "already finished" in capsys.readouterr().err
    assert done == toy.calls
    assert "done" == the_run().outcome
    error = ended(abort)
    assert (5, ("run-open",)) == (error.exit_code, error.rule_ids)


@pytest.mark.parametrize("other", [{"cluster": "production"}, {"cluster_id": "d" * 32}])
def test_a_run_is_not_gone_on_with_in_another_cluster(toy, cluster, other):
    toy.acts |= {"do c": fails(), "undo a": fails()}
    ended(start)
    for status in cluster.nodes.values():
        status.update(other)
    error = ended(resume)
    assert (5, ("same-cluster",)) == (error.exit_code, error.rule_ids)
    assert "'demo'" in error.message


@pytest.mark.slow
def test_a_lock_that_was_lost_stops_the_run_where_it_is(toy, cluster, clock):
    def robbed(run: Run) -> Any:
        lock.ClusterLock(run.client, "other", "rejoin-node").take(force=True)
        clock.sleep(60)
        return {}

    toy.acts["do b"] = robbed
    error = ended(start)
    assert 9 == error.exit_code
    assert "run other" in error.message
    assert "verify b" == toy.calls[-1]
    assert "needs_attention" == the_run().outcome
    assert KEY in cluster.keys
    assert 6 == ended(resume).exit_code
    lock.ClusterLock(session().client, "other", "rejoin-node").release_for_dead_process()
    resume()
    assert "done" == the_run().outcome


def test_a_wait_notices_a_lost_lock_too(toy):
    def waits(run: Run) -> Any:
        lock.ClusterLock(run.client, "other", "rejoin-node").take(force=True)
        again = run.poll(600)
        while again():
            pass

    toy.acts["do b"] = waits
    assert "run other" in ended(start).message


def test_a_lock_of_another_run_is_a_refusal_with_its_holder_and_can_be_overridden(toy):
    other = lock.ClusterLock(session().client, "other", "rejoin-node")
    other.take()
    error = ended(start)
    assert (6, ("no-lock",)) == (error.exit_code, error.rule_ids)
    assert "run other (rejoin-node) by" in error.measured["no-lock"]["measured"]
    start(override=["no-lock"])
    assert "done" == the_run().outcome


def test_a_lock_taken_by_another_run_after_the_plan_ends_the_run_before_any_change(toy, cluster, monkeypatch):
    monkeypatch.setattr(takeover, "visible_lock", lambda session, _: lock.ClusterLock(session.client, "other", "x").take())
    error = ended(start)
    assert (6, "locked") == (error.exit_code, the_run().outcome)
    assert [] == toy.calls
    assert 5 == ended(resume).exit_code


def test_a_journal_that_cannot_be_written_stops_the_run_where_it_is(toy, monkeypatch):
    def fills_the_disk(_run: Run) -> Any:
        def full(_handle: int, _line: bytes) -> None:
            raise OSError(28, "No space left on device")

        monkeypatch.setattr(journal, "_write_all", full)
        return {}

    write = journal._write_all
    toy.acts["do b"] = fills_the_disk
    error = ended(start)
    assert 9 == error.exit_code
    assert "No space left" in error.message
    assert "verify b" == toy.calls[-1]
    monkeypatch.setattr(journal, "_write_all", write)
    toy.acts.clear()
    resume()
    assert "done" == the_run().outcome


def test_a_journal_that_names_another_runbook_is_not_guessed_at(toy, monkeypatch):
    toy.acts |= {"do c": fails(), "undo a": fails()}
    ended(start)
    monkeypatch.setattr(registry, "RUNBOOKS", {})
    error = ended(resume)
    assert (error.code, "runbook 'toy'" in error.message) == ("journal_damaged", True)


def test_a_run_of_a_version_with_other_steps_is_not_guessed_at(toy, monkeypatch):
    toy.acts |= {"do c": fails(), "undo a": fails()}
    ended(start)
    monkeypatch.setattr(Toy, "steps", lambda self: [self._step("a")])
    error = ended(resume)
    assert (error.code, "['a']" in error.message) == ("journal_damaged", True)


def test_the_receipt_is_kept_once_with_the_head_of_the_journal(toy, capsys):
    start()
    run = the_run()
    path = run.path.with_suffix(".receipt.json")
    receipt = json.loads(path.read_text())
    assert receipt["journal"]["head_sha256"] == run.head
    before = path.read_bytes()
    path.unlink()
    resume()
    assert before == path.read_bytes()


# -- rules at the step, and undos of several nodes -------------------------------------------------


def with_steps(monkeypatch, **changes):
    """Give the steps a, b and c further attributes; each value is by the name of the step."""
    steps = Toy.steps

    def changed(self):
        return [
            msgspec.structs.replace(
                step, **{key: values[step.name] for key, values in changes.items() if step.name in values}
            )
            for step in steps(self)
        ]

    monkeypatch.setattr(Toy, "steps", changed)


def test_a_dangerous_action_in_a_step_without_rules_is_a_bug(toy):
    toy.acts["do b"] = lambda run: run.guard()
    with pytest.raises(AssertionError, match="its rules"):
        start()


@pytest.mark.slow
def test_a_rule_that_fails_keeps_its_step_from_beginning(toy, monkeypatch):
    with_steps(monkeypatch, rules={"c": lambda _run, _observed: [finding("toy-rule", False, "no", "yes", overridable=True)]})
    assert ended(start).rule_ids == ("toy-rule",)
    assert toy.calls[-2:] == ["precheck c", "undo a"]
    start(override=["toy-rule"])


@pytest.mark.parametrize(("node_of_a", "goes_on"), [(1, True), (3, False)])
def test_an_undo_goes_on_with_other_nodes_and_repeats_the_one_that_failed(toy, monkeypatch, node_of_a, goes_on):
    with_steps(monkeypatch, nodes={"a": [node_of_a], "c": [3]})
    toy.acts |= {"do c": fails(), "undo c": fails(message="no power")}
    assert mentions(ended(start).message, "rollback", "'Step c'", "no power")
    assert ("undo a" in toy.calls) is goes_on
    toy.acts.clear()
    toy.calls.clear()
    abort()
    assert toy.calls == ["undo c", "undo a"]


def test_the_state_is_read_from_the_facts_of_earlier_versions():
    run = {"incarnation": "a", "boot_count": 1, "engine_starts": 2}
    facts = {"cluster": "demo", "order": [2, 1], "leader": 1, "life_2": run, "restarted_2": True}
    state = state_of(facts, RestartState)
    assert (state.order, state.engine_runs[2].engine_starts) == ([2, 1], 2)
    assert facts_of(state)["life_2"] == run
    assert ended(lambda: state_of({"order": "all"}, RestartState)).code == "journal_damaged"
