"""`runs`: listing, showing, exporting, and the hints on what to do next."""

from __future__ import annotations

import errno
import hashlib
import json
import os
import socket
import stat

import msgspec
import pytest

from raft_engine.common.run_record import Holder
from raftctl.runbook import journal
from raftctl.runbook.journal import Journal, import_journal, read_runs
from tests.messages import advised, mentions
from tests.raftctl.fake_cluster import problem
from tests.raftctl.rejoin_cluster import WELL, RejoinCluster
from tests.raftctl.saved_files import as_saved

pytestmark = pytest.mark.slow

CLUSTER = RejoinCluster
LINE = "rejoin-node 3 --yes --confirm demo"


@pytest.fixture
def stuck(cluster, raftctl) -> str:
    """A run that needs attention: neither forward nor back could be gone."""
    broken = problem(500, "start_failed", "no such directory")
    cluster.answers("/v1/node/start-raft", broken, broken)
    raftctl(LINE, code=9)
    (run,) = read_runs()
    return run.run_id


def test_runs_are_listed_with_what_became_of_them(raftctl, stuck):
    assert stuck in raftctl("runs list").out
    (item,) = raftctl("runs list -o json").data["items"]
    assert (stuck, "rejoin-node", 3, "needs_attention", True, True) == tuple(
        item[name] for name in ("run", "command", "node", "outcome", "resumable", "intact")
    )
    assert [stuck] == raftctl("runs list -o name").out.split()


@pytest.mark.parametrize("verb", ["resume", "abort"])
@pytest.mark.parametrize("why", ["is no longer a member", "has a different data directory now"])
def test_run_whose_node_is_gone_ends_and_leaves_it_alone(raftctl, cluster, stuck, verb, why):
    if "member" in why:
        cluster.voters = [1, 2]
        cluster.lead(1)
    else:
        cluster.lose(3)
    cluster.requests.clear()
    got = raftctl(f"runs {verb} {stuck} -o json", code=8 if verb == "resume" else 0)
    assert f"node 3 {why}" in got.out + got.err
    assert {*cluster.levers()} <= {"/v1/trigger/allow-next-revert"}
    assert not any(target["revert_armed"] for target in cluster.nodes[1]["replication"].values())
    assert [run.outcome for run in read_runs()] == ["undone"]


def test_stopped_run_does_not_hide_a_broken_link_of_its_node(raftctl, cluster, stuck):
    cluster.nodes[3]["state"] = "follower"
    cluster.target(3)["state"] = "unreachable"
    assert "links" in [one["rule"] for one in raftctl("doctor -o json", code=10).data["findings"]]


def test_stopped_run_does_not_hide_a_lost_disk_of_its_node(raftctl, cluster, stuck):
    cluster.lose(3)
    cluster.target(3)["revert_armed"] = False
    assert "life" in [one["rule"] for one in raftctl("doctor -o json", code=10).data["findings"]]


def test_without_runs_only_a_note_is_printed(raftctl):
    result = raftctl("runs list")
    assert ("", "no runs yet\n") == (result.out, result.err)


def test_of_two_runs_of_one_second_the_later_one_is_listed_first_and_old_names_are_read(raftctl, monkeypatch):
    def ran(run_id, at, *, has_begun=True):
        monkeypatch.setattr(journal, "now_text", lambda: at)
        file = Journal.begin("drain-1")
        if has_begun:
            file.write("run_begun", command="drain", cluster="demo", node=1)
        file.close()
        file.path.rename(file.path.with_stem(run_id))

    ran("20261126T115027Z-rejoin-node-3-ffff", "2026-11-26T11:50:27.100Z")
    ran("20261126T115027Z-drain-3-0000", "2026-11-26T11:50:27.900Z")
    ran("20261126T115028Z-empty-1-0000", "", has_begun=False)
    ran("20261126T115026Z-snapshot-1-0000", "2026-11-26T11:50:26.000Z")
    words = [name.split("-")[1] for name in raftctl("runs list -o name").out.split()]
    assert ["empty", "drain", "rejoin", "snapshot"] == words


