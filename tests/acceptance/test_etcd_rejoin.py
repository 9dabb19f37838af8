"""rejoin-node on real etcd: under a writer, killed at every step, and the loss that its rules
prevent.
"""

from __future__ import annotations

import json
import shutil
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Self

import httpx
import pytest

from raft_engine.common.run_record import LOCK_KEY
from tests.acceptance.cluster import DEADLINE_S, wait_until
from tests.acceptance.etcd_cluster import YES, EtcdCluster, needs_etcd, needs_etcdctl

pytestmark = [needs_etcd, needs_etcdctl, pytest.mark.full]
STEPS = ("preflight", "stop", "remove", "wipe", "add", "start", "catch-up", "prove")
BEGUN = '"event":"step_begun".*"step":"{}"'


@pytest.fixture(scope="module")
def formed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdCluster]:
    with EtcdCluster(tmp_path_factory.mktemp("etcd")) as cluster:
        cluster.form()
        cluster.add_driver()
        yield cluster


@pytest.fixture
def cluster(formed: EtcdCluster) -> EtcdCluster:
    """The cluster of this module, once it has settled after the previous test."""
    formed.wait_until_settled(3)
    return formed


class Writer:
    """Writes keys one after the other, and remembers those that were acknowledged."""

    def __init__(self, cluster: EtcdCluster) -> None:
        self.cluster = cluster
        self.acknowledged: list[str] = []
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._write)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_error: object) -> None:
        self._ended.set()
        self._thread.join()

    def _write(self) -> None:
        number = 0
        while not self._ended.wait(0.02):
            number += 1
            if self.cluster.etcdctl("put", f"written/{number}", "x", everywhere=True).returncode == 0:
                self.acknowledged.append(f"written/{number}")

    def more(self, count: int = 5) -> None:
        """Wait until `count` more writes were acknowledged."""
        goal = len(self.acknowledged) + count
        wait_until(lambda: len(self.acknowledged) >= goal, f"{count} more writes are acknowledged")


@pytest.mark.slow
def test_a_member_without_its_directory_is_rebuilt_under_a_writer(cluster: EtcdCluster):
    leader = cluster.data("status")["leader"]
    before = cluster.ids()
    with Writer(cluster) as writer:
        writer.more()
        cluster.stop(leader)
        cluster.wait_until_settled(2)
        shutil.rmtree(cluster.folder / f"m{leader}")
        receipt = cluster.data("rejoin-node", str(leader), *YES)
        writer.more()
    assert (receipt["old_id"], receipt["name"]) == (before[leader], f"m{leader}")
    after = cluster.ids()
    assert {node for node in after if after[node] != before[node]} == {leader}
    found = cluster.etcdctl("get", "--prefix", "written/", "--keys-only", "--limit", "0", everywhere=True).stdout.split()
    assert [] == sorted({*writer.acknowledged} - {*found})


@pytest.mark.parametrize("step", ["remove", "start"])  # test_lost_runners.py goes on after each one
def test_a_run_that_was_killed_is_resumed(cluster: EtcdCluster, step: str):
    node = STEPS.index(step) % 3 + 1
    journal = cluster.killed(BEGUN.format(step), "rejoin-node", str(node))
    cluster.done("runs", "resume", journal.stem)
    assert cluster.data("verify", "digest")["equal"] is True
    assert cluster.data("status")["failure_tolerance"] == 1


def test_a_rebuild_without_comparable_hashes_finishes_with_10(cluster: EtcdCluster):
    cluster.finish_unproved("rejoin-node", "2", *YES)
    assert not cluster.etcdctl("get", LOCK_KEY, everywhere=True).stdout
    assert cluster.data("verify", "digest")["equal"] is True


