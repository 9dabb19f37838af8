"""Only the owner can use a data directory: raft_engine/storage/directory/private_directory.py."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from raft_engine.errors import WrongDirectory
from raft_engine.storage.directory.private_directory import check_private, prepare_directory
from raft_engine.storage.files import Files
from tests.storage.data_dirs import open_dir

FILES = Files()


def mode_of(path: Path) -> int:
    return path.stat().st_mode & 0o7777


def test_a_new_directory_is_private(tmp_path):
    prepare_directory(tmp_path / "a" / "b", FILES)
    assert mode_of(tmp_path / "a" / "b") == 0o700


@pytest.mark.parametrize("mode", [0o755, 0o750, 0o2770, 0o701])
def test_bits_that_a_service_manager_or_a_volume_set_are_taken_off(mode, tmp_path, caplog):
    """systemd's StateDirectory= before the first start, the kubelet's fsGroup before each one."""
    (tmp_path / "n1").mkdir()
    for _ in range(2):
        (tmp_path / "n1").chmod(mode)
        open_dir(tmp_path / "n1").close()
        assert mode_of(tmp_path / "n1") == mode & ~0o077
        assert f"(mode {mode:04o})" in caplog.messages.pop()


def test_a_first_start_that_was_interrupted_does_not_matter(tmp_path):
    for name in ("lock", "hard_state", "identity.json.tmp"):
        (tmp_path / name).write_text("")
    tmp_path.chmod(0o755)
    prepare_directory(tmp_path, FILES)
    assert mode_of(tmp_path) == 0o700


def test_a_directory_with_something_else_in_it_is_left_as_it_is(tmp_path):
    place = tmp_path / "my data"
    (place / "letters").mkdir(parents=True)
    place.chmod(0o755)
    with pytest.raises(WrongDirectory, match="mode 0755") as caught:
        prepare_directory(place, FILES)
    assert f"chmod 700 '{place}'" in caught.value.hint
    assert mode_of(place) == 0o755


class Refusing(Files):
    def set_mode(self, path, mode):
        raise PermissionError(1, "not permitted", str(path))


class Ignoring(Files):
    def set_mode(self, path, mode):
        """As on a file system without modes."""


@pytest.mark.parametrize("files", [Refusing(), Ignoring()], ids=["refused", "ignored"])
def test_bits_that_cannot_be_taken_off_are_named(files, tmp_path):
    (tmp_path / "n1").mkdir()
    (tmp_path / "n1").chmod(0o755)
    with pytest.raises(WrongDirectory, match="other users"):
        prepare_directory(tmp_path / "n1", files)


def test_checking_changes_nothing(tmp_path):
    (tmp_path / "n1").mkdir()
    (tmp_path / "n1").chmod(0o755)
    assert check_private(tmp_path / "n1", FILES) == 0o755
    assert mode_of(tmp_path / "n1") == 0o755


def test_a_foreign_directory_is_refused(tmp_path, monkeypatch):
    directory = tmp_path / "node"
    directory.mkdir(mode=0o700)
    monkeypatch.setattr(os, "geteuid", lambda: directory.stat().st_uid + 1)
    with pytest.raises(WrongDirectory, match="to user") as caught:
        prepare_directory(directory, FILES)
    assert "a new directory inside it" in caught.value.hint


def test_a_file_is_not_a_data_directory(tmp_path):
    (tmp_path / "node").write_text("")
    with pytest.raises(WrongDirectory, match="not a directory"):
        prepare_directory(tmp_path / "node", FILES)
