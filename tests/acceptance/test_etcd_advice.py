"""From a full database, corruption, a dead member and each combination, doctor leads to an etcd that takes writes."""

from __future__ import annotations

import json
from pathlib import Path
from typing import NamedTuple

import pytest

from raftctl.checks.advice import NOT_YET
from tests.acceptance.cluster import DEADLINE_S, wait_until
from tests.acceptance.etcd_cluster import YES, EtcdCluster, needs_etcd, needs_etcdctl

pytestmark = [needs_etcd, needs_etcdctl, pytest.mark.full]
OPTIONS = (f"--quota-backend-bytes={2 << 20}", "--election-timeout=3000")
INTACT, BROKEN = b"intact-value", b"broken-value"
ROUNDS_MAX = 8


class Trouble(NamedTuple):
    """`blamed` is the member that the alarm `corrupt` names. Unless the dead member `returns`, its machine is gone."""

    is_full: bool = False
    damaged: int | None = None
    blamed: int | None = None
    dead: int | None = None
    returns: bool = False
    count: int = 3


TROUBLES = {
    "full": Trouble(is_full=True),
    "corrupt": Trouble(damaged=2, blamed=2),
    "dead": Trouble(dead=3),
    "full-corrupt": Trouble(is_full=True, damaged=2, blamed=2),
    "full-dead": Trouble(is_full=True, dead=3),
    "corrupt-dead": Trouble(damaged=2, blamed=2, dead=3, count=5),
    "full-corrupt-dead": Trouble(is_full=True, damaged=2, blamed=2, dead=3, count=5),
    "full-corrupt-dead-is-the-corrupt": Trouble(is_full=True, damaged=3, blamed=3, dead=3),
    "full-corrupt-dead-breaks-the-tie": Trouble(is_full=True, damaged=2, blamed=2, dead=3, returns=True),
    "full-false-alarm": Trouble(is_full=True, blamed=2),
}


def form(cluster: EtcdCluster) -> None:
    cluster.form()
    cluster.add_driver()
    script = cluster.folder / "member.sh"
    script.write_text(script.read_text("utf-8").replace("--name", f"{' '.join(OPTIONS)} --name"), "utf-8")
    assert cluster.etcdctl("put", "kept", INTACT.decode()).returncode == 0
    cluster.wait_until_settled(len(cluster.clients))


def damage(cluster: EtcdCluster, node: int) -> None:
    """Change a value in the file of a member, without an alarm."""
    assert cluster.ask(node, "Maintenance/Hash", wait_s=DEADLINE_S)  # it writes what the member has applied to the file
    database = cluster.folder / f"m{node}" / "member" / "snap" / "db"
    cluster.restart(node, lambda: database.write_bytes(database.read_bytes().replace(INTACT, BROKEN)))
    cluster.wait_until_settled(len(cluster.clients))


def let_lead(cluster: EtcdCluster, node: int) -> None:
    def leads() -> bool:
        answers = cluster.answers(DEADLINE_S)
        wanted = answers[node].header.member
        for number, status in answers.items():
            if status.leader == status.header.member != wanted:
                cluster.ask(number, "Maintenance/MoveLeader", {1: wanted})
        return {status.leader for status in answers.values()} == {wanted}

    wait_until(leads, f"m{node} leads")
    cluster.wait_until_settled(len(cluster.clients))


def problems(cluster: EtcdCluster) -> list[dict]:
    cluster.wait_until_settled(2)
    found = json.loads(cluster.raftctl("-o", "json", "doctor").stdout)["data"]["findings"]
    return [one for one in found if one["rule"] in {"diverged", "alarms", "space", "answers"} and one["severity"] != "info"]


def follow(cluster: EtcdCluster, trouble: Trouble, finding: dict) -> bool:
    """Do what a finding advises, as far as its conditions apply. Return whether there was anything to do."""
    commands = [words[1:] for words in finding["fix_commands"]]
    if finding["rule"] == "answers" and trouble.returns:
        cluster.restart(finding["node"])
        cluster.wait_until_settled(trouble.count)
        return True
    if finding["rule"] == "answers":
        commands = commands[-1:]  # the advice for a machine that is gone
    elif NOT_YET in finding["fix"] or any("FILE" in words for words in commands):
        return False
    for words in commands:
        result = wait_until(lambda words=words: run_once_settled(cluster, words), "etcd counts its members as active")
        is_still_full = words == ["alarm", "clear"] and not finding["evidence"].startswith("nospace")
        assert result.stderr.count("warning: all-answer") <= 1, result
        assert result.returncode == 0 or (is_still_full and "space exceeded" in result.stderr), result
    return bool(commands)