@pytest.mark.parametrize("line", ["rejoin-node 2 --yes --confirm demo", "drain 2 --yes", "rolling-restart --yes"])
def test_a_refusal_names_the_run_that_did_not_end(cluster, raftctl, stuck, line):
    hint = raftctl(f"{line} -o json", code=5).error["hint"]
    assert hint.startswith(f"run {stuck} is unfinished: raftctl runs resume {stuck}")


def test_a_refusal_does_not_name_a_run_of_another_cluster(cluster, raftctl):
    file = Journal.begin("drain-3")
    file.write("run_begun", command="drain", cluster="another", node=3)
    file.close()
    cluster.nodes[2]["leader"] = None
    assert file.run_id not in str(raftctl(f"{LINE} -o json", code=5).error["hint"])


def test_a_run_that_a_process_works_on_is_not_reported_as_ended(cluster, raftctl, stuck):
    file, _run = Journal.reopen(stuck)
    assert stuck not in str(raftctl(f"{LINE} -o json", code=5).error["hint"])
    file.close()


@pytest.mark.parametrize("host", [socket.gethostname(), "another"])
def test_the_holder_of_the_lock_is_named_with_the_run_to_resume(cluster, raftctl, host):
    holder = Holder(
        run="one", command="drain", operator="o", host=host, pid=1, since="s", expires_at="2999-01-01T00:00:00Z", token="t"
    )
    cluster.keys[b"raftctl/lock"] = (msgspec.json.encode(holder), 7)
    error = raftctl(f"{LINE} -o json", code=6).error
    assert ["no-lock"] == error["rule_ids"]
    assert mentions(error["hint"], "machine", "raftctl runs resume one", "raftctl runs abort one")


def test_a_run_is_shown_with_what_can_be_done_next(raftctl, stuck):
    shown = raftctl("runs show", stuck)
    assert f"raftctl runs resume {stuck}" in shown.out
    assert "runs abort" not in shown.out  # the rollback has begun
    assert "intact" in shown.out
    assert "undo_failed" in [record["event"] for record in raftctl(f"runs show {stuck} -o json").data["records"]]


def test_a_receipt_is_held_against_its_journal(cluster, raftctl):
    raftctl(LINE)
    (run,) = read_runs()
    shown = raftctl(f"runs show {run.run_id} -o json").data
    assert (shown["receipt"]["matches"], shown["next"]) == (True, [])
    lines = run.path.read_text().splitlines(keepends=True)
    run.path.write_text("".join(lines[:-1]))  # a whole line less is a chain without a fault
    shown = raftctl(f"runs show {run.run_id}")
    assert "not match" in shown.err
    asked = len(cluster.mutations)
    assert "journal_damaged" == raftctl(f"runs resume {run.run_id} -o json", code=9).error["code"]
    assert asked == len(cluster.mutations)
    run.path.write_text("".join(lines))
    path = run.path.with_suffix(".receipt.json")
    path.write_text("nothing")
    assert not raftctl(f"runs show {run.run_id} -o json").data["receipt"]["matches"]


