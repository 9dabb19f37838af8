"""An error of the disk or of the surroundings is not called damage, and its hint names the cause."""

from __future__ import annotations

import errno
import json
import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from raft_engine.errors import RaftError, StorageFailed
from raft_engine.kv.disk.file_transfer import check_database
from raft_engine.kv.disk.inspection import describe_state_machine
from raft_engine.kv.sqlite import connections
from raft_engine.kv.sqlite.database import Database
from raft_engine.kv.sqlite.tables import Window
from raft_engine.types.log_id import LogId
from tests.acceptance.mounts import failing_calls

APPLIED = LogId(1, 1, 1)
ITEMS = {b"key%02d" % number: (b"v" * 300 * number, 1) for number in range(20)}


@pytest.fixture(autouse=True)
def kind() -> None:
    """Only the disk here."""


@pytest.fixture
def path(tmp_path):
    with closing(Database(tmp_path / "state-1.db")) as database:
        database.write(ITEMS, [], APPLIED, Window())
    return database.path


def read_in_every_way(path, revision):
    with closing(Database(path)) as database, closing(database.pinned()):
        assert all(map(database.get, ITEMS))
        database.write({b"key19": (b"w" * 6000, revision)}, [], LogId(1, 1, revision), Window())
        assert all(map(database.get, ITEMS))
        for read in (lambda view: view.check_structure(), lambda view: list(view.blocks())):
            with closing(database.pinned()) as view:
                read(view)


def print_errors(path, period):
    """Let each read fail in turn, in a process in which one of `period` reads fails."""
    errors, descriptor = {}, os.open(path, os.O_RDONLY)
    for skipped in range(period):
        with pytest.raises(OSError, match="Input/output"):
            all(os.pread(descriptor, 1, 0) for _ in range(period))
        for _ in range(skipped):
            os.pread(descriptor, 1, 0)
        try:
            read_in_every_way(Path(path), 2 + skipped)
        except RaftError as error:
            errors[str(error)] = getattr(error, "error_name", "damage")
    sys.stdout.write(json.dumps(errors))


@pytest.mark.full
def test_no_failed_read_is_called_damage(path):
    period, real = 170, str(path.resolve())
    strace = [*failing_calls(f"pread64:error=EIO:when={period}+{period}"), "--seccomp-bpf", "-P", real, "-P", f"{real}-wal"]
    code = f"from tests.kv.sqlite.test_error_translation import print_errors; print_errors({real!r}, {period})"
    errors = json.loads(subprocess.check_output([*strace, sys.executable, "-c", code], cwd=Path(__file__).parents[3]))
    assert [message for message, name in errors.items() if name != "SQLITE_IOERR_READ"] == []
    assert {message.split()[0] for message in errors} >= {"opening", "reading", "writing", "checking"}


@pytest.mark.parametrize("suffix", ["", "-wal"])
def test_beside_held_frames_both_files_are_read_by_a_call_that_releases_the_gil(path, monkeypatch, suffix):
    def failing(descriptor, count, offset, pread=os.pread):
        if os.path.samestat(os.fstat(descriptor), Path(f"{path}{suffix}").stat()):
            raise OSError(errno.EIO, "Input/output error")
        return pread(descriptor, count, offset)

    with closing(Database(path)) as database, closing(database.pinned()):
        database.write({b"new": (b"v", 1)}, [], APPLIED, Window())
        monkeypatch.setattr(os, "pread", failing)
        with pytest.raises(StorageFailed) as failed:
            database.get(b"key07")
        monkeypatch.undo()
        assert (failed.value.error_name, database.get(b"key07")) == ("SQLITE_IOERR_READ", ITEMS[b"key07"])


def test_a_path_may_begin_with_two_slashes(path):
    doubled = Path(f"/{path}")
    assert check_database(doubled, APPLIED, print)
    with closing(Database(doubled)):
        assert describe_state_machine(doubled.parent)[1] == []
    assert describe_state_machine(doubled.parent)[1] == []


def test_a_path_that_is_too_long_is_named_as_the_cause(tmp_path):
    directory = tmp_path.resolve()
    while len(str(directory)) < 900:
        directory /= "d" * 50
    directory.mkdir(parents=True)
    longest = f"{directory}/".ljust(1016, "f")
    Database(Path(longest)).close()
    with pytest.raises(StorageFailed, match="1016 bytes"):
        Database(Path(f"{longest}f"))


def test_the_lock_of_another_program_is_named_as_the_cause(path):
    with closing(Database(path)) as database, closing(connections.connect(path, 100)) as other:
        other.execute("BEGIN IMMEDIATE")
        database._writer.set_busy_timeout(0)
        with pytest.raises(StorageFailed, match="other program"):
            database.write({}, [], APPLIED, Window())
