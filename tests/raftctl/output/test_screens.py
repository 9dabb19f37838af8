"""What an operator sees in a terminal of 80 x 24: plans, questions, refusals and progress."""

from __future__ import annotations

import random
import re
from types import SimpleNamespace

import httpx
import pytest
from rich.progress import Progress

from raft_engine.common.texts import progress
from raftctl.errors import ExitCode
from raftctl.output.folding import Verbatim, folded
from tests.raftctl.backups import KEYS, backup_of, member
from tests.raftctl.fake_cluster import REFUSED, log_id
from tests.raftctl.maintenance_cluster import NEW, OperationsCluster
from tests.screens import NOTATION, assert_fits

CLUSTER = OperationsCluster
CHANGES = [
    "elect 2 --force",
    "elect 2 --no-pre-vote",
    "purge-log --upto snapshot --all",
    "transfer-leader 2",
    "allow-next-revert 3",
    f"member add {NEW}",
    "member demote 3",
    "member remove 1",
    "rejoin-node 1",
    "rejoin-node 3",
    f"replace-node 1 --with {NEW}",
    "rolling-restart",
    "drain 1",
]


@pytest.fixture
def cluster(cluster, clock):
    for status in cluster.nodes.values():
        status["snapshot"] = log_id(60)
    return cluster


@pytest.mark.parametrize("line", CHANGES)
def test_a_question_fits_with_its_plan(cluster, screen, line):
    code, shown = screen(line)
    assert code == ExitCode.DECLINED, shown
    assert_fits(shown.rpartition("error:")[0])
    assert "Plan: " in shown
    assert re.search(r"^\d+ (of \d+ )?rules? passed\.$", shown, re.MULTILINE)


@pytest.mark.slow
@pytest.mark.parametrize("down", [(2,), (2, 3), (1, 2)])
@pytest.mark.parametrize("line", [*CHANGES, "rejoin-node 3 --blank"])
def test_a_refusal_fits(cluster, screen, line, down):
    cluster.down.update(dict.fromkeys(down, REFUSED))
    assert_fits(screen(line)[1])


def test_the_wide_status_keeps_the_versions(cluster, screen):
    cluster.nodes[3]["version"] = "0.9.1"
    shown = screen("status -o wide")[1]
    assert_fits(shown)
    assert re.search(r"(?m)^ +3 .* 0\.9\.1 ", shown)


def test_only_the_rules_that_fail_are_shown(cluster, screen):
    cluster.nodes[3]["free_bytes"] = 1000
    shown = screen("rejoin-node 3")[1]
    assert "10 of 11 rules passed.\n  fail  space: " in shown
    assert "no-lock" not in shown


@pytest.mark.parametrize("option", ["--dry-run", "-v"])
@pytest.mark.parametrize("line", ["rejoin-node 3", "member demote 3"])
def test_the_table_of_rules_is_shown_on_request(cluster, screen, line, option):
    shown = screen(f"{line} {option}")[1]
    assert re.search(r"^config-settled +ok ", shown, re.MULTILINE)
    assert not NOTATION.search(shown)


@pytest.mark.slow
@pytest.mark.parametrize("state", ["probe", "snapshot", "unreachable", "reverted"])
@pytest.mark.parametrize("line", ["status", "health", "doctor", "top --count 1", "transfer-leader 3", "rolling-restart"])
def test_no_screen_has_private_notation(cluster, raftctl, line, state):
    cluster.target(3)["state"] = state
    alarm = {"code": "recovering", "detail": "until the log holds entry 238: wiped", "hint": ""}
    cluster.nodes[3].update(recovering={"until": log_id(238), "reason": "wiped"}, alarms=[alarm])
    result = raftctl(line, code=None)
    assert not NOTATION.search(result.out + result.err)


@pytest.mark.parametrize(
    "whole",
    [
        "'a swap, of the disk'",
        "--name cp4 --initial-cluster-state existing",
        "/var/lib/raft/" + "long-" * 20 + "name",
    ],
)
def test_folding_breaks_no_options_and_no_path(whole):
    rng = random.Random(1)
    for _ in range(40):
        width, before = rng.randint(20, 100), "the node's word " * rng.randint(0, 6)
        text = f"{before}{whole}{rng.choice([';', ',', ' and', ' to'])} {'more words ' * 9}end"
        lines = folded(text, width).splitlines()
        assert " ".join(lines).split() == text.split()
        assert any(whole in line for line in lines)
        assert all(len(line) <= width or line.rstrip(";,") == whole for line in lines)


def test_a_long_path_in_the_home_directory_is_shortened(monkeypatch):
    monkeypatch.setenv("HOME", "/srv/alice")
    assert folded("receipt: /srv/alice/runs/a.json", 20) == "receipt:\n  ~/runs/a.json"