def test_a_receipt_that_cannot_be_kept_makes_a_run_no_less_done(cluster, raftctl, monkeypatch):
    def full(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as disk:
        disk.setattr("raftctl.runbook.receipt.replace_file", full)
        ended = raftctl(LINE)
    (run,) = read_runs()
    assert mentions(ended.err, "is done", "receipt")
    assert mentions(" ".join(ended.err.split()), "No space left on device", f"raftctl runs resume {run.run_id}")
    raftctl(f"runs resume {run.run_id}")
    assert raftctl(f"runs show {run.run_id} -o json").data["receipt"]["matches"]


@pytest.mark.parametrize("verb", ["resume", "abort"])
def test_a_dry_run_of_going_on_changes_nothing(cluster, raftctl, stuck, verb):
    asked = len(cluster.mutations)
    plan = raftctl(f"runs {verb} {stuck} --dry-run -o json").data
    assert "wipe" in plan["steps_done"]
    assert asked == len(cluster.mutations)


@pytest.mark.parametrize("verb", ["resume", "abort"])
def test_a_dry_run_of_going_on_with_a_copy_does_not_take_it_in(cluster, raftctl, stuck, tmp_path, monkeypatch, verb):
    target = tmp_path / "copy.jsonl"
    raftctl(f"runs export {stuck}", "--to", str(target))
    monkeypatch.setenv("RAFTCTL_STATE", str(tmp_path / "elsewhere"))
    plan = raftctl(f"runs {verb} --dry-run -o json", str(target)).data
    assert (stuck, f"raftctl runs resume {stuck}" in plan["next"]) == (plan["run"], True)
    assert [] == list(read_runs())


def test_a_dry_run_of_an_export_writes_nothing_and_says_what_it_would_write(raftctl, stuck, tmp_path):
    (run,) = read_runs()
    size, target = run.path.stat().st_size, tmp_path / "copy.jsonl"
    assert (
        f"would write {len(run.records)} records, {size} bytes, to {target}"
        in raftctl(f"runs export {stuck} --dry-run", "--to", str(target)).out
    )
    plan = raftctl(f"runs export {stuck} --dry-run -o json", "--to", str(target)).data
    assert (str(target), size) == (plan["file"], plan["bytes"])
    assert f"{size} bytes, to standard output" in raftctl(f"runs export {stuck} --dry-run").out
    assert not target.exists()
    target.write_text("mine")
    raftctl(f"runs export {stuck} --dry-run", "--to", str(target), code=3)


def test_a_minus_is_standard_output_and_no_file(raftctl, stuck, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    assert raftctl(f"runs export {stuck}").out == raftctl(f"runs export {stuck} --to -").out
    assert not (tmp_path / "-").exists()


@pytest.mark.parametrize("way", ["crlf", "mark"])
def test_a_journal_is_read_however_it_was_copied(raftctl, stuck, monkeypatch, tmp_path, way):
    (tmp_path / "run.jsonl").write_bytes(as_saved(raftctl(f"runs export {stuck}").out)[way])
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("RAFTCTL_STATE", str(tmp_path / "elsewhere"))
    assert f"{stuck}: needs_attention" in raftctl("runs resume ~/run.jsonl --dry-run").out
    assert stuck == import_journal(tmp_path / "run.jsonl")
    assert [stuck] == [run.run_id for run in read_runs() if run.broken_at is None]


def test_wide_output_exports_the_journal_too(raftctl, stuck):
    (run,) = read_runs()
    assert run.path.read_text() == raftctl(f"runs export {stuck} -o wide").out


def test_a_journal_is_exported_as_it_is(raftctl, stuck, tmp_path):
    (run,) = read_runs()
    target = tmp_path / "copy.jsonl"
    result = raftctl(f"runs export {stuck} -o json", "--to", str(target)).data
    assert run.path.read_bytes() == target.read_bytes()
    assert hashlib.sha256(target.read_bytes()).hexdigest() == result["sha256"]
    assert run.head == result["head_sha256"]
    assert raftctl(f"runs export {stuck}").out == target.read_text()
    raftctl(f"runs export {stuck}", "--to", str(target), code=3)


def test_an_exported_journal_is_gone_on_with_on_another_machine(cluster, raftctl, stuck, tmp_path, monkeypatch):
    target = tmp_path / "copy.jsonl"
    raftctl(f"runs export {stuck}", "--to", str(target))
    monkeypatch.setenv("RAFTCTL_STATE", str(tmp_path / "elsewhere"))
    assert "confirmation_needed" == raftctl("runs resume -o json", str(target), code=2).error["code"]
    assert [] == list(read_runs())
    raftctl("runs resume --yes", str(target), code=8)
    (run,) = read_runs()
    assert (stuck, "undone") == (run.run_id, run.outcome)
    assert WELL == cluster.state_of(3)


@pytest.mark.parametrize("line", [LINE, f"{LINE} --dry-run", "drain 3 --yes --confirm demo"])
def test_a_run_in_another_cluster_than_the_one_named_is_refused_before_anything_is_measured(cluster, raftctl, line):
    refused = raftctl(line.replace("demo", "demmo"), code=5)
    assert mentions(refused.err, "--confirm", "'demmo'", "'demo'")
    assert "Plan:" not in refused.out + refused.err
    assert {("GET", "/v1/status")} == {(method, path) for method, _, path, _ in cluster.requests}
    assert [] == list(read_runs())


def test_a_run_is_not_gone_on_with_in_another_cluster_than_the_one_named(cluster, raftctl, stuck):
    asked = len(cluster.mutations)
    assert "'demmo'" in raftctl(f"runs resume {stuck} --confirm demmo", code=5).err
    assert asked == len(cluster.mutations)


def test_a_line_of_a_journal_that_was_changed_is_noticed_and_named(cluster, raftctl, stuck):
    (run,) = read_runs()
    lines = run.path.read_text().splitlines()
    record = json.loads(lines[2])
    record["step"] = "nothing"
    lines[2] = json.dumps(record)
    run.path.write_text("\n".join(lines) + "\n")
    (again,) = read_runs()
    assert 3 == again.broken_at
    assert "CHANGED" in raftctl("runs list").out
    assert "CHANGED" in raftctl(f"runs show {stuck}").out
    asked = len(cluster.mutations)
    for verb in ("resume", "abort", "export"):
        error = raftctl(f"runs {verb} {stuck} -o json", code=9).error
        assert ("journal_damaged", True) == (error["code"], "line 3 of" in error["message"])
    assert asked == len(cluster.mutations)


def test_a_torn_last_line_is_reported_and_does_no_harm(raftctl, stuck):
    (run,) = read_runs()
    with run.path.open("ab") as file:
        file.write(b'{"seq":99,"at":"20')
    assert "is incomplete" in raftctl(f"runs show {stuck}").err
    raftctl(f"runs resume {stuck}", code=8)
    (again,) = read_runs()
    assert (None, 0, "undone") == (again.broken_at, again.torn_bytes, again.outcome)


@pytest.mark.parametrize("verb", ["show", "resume", "abort", "export"])
def test_an_unknown_run_is_13(cluster, raftctl, verb):
    raftctl(f"runs {verb} never-was", code=13)
    raftctl(f"runs {verb} ./never-was.jsonl", code=13)


def test_a_damaged_copy_is_to_be_copied_again_and_no_run_is_named_that_is_not_here(raftctl, stuck, tmp_path, monkeypatch):
    target = tmp_path / "copy.jsonl"
    raftctl(f"runs export {stuck}", "--to", str(target))
    target.write_text(target.read_text().replace('"rejoin-node"', '"drain"', 1))
    monkeypatch.setenv("RAFTCTL_STATE", str(tmp_path / "elsewhere"))
    error = raftctl("runs resume -o json", str(target), code=9).error
    assert "journal_damaged" == error["code"]
    assert advised(error) == ["raftctl runs export RUN"]


def test_the_commands_in_a_journal_from_elsewhere_are_shown_before_it_is_taken_in(cluster, raftctl, tmp_path, monkeypatch):
    book = tmp_path / "book.toml"
    book.write_text('name = "book"\n[[steps]]\ndo = "command"\nrun = "false {cluster}"\nundo = "true back"\n')
    raftctl("runbook run --yes", str(book), code=8)
    (run,) = read_runs()
    copy = tmp_path / "copy.jsonl"
    copy.write_bytes(run.path.read_bytes().partition(b"\n")[0] + b"\n")  # as if it had been interrupted
    monkeypatch.setenv("RAFTCTL_STATE", str(tmp_path / "elsewhere"))
    refused = raftctl("runs resume", str(copy), code=2)
    assert "another machine" in refused.err
    assert "runs: false demo" in refused.err
    assert "runs: true back" in refused.err
    assert "runs: true back" in raftctl("runs resume --dry-run", str(copy)).out
    assert [] == list(read_runs())


def test_what_a_run_leaves_is_for_its_owner_alone(cluster, raftctl, tmp_path):
    previous = os.umask(0)
    try:
        raftctl(LINE)
        (run,) = read_runs()
        raftctl(f"runs export {run.run_id}", "--to", str(tmp_path / "copy.jsonl"))
    finally:
        os.umask(previous)
    left = [run.path, run.path.with_suffix(".receipt.json"), tmp_path / "copy.jsonl"]
    assert [0o600] * 3 == [stat.S_IMODE(path.stat().st_mode) for path in left]