def test_an_old_journal_does_not_wipe_a_member_that_another_run_has_rebuilt(cluster: EtcdCluster):
    script, runs = cluster.folder / "member.sh", cluster.folder / "state" / "runs"
    working, known = script.read_text("utf-8"), {*runs.glob("*.jsonl")}
    # The driver kills the run. A kill from here could come after the journal has the new id, which it then accepts.
    script.write_text(f'[ "$1" != wipe ] || exec kill -9 $PPID\n{working}', "utf-8")
    killed = cluster.raftctl("rejoin-node", "2", *YES)
    script.write_text(working, "utf-8")
    assert killed.returncode == -9, killed
    (journal,) = {*runs.glob("*.jsonl")} - known
    away = journal.rename(cluster.folder / journal.name)
    assert cluster.raftctl("rejoin-node", "2", *YES).returncode == 6
    cluster.done("rejoin-node", "2", *YES, "--override", "no-lock")
    away.rename(journal)
    cluster.etcdctl("del", "raftctl/runs", everywhere=True)  # as if an earlier version had finished the run
    assert cluster.raftctl("runs", "resume", journal.stem).returncode == 5
    assert cluster.data("verify", "digest")["equal"] is True
    journal.unlink()
    cluster.etcdctl("del", "raftctl/lock", everywhere=True)


def test_a_run_goes_on_after_the_leader_has_restarted(cluster: EtcdCluster):
    leader = cluster.data("status")["leader"]
    process, _journal = cluster.begun(BEGUN.format("wipe"), "rejoin-node", str(leader % 3 + 1))
    cluster.restart(leader)
    assert process.wait(120) == 0


@pytest.mark.parametrize("blamed", [None, 1])
def test_a_corrupt_member_is_rebuilt_while_etcd_refuses_writes(cluster: EtcdCluster, blamed: int | None):
    assert cluster.etcdctl("put", "damaged", "0123456789", everywhere=True).returncode == 0
    cluster.damage(2, b"0123456789", b"012345678x", blamed=blamed)
    assert cluster.raftctl("verify", "digest").returncode == 14
    assert "corrupt cluster" in cluster.etcdctl("put", "refused", "x", everywhere=True).stderr
    assert "data-agrees" in cluster.raftctl("alarm", "clear", "--yes").stderr
    if blamed is None:
        cluster.done("rejoin-node", "2", *YES)
    else:
        assert cluster.fix() == ["raftctl rejoin-node 2"]
    assert cluster.etcdctl("put", "accepted", "x", everywhere=True).returncode == 0
    assert cluster.data("verify", "digest")["equal"] is True


def test_with_an_even_number_of_voters_it_returns_as_a_learner_first(tmp_path: Path):
    with EtcdCluster(tmp_path, 4) as cluster:
        cluster.form()
        cluster.add_driver()
        assert "as a learner" in cluster.done("rejoin-node", "2", "--dry-run")
        cluster.done("rejoin-node", "2", *YES)
        assert cluster.data("status")["voters"] == 4


def replace(cluster: EtcdCluster, line: str, new: int, *, is_proved: bool = True) -> set[int]:
    """Kill a replacement when it asks for the new member, start that one, and resume. Return the members."""
    process, journal = cluster.begun("run_begun", *line.split())

    def asked() -> str | None:
        """Return the member list, once a person is asked to start the new one."""
        assert process.poll() is None, (cluster.folder / "output").read_text("utf-8")
        printed = (cluster.folder / "output").read_text("utf-8").split()
        return printed[printed.index("--initial-cluster") + 1] if "--initial-cluster-state" in printed else None

    initial = wait_until(asked, f"a request to start m{new}")
    process.kill()
    process.wait()
    cluster.start(new, initial=initial, state="existing")
    resume = cluster.done if is_proved else cluster.finish_unproved
    resume("runs", "resume", journal.stem)
    status = cluster.data("status")
    assert (status["voters"], status["failure_tolerance"]) == (3, 1)
    return {node["node_id"] for node in status["nodes"]} - {None}


@pytest.mark.slow
@pytest.mark.parametrize("is_dead", [False, True])
def test_a_member_is_replaced_by_one_that_a_person_starts(tmp_path: Path, is_dead: bool):
    with EtcdCluster(tmp_path, 4) as cluster:
        cluster.form_without_the_last()
        if is_dead:
            cluster.kill(3)
        assert replace(cluster, f"replace-node 3 --with m4={cluster.peers[4]}", 4) == {1, 2, 4}


def test_a_replacement_without_comparable_hashes_finishes_with_10(tmp_path: Path):
    with EtcdCluster(tmp_path, 4) as cluster:
        cluster.form_without_the_last()
        assert replace(cluster, f"replace-node 3 --with m4={cluster.peers[4]}", 4, is_proved=False) == {1, 2, 4}


