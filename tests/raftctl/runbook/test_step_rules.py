"""The cluster changes between two steps of a run: each dangerous step checks its rules again."""

from __future__ import annotations

from unittest import mock

import pytest

from raftctl.actions.settling import Settling
from raftctl.errors import CtlError
from raftctl.output.render import Output
from raftctl.runbook import runner
from raftctl.runbook.drivers.command import CommandDriver
from tests.raftctl.fake_cluster import REFUSED, problem
from tests.raftctl.killing import the_run
from tests.raftctl.maintenance_cluster import NEW, OperationsCluster
from tests.raftctl.rejoin_cluster import WELL, CommandError, RejoinCluster

pytestmark = pytest.mark.slow

CLUSTER = RejoinCluster
YES = "--yes --confirm demo"
REJOIN = f"rejoin-node 3 {YES}"


def dies(cluster, node):
    cluster.down[node] = REFUSED
    cluster.target(node)["state"] = "unreachable"


def returns(cluster, node):
    del cluster.down[node]
    cluster.target(node)["state"] = "replicate"


@pytest.fixture
def commands(cluster, raftctl, killer, monkeypatch):
    """Node 3 has the driver command. A verb in the result is replaced by that function."""
    entry = 'driver = "command"\nstop = "true"\nwipe = "true"\nstart = "true"\nrestore = "true"\ncheck = "true"\n'
    raftctl.config.write_text(f"{raftctl.config.read_text()}[contexts.demo.nodes.3]\n{entry}")
    instead = {"check": lambda: ""}

    def run(_driver, verb, more=None):
        try:
            return killer.around(verb, instead.get(verb, lambda: cluster.command(verb, 3, more or {})))
        except CommandError as error:
            raise CtlError("command_failed", f"{verb} failed: {error}") from error

    monkeypatch.setattr(CommandDriver, "_run", run)
    return instead


@pytest.mark.parametrize("point", ["before node/stop-raft", "before barrier#2", "before node/wipe"])
def test_a_resumed_rejoin_waits_while_the_quorum_needs_its_node(cluster, killer, point):
    assert killer.kills(REJOIN, point)
    cluster._start_raft(3, {})
    dies(cluster, 2)
    assert "quorum-stays" in killer.go_on("resume", code=5).error["rule_ids"]
    assert the_run().outcome == "unfinished"
    returns(cluster, 2)
    killer.go_on("resume")
    assert (cluster.state_of(3), cluster.wipes) == (WELL, 1)


@pytest.mark.parametrize("options", ["", "-o json", "--quiet"])
def test_a_repeated_command_warns_of_the_remaining_steps_before_the_question(cluster, killer, screen, options):
    assert killer.kills(REJOIN, "before node/wipe")
    cluster.lose(2)
    killer.again()
    _, shown = screen(f"rejoin-node 3 {options}")
    before, question, _ = shown.partition("Type the name of the cluster")
    assert "Plan: resume rejoin-node" in before
    assert (before.count("warning: no-other-recovering"), bool(question), the_run().outcome) == (1, True, "unfinished")


@pytest.mark.parametrize("verb", ["resume", "abort"])
@pytest.mark.parametrize(("options", "is_shown"), [("", True), ("-o json", False), ("--quiet", False)])
def test_a_plan_without_a_question_can_be_silenced(cluster, killer, screen, verb, options, is_shown):
    assert killer.kills(REJOIN, "before node/wipe")
    killer.again()
    code, shown = screen(f"runs {verb} {the_run().run_id} {options}")
    assert (code, "Plan:" in shown) == (0, is_shown)


@pytest.mark.parametrize(("options", "is_shown"), [("", True), ("-o json", False), ("--quiet", False)])
def test_a_refused_plan_can_be_silenced(cluster, screen, options, is_shown):
    dies(cluster, 2)
    code, shown = screen(f"rejoin-node 3 {options}")
    assert (code, "Plan:" in shown) == (5, is_shown)


@pytest.mark.parametrize(
    ("verb", "first_step", "question"),
    [("resume", "move the data of node 3 aside", "Continue"), ("abort", "roll back: Move the data", "Roll back")],
)
def test_an_imported_run_asks_about_its_remaining_steps(cluster, killer, screen, tmp_path, verb, first_step, question):
    assert killer.kills(REJOIN, "before node/wipe")
    killer.again()
    run, sent = the_run(), len(cluster.mutations)
    copy = run.path.rename(tmp_path / "copy.jsonl")
    _, shown = screen(f"runs {verb} {copy} --quiet")
    assert shown.index(f"1. {first_step}") < shown.index(f"{question} {run.run_id}")
    assert len(cluster.mutations) == sent


def test_an_undo_does_not_stop_a_node_that_was_never_wiped(cluster, killer):
    assert killer.kills(REJOIN, "before node/wipe")
    cluster._start_raft(3, {})
    dies(cluster, 2)
    killer.go_on("abort")
    assert cluster.paths.count("/v1/node/stop-raft") == 1


def test_an_undo_does_not_stop_a_recovering_node_that_the_quorum_needs(cluster, killer):
    cluster.restores_for[3] = 1000
    assert killer.kills(REJOIN, "after node/start-raft")
    dies(cluster, 2)
    assert "quorum-stays" in killer.go_on("abort", code=9).error["message"]
    returns(cluster, 2)
    cluster.restores_for[3] = 0
    killer.go_on("resume")


