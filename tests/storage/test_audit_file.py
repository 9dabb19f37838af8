"""The files of the audit log: raft_engine/storage/directory/audit_file.py."""

from __future__ import annotations

import errno
import stat

import pytest

from raft_engine.storage.directory.audit_file import AuditFile, is_audit_file
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.directory.private_directory import prepare_directory
from raft_engine.storage.files import Files


def lines(path) -> list[bytes]:
    return path.read_bytes().splitlines()


def test_lines_are_added_for_the_owner_alone(tmp_path):
    for line in (b"1", b"2"):
        AuditFile(tmp_path).append(line)
    path = tmp_path / "audit.jsonl"
    assert [b"1", b"2"] == lines(path)
    assert 0o600 == stat.S_IMODE(path.stat().st_mode)


def test_eight_files_are_kept(tmp_path):
    file = AuditFile(tmp_path, file_bytes=10)
    for number in range(20):
        file.append(b"line %04d" % number)
    names = ["audit.jsonl", *(f"audit.jsonl.{number}" for number in range(1, 8))]
    assert names == sorted(path.name for path in tmp_path.iterdir())
    assert [[b"line %04d" % number] for number in range(19, 11, -1)] == [lines(tmp_path / name) for name in names]
    assert all(map(is_audit_file, names))
    assert not is_audit_file("audit.jsonl.tmp")


def test_a_line_that_a_full_disk_cut_off_does_not_spoil_the_next(tmp_path):
    (tmp_path / "audit.jsonl").write_bytes(b'{"whole": 1}\n{"to')
    AuditFile(tmp_path).append(b'{"next": 2}')
    assert [b'{"whole": 1}', b'{"to', b'{"next": 2}'] == lines(tmp_path / "audit.jsonl")


def test_a_link_is_not_followed(tmp_path):
    (tmp_path / "audit.jsonl").symlink_to(tmp_path / "elsewhere")
    with pytest.raises(OSError) as failed:
        AuditFile(tmp_path).append(b"1")
    assert errno.ELOOP == failed.value.errno


def test_a_directory_with_nothing_else_is_blank(tmp_path):
    directory = tmp_path / "data"
    directory.mkdir(mode=0o755)
    AuditFile(directory).append(b"1")
    prepare_directory(directory, Files())
    assert 0o700 == stat.S_IMODE(directory.stat().st_mode)
    data_dir = DataDir(directory, "demo", 1)
    data_dir.close()
    assert 1 == data_dir.identity.boot_count


def test_lines_are_read_backwards_across_files_and_blocks(tmp_path, monkeypatch):
    monkeypatch.setattr("raft_engine.storage.directory.audit_file._READ_BYTES", 7)
    file = AuditFile(tmp_path, file_bytes=100)
    lines = [b"line %d" % number + b"." * number for number in range(20)]
    for line in lines:
        file.append(line)
    assert lines[::-1] == list(file.newest_first())


def test_a_failed_rotation_reports_its_own_error_and_closes_the_file_once(tmp_path):
    file = AuditFile(tmp_path, file_bytes=10)
    file.append(b"first line")
    (tmp_path / "audit.jsonl.6").touch()
    (tmp_path / "audit.jsonl.7").mkdir()
    with pytest.raises(IsADirectoryError):  # a second close would raise EBADF
        file.append(b"second line")