def test_a_voter_that_has_never_started_is_replaced_at_its_own_address_as_doctor_advises(tmp_path: Path):
    """A restore leaves such a voter if it ends before the voter has got its new data."""
    with EtcdCluster(tmp_path, options=("--strict-reconfig-check=false",)) as cluster:
        cluster.start(1, 2, initial=cluster.initial.rpartition(",")[0])
        cluster.wait_until_settled(2)
        assert cluster.ask(1, "Cluster/MemberAdd", {1: cluster.peers[3]}, wait_s=DEADLINE_S)
        cluster.wait_until_settled(2)
        cluster.add_context()
        line = f"replace-node 3 --with NAME={cluster.peers[3]}"
        assert line in cluster.raftctl("doctor").stdout
        assert replace(cluster, line.replace("NAME", "m3"), 3) == {1, 2, 3}


def _members_known_to(peer: str) -> int:
    """Ask at the peer URL, which answers without a quorum; a starting member lists one after the
    other.
    """
    try:
        return len(httpx.get(f"{peer}/members").json() or [])  # null before the first member
    except httpx.TransportError:
        return 0


def test_the_loss_that_the_rules_prevent(tmp_path: Path):
    """By hand: a wiped member returns under its old id, and an acknowledged write is gone. raftctl
    refuses to begin.
    """
    with EtcdCluster(tmp_path) as cluster:
        cluster.form()
        cluster.add_driver()
        wait_until(lambda: "not_decided" not in httpx.get(f"{cluster.clients[2]}/version").text, "a cluster version")
        assert cluster.fill(5)  # so that node 2 knows it after a restart
        cluster.kill(2)
        assert cluster.etcdctl("put", "acknowledged", "yes").returncode == 0
        cluster.kill(3)
        shutil.rmtree(tmp_path / "m3")
        refused = cluster.raftctl("rejoin-node", "3", *YES)
        assert (refused.returncode, "quorum-without-target" in refused.stderr) == (5, True)

        cluster.kill(1)
        cluster.start(2)
        wait_until(lambda: _members_known_to(cluster.peers[2]) == 3, "node 2 knows its members again")
        cluster.start(3, state="existing")
        read = wait_until(
            lambda: (got := cluster.etcdctl("get", "acknowledged", "-w", "json")).returncode == 0 and got.stdout, "a quorum"
        )
        assert "kvs" not in json.loads(read)


def test_the_only_endpoint_is_rebuilt_by_a_run_that_is_resumed(tmp_path: Path):
    with EtcdCluster(tmp_path) as cluster:
        cluster.start()
        cluster.done("context", "add", "cp", "--engine", "etcd", "-e", cluster.clients[2])
        cluster.wait_for_health()
        cluster.add_driver()
        journal = cluster.killed(BEGUN.format("wipe"), "rejoin-node", "2")
        (tmp_path / "state" / "known-clusters.json").unlink()  # the journal is sufficient
        cluster.done("runs", "resume", journal.stem)
        assert cluster.data("status")["failure_tolerance"] == 1


def test_the_timeout_limits_the_start_of_a_member(tmp_path: Path):
    with EtcdCluster(tmp_path) as cluster:
        cluster.form()
        node = cluster.data("status")["leader"] % 3 + 1
        cluster.add_commands({"stop": f"kill -9 {cluster.running[node].pid}", "start": "true"})
        result = cluster.raftctl("rolling-restart", "--only", str(node), "--timeout", "10s", "--yes")
        assert "did not happen within 10" in result.stdout + result.stderr, result


def test_a_member_that_hangs_is_not_taken_for_stopped(tmp_path: Path):
    with EtcdCluster(tmp_path) as cluster:
        cluster.form()
        node = cluster.data("status")["leader"] % 3 + 1
        pid = cluster.running[node].pid
        cluster.add_commands({"stop": f"kill -STOP {pid}", "start": f"sh -c 'kill -CONT {pid}'"})
        result = cluster.raftctl("rolling-restart", "--only", str(node), "--timeout", "10s", "--yes")
        assert (result.returncode, "stop the process" in result.stderr) == (8, True), result
