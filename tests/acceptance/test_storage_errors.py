"""What does a node say when its disk or its directory is not as it should be? What, where, and what
to do next, in one sentence.

Each test starts the real program in that condition.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from raft_engine.storage.backup_format import BackupReader
from raft_engine.storage.identity import Identity, encode_identity
from raft_engine.types.levels import LEVEL
from tests.acceptance.cluster import QUICK, ROOT, Cluster, Node, wait_until
from tests.acceptance.conftest import ClusterMaker
from tests.acceptance.mounts import failing_calls, injected, make_larger, make_read_only, small_disk
from tests.kv.database_files import execute
from tests.storage.later_versions import later_identity, later_segment, later_slots, later_snapshot, rewrite

pytestmark = pytest.mark.full

EXITING = ("env", "RAFT_ENGINE_STAY_ON_DAMAGE=0")


def refused(node: Node, *before: str) -> str:
    """Start a node that must end with 4 and one sentence; return the sentence."""
    command = [*before, sys.executable, "-m", "raft_engine", "serve", "--config", str(node.config)]
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=240, check=False)
    assert ran.returncode == 4, ran.stderr
    assert "Traceback" not in ran.stderr
    [message] = [line for line in ran.stderr.splitlines() if line.startswith("raft-engine: error: ")]
    assert "hint: " in message
    return message.removeprefix("raft-engine: error: ")


def alone(make_cluster: ClusterMaker) -> Node:
    """One node that leads itself and has one key."""
    cluster = make_cluster(1, **QUICK)
    cluster.begin()
    cluster.put("key", b"value")
    return cluster[1]


def stopped(make_cluster: ClusterMaker) -> Node:
    node = alone(make_cluster)
    assert node.post("/v1/trigger/snapshot", wait="60s").status_code == 200
    assert node.terminate() == 0
    return node


def fatal_error(node: Node) -> str:
    """Wait until the running node reports why its engine ended, in the same words on every
    interface.
    """
    fatal = node.wait(lambda status: status["fatal"], "the node says why it stopped")["fatal"]
    assert fatal in node.client.get("/readyz").json()["detail"]
    assert [alarm["detail"] for alarm in node.status()["alarms"] if alarm["code"] == "engine_failed"] in ([], [fatal])
    wait_until(lambda: fatal in node.log.read_text("utf-8"), "the thread that writes the log has written the reason")
    return fatal


# -- the disk --------------------------------------------------------------------------------------


@pytest.mark.parametrize("size", ["4k", "16k", "32k"])
def test_a_disk_that_is_full_at_the_start(size, make_cluster):
    """No size holds the database. On a larger disk, it would compete with the thread that prepares a log segment."""
    node = make_cluster(1)[1]
    with small_disk(node.data, size):
        message = refused(node, *EXITING)
        assert re.search(r"^(opening|saving) the .* failed with (ENOSPC|SQLITE_FULL|SQLITE_IOERR_SHMSIZE): ", message)
        assert str(node.data) in message
        assert "hint: free space on this disk, then start the node again" in message


def test_a_disk_that_fills_up(make_cluster):
    cluster = make_cluster(1, **QUICK)
    node = cluster[1]
    node.extra += "[kv]\nreserve_bytes = 0\n"
    cluster.write_config(node)
    with small_disk(node.data, "24m"):
        cluster.begin()
        acknowledged = 0

        def write_more() -> str | None:
            """A retry may end the failure before it is seen. Further writes then bring it back."""
            nonlocal acknowledged
            acknowledged += node.put(f"k{acknowledged}", b"x" * 900_000, timeout="30s").is_success
            return node.status()["fatal"]

        message = wait_until(write_more, "the node says why it stopped")
        assert re.search(
            r"failed with (ENOSPC|SQLITE_FULL|SQLITE_IOERR_SHMSIZE): .*hint: free space on this disk, then start the node again",
            message,
        )
        make_larger(node.data, "80m")
        wait_until(lambda: node.put("again", b"1").is_success, "the node returns by itself")
        assert all(node.read(f"k{number}") for number in range(acknowledged))
        assert acknowledged > 0
        cluster.end()


def test_a_disk_that_was_mounted_read_only(make_cluster):
    node = make_cluster(1)[1]
    with small_disk(node.data, "1m"):
        make_read_only(node.data)
        message = refused(node)
        assert message.startswith("opening the data directory failed with EROFS: Read-only file system")
        assert "check the kernel log, remount it, then start the node again" in message


@pytest.mark.parametrize("call", ["fdatasync", "fsync", "pwrite64", "rename"])
def test_a_disk_that_fails_at_the_start(call, make_cluster):
    node = stopped(make_cluster)
    message = refused(node, *EXITING, *failing_calls(f"{call}:error=EIO"))
    assert re.search(r"^(opening|saving) the (data directory|log|identity) failed with EIO: Input/output error \(", message)
    assert "check the kernel log, replace the disk, then rejoin the node" in message


@pytest.mark.slow
@pytest.mark.parametrize(("error", "advice"), [("EIO", "check the kernel log"), ("ENOSPC", "free space on this disk")])
def test_a_sync_that_fails_is_final_and_what_was_acknowledged_is_there_again(error, advice, make_cluster):
    node = alone(make_cluster)
    assert node.process is not None
    with injected(node.process.pid, f"fdatasync:error={error}:when=1"):
        reply = node.put("late", b"1")
        assert reply.status_code in {500, 503, 504}, reply.text
        message = fatal_error(node)
        assert re.search(rf"^(log sync failed with {error}|writing the state machine failed with SQLITE_\w+): ", message)
        # The database may sync before the log does, and SQLite does not report why a sync has failed.
        assert (advice if message.startswith("log sync") else "check the kernel log") in message
    assert node.put("later", b"1").status_code == 500, "the disk works again, and the engine stays down"
    assert node.terminate() == 0
    node.start()
    assert node.read("key") == b"value"


# -- the directory ---------------------------------------------------------------------------------


def test_a_directory_that_vanishes_under_a_running_node(make_cluster):
    node = alone(make_cluster)
    node.data.rename(node.directory / "moved")
    message = fatal_error(node)
    assert message.startswith(f"the data directory was moved, removed or replaced while the node ran ({node.data})")
    assert "restore the directory and start the node" in message
    assert node.put("late", b"1").status_code == 500
    assert node.terminate() == 0
    assert not node.data.exists(), "nothing was put in its place"
    (node.directory / "moved").rename(node.data)
    node.start()
    assert node.read("key") == b"value"


def test_directories_of_two_nodes_that_were_swapped(make_cluster):
    cluster = make_cluster(2)
    cluster.begin()
    for node in cluster:
        node.terminate()
    cluster[1].data.rename(cluster.directory / "aside")
    cluster[2].data.rename(cluster[1].data)
    (cluster.directory / "aside").rename(cluster[2].data)
    message = refused(cluster[1])
    assert message.startswith("this directory belongs to node 2 of cluster 'demo', not to node 1 of cluster 'demo'")
    assert "correct the directory, node_id or cluster of this process" in message


def test_an_older_copy_of_a_directory_is_fenced_and_reported(cluster: Cluster):
    node = cluster.followers()[0]
    node.terminate()
    shutil.copytree(node.data, node.directory / "copy")
    node.start()
    for number in range(5):
        cluster.put(f"k{number}", b"v")
    cluster.settled()
    node.terminate()
    shutil.rmtree(node.data)
    (node.directory / "copy").rename(node.data)
    others = [other.node_id for other in cluster if other is not node]
    node.start()
    [alarm] = cluster.until_leader(lambda status: len(status["alarms"]) == 1, "the leader sees it", among=others)["alarms"]
    assert (alarm["code"], alarm["node"]) == ("node_reverted", node.node_id)
    assert "it runs on an older copy of its data directory; it is fenced and counts for no quorum" in alarm["detail"]
    assert "raftctl" in alarm["hint"]
    [own] = node.wait(lambda status: status["alarms"], "the node has heard of it")["alarms"]
    assert own["code"] == "older_copy"
    assert "reverted" in cluster.raftctl("status", code=None).stdout


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a directory away")
def test_a_directory_of_another_user(make_cluster):
    node = stopped(make_cluster)
    os.chown(node.data, 65534, -1)
    message = refused(node)
    assert message.startswith("the data directory belongs to user 65534, this process runs as user 0")
    assert "run this command as the owner: sudo -u '#65534'" in message
    assert f"chown -R 0 {node.data}" in message


def test_a_file_and_a_link_to_nowhere_in_place_of_the_directory(make_cluster):
    node = make_cluster(1)[1]
    node.data.write_text("")
    assert refused(node) == f"the data directory is not a directory ({node.data}); hint: correct its path"
    node.data.unlink()
    node.data.symlink_to("absent")
    message = refused(node)
    assert message.startswith("opening the data directory failed with ENOENT: ")
    assert "links and mounts" in message


# -- later formats ---------------------------------------------------------------------------------


def test_a_file_of_a_later_version_is_left_alone_and_reported(make_cluster):
    node = stopped(make_cluster)
    cases = [
        ("identity.json", later_identity, 3),
        ("hard_state", later_slots, 1),
        ("log/marks", later_slots, 1),
        ("log/*.seg", later_segment, 2),
        ("snapshots/*.snap", later_snapshot, 2),
    ]
    for pattern, later, known in cases:
        [file] = node.data.glob(pattern)
        sound = file.read_bytes()
        rewrite(file, later, known + 1)
        message = refused(node)
        assert re.search(rf"format {known + 1}( of this file)? is newer than this program knows \({known}\)", message)
        assert str(file) in message
        assert "run the version that wrote it, or a later one" in message
        assert file.read_bytes() != sound
        file.write_bytes(sound)
    node.start()


def words_after(program, step, **values):
    """Return the arguments of the command with which a step ends, with the values for its placeholders."""
    return [str(values.get(word, word)) for word in step.partition(f"{program} ")[2].split()]


def alter(identity):
    identity.write_bytes(identity.read_bytes().replace(b"demo", b"dfmo"))


def replace_with_that_of_another_node(identity):
    other = Identity("other", 2, "e" * 32, cluster_id="f" * 32, log_created=True)
    identity.write_bytes(encode_identity(other))


@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize("spoil", [alter, Path.unlink, replace_with_that_of_another_node])
def test_a_crashed_only_voter_without_its_identity_keeps_its_keys(make_cluster, tmp_path, spoil, has_snapshot):
    cluster = make_cluster(1, **QUICK)
    cluster.begin()
    cluster.put("key", b"value")
    node = cluster[1]
    right_ids = [node.status()["cluster_id"]]
    if has_snapshot:
        assert node.post("/v1/trigger/snapshot", wait="60s").status_code == 200
    else:
        right_ids.append("0" * 32)  # the database names its cluster only once it has stored a write
    cluster.put("later", b"value")
    node.kill()
    spoil(node.data / "identity.json")
    values = {"node.toml": node.config, "FILE": tmp_path / "saved.raftbackup"}
    *_, save, move, restore = cluster.raft_engine("inspect", node.data, "-o", "json", code=14).document["next"]
    cluster.raft_engine(*words_after("raft-engine", save, **values))
    with values["FILE"].open("rb") as file:
        about = BackupReader(file.read, "backup").description
    assert about.cluster_id in right_ids
    assert about.membership.membership.level == LEVEL
    subprocess.run(shlex.split(move.removesuffix(", and keep that")), check=True)
    cluster.raft_engine(*words_after("raft-engine", restore, **values))
    node.start()
    assert (node.read("key"), node.read("later")) == (b"value", b"value")


def test_a_clean_stop_repairs_the_identity(make_cluster):
    node = alone(make_cluster)
    alter(node.data / "identity.json")
    assert node.terminate() == 0
    node.start()
    assert node.read("key") == b"value"


def test_a_state_machine_that_was_altered_names_the_file_and_the_way_to_make_it_anew(make_cluster):
    node = stopped(make_cluster)
    [file] = node.data.glob("sm/*.db")
    execute(file, "UPDATE meta SET key_count = 99")
    message = refused(node, *EXITING)
    assert str(file) in message
    assert "for a single voter, raft-engine inspect shows the steps" in message
    (node.data / "sm").rename(node.directory / "sm.bad")
    node.start()
    assert node.read("key") == b"value"
