"""`raft-engine backup`: the keys of a stopped node's directory, or of retired data, as a backup."""

from __future__ import annotations

import shutil
import sys
from pathlib import Path

import pytest

from raft_engine.__main__ import main
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.types.ids import NodeId
from raftctl.actions.backup_file import BackupFile, Row
from tests.commands.directories import LAST, contents, damage, first_segment
from tests.storage.test_data_dir import started

KEYS = {b"key3": b"new", b"key5": b"value 5", b"key6": b"value 6", b"\xff": b""}


def read(path: Path) -> tuple[dict[bytes, Row], BackupFile]:
    with path.open("rb") as stream:
        backup = BackupFile(stream, str(path))
        return {row.key: row for row in backup.rows()}, backup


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
    assert "saved 4 keys, up to entry T1-N1.9" in capsys.readouterr().err


def test_retired_data_and_a_damaged_log_are_saved_as_far_as_they_are_readable(tmp_path, directory):
    assert main(["wipe", str(directory), "--recover-until", "T5-N1.60", "--confirm", "demo"]) == 0
    (retired,) = directory.glob("retired-*")
    damage(first_segment(retired), first_segment(retired).read_bytes().index(b"value 6"))
    assert main(["backup", str(retired), str(tmp_path / "retired.raftbackup")]) == 0
    rows, backup = read(tmp_path / "retired.raftbackup")
    assert (backup.about.cluster_id, backup.about.last_log_id.index) == ("c1", 5)
    assert b"key6" not in rows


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
    assert "there are no keys in it" in capsys.readouterr().err
    assert not target.exists()
    target.write_text("mine")
    assert main(["backup", str(directory), str(target)]) == 5
    assert target.read_text() == "mine"


def test_entries_that_were_never_applied_are_not_known_to_be_committed(tmp_path, directory, capsys):
    shutil.rmtree(directory / "sm")
    assert main(["backup", str(directory), str(tmp_path / "x")]) == 0
    assert read(tmp_path / "x")[1].about.committed.index == 5
    assert "entries from 6 on may never have been committed" in capsys.readouterr().err


@pytest.mark.parametrize("pipe", ["-", "/dev/null"])
def test_a_pipe_is_refused(directory, capsys, pipe):
    with pytest.raises(SystemExit, match="2"):
        sys.exit(main(["backup", str(directory), pipe]))
    assert "is a pipe" in capsys.readouterr().err
