"""Saves a snapshot of etcd to a file in the format that etcd's own restore reads, and verifies such files.

Source: etcdutl's snapshot code: the database, whose size is a multiple of 512, followed by its
SHA-256.
"""

from __future__ import annotations

import contextlib
import hashlib
import io
import os
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import BinaryIO, Final

from raft_engine.common.system.paths import is_directory
from raftctl.actions.backups.backup_target import PART_SUFFIX, UnfinishedFile, refuse_pipe
from raftctl.actions.reports.digest_comparison import WAIT_S_MAX
from raftctl.actions.triggers import reachable_status
from raftctl.advice import FILE, Advice, Command, see
from raftctl.checks.etcd.hashes import agreeing, is_in_doubt, is_worth_hashing
from raftctl.cluster.models import NodeStatus, index_of
from raftctl.cluster.observation import Observation
from raftctl.cluster.states import State
from raftctl.config.paths import path_of
from raftctl.errors import CtlError, os_errors_as, usage
from raftctl.session import Session, no_answer_error
from raftctl.text import printable

_HASH_BYTES: Final = 32
_BLOCK_BYTES: Final = 512
_MAGIC: Final = bytes.fromhex("edda0ced")
"""The magic number of a bbolt database. It follows the 16-byte header of the first page."""
_PIECE_BYTES: Final = 1 << 20


def snapshot_path(file: str) -> Path:
    """Return the absolute path for a snapshot file.

    Raises:
        CtlError: `usage` if no file can be written there.
    """
    path = path_of(file, file, code="usage")
    refuse_pipe(path, "name a file")
    path = path.absolute()
    if is_directory(path) or not is_directory(path.parent):
        raise usage(f"{printable(file)} is not a file in an existing directory", "name a file")
    if not os.access(path.parent, os.W_OK):
        raise usage(f"{printable(str(path.parent))} cannot be written", "name a file in another directory")
    return path


def source_of(session: Session, observed: Observation, node: int | None, *, may_differ: bool = False) -> NodeStatus:
    """Return the member that makes a snapshot: `node`, or the follower that is least behind.

    Args:
        may_differ: Whether a member whose data may differ from the majority's is accepted, with a warning.

    Raises:
        CtlError: `digest_mismatch` if the member, or every member, may be corrupt.
    """
    if not observed.statuses:
        raise no_answer_error(observed)
    suspects = _suspects(session, observed, node) if is_worth_hashing(observed) else set()
    source = reachable_status(observed, node or _best_source(observed, suspects).node_id)
    if source.node_id in suspects:
        message = f"node {source.node_id} may be corrupt, and no majority confirms its data"
        if not may_differ:
            hint = Advice(see("doctor"), "to save its data anyway", Command("snapshot save", FILE, node=source.node_id))
            raise CtlError("digest_mismatch", message, hint=hint, unchanged=True)
        session.output.warn(message)
    return source


def _best_source(observed: Observation, suspects: set[int]) -> NodeStatus:
    """Return the best member: trusted before suspect, voter before learner, connected before cut off, follower
    before leader, then by lag.
    """

    def drawbacks(status: NodeStatus) -> tuple[bool, bool, bool, bool, int]:
        is_suspect = status.node_id in suspects
        is_learner = status.state == State.LEARNER
        is_cut_off = observed.leader is not None and status.leader != observed.leader_id
        return is_suspect, is_learner, is_cut_off, status.leads, -index_of(status.applied)

    return min(observed.statuses, key=drawbacks)


def _suspects(session: Session, observed: Observation, named_node: int | None) -> set[int]:
    """Return the members that may be corrupt.

    If a majority has one hash, all other members are suspects. If the hashes differ and none has a majority, every
    member is. If there are too few hashes to tell, the suspects are the members that an alarm `corrupt` names.
    """
    hashes, why_missing = session.etcd.hashes(observed, session.deadline.server_wait_s(WAIT_S_MAX))
    confirmed = agreeing(observed, hashes)
    hashes_differ = len({*hashes.values()}) > 1
    has_too_few_hashes = not confirmed and not hashes_differ
    if has_too_few_hashes:
        if is_in_doubt(observed):
            session.output.warn(f"the data may be corrupt, and was not compared: {why_missing or 'too few members answer'}")
        return _members_named_corrupt(observed)

    suspects = {status.node_id for status in observed.statuses if status.node_id not in confirmed}
    # In a busy cluster a hash may be missing by chance. Without an alarm, that does not overrule the user's choice.
    if named_node is not None and named_node not in hashes and not observed.has_alarm("corrupt"):
        suspects.discard(named_node)
    return suspects