def test_a_stopped_node_is_started_instead_of_wiped_after_another_voter_was_lost(cluster, killer, commands):
    assert killer.kills(REJOIN, "before wipe")
    dies(cluster, 3)
    cluster.lose(2)
    killer.go_on("resume", code=8)
    assert (cluster.wipes, cluster.all_run()) == (0, True)


def test_a_node_that_was_started_before_its_wipe_is_wiped_after_all(cluster, killer, commands):
    assert killer.kills(REJOIN, "before wipe")
    cluster.command("start", 3, {})
    assert killer.go_on("resume").data["retired_to"].endswith(next(iter(cluster.retired[3])))


def test_a_node_that_was_started_after_its_wipe_names_its_old_data(cluster, killer, commands):
    assert killer.kills(REJOIN, "after wipe")
    cluster.command("start", 3, {})
    assert [killer.go_on("resume").data["retired_to"]] == [*cluster.retired[3]]


@pytest.mark.parametrize("output", ["", "data/retired-20260101T000001Z"])
def test_a_wipe_command_that_does_nothing_is_no_rejoin(cluster, raftctl, commands, output):
    raftctl(REJOIN)
    commands["wipe"] = lambda: output
    assert "no sign" in raftctl(f"{REJOIN} -o json", code=8).error["message"]
    assert (cluster.state_of(3), cluster.wipes) == (WELL, 1)


def test_a_machine_that_cannot_be_reached_refuses_the_run_before_any_change(cluster, raftctl, commands):
    def fails():
        raise CommandError("no route to host")

    commands["check"] = fails
    assert raftctl(f"{REJOIN} -o json", code=5).error["rule_ids"] == ["tools-work"]
    assert cluster.mutations == []


def test_a_node_that_a_refused_blank_rejoin_has_started_is_stopped_again(cluster, raftctl, commands):
    cluster.command("stop", 3, {})
    assert "nothing was changed" not in raftctl(f"{REJOIN} --blank -o json", code=8).error["message"]
    assert 3 in cluster.down


def test_an_undo_does_not_start_an_engine_that_did_not_run(cluster, killer):
    cluster._stop_raft(3, {})
    assert killer.kills(REJOIN, "before node/wipe")
    killer.go_on("abort")
    assert cluster.nodes[3]["state"] == "shutdown"


def test_a_request_to_a_person_is_withdrawn_when_another_voter_dies(cluster, raftctl, clock, monkeypatch):
    said = []

    def say(_output, text):
        said.append(str(text))
        dies(cluster, 2)

    monkeypatch.setattr(Output, "say", say)
    raftctl(f"{REJOIN} --driver manual", code=8)
    assert [text.split(" the ")[0] for text in said] == ["please stop", "do not carry out"]


@pytest.mark.parametrize(
    ("line", "point", "node", "request_path"),
    [
        ("rolling-restart", "before node/stop-raft", 3, "/v1/node/stop-raft"),
        ("drain 2", "before runtime-config", 3, "/v1/runtime-config"),
        (f"replace-node 3 --with {NEW}", "before membership/voters", 4, "/v1/membership/voters"),
    ],
)
def test_other_runbooks_wait_for_a_quorum_too(raftctl, killer, line, point, node, request_path):
    with OperationsCluster().serving() as cluster:
        assert killer.kills(f"{line} {YES}", point)
        for one in {node, 2} if node == 4 else {node}:
            dies(cluster, one)
        assert killer.go_on("resume", code=5).error["rule_ids"] == ["quorum-stays"]
        assert request_path not in cluster.paths


def test_a_run_past_its_point_of_no_return_begins_no_rollback_while_its_node_is_down(cluster, killer):
    assert killer.kills(REJOIN, "before barrier#3")
    dies(cluster, 3)
    killer.go_on("resume", code=9)
    assert not the_run().progress.undoing
    returns(cluster, 3)
    killer.go_on("resume")
    assert (cluster.state_of(3), cluster.wipes) == (WELL, 1)


@pytest.fixture
def patient(cluster, clock):
    """The runner waits for the cluster to settle, as it does outside the tests."""
    with mock.patch.object(runner, "Settling", Settling):
        yield


@pytest.mark.parametrize(("election_ms", "code"), [(600, 5), (6000, 0)])
def test_a_plan_waits_for_a_stalled_voter_as_long_as_a_few_elections_take(
    cluster, raftctl, clock, patient, election_ms, code
):
    for node in cluster.nodes.values():
        node["election_timeout_max_ms"] = election_ms
    moves, well_at = cluster._time_goes_by, clock.now + 15.0

    def stalls():
        moves()
        cluster.target(2).update(last_ack_ms_ago=9000 if clock.now < well_at else 1)

    cluster._time_goes_by = stalls
    raftctl(REJOIN, code=code)


def test_an_election_between_the_plan_and_the_lock_is_waited_out(cluster, raftctl, patient):
    cluster.answers("/v1/kv/raftctl/lock", *[problem(503, "no_quorum")] * 4, method="PUT")
    raftctl(REJOIN)


def test_a_transfer_waits_for_a_target_that_has_just_started(cluster, raftctl, clock):
    well_at = clock.now + 5.0
    target = cluster.target(2)
    cluster.hooks.append(lambda _request: target.update(state="probe" if clock.now < well_at else "replicate"))
    raftctl("transfer-leader --to 2 --yes --dry-run", code=5)
    raftctl("transfer-leader --to 2 --yes")
    assert cluster.leader == 2
