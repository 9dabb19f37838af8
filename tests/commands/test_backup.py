"""`raft-engine backup`: the keys of a stopped node's directory, or of retired data, as a backup."""

from __future__ import annotations

import shutil
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from raft_engine.__main__ import main
from raft_engine.kv.commands import Put, encode_operations
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.testing.storage_cases.given import write
from raft_engine.types.ids import NodeId
from raftctl.actions.backups.backup_file import BackupFile, Row
from tests.commands.directories import LAST, contents, damage, entry, first_segment
from tests.storage.data_dirs import started

KEYS = {b"key3": b"new", b"key5": b"value 5", b"key6": b"value 6", b"\xff": b""}
TERMINATED = """
import signal
from raft_engine.__main__ import main
from raft_engine.lifecycle import offline_backup

offline_backup._write_new_file = lambda *_: signal.raise_signal(signal.SIGTERM)
main()
"""


def read(path: Path) -> tuple[dict[bytes, Row], BackupFile]:
    with path.open("rb") as stream:
        backup = BackupFile(stream, str(path))
        return {row.key: row for row in backup.rows()}, backup


@pytest.mark.slow
def test_everything_readable_is_saved_and_nothing_is_changed(tmp_path, directory, capsys):
    before = contents(directory)
    assert main(["backup", str(directory), str(tmp_path / "n1.raftbackup")]) == 0
    assert contents(directory) == before
    assert sorted(path.name for path in tmp_path.iterdir()) == ["n1", "n1.raftbackup"]
    rows, backup = read(tmp_path / "n1.raftbackup")
    assert {key: row.value for key, row in rows.items()} == KEYS
    assert rows[b"key3"].revision == 7
    about = backup.about
    assert (about.cluster, about.cluster_id, about.node_id, about.last_log_id) == ("demo", "c1", 1, LAST)
    assert not about.current
    assert (about.committed, about.term_ends) == (LAST, (LAST,))
    assert "saved 4 keys, up to entry 9" in capsys.readouterr().err


@pytest.mark.slow
def test_retired_data_and_a_damaged_log_are_saved_as_far_as_they_are_readable(tmp_path, directory):
    assert main(["wipe", str(directory), "--recover-until", "T5-N1.60", "--confirm", "demo"]) == 0
    (retired,) = directory.glob("retired-*")
    damage(first_segment(retired), first_segment(retired).read_bytes().index(b"value 6"))
    shutil.rmtree(retired / "sm")
    assert main(["backup", str(retired), str(tmp_path / "retired.raftbackup")]) == 14
    rows, backup = read(tmp_path / "retired.raftbackup")
    assert (backup.about.cluster_id, backup.about.last_log_id.index) == ("c1", 5)
    assert b"key6" not in rows


def cut_log(directory: Path) -> None:
    segment = first_segment(directory)
    segment.write_bytes(segment.read_bytes().partition(b"value 6")[0])


def damage_database(directory: Path) -> None:
    database = directory / "sm" / "state-1.db"
    damage(database, database.read_bytes().index(b"value 6"))


def damage_snapshot(directory: Path, offset: int) -> None:
    (snapshot,) = (directory / "snapshots").iterdir()
    damage(snapshot, offset % snapshot.stat().st_size)


@pytest.mark.parametrize(
    ("spoil", "code"),
    [
        (lambda path: damage(first_segment(path), first_segment(path).read_bytes().index(b"value 6")), 14),
        (cut_log, 14),
        (lambda path: shutil.rmtree(path / "log"), 14),
        (lambda path: first_segment(path).unlink(), 14),
        (damage_database, 0),
        (lambda path: damage_snapshot(path, 20), 0),
        (lambda path: damage_snapshot(path, -60), 0),
    ],
)
def test_damage_is_named_and_the_newest_intact_state_is_saved(tmp_path, directory, capsys, spoil, code):
    spoil(directory)
    assert main(["backup", str(directory), str(tmp_path / "x")]) == code
    assert {key: row.value for key, row in read(tmp_path / "x")[0].items()} == KEYS
    said = capsys.readouterr().err
    assert "warning: damage in" in said
    assert ("the backup is incomplete" in said) == bool(code)


def test_keys_are_counted_in_what_is_saved(tmp_path, capsys):
    with closing(started(tmp_path / "n1")) as node:
        node.ensure_first_entry()
        write(node.log, [entry(2, encode_operations([Put(b"%d" % number, b"") for number in range(1500)], None))])
    assert main(["backup", str(tmp_path / "n1"), str(tmp_path / "x")]) == 0
    assert "saved 1,500 keys" in capsys.readouterr().err


@pytest.mark.slow
def test_what_cannot_be_saved_is_refused_and_leaves_no_file(tmp_path, directory, capsys):
    target = tmp_path / "x.raftbackup"
    running = DataDir(directory, "demo", NodeId(1), prepare_ahead=False)
    try:
        assert main(["backup", str(directory), str(target)]) == 6
        assert "raftctl backup save" in capsys.readouterr().err
    finally:
        running.close()
    assert main(["backup", str(directory), str(directory / "x")]) == 5
    assert main(["backup", str(directory), str(tmp_path / "none" / "x")]) == 13
    assert main(["backup", str(tmp_path), str(target)]) == 13
    assert f"raft-engine backup {directory}" in capsys.readouterr().err
    started(tmp_path / "empty").close()
    assert main(["backup", str(tmp_path / "empty"), str(target)]) != 0
    assert "no keys" in capsys.readouterr().err
    assert not target.exists()
    target.write_text("mine")
    assert main(["backup", str(directory), str(target)]) == 5
    assert target.read_text() == "mine"


def test_entries_that_were_never_applied_are_not_known_to_be_committed(tmp_path, directory, capsys):
    shutil.rmtree(directory / "sm")
    assert main(["backup", str(directory), str(tmp_path / "x")]) == 0
    assert read(tmp_path / "x")[1].about.committed.index == 5
    assert "from 6 on" in capsys.readouterr().err


@pytest.mark.parametrize("pipe", ["-", "/dev/null"])
def test_a_pipe_is_refused(directory, capsys, pipe):
    with pytest.raises(SystemExit, match="2"):
        sys.exit(main(["backup", str(directory), pipe]))
    assert "a pipe" in capsys.readouterr().err


@pytest.mark.slow
def test_a_terminated_backup_leaves_no_copy_of_the_data(tmp_path, directory):
    ran = subprocess.run([sys.executable, "-c", TERMINATED, "backup", directory, tmp_path / "n1.raftbackup"], check=False)
    assert (ran.returncode, [*tmp_path.iterdir()]) == (-signal.SIGTERM, [directory])


def test_the_backup_of_a_wiped_node_points_to_its_retired_data(tmp_path, directory, capsys):
    assert main(["wipe", str(directory), "--recover-until", "T5-N1.60", "--confirm", "demo"]) == 0
    assert main(["backup", str(directory), str(tmp_path / "x")]) != 0
    assert "name its subdirectory retired-TIME" in capsys.readouterr().err
