"""The identity of a data directory: its cluster, node and incarnation, its starts, and its
bootstrap state.

The incarnation is random and generated once, when the directory is created, so that a wiped node
never gets its old incarnation again. The boot counter rises durably with every start, so that a
directory restored from an older copy can be distinguished from the directory that ran last. The
creation time of the hard state's file shows whether the directory was copied since its last start.

The node refuses to start if node.toml names another `cluster` or `node_id`.

Source: docs/internals/design.md.
"""

from __future__ import annotations

import enum
import os
from pathlib import Path
from typing import Final

import msgspec

from raft_engine.errors import Damaged, DirectoryLocked, StorageFailed, WrongDirectory
from raft_engine.storage import checksummed_json
from raft_engine.storage.decoding import decoding
from raft_engine.storage.files import NO_SPACE, Files
from raft_engine.storage.hard_state import FILE_NAME as HARD_STATE_NAME
from raft_engine.storage.recovery_hints import NEW_INCARNATION_HINT
from raft_engine.types.bootstrap import BootstrapState
from raft_engine.types.hints import Hint, run
from raft_engine.types.ids import Boot, Incarnation, NodeId
from raft_engine.types.membership import EMPTY_MEMBERSHIP, Membership
from raft_engine.types.replaced import KnownBoot, Replaced
from raft_engine.types.synced import Synced

FILE_NAME: Final = "identity.json"
LOCK_NAME: Final = "lock"
FORMAT: Final = 3
"""The newest format. A higher format is written only if an older program must refuse the directory instead of
ignoring new fields (`_format_of`).
"""
_INCARNATION_BITS: Final = 128


class Copied(enum.StrEnum):
    """Whether this directory is a copy that may lack votes or acknowledged entries."""

    NO = ""
    MOVED = "moved"
    """Copied after a clean shutdown."""
    RUNNING = "running"
    """Copied while the node ran, or after it was killed. An image of a disk counts as such a copy."""


class Identity(msgspec.Struct, frozen=True, rename={"bootstrap_state": "birth"}):
    """The identity of a data directory.

    Attributes:
        incarnation: A random number of 32 hex digits.
        membership: The first configuration. This field and `cluster_id` are set once the node has
            prepared.
        boot_count: The number of starts.
        log_created: Whether entries may have been acknowledged, so that a missing log is a loss.
        bootstrap_state: How far the node is in forming its cluster. In the file, this field is
            called `birth`, and is `blank`, `prepared` or `started`.
    """

    cluster: str
    node_id: NodeId
    incarnation: Incarnation
    boot_count: int = 0
    cluster_id: str = ""
    bootstrap_state: BootstrapState = BootstrapState.BLANK
    membership: Membership = EMPTY_MEMBERSHIP
    log_created: bool = False
    boots: tuple[Boot, ...] = ()
    """The names of the last starts, newest first. A copy of this directory that runs elsewhere, or
    later, has different names.
    """
    known: tuple[KnownBoot, ...] = ()
    """The last known start of each peer. `types/replaced.py` describes the items."""
    hard_state_created_at: str = ""
    """The creation time of the hard state's file in nanoseconds, which differs in a copy of the
    directory. It is empty if the time is unknown.
    """
    ended_in_order: bool = False
    """Whether the last run ended cleanly; False while the node runs."""
    copied: Copied = Copied.NO
    """Whether this directory is an unconfirmed copy. The node is excluded until the other voters confirm it."""
    fenced: str = ""
    """Why this node is excluded permanently: it runs on an older copy, or its cluster was
    replaced."""
    superseded_by: str = ""
    """The id of the cluster that replaced this node's cluster."""
    replaces: Replaced = ()
    """The clusters that this node's cluster has replaced. `types/replaced.py` describes the items."""
    synced: tuple[Synced, ...] = ()
    """How far this node and its peers had come. It is stored only every few seconds."""
    lacks: str = ""
    """What a peer has found missing from this directory, if that is why `copied` is set."""
    accepted_at_boot: int = 0
    """The `boot_count` at the last `accept-copy`. What this node had synced until then is no longer held against it."""
    level: int = 0
    """The highest level (`types/levels.py`) of any membership that this node has stored. A wipe keeps it."""

    @property
    def has_promised(self) -> bool:
        """Whether this node may have voted or acknowledged entries."""
        return self.log_created or self.bootstrap_state is not BootstrapState.BLANK


def bootstrap_state(identity: Identity) -> BootstrapState:
    """Return the bootstrap state. A node with a log belongs to its cluster, even if the node missed
    the bootstrap and got its log from the leader.
    """
    return BootstrapState.STARTED if identity.log_created else identity.bootstrap_state


def load_identity(directory: Path, files: Files) -> Identity | None:
    """Return the identity in `directory`, or None if it has none.

    Raises:
        Damaged: The stored data is corrupt.
        NewerFormat: A later version wrote the data.
        OSError: A system call failed.
    """
    path = directory / FILE_NAME
    try:
        data = files.read_whole(path)
    except FileNotFoundError:
        return None
    return decode_identity(data, str(path))


def decode_identity(data: bytes, path: str) -> Identity:
    """Return the identity in the content of a file.

    Raises:
        Damaged: The stored data is corrupt.
        NewerFormat: A later version wrote the data.
    """
    with decoding("the identity file", path=path, hint=NEW_INCARNATION_HINT):
        identity = checksummed_json.decode(data, "identity", Identity, newest=FORMAT, path=path)
    if identity is None:
        raise Damaged(
            "checksum of the identity file does not match: the file was altered", path=path, hint=NEW_INCARNATION_HINT
        )
    return identity


def save_identity(directory: Path, identity: Identity, files: Files) -> None:
    """Replace the identity in `directory`, atomically and durably."""
    files.replace(directory / FILE_NAME, encode_identity(identity))


