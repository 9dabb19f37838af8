"""Backups of real clusters: what a finished file holds, whatever was killed on the way, and keys
that come back.
"""

from __future__ import annotations

import random
import subprocess
import sys
from pathlib import Path

import pytest

from raftctl.actions.backups.backup_file import BackupFile
from tests.acceptance.cluster import QUICK, Cluster, Load, wait_until
from tests.acceptance.conftest import ClusterMaker
from tests.acceptance.lived_in import LivedIn

pytestmark = pytest.mark.full

FILLER_BYTES = 1_000_000
FILLERS = 24
"""Enough that a download can be cut off in the middle."""


def contents(path: Path) -> dict[str, bytes]:
    with path.open("rb") as file:
        return {row.key.decode(): row.value for row in BackupFile(file, str(path)).rows()}


def fill(cluster: Cluster) -> None:
    data = random.Random(1).randbytes(FILLER_BYTES)
    for number in range(FILLERS):
        cluster.put(f"filler/{number}", data)


def save_until_done(cluster: Cluster, directory: Path, dice: random.Random) -> None:
    """Save, and now and then kill raftctl or the leader in the middle; repeat it until it is
    done.
    """
    victim = None
    for attempt in range(20):
        saving = cluster.start_raftctl("backup", "save", str(directory), "--timeout", "60s")
        what = dice.choice(["raftctl", "leader", "nothing"]) if attempt < 2 else "nothing"
        if what != "nothing":
            wait_until(lambda saving=saving: saving.poll() is not None or any(directory.glob("*.part")), "it fetches")
        if what == "raftctl":
            saving.kill()
        if what == "leader" and victim is None:
            victim = cluster.leader()
            victim.kill()
        saving.communicate()
        if saving.returncode == 0:
            break
    else:
        pytest.fail("no backup came through")
    if victim is not None:
        victim.start()


@pytest.mark.parametrize("files", [1, 4])
def test_every_finished_file_holds_what_was_acknowledged_before_it_began(
    make_cluster: ClusterMaker, tmp_path: Path, files: int
):
    cluster = make_cluster(**QUICK)
    cluster.begin()
    fill(cluster)
    directory, dice = tmp_path / "backups", random.Random(21)
    directory.mkdir()
    with Load(cluster, "load/") as load:
        for _ in range(files):
            load.more(50)
            before, acknowledged = set(directory.glob("*.raftbackup")), dict(load.acknowledged)
            save_until_done(cluster, directory, dice)
            made = set(directory.glob("*.raftbackup")) - before  # an attempt may be killed after it has finished its file
            assert made
            for file in made:
                assert acknowledged.items() <= contents(file).items()
                cluster.raftctl("backup", "verify", str(file))
        assert list(directory.glob("*.part")) == []
    assert cluster.raftctl("backup", "status", "--max-age", "1h").code == 0


@pytest.mark.slow
def test_a_pipe_gets_the_same_bytes_and_may_be_recorded_later(shared: Cluster, tmp_path: Path):
    shared.put("piped", b"value")
    node = shared.followers()[0]
    made = node.post("/v1/backup", {}, wait="50s").json()
    data = node.client.get(f"/v1/backup/{made['id']}").content
    file = tmp_path / "uploaded"
    file.write_bytes(data)
    verified = shared.raftctl("backup", "verify", str(file), "--record", "-o", "json").data
    assert (verified["sha256"], verified["recorded"]) == (made["sha256"], True)
    assert shared.raftctl("backup", "status", "-o", "json").data["backup"]["sha256"] == made["sha256"]
    assert shared.raftctl("backup", "get", str(file), "piped").stdout == "value"


@pytest.mark.slow
def test_the_one_try_of_timeout_0_waits_until_the_backup_is_made(shared: Cluster, tmp_path: Path):
    shared.put("once", b"value" * 100_000)
    shared.raftctl("backup", "save", str(tmp_path / "once.raftbackup"), "--timeout", "0")
    shared.raftctl("kv", "delete", "once")


@pytest.mark.slow
def test_an_interrupted_backup_starts_over_after_a_write(shared: Cluster, tmp_path: Path):
    shared.put("early", b"v")
    node = shared.leader()  # a follower may still hold the backup of another test
    made = node.post("/v1/backup", {}, wait="50s").json()
    (tmp_path / "x.part").write_bytes(node.client.get(f"/v1/backup/{made['id']}").content[:-10])
    shared.put("late", b"v")
    again = shared.raftctl("backup", "save", str(tmp_path / "x"), "-o", "json").data
    assert (again["resumed"], again["up_to_date"], "late" in contents(tmp_path / "x")) == (False, True, True)


def test_an_interrupted_stream_is_resumed_and_builds_no_snapshot(make_cluster: ClusterMaker, tmp_path: Path):
    cluster = make_cluster(1)
    cluster.begin()
    fill(cluster)
    node = cluster.leader()
    snapshot = node.status()["snapshot"]
    made = node.post("/v1/backup-stream", {}).json()
    first = node.client.get(f"/v1/backup/{made['id']}", headers={"Range": "bytes=0-2999999"})
    assert first.headers["content-range"].endswith("/*")
    (tmp_path / "x.part").write_bytes(first.content[:-10])
    resumed = cluster.raftctl("backup", "save", str(tmp_path / "x"), "-o", "json").data
    assert (resumed["resumed"], resumed["up_to_date"], len(contents(tmp_path / "x"))) == (True, True, FILLERS)
    assert "saving: " in cluster.raftctl("backup", "save", str(tmp_path / "x")).stderr
    assert node.status()["snapshot"] == snapshot


def test_a_large_backup_goes_through_tls_into_a_pipe(lived_in: LivedIn, tmp_path: Path):
    value = random.Random(2).randbytes(FILLER_BYTES // 2).hex()
    for number in range(FILLERS // 2):
        lived_in.put(f"filler/{number}", value.encode())
    with (tmp_path / "piped").open("wb") as file:
        command = [sys.executable, "-m", "raftctl", "backup", "save", "-"]
        subprocess.run(command, stdout=file, cwd=lived_in.directory, env=lived_in.environment(), check=True)
    assert contents(tmp_path / "piped")[f"filler/{FILLERS // 2 - 1}"] == value.encode()