def run_once_settled(cluster: EtcdCluster, words: list[str]):
    """etcd changes no members for five seconds after one has returned."""
    result = cluster.raftctl(*words, *YES)
    return None if words[0] == "member" and "unhealthy cluster" in result.stderr else result


@pytest.mark.parametrize("name", TROUBLES)
def test_the_advice_leads_to_a_cluster_that_takes_writes(tmp_path: Path, name: str):
    trouble = TROUBLES[name]
    with EtcdCluster(tmp_path, trouble.count, OPTIONS) as cluster:
        form(cluster)
        if trouble.damaged:
            damage(cluster, trouble.damaged)
        if trouble.is_full:
            cluster.fill_up()
            for node in cluster.clients:  # the figures of a member count only what it has written to its file
                assert cluster.ask(node, "Maintenance/Hash", wait_s=DEADLINE_S)
        if trouble.blamed:
            cluster.raise_alarm(cluster.ids()[trouble.blamed])
        if trouble.dead:
            cluster.stop(trouble.dead)
        for _ in range(ROUNDS_MAX):
            if not (found := problems(cluster)):
                break
            assert any(follow(cluster, trouble, one) for one in found), found
        assert found == []
        assert cluster.fill(1, 120_000)
        assert cluster.data("verify", "digest")["equal"] is True
        assert INTACT.decode() in cluster.etcdctl("get", "kept").stdout


def test_the_members_that_agree_are_not_removed_in_favour_of_one_that_differs(tmp_path: Path):
    with EtcdCluster(tmp_path, options=OPTIONS) as cluster:
        form(cluster)
        cluster.raise_alarm(cluster.ids()[3])
        assert "intact-copy" not in cluster.raftctl("member", "remove", "1", "2", "--dry-run").stderr
        damage(cluster, 3)
        before = cluster.ids()
        result = cluster.raftctl("member", "remove", "1", "2", *YES)
        assert (result.returncode, "intact-copy" in result.stderr, cluster.ids()) == (5, True, before), result


def test_a_resumed_rebuild_compares_its_source_again(tmp_path: Path):
    with EtcdCluster(tmp_path, options=OPTIONS) as cluster:
        form(cluster)
        script, before = tmp_path / "member.sh", cluster.ids()
        working = script.read_text("utf-8")
        script.write_text(f'[ "$1" != stop ] || exec kill -9 $PPID\n{working}', "utf-8")
        assert cluster.raftctl("rejoin-node", "3", *YES).returncode == -9
        script.write_text(working, "utf-8")
        damage(cluster, 2)
        let_lead(cluster, 1)  # that restart may have made the target the leader
        (journal,) = (tmp_path / "state" / "runs").glob("*.jsonl")
        result = cluster.raftctl("runs", "resume", journal.stem)
        assert (result.returncode, "source-agrees" in result.stderr) == (8, True), result
        cluster.wait_until_settled(3)
        assert cluster.ids() == before


def test_a_database_that_was_compacted_while_full_is_freed(tmp_path: Path):
    with EtcdCluster(tmp_path, 1, OPTIONS) as cluster:
        cluster.form()
        cluster.fill_up()
        cluster.done("compact", "--upto", str(cluster.answers(DEADLINE_S)[1].header.revision), "--yes")
        assert cluster.fix() == ["raftctl defragment", "raftctl alarm clear"]


def test_the_last_line_of_doctor_names_the_problems(tmp_path: Path):
    with EtcdCluster(tmp_path, 1, OPTIONS) as cluster:
        cluster.form()
        cluster.fill_up()
        assert "alarms" in cluster.raftctl("doctor").stdout.splitlines()[-1]


def test_a_run_that_waits_for_a_person_names_the_driver_ssh(tmp_path: Path):
    with EtcdCluster(tmp_path, options=OPTIONS) as cluster:
        form(cluster)
        result = cluster.raftctl("rolling-restart", "--driver", "manual", "--timeout", "10s", "--yes")
        assert "by hand, without --driver ssh" in result.stderr, result
        assert "hint: the driver manual waits for you" in result.stderr, result