def encode_identity(identity: Identity) -> bytes:
    """Return the content of an identity's file."""
    return checksummed_json.encode("identity", identity, _format_of(identity))


def _format_of(identity: Identity) -> int:
    """Return the lowest format that keeps out every program which would misread the directory."""
    if level := max(identity.level, identity.membership.level):
        return 2 + level
    return 2 if _needs_format_2(identity) else 1


def _needs_format_2(identity: Identity) -> bool:
    """Return whether the identity needs format 2. That is the case if the node is excluded, if its
    cluster replaced another cluster, or if the node waits to join a particular cluster.
    """
    waits_to_join = identity.bootstrap_state is BootstrapState.BLANK and identity.cluster_id and not identity.log_created
    return bool(identity.copied is not Copied.NO or identity.fenced or identity.replaces or waits_to_join)


def open_or_create(directory: Path, cluster: str, node_id: NodeId, files: Files, *, starts: bool = True) -> Identity:
    """Return the identity for this start, with its boot counter raised durably. A missing identity
    is created.

    Args:
        starts: Whether the node is going to run. A tool that only repairs the directory keeps the
            counter, which thus shows whether the node ran meanwhile.

    Raises:
        WrongDirectory: The directory belongs to another cluster or node.
        Damaged: Stored data is corrupt.
        NewerFormat: A later version wrote the data.
    """
    identity = load_identity(directory, files)
    if identity is None:
        identity = Identity(cluster, node_id, new_incarnation(files))
    check_belongs(identity, directory, cluster, node_id)
    was_opened_before = identity.boot_count != 0
    if was_opened_before and not starts:
        return identity
    identity = msgspec.structs.replace(as_running(identity, directory, files), boot_count=identity.boot_count + 1)
    save_identity(directory, identity, files)
    return identity


def as_running(identity: Identity, directory: Path, files: Files) -> Identity:
    """Return a stored identity as that of a running node, which knows whether its directory was copied."""
    created_at = files.created_at(directory / HARD_STATE_NAME)
    return msgspec.structs.replace(
        identity, hard_state_created_at=created_at, ended_in_order=False, copied=_copied(identity, created_at)
    )


def new_incarnation(files: Files) -> Incarnation:
    """Return a new random incarnation."""
    return Incarnation(f"{files.random_bits(_INCARNATION_BITS):0{_INCARNATION_BITS // 4}x}")


def _copied(identity: Identity, created_at: str) -> Copied:
    """Return what kind of copy this directory is. The directory counts as a copy until it is confirmed."""
    recorded = identity.hard_state_created_at
    is_other_file = recorded and created_at and recorded != created_at  # an unknown time proves nothing
    if not is_other_file:
        return identity.copied
    if not identity.has_promised:
        return identity.copied  # the node had no vote or entry yet
    if identity.copied is not Copied.NO:
        return Copied.RUNNING  # a copy of an unconfirmed copy, for which a clean shutdown proves nothing
    return Copied.MOVED if identity.ended_in_order else Copied.RUNNING


def check_belongs(identity: Identity, directory: Path, cluster: str, node_id: NodeId) -> None:
    """Check that the identity in `directory` belongs to this node.

    Raises:
        WrongDirectory: The identity belongs to another node or cluster.
    """
    if (identity.cluster, identity.node_id) != (cluster, node_id):
        raise WrongDirectory(
            f"this directory belongs to node {identity.node_id} of cluster {identity.cluster!r}, "
            f"not to node {node_id} of cluster {cluster!r}",
            path=str(directory),
            hint=Hint(
                "correct the directory, node_id or cluster of this process",
                "if these are right, the identity was overwritten: "
                "move this directory away (add .lost to its name), and start the node with an empty one",
                run("then", "raftctl rejoin-node", node_id),
            ),
        )


class DirectoryGoneError(StorageFailed):
    """The data directory is no longer at its path."""


class DirectoryLock:
    """Locks a data directory for this process. The kernel releases the lock when the process ends,
    in any way.
    """

    def __init__(self, directory: Path, files: Files) -> None:
        """Take the lock.

        Raises:
            DirectoryLocked: Another process holds the lock. The message contains the id of that
                process.
        """
        self._files = files
        self._path = path = directory / LOCK_NAME
        self._descriptor = files.open(path, create=True)
        try:
            files.lock(self._descriptor)
            self._write_pid()
        except BlockingIOError as error:
            holder = files.pread(self._descriptor, 32, 0).decode("ascii", "replace").strip() or "unknown"
            files.close(self._descriptor)
            raise DirectoryLocked(
                f"process {holder} has this data directory open",
                path=str(directory),
                hint="only one process can use a data directory: stop that process if it should not be running; "
                "further processes of an application, such as workers and scripts, use raft_engine.connect",
            ) from error
        except BaseException:
            files.close(self._descriptor)
            raise

    def _write_pid(self) -> None:
        """Name this process in the file, if there is space. Only error messages use that name."""
        try:
            self._files.cut(self._descriptor, 0)
            self._files.pwrite(self._descriptor, f"{os.getpid()}\n".encode(), 0)
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise

    def check_in_place(self) -> None:
        """Check that the directory is still at its path.

        Raises:
            StorageFailed: The directory was moved, removed or replaced.
            OSError: The disk does not answer.
        """
        if not self._files.is_still_at(self._descriptor, self._path):
            raise DirectoryGoneError(
                f"the data directory was moved, removed or replaced while the node ran ({self._path.parent}): "
                "data written now would be lost",
                hint=Hint(
                    "restore the directory and start the node",
                    "if the directory is lost, start the node with an empty one",
                    run("then", "raftctl rejoin-node NODE"),
                ),
            )

    def release(self) -> None:
        self._files.close(self._descriptor)
