"""Before the first step of a run: what planning waits for, what a refusal says, and what is checked."""

from __future__ import annotations

import msgspec
import pytest

from raftctl.advice import Command
from raftctl.checks.findings import TRANSIENT_RULES, finding
from raftctl.client.cluster_client import HttpClusterClient
from raftctl.cluster.observation import ALL_NODES
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from raftctl.runbook import runner
from raftctl.session import Session
from tests.raftctl.fake_cluster import REFUSED, problem, url
from tests.raftctl.killing import expire, the_run
from tests.raftctl.toy_runbook import JSON, Toy, dead_run, ended, fails, printed, registered_toy, start

AWAITED = frozenset({"all-running"})


@pytest.fixture
def toy(raftctl, cluster, clock, monkeypatch):
    return registered_toy(monkeypatch)


def with_rounds(toy, *rounds):
    """Script the rounds of planning. A round is the rules that fail, or a function that returns them."""
    left = list(rounds)

    def plan(self, *arguments):
        now = left.pop(0) if left else ()
        failed = [finding(rule, False, "no", "yes") for rule in (now() if callable(now) else now)]
        return msgspec.structs.replace(Toy.plan(self, *arguments), findings=failed)

    toy.plan = plan


def verdict(**flags):
    """Return `done`, the rule that refuses the run, or the code of another error."""
    try:
        start(**flags)
    except CtlError as error:
        return error.rule_ids[0] if error.rule_ids else error.code
    return "done"


def after(clock, seconds, then):
    """Return a round that takes some time."""
    return lambda: clock.sleep(seconds) or (then() if callable(then) else then)


# -- waiting ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("failed", "dry_run", "expected"),
    [
        (TRANSIENT_RULES, False, "done"),
        (AWAITED, False, "done"),
        (["toy-rule"], False, "toy-rule"),
        (["one-leader"], True, "one-leader"),
    ],
)
def test_a_real_run_waits_for_transient_and_awaited_rules_only(toy, failed, dry_run, expected):
    toy.awaits = AWAITED
    with_rounds(toy, failed)
    assert verdict(dry_run=dry_run) == expected


def test_the_wait_for_a_rule_ends_before_a_long_timeout(toy, clock):
    toy.awaits = AWAITED
    with_rounds(toy, after(clock, 100, AWAITED))
    assert verdict(timeout="10m") == "all-running"


def test_the_wait_for_a_rule_is_announced_once(toy, capsys):
    toy.awaits = AWAITED
    with_rounds(toy, AWAITED, AWAITED, AWAITED)
    start()
    assert capsys.readouterr().err.count("waiting") == 1


@pytest.mark.parametrize(
    ("awaits", "dry_run", "silent_s", "expected"),
    [
        (AWAITED, False, 20, "done"),
        (AWAITED, False, 100, "unreachable"),
        (AWAITED, True, 20, "unreachable"),
        (frozenset(), False, 20, "unreachable"),
    ],
)
def test_a_runbook_that_awaits_nodes_gives_them_time_to_start(toy, cluster, clock, awaits, dry_run, silent_s, expected):
    def still_starting(_request):
        if clock.now < up_at:
            clock.sleep(1)
            raise REFUSED

    toy.awaits, up_at = awaits, clock.now + silent_s
    cluster.hooks.append(still_starting)
    assert verdict(dry_run=dry_run, timeout="10m") == expected


def test_a_rejected_token_is_not_waited_out(toy, cluster):
    toy.awaits = AWAITED
    cluster.answers("/v1/status", *(problem(401, "unauthorized") for _ in cluster.nodes), method="GET")
    assert verdict() == "unauthorized"


