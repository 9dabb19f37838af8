"""A file is never incomplete under its name: raft_engine/common/system/atomic_file.py."""

import os

import pytest

from raft_engine.common.system.atomic_file import atomic_file


def write_then_fail(path):
    with atomic_file(path) as file:
        file.write(b"half")
        file.flush()
        assert path.read_bytes() == b"old"
        raise KeyboardInterrupt


def test_a_failure_leaves_the_old_file_and_no_draft(tmp_path):
    (tmp_path / "file").write_bytes(b"old")
    with pytest.raises(KeyboardInterrupt):
        write_then_fail(tmp_path / "file")
    assert [(one.name, one.read_bytes()) for one in tmp_path.iterdir()] == [("file", b"old")]


def test_the_content_is_synced_before_the_name_and_keeps_the_mode(tmp_path, monkeypatch):
    path = tmp_path / "file"
    path.write_bytes(b"old")
    path.chmod(0o640)
    seen = []
    monkeypatch.setattr(os, "fsync", lambda _: seen.append(path.read_bytes()))
    with atomic_file(path) as file:
        file.write(b"new")
    assert (seen, path.stat().st_mode & 0o777) == ([b"old", b"new"], 0o640)


def test_a_file_that_appears_meanwhile_is_kept_on_request(tmp_path):
    with pytest.raises(FileExistsError), atomic_file(tmp_path / "file", replaces=False):
        (tmp_path / "file").write_bytes(b"other")
    assert [(one.name, one.read_bytes()) for one in tmp_path.iterdir()] == [("file", b"other")]


def test_the_draft_of_a_killed_writer_is_replaced(tmp_path):
    (tmp_path / ".file.me.part").symlink_to(tmp_path / "elsewhere")
    with atomic_file(tmp_path / "file", writer="me") as file:
        file.write(b"new")
    assert [(one.name, one.read_bytes()) for one in tmp_path.iterdir()] == [("file", b"new")]
