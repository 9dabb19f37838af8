"""Data directories of a node that has run."""

from __future__ import annotations

import shutil
from pathlib import Path

import msgspec

from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.files import Files
from raft_engine.testing.storage_cases.given import blanks, log_id, membership, stored, write
from raft_engine.types.bootstrap import BootstrapState
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import NodeId, Term
from raft_engine.types.vote import Vote

VOTED = HardState(Vote(Term(4), NodeId(2), committed=True))
BARRIER = log_id(5, 60)


def open_dir(path: Path, files: Files | None = None, *, open_stores: bool = True) -> DataDir:
    return DataDir(path, "demo", NodeId(1), files=files, segment_bytes=8192, prepare_ahead=False, open_stores=open_stores)


def started(path: Path, files: Files | None = None) -> DataDir:
    directory = open_dir(path, files)
    directory.save_identity(
        msgspec.structs.replace(
            directory.identity, bootstrap_state=BootstrapState.STARTED, cluster_id="c1", membership=membership(1, 2, 3)
        )
    )
    return directory


def used(path: Path) -> DataDir:
    """A node with a vote, entries 1 … 50 of which 10 are purged, a snapshot, and a state machine of
    its own.
    """
    directory = started(path)
    directory.ensure_first_entry()
    directory.log.save_hard_state(VOTED)
    write(directory.log, blanks(2, 50))
    directory.snapshots.build(log_id(1, 30), stored(1, 1, 1, 2, 3), [b"state"])
    directory.log.purge(log_id(1, 10))
    directory.log.sync()
    directory.state_machine_path.mkdir()
    (directory.state_machine_path / "data").write_text("mine")
    return directory


def remove(path: Path, part: str) -> None:
    if (path / part).is_dir():
        shutil.rmtree(path / part)
    else:
        (path / part).unlink()


def assert_as_before(directory: DataDir) -> None:
    assert directory.log.state().last == log_id(1, 50)
    assert directory.log.state().purged == log_id(1, 10)
    assert directory.log.hard_state() == VOTED
    assert directory.snapshots.newest().last_log_id == log_id(1, 30)
    assert (directory.state_machine_path / "data").read_text() == "mine"