@pytest.mark.parametrize(
    ("down", "holds", "expected"),
    [([3], False, [False, True]), ([3], True, [False]), ([], False, [False]), ([1, 2, 3], False, [False])],
)
def test_a_silent_node_gets_the_full_timeout_before_a_refusal(toy, cluster, monkeypatch, down, holds, expected):
    observe, polls = HttpClusterClient.observe, []

    def noting(client, *, full_timeout_for=(), **others):
        polls.append(full_timeout_for is ALL_NODES)
        return observe(client, full_timeout_for=full_timeout_for, **others)

    monkeypatch.setattr(HttpClusterClient, "observe", noting)
    cluster.down.update(dict.fromkeys(down, REFUSED))
    toy.holds = holds
    toy.needs_nodes = False
    verdict(dry_run=True)
    assert polls == expected


@pytest.mark.parametrize(
    ("takes_s", "second", "expected"),
    [
        (0, ["toy-rule"], "toy-rule"),
        (0, fails("timed_out"), "timed_out"),
        (60, ["toy-rule"], "one-leader"),
        (60, fails("timed_out"), "one-leader"),
        (60, [], "done"),
    ],
)
def test_a_failure_that_the_timeout_may_have_caused_gives_way_to_the_last_refusal(toy, clock, takes_s, second, expected):
    with_rounds(toy, ["one-leader"], after(clock, takes_s, second))
    assert verdict() == expected


def test_a_poll_that_the_timeout_cuts_short_gives_way_to_the_last_refusal(toy, cluster, clock):
    def hang(_request):
        clock.sleep(60)
        raise REFUSED

    with_rounds(toy, lambda: cluster.hooks.append(hang) or ["one-leader"])
    assert verdict() == "one-leader"


# -- what is said ----------------------------------------------------------------------------------


@pytest.mark.parametrize("dry_run", [False, True])
def test_the_plan_is_the_result_of_a_dry_run_and_a_note_of_a_real_run(toy, capsys, dry_run):
    start(dry_run=dry_run)
    out, err = capsys.readouterr()
    assert ("playing" in out, "playing" in err) == (dry_run, not dry_run)


@pytest.mark.parametrize(("flags", "has_numbers"), [({}, False), ({"quiet": True}, True), ({"output": JSON}, True)])
def test_a_refusal_has_the_numbers_unless_the_plan_has_shown_them(toy, flags, has_numbers):
    toy.holds = False
    error = ended(start, **flags)
    assert ("2 of 3" in error.message, error.unchanged) == (has_numbers, True)


@pytest.mark.parametrize("number", [None, 5, 6], ids=["no run", "same goal", "other goal"])
def test_a_refusal_names_the_other_run_if_there_is_one(toy, number):
    others = [dead_run(toy, number=number, elsewhere=True)] if number else []
    toy.holds = False
    assert [value for name, value in ended(start).fields.items() if name == "other_run"] == others


@pytest.mark.slow
@pytest.mark.parametrize("is_error", [False, True], ids=["refusal", "error"])
@pytest.mark.parametrize(("number", "has_stopped", "is_advised"), [(6, True, True), (6, False, False), (5, True, False)])
def test_a_failed_plan_advises_to_finish_a_stopped_run_of_another_command(
    toy, cluster, is_error, number, has_stopped, is_advised
):
    dead_run(toy, number=number, elsewhere=True)
    if has_stopped:
        expire(cluster)
    with_rounds(toy, fails("usage") if is_error else ["toy-rule"])
    assert (Command("drain", number) in ended(start).hint.commands) is is_advised


@pytest.mark.parametrize(("number", "has_stopped", "warns"), [(6, True, True), (6, False, False), (5, True, False)])
@pytest.mark.parametrize("dry_run", [True, False])
def test_a_new_run_warns_that_it_replaces_a_stopped_run_of_another_command(
    toy, cluster, number, has_stopped, warns, dry_run
):
    dead_run(toy, number=number, elsewhere=True)
    if has_stopped:
        expire(cluster)
    warnings = start(dry_run=dry_run, override=["no-lock"]).output.warnings
    assert any("replaces" in one for one in warnings) is warns


# -- what is checked -------------------------------------------------------------------------------