def test_a_table_whose_words_do_not_fit_becomes_paragraphs(cluster, screen):
    shown = screen("member list -o wide")[1]
    assert max(map(len, shown.splitlines())) <= 80
    assert "\nMANAGEMENT   http://127.0.0.1:9102\n" in shown


def test_a_line_for_a_file_is_not_folded():
    assert folded(Verbatim("a b " * 30), 20) == "a b " * 30


def test_a_bar_that_is_interrupted_as_it_appears_is_erased(monkeypatch, capsys):
    start = Progress.start

    def interrupted(bar):
        start(bar)
        raise KeyboardInterrupt

    monkeypatch.setattr(Progress, "start", interrupted)
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    monkeypatch.setenv("TERM", "xterm")
    with pytest.raises(KeyboardInterrupt), progress.ProgressBar(quiet=False, color=False):
        pass
    assert capsys.readouterr().err.endswith("\x1b[2K")


def test_progress_goes_from_0_to_100_once(monkeypatch, capsys):
    now = SimpleNamespace(seconds=0.0)
    monkeypatch.setattr(progress, "time", SimpleNamespace(monotonic=lambda: now.seconds))
    phases = [("bytes sent", 0.45), ("bytes installed", 0.9), ("bytes sent", 0.45), ("entries applied", 1.0)]
    with progress.ProgressBar(quiet=False, color=False) as bar:
        for unit, until in phases:
            for done in (0, 1024, 2048):
                now.seconds += 2.0
                bar.update(done, 2048, unit, until=until)
        bar.finish()
    shown = capsys.readouterr().err
    percents = [int(number) for number in re.findall(r"(\d+) %", shown)]
    assert percents == sorted(percents)
    assert (percents[0], percents.count(100)) == (0, 1)
    assert "22 %, 1.0 KiB of 2.0 KiB sent, 2.0 s left" in shown
    assert "67 %, 1.0 KiB of 2.0 KiB installed, 2.0 s left" in shown
    assert "0.0 s left" not in shown


@pytest.mark.slow
def test_adding_a_member_shows_its_catch_up(cluster, raftctl):
    def accepted(_request):
        row = {"state": "snapshot", "snapshot_sent_bytes": 1024, "snapshot_size_bytes": 2048}
        cluster.nodes[1]["replication"]["4"] = row
        return httpx.Response(202, json={"action": "add_learner", "node": 1})

    cluster.answers("/v1/membership/learners", accepted)
    assert "22 %, 1.0 KiB of 2.0 KiB sent" in raftctl(f"member add {NEW} --yes --timeout 2s", code=7).err


def test_a_restore_fits_with_its_question(cluster, screen, tmp_path):
    for status in cluster.nodes.values():
        status |= {"cluster_id": "", "bootstrap_state": "blank", "state": "follower", "leader": None, "membership": {}}
    (tmp_path / "x.raftbackup").write_bytes(backup_of(KEYS))
    code, shown = screen(f"backup restore {tmp_path}/x.raftbackup {' '.join(map(member, (1, 2, 3)))}")
    assert code == ExitCode.DECLINED, shown
    assert_fits(shown.rpartition("error:")[0])


def test_purge_log_up_to_the_snapshot_of_each_node(cluster, raftctl):
    cluster.nodes[2]["snapshot"] = log_id(70)
    raftctl("purge-log --upto snapshot --all --yes")
    assert [body["upto"] for *_, body in cluster.mutations] == [60, 70, 60]


def test_purging_what_is_purged_asks_nothing(cluster, raftctl):
    cluster.nodes[1]["purged"] = log_id(19)
    raftctl("purge-log --upto 1")
    raftctl("purge-log --upto 10 --all", code=2)


def test_purging_all_without_snapshots_advises_snapshots_of_all(cluster, raftctl):
    cluster.nodes[1]["snapshot"] = None
    assert (
        "raftctl purge-log --upto snapshot --all --yes --snapshot"
        in raftctl("purge-log --upto snapshot --all --no-snapshot --yes", code=5).err
    )


def test_a_node_that_is_down_has_no_lag_and_a_blank_one_is_no_learner(cluster, raftctl):
    cluster.down[2] = REFUSED
    cluster.nodes[3].update(state="learner", bootstrap_state="blank")
    rows = [line.split() for line in raftctl("status").out.splitlines() if line.startswith("   ")]
    assert (rows[1][9], rows[2][1:3]) == ("-", ["voter", "blank"])


def test_quiet_health_prints_one_line(cluster, raftctl):
    assert len(raftctl("health --wait -q").out.splitlines()) == 1