def _members_named_corrupt(observed: Observation) -> set[int]:
    alarms = [alarm for status in observed.statuses for alarm in status.alarms if alarm.code == "corrupt"]
    return {alarm.node for alarm in alarms if alarm.node is not None}


def save(pieces: Iterable[bytes], path: Path, *, earlier: str = "") -> tuple[int, str]:
    """Write the pieces of a snapshot to a file, and return the size and the SHA-256 of the file.

    The file appears at `path` only after all pieces have arrived and their hash matches. Until then it is
    called NAME.part, which the next attempt overwrites.

    Args:
        earlier: A glob for the names of earlier snapshots, if each has a new name. Their unfinished files are removed.

    Raises:
        CtlError: The snapshot is `damaged`, or the file cannot be written. An older file at `path` is then
            kept.
    """
    for leftover in path.parent.glob(earlier + PART_SUFFIX) if earlier else ():
        # A file that another process is writing is locked, and stays.
        with contextlib.suppress(CtlError), contextlib.closing(UnfinishedFile(leftover)) as file:
            file.remove()
    with contextlib.closing(UnfinishedFile(path.with_name(path.name + PART_SUFFIX))) as file:
        try:
            file.start_over()
            size_and_hash = checked(pieces, file.append, "nothing was saved: the snapshot", "try again")
            file.sync()
        except BaseException:
            file.remove()
            raise
        file.finish(path)
    return size_and_hash


def is_snapshot(stream: BinaryIO) -> bool:
    """Return whether a stream begins like a snapshot of etcd. Nothing is consumed."""
    return isinstance(stream, io.BufferedReader) and stream.peek(20)[16:20] == _MAGIC


def has_hash(size: int) -> bool:
    """Return whether a file of this size can end with a hash. A database without a hash consists of whole blocks."""
    return size % _BLOCK_BYTES != 0


def verify(stream: BinaryIO, name: str, copy: Callable[[bytes], object] = len) -> tuple[int, str]:
    """Check the hash at the end of a snapshot, and return the snapshot's size and SHA-256. `copy` gets each piece.

    Raises:
        CtlError: `damaged` if the hash does not match.
    """
    hint = "use another snapshot (a database that was copied from a data directory has no hash to check)"
    with os_errors_as("damaged", f"{name} cannot be read", hint="use another snapshot"):
        pieces = iter(lambda: stream.read(_PIECE_BYTES), b"")
        return checked(pieces, copy, name, hint)


def checked(pieces: Iterable[bytes], write: Callable[[bytes], object], name: str, hint: str) -> tuple[int, str]:
    """Pass the pieces of a snapshot to `write`, verify them, and return the snapshot's size and SHA-256.

    A snapshot ends with the hash of all earlier bytes. So the last 32 bytes that have arrived are held back in
    `tail`, and the others are hashed.

    Raises:
        CtlError: `damaged` if the snapshot is truncated or the hash does not match.
    """
    file_hash = hashlib.sha256()
    database_hash = hashlib.sha256()
    tail = b""
    size = 0
    for piece in pieces:
        write(piece)
        file_hash.update(piece)
        size += len(piece)
        tail += piece
        database_hash.update(tail[:-_HASH_BYTES])
        tail = tail[-_HASH_BYTES:]
    is_whole_blocks_and_hash = size % _BLOCK_BYTES == _HASH_BYTES
    if not is_whole_blocks_and_hash or database_hash.digest() != tail:
        raise CtlError("damaged", f"{name} is truncated or damaged ({size} bytes)", hint=hint)
    return size, file_hash.hexdigest()
