"""backup restore on real members of etcd."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.acceptance.cluster import wait_until
from tests.acceptance.etcd_cluster import CURRENT, YES, EtcdCluster, environment, needs_etcdutl
from tests.acceptance.etcd_control_plane import ControlPlane
from tests.acceptance.releases import RELEASED, source_of

pytestmark = [needs_etcdutl, pytest.mark.full]
RESTORE = ("backup", "restore", "--etcdutl", str(CURRENT and CURRENT.with_name("etcdutl")))


def keys(cluster: EtcdCluster) -> list[str]:
    return cluster.etcdctl("get", "--prefix", "--keys-only", "key").stdout.split()


def refused_by(cluster: EtcdCluster, *words: str) -> list[str]:
    result = cluster.raftctl("-o", "json", *words, *YES)
    assert result.returncode == 5, result.stderr
    return json.loads(result.stderr)["rule_ids"]


def test_a_machine_that_is_off_delays_only_its_own_member(tmp_path: Path):
    with ControlPlane(tmp_path) as plane:
        plane.form()
        plane.etcdctl("put", "key-1", "x")
        plane.destroy(2)
        plane.destroy(3)
        printed = plane.follow(*plane.advice("backup restore"), code=9, off=(2,), until="to continue after Ctrl-C")
        wait_until(lambda: keys(plane) == ["key-1"], "the other members serve the restored data")
        plane.follow(re.search(r"raftctl runs resume \S+", printed)[0])


def test_a_lost_quorum_is_restored_from_one_node_with_the_commands_that_are_printed(tmp_path: Path):
    with ControlPlane(tmp_path) as plane:
        plane.form()
        plane.etcdctl("put", "key-1", "x")
        assert refused_by(plane, *RESTORE, "--from-survivor") == ["quorum-lost"]
        plane.destroy(2)
        plane.destroy(3)
        (line,) = plane.advice("backup restore")
        assert "rejoin-node" not in plane.raftctl("doctor").stdout  # it needs a quorum

        run = re.search(r"raftctl runs resume (\S+)", plane.follow(line, code=9, types=False))[1]
        for command in (["status"], ["doctor"], [*RESTORE, "--from-survivor"]):  # no member answers
            done = plane.raftctl(*command, "--request-timeout", "1s")
            assert f"raftctl runs resume {run}" in done.stdout + done.stderr
        plane.follow(f"raftctl runs abort {run}", code=10)  # what was typed for cp2 and cp3 is not seen
        assert [path.name for path in (tmp_path / "cp1/data").glob("[mr]*")] == ["member"]
        assert plane.manifest(1).exists()

        # Started without a quorum, cp1 answers nobody.
        assert "member/snap/db" in plane.raftctl("doctor", "--request-timeout", "1s").stdout
        assert "etcd is running" in plane.raftctl(*RESTORE, f"{tmp_path}/cp1/data/member/snap/db").stderr
        copy = shutil.copy(tmp_path / "cp1/data/member/snap/db", tmp_path / "copy.db")
        plane.done("context", "remove", "cp")  # as if raftctl were installed only now
        plane.done("context", "add", "cp", "--from-kubeadm", str(plane.manifest(1)))
        line = f"raftctl backup restore {copy} --override snapshot-intact --override members-known --request-timeout 2s"
        waiting = plane.follow(line, code=9, types=False)
        assert "the lock cannot be read" in waiting
        plane.follow(re.search(r"raftctl runs resume \S+", waiting)[0])
        assert keys(plane) == ["key-1"]
        assert plane.data("status")["failure_tolerance"] == 1
        assert not [*tmp_path.glob("state/runs/*.members")]


@pytest.mark.slow
def test_a_snapshot_replaces_the_data_and_the_revision_never_goes_back(tmp_path: Path):
    with EtcdCluster(tmp_path) as cluster:
        cluster.form()
        cluster.etcdctl("put", "key-1", "x")
        cluster.done("snapshot", "save", f"{tmp_path}/cp.db")
        cluster.etcdctl("put", "key-2", "x")
        config = tmp_path / "config.toml"
        named = f'engine = "etcd"\ncluster-id = "{cluster.data("nodes")["nodes"][0]["status"]["cluster_id"]}"'
        config.write_text(config.read_text("utf-8").replace('engine = "etcd"', named), "utf-8")
        restore = (*RESTORE, f"{tmp_path}/cp.db", "--driver", "local")
        assert refused_by(cluster, *restore, "--member", "m1") == ["left-out-stopped"]

        first = cluster.data(*restore, *YES)
        assert keys(cluster) == ["key-1"]
        assert "compacted" in cluster.etcdctl("watch", "key-1", "--rev", "3").stderr
        assert first["cluster_id"] in config.read_text("utf-8")

        second = cluster.data(*RESTORE, first["backup"], "--driver", "local", *YES)
        assert second["revision"] > first["revision"] + 999_999_999 > 1_999_999_999
        assert keys(cluster) == ["key-1", "key-2"]
        assert cluster.data("verify", "digest")["equal"] is True

        cluster.finish_unproved(*restore, *YES)
        assert keys(cluster) == ["key-1"]


def test_a_survivor_goes_on_alone_and_a_replaced_run_changes_nothing(tmp_path: Path):
    with EtcdCluster(tmp_path, program=CURRENT) as cluster:
        cluster.form()
        cluster.etcdctl("put", "key-1", "x")
        cluster.kill(2)
        cluster.kill(3)
        first = cluster.data(*RESTORE, "--from-survivor", "--member", "m1", "--driver", "local", *YES)
        assert keys(cluster) == ["key-1"]
        assert cluster.data("context", "show")["endpoints"] == [cluster.clients[1]]
        assert cluster.raftctl("health").returncode == 0
        assert "nodes 2 and 3 are left out or moved, and must never start" in cluster.done("runs", "resume", first["run"])

        waiting = cluster.raftctl(
            *RESTORE, first["backup"], "--driver", "manual", "--timeout", "10s", "--override", "same-cluster", *YES
        )
        assert (waiting.returncode, "please go to node 1" in waiting.stderr) == (9, True), waiting
        again = (*RESTORE, first["backup"], "--driver", "local", "--override", "same-cluster")
        assert refused_by(cluster, *again) == ["no-other-restore"]
        cluster.data(*again, "--override", "no-other-restore", *YES)
        cluster.etcdctl("put", "key-2", "x")
        assert (
            "latest-restore" in cluster.raftctl("runs", "resume", re.search(r"runs resume (\S+)", waiting.stderr)[1]).stderr
        )
        assert keys(cluster) == ["key-1", "key-2"]


def test_a_failed_load_puts_the_old_data_back(tmp_path: Path):
    with EtcdCluster(tmp_path, program=CURRENT) as cluster:
        cluster.form()
        cluster.done("snapshot", "save", f"{tmp_path}/cp.db")
        cluster.etcdctl("put", "key-1", "x")
        cluster.add_driver()
        script = Path(__file__).parents[2] / "examples/etcd/etcd-data.sh"
        load = f"sh -c 'sh {script} load {{retired}} {tmp_path}/{{name}} && test {{name}} != m3'"
        lines = f'driver = "command"\nload = "{load}"\nrestore = "sh {script} restore {{retired}} {tmp_path}/{{name}}"'
        config = tmp_path / "config.toml"
        config.write_text(config.read_text("utf-8").replace('driver = "command"', lines), "utf-8")
        assert cluster.raftctl(*RESTORE, f"{tmp_path}/cp.db", *YES).returncode == 8
        cluster.wait_for_health()
        assert keys(cluster) == ["key-1"]


def test_a_snapshot_brings_its_old_password_along_and_the_plan_notes_a_full_database(tmp_path: Path):
    with EtcdCluster(tmp_path, 1, ("--bcrypt-cost", "4", f"--quota-backend-bytes={1 << 20}"), program=CURRENT) as cluster:
        cluster.form()
        cluster.fill_up()
        for words in (["user", "add", "root:old"], ["user", "grant-role", "root", "root"], ["auth", "enable"]):
            assert cluster.etcdctl(*words).returncode == 0
        cluster.done("--user", "root", "snapshot", "save", f"{tmp_path}/cp.db", RAFTCTL_PASSWORD="old")
        for words in (["root:old", "auth", "disable"], ["root:old", "user", "delete", "root"]):
            assert cluster.etcdctl("--user", *words).returncode == 0
        for words in (["user", "add", "root:new"], ["user", "grant-role", "root", "root"], ["auth", "enable"]):
            assert cluster.etcdctl(*words).returncode == 0
        restore = (*RESTORE, f"{tmp_path}/cp.db", "--driver", "local", *YES)
        stopped = cluster.raftctl("--user", "root", *restore, RAFTCTL_PASSWORD="new")
        assert (stopped.returncode, "the users and passwords of the snapshot apply now" in stopped.stderr) == (9, True)
        assert "the quota is 1.0 MiB" in stopped.stderr
        run = re.search(r"runs resume (\S+)", stopped.stderr)[1]
        too_late = cluster.raftctl("--user", "root", "runs", "abort", run, RAFTCTL_PASSWORD="old")
        assert (too_late.returncode, "error: the run cannot be rolled back, because" in too_late.stderr) == (9, True)
        assert ("roll back: " in too_late.stderr, "the cause" in too_late.stderr) == (False, False)
        resumed = cluster.raftctl("--user", "root", "runs", "resume", run, RAFTCTL_PASSWORD="old")
        assert (resumed.returncode, "a rollback is no longer possible" in resumed.stderr) == (0, True)


@pytest.mark.parametrize(
    ("line", "verb"),
    [("rejoin-node 2", "wipe"), ("rolling-restart", "start"), ("backup restore {}", "stop"), ("backup restore {}", "load")],
)
def test_a_run_that_0_3_0_has_begun_is_resumed(tmp_path: Path, line, verb):
    released = source_of(RELEASED["0.3.0"], tmp_path)
    with EtcdCluster(tmp_path, program=CURRENT) as cluster:
        cluster.form()
        cluster.etcdctl("put", "key-1", "x")
        cluster.done("snapshot", "save", f"{tmp_path}/cp.db")
        cluster.add_driver()
        script, config = tmp_path / "member.sh", tmp_path / "config.toml"
        exchange = f"load | restore) sh {Path(__file__).parents[2]}/examples/etcd/etcd-data.sh $1 $3 $2 ;;\nesac"
        working = script.read_text("utf-8").replace("esac", exchange)
        more = "".join(f'\n{one} = "sh {script} {one} {{name}} {{retired}}"' for one in ("load", "restore"))
        config.write_text(config.read_text("utf-8").replace('driver = "command"', f'driver = "command"{more}'), "utf-8")
        script.write_text(f'[ "$1 $2" != "{verb} m2" ] || exec kill -9 $PPID\n{working}', "utf-8")
        words = [sys.executable, "-m", "raftctl", *line.format(f"{tmp_path}/cp.db {' '.join(RESTORE[2:])}").split(), *YES]
        assert subprocess.run(words, cwd=released, env=environment(tmp_path), check=False, timeout=120).returncode == -9
        script.write_text(working, "utf-8")
        (journal,) = tmp_path.glob("state/runs/*.jsonl")
        assert '"version":"0.3.0"' in journal.read_text("utf-8")
        cluster.done("runs", "resume", journal.stem)
        assert (keys(cluster), cluster.data("status")["failure_tolerance"]) == (["key-1"], 1)


def test_the_plan_says_that_a_snapshot_switches_authentication_off(tmp_path: Path):
    with EtcdCluster(tmp_path, count=1) as cluster:
        cluster.form()

        def warns(file: str) -> bool:
            return "authentication is off" in cluster.done(*RESTORE, f"{tmp_path}/{file}", "--dry-run", **login)

        login: dict[str, str] = {}
        cluster.done("snapshot", "save", f"{tmp_path}/open.db")
        assert not warns("open.db")
        for words in ("user add root:secret", "user grant-role root root", "auth enable"):
            assert cluster.etcdctl(*words.split()).returncode == 0
        login = {"RAFTCTL_USER": "root", "RAFTCTL_PASSWORD": "secret"}
        cluster.done("snapshot", "save", f"{tmp_path}/closed.db", **login)
        assert (warns("open.db"), warns("closed.db")) == (True, False)
