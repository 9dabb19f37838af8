"""A finding of damage is kept on a disk that has no space for its note."""

from __future__ import annotations

import errno
import itertools
import os
import shutil
import subprocess
import sys
from contextlib import nullcontext, suppress
from pathlib import Path

import pytest

from raft_engine.storage.directory.data_dir import has_state_files
from raft_engine.storage.directory.state_note import Note, make_markers, mark_damage, read_note, write_note
from raft_engine.storage.files import Files
from tests.acceptance.mounts import disk_of_kind, fill_up, set_quota
from tests.acceptance.releases import RELEASED, source_of
from tests.server.node_files import failing
from tests.storage.digests import digest_of

GOLDEN = Path(__file__).parent / "golden" / "markers"
GOLDEN_SHA256 = "d6541a384bfc0c943a0255266494e98dc98738f9e349bf57c9a83b7b4e361987"
DAMAGE = Note(reason="a page is altered")
DIFFERENCE = Note(differs="the digests differ")
both_ways = pytest.mark.parametrize("may_rename", [True, False], ids=["renamed", "deleted"])


@pytest.fixture
def directory(tmp_path):
    (path := tmp_path / "sm").mkdir(mode=0o700)
    make_markers(path)
    return path


def mark(directory, note, may_rename=True):
    with nullcontext() if may_rename else failing("rename", errno.EDQUOT):
        mark_damage(directory, note)


def found(directory):
    note = read_note(directory)
    return "difference" if note.differs else "damage" if note.reason else None


@both_ways
@pytest.mark.parametrize(
    ("notes", "finding"),
    [
        ([DAMAGE], "damage"),
        ([DIFFERENCE], "difference"),
        ([DAMAGE, DIFFERENCE], "difference"),
        ([DIFFERENCE, DAMAGE], "difference"),
        ([Note(reason="a page is altered", is_copy=True)], "difference"),
    ],
)
def test_the_worst_finding_survives_chmod_and_a_restart(directory, may_rename, notes, finding):
    for note in notes:
        mark(directory, note, may_rename)
    directory.chmod(0o700)
    make_markers(directory)
    assert found(directory) == finding


def test_a_deleted_marker_becomes_a_note_when_there_is_space(directory):
    mark(directory, DIFFERENCE, may_rename=False)
    with failing("pwrite", errno.EDQUOT), pytest.raises(OSError, match="quota"):
        make_markers(directory)
    assert found(directory) == "difference"
    make_markers(directory)
    assert b"differs" in (directory / "damaged").read_bytes()


def test_a_marker_does_not_replace_the_details(directory):
    write_note(directory, DIFFERENCE)
    mark(directory, Note(reason="a page is altered", differs=DIFFERENCE.differs))
    assert read_note(directory) == DIFFERENCE


@both_ways
def test_a_finding_is_cleared_and_the_next_is_marked_again(directory, may_rename):
    for _ in range(2):
        mark(directory, DIFFERENCE, may_rename)
        assert found(directory) == "difference"
        write_note(directory, Note())
        make_markers(directory)
        assert read_note(directory) == Note()


def test_damage_is_recorded_without_markers_too(tmp_path):
    mark(tmp_path, DAMAGE)
    assert found(tmp_path) == "damage"


def test_the_mode_of_an_earlier_release_is_a_finding(directory):
    directory.chmod(0o1704)
    assert found(directory) == "damage"


@pytest.mark.parametrize("call", ["open", "pwrite", "fsync", "rename"])
def test_markers_whose_making_was_interrupted_are_no_finding_and_no_data(tmp_path, call):
    real = getattr(os, call)
    for calls_allowed in itertools.count():
        (directory := tmp_path / str(calls_allowed) / "sm").mkdir(parents=True)
        calls = itertools.count()

        def interrupted(*arguments, calls=calls, calls_allowed=calls_allowed):
            if next(calls) >= calls_allowed:
                raise OSError(errno.ENOSPC, "full")
            return real(*arguments)

        with pytest.MonkeyPatch.context() as patch, suppress(OSError):
            patch.setattr(os, call, interrupted)
            make_markers(directory)
        assert (read_note(directory), has_state_files(directory.parent, Files())) == (Note(), False)
        if (directory / "markers-made.tmp").exists():
            break
    assert calls_allowed > 1


def test_deleting_all_temporary_files_is_no_finding(directory):
    for file in directory.glob("*.tmp"):
        file.unlink()
    assert read_note(directory) == Note()


@pytest.mark.parametrize(("name", "finding"), [("healthy", None), ("renamed", "difference"), ("deleted", "difference")])
def test_the_golden_directories_are_read(name, finding):
    assert digest_of(GOLDEN) == GOLDEN_SHA256, "a golden directory is never altered: add one for the new version"
    assert found(GOLDEN / name) == finding


@pytest.mark.full
@pytest.mark.parametrize("kind", ["ext4", "xfs", "btrfs", "btrfs at its quota"])
def test_a_finding_on_a_full_file_system_survives_chmod_and_a_copy(tmp_path, kind):
    with disk_of_kind(tmp_path / "disk", kind.split()[0]) as disk:
        if "quota" in kind:
            set_quota(disk, "30M")
        (directory := disk / "sm").mkdir(mode=0o700)
        make_markers(directory)
        fill_up(disk)
        with pytest.raises(OSError, match=r"No space left|quota exceeded"):
            write_note(directory, Note(differs="x" * 5000))
        mark_damage(directory, DIFFERENCE)
        subprocess.run(["chmod", "-R", "go-rwx", directory], check=True)
        assert found(shutil.copytree(directory, tmp_path / "copy")) == "difference"


CLEARS_THE_NOTE = """
import pathlib, sys
from raft_engine.storage.directory.state_note import Note, read_note, write_note
directory = pathlib.Path(sys.argv[1])
print(read_note(directory) != Note())
write_note(directory, Note())
"""


def is_found_by_the_last_release(directory, tmp_path):
    words = [sys.executable, "-c", CLEARS_THE_NOTE, directory]
    return subprocess.check_output(words, cwd=source_of(RELEASED["0.9.0"], tmp_path), text=True) == "True\n"


@pytest.mark.full
@both_ways
def test_the_last_release_reads_a_finding_and_ignores_the_markers(directory, tmp_path, may_rename):
    assert not is_found_by_the_last_release(directory, tmp_path)
    mark(directory, DIFFERENCE, may_rename)
    assert is_found_by_the_last_release(directory, tmp_path)


@pytest.mark.full
def test_a_finding_that_the_last_release_has_cleared_does_not_return(directory, tmp_path):
    mark(directory, DIFFERENCE)
    assert is_found_by_the_last_release(directory, tmp_path)
    assert read_note(directory) == Note()
