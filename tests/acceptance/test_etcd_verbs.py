"""`history`, `retired`, `member set-address` and `backup verify` on each installed version of etcd."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftctl.client.etcd.messages import header_of, members_of, range_of
from raftctl.cluster.command_record import RECORDS_KEPT
from raftctl.runbook.etcd.static_pod import DATA_SCRIPT
from tests.acceptance.cluster import DEADLINE_S, wait_until
from tests.acceptance.etcd_cluster import (
    CURRENT,
    OTHER_PROGRAMS,
    PROGRAM,
    YES,
    EtcdCluster,
    environment,
    needs_etcd,
    needs_etcdctl,
    needs_etcdutl,
)
from tests.ports import free_ports

pytestmark = [needs_etcd, needs_etcdctl, pytest.mark.full]


@pytest.fixture(params=[PROGRAM, *OTHER_PROGRAMS], ids=lambda path: Path(path or "").parent.name)
def program(request: pytest.FixtureRequest) -> Path:
    return request.param


@pytest.fixture
def alone(tmp_path: Path, program: Path) -> Iterator[EtcdCluster]:
    with EtcdCluster(tmp_path, 1, ("--bcrypt-cost", "4"), program=program) as cluster:
        cluster.form()
        yield cluster


def put(cluster: EtcdCluster, key: str, value: str = "") -> None:
    assert cluster.ask(1, "KV/Put", {1: key, 2: value}, wait_s=DEADLINE_S)


def commands(cluster: EtcdCluster) -> list[str]:
    return [one["what"] for one in cluster.data("history")["items"]]


def warnings_of(cluster: EtcdCluster, *words: str, **variables: str) -> str:
    return str(json.loads(cluster.done("-o", "json", *words, **variables))["warnings"])


def refused_by(cluster: EtcdCluster, *words: str) -> list[str]:
    result = cluster.raftctl("-o", "json", *words, *YES)
    assert result.returncode == 5, result
    return json.loads(result.stdout or result.stderr)["rule_ids"]


def test_the_history_has_actions_and_runs_even_without_a_quorum(tmp_path: Path, program: Path):
    with EtcdCluster(tmp_path, program=program) as cluster:
        cluster.form()
        cluster.add_driver()
        cluster.done("heartbeat")
        cluster.done("defragment", "--threshold", "1GiB", "--yes")
        cluster.done("transfer-leader", "--yes", "--reason", "why")
        run = cluster.data("rolling-restart", "--only", "3", *YES)["run"]
        cluster.wait_until_settled(3)
        cluster.stop(2)
        cluster.stop(3)
        events = [(one["what"], one["reason"], one["run"], one["outcome"]) for one in cluster.data("history")["items"]]
        assert events == [("transfer-leader", "why", None, "done"), ("rolling-restart --only 3", None, run, "done")]
        assert cluster.raftctl("history", "--kind", "election").returncode == 2


def test_a_record_displaces_only_the_oldest_one(alone: EtcdCluster):
    others = ["/registry/pods/a", "raftctl/history", "raftctl/history0"]
    old = [f"raftctl/history/9{-age}" for age in range(-RECORDS_KEPT, 0)]
    for key in (*others, *old):
        put(alone, key)
    alone.done("defragment", "--yes", *YES[1:])
    keys = {item.key.decode() for item in range_of(alone.ask(1, "KV/Range", {1: b"\0", 2: b"\0"}, DEADLINE_S)).items}
    assert ({*others, *old} - keys, commands(alone)) == ({old[0]}, ["defragment"])


def test_a_record_raises_no_alarm_and_hinders_no_repair(alone: EtcdCluster):
    assert alone.fill(30, 100_000)
    assert alone.ask(1, "Maintenance/Hash", wait_s=DEADLINE_S)  # it commits the writes, which a start would repeat
    alone.kill(1)
    alone.options = ("--quota-backend-bytes", str(2 << 20))
    alone.start()
    alone.wait_until_settled(1)
    assert "quota" in warnings_of(alone, "compact", "--upto", "2", "--yes")
    assert alone.etcdctl("alarm", "list").stdout == ""
    alone.fill_up()
    assert "not recorded" in warnings_of(alone, "compact", "--upto", "31", "--yes")
    alone.done("defragment", *YES)
    alone.done("alarm", "clear", "--yes")
    assert commands(alone)[-1] == "alarm clear"


def test_a_user_without_the_right_to_the_records_still_works(alone: EtcdCluster):
    assert alone.fill(3)
    users = (["add", "root:secret-1"], ["grant-role", "root", "root"], ["add", "eve:secret-2"])
    for words in (*(["user", *words] for words in users), ["auth", "enable"]):
        assert alone.etcdctl(*words).returncode == 0
    alone.done("compact", "--upto", "2", "--yes", "--user", "root:secret-1")
    shown = alone.done("history", "--user", "root:secret-1")
    assert ("compact --upto 2" in shown, "secret" in shown) == (True, False)
    assert alone.raftctl("history", "--user", "eve:secret-2").returncode == 12
    if alone.program == PROGRAM:  # later versions let only root compact
        assert "permission denied" in warnings_of(alone, "compact", "--upto", "3", "--yes", "--user", "eve:secret-2")


def test_a_voter_moves_and_a_learner_does_not(tmp_path: Path, program: Path):
    with EtcdCluster(tmp_path, 4, program=program) as cluster:
        cluster.form_without_the_last()
        cluster.done("member", "add", f"m4={cluster.peers[4]}", "--yes")
        moved, unused = (f"http://127.0.0.1:{port}" for port in free_ports(2))
        assert refused_by(cluster, "member", "set-address", f"4={moved}") == ["target-voter"]
        assert refused_by(cluster, "member", "set-address", f"m3={cluster.peers[1]}") == ["not-a-member"]
        cluster.kill(3)
        assert refused_by(cluster, "member", "set-address", f"m2={unused}") == ["quorum-without-target"]
        assert [cluster.data("member", "set-address", f"m3={moved}", "--yes")["changed"] for _ in range(2)] == [True, False]
        cluster.peers[3] = moved
        cluster.start(3)
        cluster.wait_until_settled(3)
        wait_until(lambda: cluster.data("status")["failure_tolerance"] == 1, "node 3 is back")
        members = members_of(cluster.ask(3, "Cluster/MemberList", wait_s=DEADLINE_S))
        assert {one.peer_urls[0]: one.is_learner for one in members} == {url: at == 4 for at, url in cluster.peers.items()}


def test_the_only_member_moves_without_an_override(alone: EtcdCluster):
    with_tls = alone.peers[1].replace("http:", "https:")
    assert with_tls in alone.done("member", "set-address", f"m1={with_tls}", "--yes")
    assert with_tls in alone.etcdctl("member", "list").stdout


def test_a_snapshot_shows_its_revision_and_its_present_keys(alone: EtcdCluster, tmp_path: Path):
    file = tmp_path / "cp.db"

    def figures() -> tuple[int, int]:
        alone.done("snapshot", "save", str(file))
        data = alone.data("backup", "verify", str(file))
        return data["revision"], data["keys"]

    assert figures() == (1, 0)
    for number in range(60):  # the values fill many pages
        put(alone, f"key-{number % 30}", "x" * 3000)
    assert alone.etcdctl("del", "--prefix", "key-2").stdout.strip() == "11"
    put(alone, "key-2")
    assert alone.etcdctl("del", "key-0").returncode == 0
    assert figures() == (64, 19)
    assert alone.etcdctl("compact", "--physical", "64").returncode == 0
    assert figures() == (64, 19)
    command = [sys.executable, "-m", "raftctl", "backup", "verify", "-"]
    piped = subprocess.run(command, input=file.read_bytes(), env=environment(tmp_path), capture_output=True, check=True)
    assert b"revision 64 with 19 keys" in piped.stdout


@needs_etcdutl
def test_a_restore_is_recorded_in_the_new_cluster_and_its_old_data_is_kept(alone: EtcdCluster, tmp_path: Path):
    file = str(tmp_path / "cp.db")
    put(alone, "key")
    alone.done("snapshot", "save", file)
    etcdutl = str(CURRENT.with_name("etcdutl"))
    restored = alone.data("backup", "restore", file, "--driver", "local", "--etcdutl", etcdutl, *YES)
    assert [(one["run"], one["outcome"]) for one in alone.data("history")["items"]] == [(restored["run"], "done")]
    [old] = alone.data("retired", "list", "--driver", "local")["items"]
    assert (old["name"], bool(old["kept"])) == (restored["retired"], True)
    alone.done("snapshot", "save", file)
    figures = alone.data("backup", "verify", file)
    everything = alone.ask(1, "KV/Range", {1: b"\0", 2: b"\0"}, DEADLINE_S)
    assert (figures["revision"], figures["keys"]) == (header_of(everything).revision, range_of(everything).count)


REBUILT, RESTORED, UNDONE = "retired-20260301T000000Z", "retired-20260201T000000Z-17", "undone-20260101T000000Z-5"
BEFORE_RESTORE = "retired-20260101T000000Z"


def retire(cluster: EtcdCluster, *names: str) -> Path:
    for name in names:
        (cluster.folder / "m1" / name / "snap").mkdir(parents=True)
        (cluster.folder / "m1" / name / "snap/db").write_bytes(b"x" * 100_000)
    return cluster.folder / "m1"


def names_in(folder: Path) -> set[str]:
    return {path.name for path in folder.iterdir()} - {"member"}


def test_only_data_that_holds_no_lost_write_is_deleted(tmp_path: Path, program: Path):
    with EtcdCluster(tmp_path, 1, ("--wal-dir", str(tmp_path / "logs/wal")), program=program) as cluster:
        cluster.form()
        data = retire(cluster, REBUILT, RESTORED, UNDONE, BEFORE_RESTORE, f"{UNDONE}.keep", f"deleting-{UNDONE}1")
        (data / "retired-20270101T000000Z").symlink_to("member")
        logs = [shutil.copytree(data / REBUILT, tmp_path / f"logs/wal.{name}") for name in (REBUILT, RESTORED)]
        items = {one["name"]: one for one in cluster.data("retired", "list", "--driver", "local")["items"]}
        assert [name for name, one in items.items() if one["kept"]] == [BEFORE_RESTORE, UNDONE, RESTORED]
        assert items[REBUILT]["size_bytes"] == 2 * items[UNDONE]["size_bytes"] > 200_000
        assert refused_by(cluster, "retired", "remove", RESTORED, "--driver", "local") == ["not-needed"]
        cluster.done("retired", "remove", "--driver", "local", *YES)
        assert names_in(data) == {RESTORED, UNDONE, BEFORE_RESTORE, f"{UNDONE}.keep", "retired-20270101T000000Z"}
        assert ([log.exists() for log in logs], commands(cluster)) == ([False, True], ["retired remove --driver local"])
        printed = cluster.done("retired", "remove", UNDONE, "--driver", "local", "--override", "not-needed", *YES)
        assert (UNDONE in names_in(data), "is kept" in printed) == (False, False)


def test_retired_data_stays_while_the_present_data_is_in_doubt(tmp_path: Path, program: Path):
    with EtcdCluster(tmp_path, program=program) as cluster:
        cluster.form()
        cluster.add_driver()
        data = retire(cluster, REBUILT)
        remove = ("retired", "remove", "--node", "m1", "--driver", "local")
        (tmp_path / "m2" / RESTORED).mkdir()  # m1 was left out of that restore
        (data / BEFORE_RESTORE).mkdir()
        assert refused_by(cluster, *remove, BEFORE_RESTORE) == ["not-needed"]
        put(cluster, "key", "intact-value")
        cluster.damage(3, b"intact-value", b"broken-value", blamed=3)
        assert "data-agrees" in refused_by(cluster, *remove)
        cluster.stop(3)
        cluster.wait_until_settled(2)
        assert "voters-up" in refused_by(cluster, *remove)
        assert names_in(data) == {REBUILT, BEFORE_RESTORE}


def test_retired_data_stays_if_the_cluster_has_started_empty(alone: EtcdCluster):
    put(alone, "key")
    alone.done("status")
    alone.kill(1)
    (alone.folder / "m1/member").rename(alone.folder / "m1" / REBUILT)
    alone.start()
    alone.wait_until_settled(1)
    alone.done("defragment", *YES)  # its record would bring the revision back
    assert refused_by(alone, "retired", "remove", "--driver", "local") == ["revision-kept"]


def test_a_person_gets_a_command_that_deletes_only_beside_a_running_member(alone: EtcdCluster):
    data = retire(alone, REBUILT, UNDONE)
    assert "retired remove NAME --node 1" in alone.raftctl("retired", "list").stderr
    result = alone.raftctl("-o", "json", "retired", "remove", REBUILT, "--node", "1", *YES)
    assert (result.returncode, names_in(data)) == (9, {REBUILT, UNDONE}), result
    [words] = json.loads(result.stdout or result.stderr)["hint_commands"]

    def delete(name: str) -> int:
        return subprocess.run([{"DATA-DIR": data, REBUILT: name}.get(one, one) for one in words], check=False).returncode

    assert [delete(name) for name in (REBUILT, REBUILT, "member", f"{UNDONE}/../member")] == [0, 0, 1, 1]
    alone.kill(1)
    assert (delete(UNDONE), names_in(data), (data / "member/snap/db").exists()) == (1, {UNDONE}, True)


@pytest.mark.parametrize(
    "fault", ["exit 1", "exit 0", '"$@"; exit 1', 'rm() { exit 1; }; script=$2; shift 2; . "$script"', "kill -9 $PPID"]
)
def test_a_deletion_that_fails_at_any_point_is_finished_by_repeating_it(tmp_path: Path, fault: str):
    with EtcdCluster(tmp_path, 1) as cluster:
        cluster.form()
        data = retire(cluster, REBUILT)
        verbs = {"stop": "false", "start": "false", "check": f"sh {DATA_SCRIPT} check - {data}"}
        cluster.add_commands(verbs | {"delete": f"sh {tmp_path}/delete sh {DATA_SCRIPT} delete {{retired}} {data}"})
        (tmp_path / "delete").write_text(fault, "utf-8")
        assert cluster.raftctl("retired", "remove", *YES).returncode != 0
        assert (names_in(data) == {f"deleting-{REBUILT}"}) == fault.startswith("rm")
        (tmp_path / "delete").write_text('"$@"', "utf-8")
        cluster.done("retired", "remove", *YES)
        assert names_in(data) == set()


def test_the_data_of_a_member_shows_whether_its_cluster_has_had_a_leader(tmp_path: Path, program: Path):
    def has_served() -> bool:
        return "raftctl: served=" in subprocess.check_output(["sh", DATA_SCRIPT, "check", "-", tmp_path / "m1"], text=True)

    with EtcdCluster(tmp_path, 2, program=program) as cluster:
        cluster.start(1)
        wait_until(lambda: any(b"peerURLs" in log.read_bytes() for log in tmp_path.glob("m1/member/wal/*.wal")), "a log")
        assert not has_served()
        cluster.start(2)
        cluster.wait_until_settled()
        assert has_served()
