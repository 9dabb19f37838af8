"""Turns the data directory of a node into the start of a new cluster, or into an empty one that
joins it.

A new cluster starts with a state: from a backup, or from the snapshot and log of a surviving node.
The new cluster has one voter, its own cluster id and incarnation, and a log that continues far
beyond any index of the old cluster (`common.first_numbers`). No old log or configuration is edited.
Every other node starts empty and joins by ordinary membership changes.
Described in docs/disaster.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, closing, suppress
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from raft_engine.storage.directory.data_dir import STATE_MACHINE_DIRECTORY
from raft_engine.storage.directory.replacement import begin_incoming, remove_tree, replace_data
from raft_engine.storage.files import Files
from raft_engine.storage.generations import new_generation, write_generation
from raft_engine.storage.hard_state import Generations, HardStateFile
from raft_engine.storage.identity import Identity, save_identity
from raft_engine.storage.interface import StateMachine
from raft_engine.storage.log.segment_log import SegmentLog
from raft_engine.storage.snapshot_files import SnapshotFiles
from raft_engine.types.bootstrap import BootstrapState
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import PeerId
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.machine_kind import MachineKind
from raft_engine.types.membership import NodeAddress, StoredMembership, uniform
from raft_engine.types.vote import Vote

_SCRATCH_NAME: Final = "replay"

Source = Callable[[Path], Iterable[bytes]]
"""A function that returns the chunks of the first state. It may keep files in the given directory
until the chunks are consumed.
"""
OpenMachine = Callable[[Path], AbstractContextManager[StateMachine]]
"""A function that yields a state machine with the files in the given directory, or an empty state
machine.
"""
Build = Callable[[Path, Iterable[bytes], LogId, Files], int]
"""A function that writes a state durably into an empty directory, in the state machine's own
format, and returns the state's size.
"""


class StateKind(NamedTuple):
    """A kind of state machine.

    Attributes:
        name: The name of the kind in backups.
        open: Opens a state machine of this kind.
        as_of: Takes a log id and the chunks of a state. It returns the same state, with that id as
            its last applied entry.
        build: Writes the state machine's own files. If it is set, a new cluster begins with those files
            and a point (a snapshot without data) instead of a full snapshot.
        machine: Says which logs the state machine may apply.
    """

    name: str
    open: OpenMachine
    as_of: Callable[[LogId, Iterable[bytes]], Iterable[bytes]] = lambda _last, chunks: chunks
    build: Build | None = None
    machine: MachineKind = MachineKind.KEY_VALUE


def begin_cluster(
    path: Path,
    identity: Identity,
    address: NodeAddress,
    base: LogId,
    source: Source,
    files: Files,
    build: Build | None = None,
) -> str:
    """Turn a locked data directory into the directory of a new cluster's first and only voter.
    Return the directory that holds the old data, or "" if there was no old data.

    The old data is only moved after the whole state was read, written and verified.

    Args:
        base: The entry after which the log continues. The state counts as the result of that entry.

    Raises:
        StorageError: The state cannot be used.
        StorageFailed, OSError: The disk failed.
        Exception: Whatever `source` raises.
    """
    incoming = begin_incoming(path, files)
    try:
        membership = uniform([PeerId(identity.node_id, identity.incarnation)], {identity.node_id: address}, identity.level)
        _save_hard_state(incoming, HardState(Vote(base.term, identity.node_id, committed=False)), files)
        with closing(SegmentLog(incoming, files=files, prepare_ahead=False)) as log:
            log.reset(base)
            log.sync()
        _build_snapshot(incoming, base, StoredMembership(base, membership), source, files, build)
        begun = msgspec.structs.replace(
            identity, bootstrap_state=BootstrapState.STARTED, membership=membership, log_created=True
        )
        save_identity(incoming, begun, files)
    except BaseException:
        with suppress(OSError):
            remove_tree(incoming, files)
        raise
    return replace_data(path, incoming.name, base, f"cluster {identity.cluster_id} began", files)


def join_cluster(path: Path, identity: Identity, files: Files) -> str:
    """Turn a locked data directory into an empty directory. Only the cluster with the id in
    `identity` can then add the node.

    Returns:
        The directory that holds the old data, or "" if there was no old data.

    Raises:
        StorageError: The data cannot be read or used.
        StorageFailed: The disk failed.
        OSError: A system call failed.
    """
    incoming = begin_incoming(path, files)
    _save_hard_state(incoming, HardState(), files)
    save_identity(incoming, identity, files)
    return replace_data(
        path, incoming.name, BEFORE_LOG, f"the node was emptied to join cluster {identity.cluster_id}", files
    )


def _save_hard_state(incoming: Path, value: HardState, files: Files) -> None:
    generation = new_generation(files)
    with closing(HardStateFile(incoming, files)) as hard_state:
        hard_state.save(value, Generations(generation))
        hard_state.sync()
    write_generation(incoming, generation, files)


def _build_snapshot(
    incoming: Path, base: LogId, membership: StoredMembership, source: Source, files: Files, build_files: Build | None
) -> None:
    """Store the first state: as the state machine's files and a point if `build_files` is given, or else as a full snapshot."""
    scratch = incoming / _SCRATCH_NAME
    files.mkdir(scratch)
    with closing(SnapshotFiles(incoming, files=files)) as snapshots:
        if build_files is not None:
            files.mkdir(incoming / STATE_MACHINE_DIRECTORY)
            size_bytes = build_files(incoming / STATE_MACHINE_DIRECTORY, source(scratch), base, files)
            snapshots.save_point(base, membership, size_bytes)
        else:
            meta = snapshots.build(base, membership, source(scratch))
            for _chunk in snapshots.open(meta):  # verifies the written snapshot
                pass
    remove_tree(scratch, files)
