"""The files that raftctl reads and replaces: owners, links, limits, and guards that cannot be stored."""

from __future__ import annotations

import errno
import fcntl
import io
import json
import os
import sys
from pathlib import Path

import pytest

from raftctl.config.locking import replace_file
from raftctl.output.document import as_text


@pytest.fixture
def here(raftctl, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    raftctl("cluster new orders localhost")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "name"),
    [
        ("token create read shop", "orders-1/tokens"),
        ("cert renew", "orders-1/node-1.key"),
        ("context use demo", "config.toml"),
    ],
)
def test_a_replaced_file_keeps_its_owner_group_and_mode(raftctl, here, line, name):
    path, ids = Path(name), (4711, 4712) if os.geteuid() == 0 else (os.geteuid(), os.getegid())
    os.chown(path, *ids)
    path.chmod(0o640)
    before = path.read_bytes()
    raftctl(line)
    assert path.read_bytes() != before
    assert (path.stat().st_uid, path.stat().st_gid, path.stat().st_mode & 0o777) == (*ids, 0o640)


@pytest.mark.slow
def test_a_link_to_a_replaced_file_stays_a_link(raftctl, here):
    link = Path("orders-1/tokens")
    link.unlink()
    link.symlink_to("../certs/tokens")
    raftctl("token create read shop")
    assert link.is_symlink()
    assert "shop" in link.read_text()


@pytest.mark.slow
def test_a_file_system_without_locks_is_a_warning(raftctl, here, monkeypatch):
    def flock(_descriptor, _operation):
        raise OSError(errno.ENOLCK, "No locks available")

    monkeypatch.setattr(fcntl, "flock", flock)
    assert "cannot be locked" in raftctl("token create read shop").err


def test_a_binding_that_cannot_be_stored_is_a_warning(cluster, raftctl, monkeypatch):
    monkeypatch.setenv("RAFTCTL_STATE", str(raftctl.config / "state"))
    errors = raftctl("kv put a 1").err
    assert (errors.count("cannot be remembered"), "now belongs" in errors) == (1, False)


@pytest.mark.parametrize(
    "line",
    [
        "kv put a --file {}",
        "kv put a -",
        "status --token-file {}",
        "runbook validate {}",
        "context import {}",
        "recover plan {}",
    ],
)
def test_an_endless_file_is_read_only_to_the_limit(cluster, raftctl, monkeypatch, line):
    with Path("/dev/zero").open() as endless:
        monkeypatch.setattr(sys, "stdin", endless)
        assert "larger than" in raftctl(line.format("/dev/zero"), code=None).err


@pytest.mark.parametrize("encoding", ["utf-8", "latin-1", "ascii"])
def test_json_is_valid_in_every_encoding(monkeypatch, encoding):
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(io.BytesIO(), encoding))
    assert json.loads(as_text(["é \U0001f600", float("inf")]).encode(encoding)) == ["é \U0001f600", None]


@pytest.fixture
def synced(monkeypatch):
    """The inodes that are synced, in order."""
    inodes = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: inodes.append(os.fstat(descriptor).st_ino))
    return inodes


def test_replaced_file_is_synced_before_its_directory(tmp_path, synced):
    target = tmp_path / "config.toml"
    replace_file(target, b"new")
    assert synced == [target.stat().st_ino, tmp_path.stat().st_ino]


def test_mounted_file_is_overwritten_and_synced(tmp_path, synced, monkeypatch):
    def refuse(_source, _target):
        raise OSError(errno.EBUSY, "it is a mount point")

    target = tmp_path / "config.toml"
    target.write_bytes(b"old and longer")
    monkeypatch.setattr(Path, "replace", refuse)
    replace_file(target, b"new")
    assert target.read_bytes() == b"new"
    assert synced[-1] == target.stat().st_ino