@pytest.mark.parametrize(("down", "name"), [([], "orders"), ([1, 2, 3], "demo")])
def test_the_name_to_confirm_is_that_of_the_context_only_if_no_node_answers(toy, cluster, down, name):
    toy.replaces_cluster = toy.happens_once = True
    for status in cluster.nodes.values():
        status["cluster"] = "orders"
    cluster.down.update(dict.fromkeys(down, REFUSED))
    assert verdict(confirm=name) == "done"


@pytest.mark.parametrize(("node", "asked"), [(None, {1, 2, 3}), (3, {1, 3})])
def test_a_run_on_one_node_needs_its_role_only_there_and_on_the_leader(toy, cluster, node, asked):
    toy.node = node
    start(dry_run=True)
    assert {to for _, to, path, _ in cluster.requests if path == "/v1/settings/compare"} == asked


def test_a_tool_that_fails_refuses_the_run_before_its_first_step(toy):
    toy.acts["try c"] = fails("needs_attention")
    error = ended(start)
    assert (error.rule_ids, error.unchanged, toy.calls) == (("tools-work",), True, [])


def test_a_tool_that_fails_on_a_silent_voter_leads_to_its_replacement(toy, cluster):
    toy.node = 3
    toy.acts["try c"] = fails("needs_attention")
    cluster.down[3] = REFUSED
    assert "replace-node 3" in str(ended(start).hint)


def test_a_tool_that_breaks_while_a_person_is_asked_refuses_the_run(toy, monkeypatch):
    toy.tier = Tier.MODERATE
    monkeypatch.setattr(Session, "confirm", lambda *_question: toy.acts.update({"try c": fails("needs_attention")}) or True)
    assert (verdict(), toy.calls) == ("tools-work", [])


@pytest.mark.parametrize(("step", "expected"), [("a", "done"), ("c", "tools-work")])
def test_a_dry_run_tries_the_tools_of_the_steps_that_an_earlier_run_has_left(toy, step, expected):
    dead_run(toy, "do b", elsewhere=True)
    toy.acts[f"try {step}"] = fails("needs_attention")
    assert verdict(dry_run=True, override=["no-lock"]) == expected


def test_a_rebuild_that_may_be_too_soon_is_refused_before_any_change(toy, cluster):
    toy.rebuilds = True
    toy.node = 3
    cluster.lead(None)
    error = ended(start, rebuild_interval_s=60)
    assert (error.code, "last rebuilt" in error.message, error.unchanged) == ("refused", True, True)


def test_a_tool_that_is_set_up_wrongly_keeps_its_own_error(toy):
    toy.acts["try c"] = fails("config")
    assert verdict() == "config"


def test_ctrl_c_before_the_first_step_changes_nothing(toy, monkeypatch):
    def interrupt(*_arguments, **_options):
        raise KeyboardInterrupt

    monkeypatch.setattr(runner, "_take_lock", interrupt)
    error = ended(start)
    assert (error.code, error.unchanged, the_run().outcome) == ("interrupted", True, "interrupted")


# -- what is recorded ------------------------------------------------------------------------------


@pytest.mark.parametrize(("node", "words"), [(None, ["toy"]), (3, ["toy", "3"])])
def test_the_id_of_a_run_names_its_runbook_and_its_node(toy, node, words):
    toy.node = node
    assert dead_run(toy, "lock").split("-")[1:-1] == words


def test_the_journal_has_the_endpoints_that_answered_and_the_addresses_of_all_members(toy, cluster):
    cluster.down[3] = REFUSED
    dead_run(toy, "lock")
    began = the_run().began
    assert " ".join(the_run().records[0]) == (
        "seq at event prev journal command params cluster context endpoints members addresses node tier reason "
        "overrides operator version rules cluster_id run facts steps sha256"
    ), "the order of 0.4.0"
    assert (began.members, began.addresses) == ([url(1), url(2)], {str(node): url(node) for node in (1, 2, 3)})


def test_a_finished_run_reports_a_change_and_records_exit_code_0(toy, capsys):
    start(output=JSON)
    assert (printed(capsys)["changed"], the_run().records[-1]["exit_code"]) == (True, 0)
