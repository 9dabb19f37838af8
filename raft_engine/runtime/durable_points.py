"""Saves and installs snapshots that are points.

The order of the steps makes a crash safe:

    saving       the entries are durable in the log, as only those are applied; the state machine
                 makes them durable; the point is written. Only then may the core purge.
    installing   the leader's file is checked and made durable beside the snapshots; the point is
                 written; the state machine takes the file. Only then may the core reset the log.

So the state machine is never older than the newest point, except during an installation, which the
next start completes.

If the state machine is older than the point, the node looks for `snapshots/ID.state`. That file holds
the database exactly as it was after the point's last entry was applied, and becomes the next `sm/state-<n>.db`.
If that file is missing too, the node does not start.

With fewer than three voters, a damaged node cannot be rebuilt from the others. So it keeps full snapshots,
as a second copy of its state.

This module does not decide when a snapshot is due. The schedule has two rules that concern points:

- Points are cheap, but after the purge a slow follower needs the whole state. So they are taken only
  as often as if each were a full snapshot written at 10 MB/s.
- A node that was restored from a backup begins its full snapshot within ten seconds. It waits longer if the
  cluster has learners, because the cluster is still growing.

Source: Dragonboat `IOnDiskStateMachine.Sync`; etcd `snap.SaveDBFrom`; docs/internals/design.md.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

import msgspec

from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.disk.file_transfer import ArrivingPages
from raft_engine.storage.consistency_check import older_than_point
from raft_engine.storage.interface import DurableStateMachine, HeldState, SendsFile, SnapshotStorage, StateMachine
from raft_engine.storage.snapshot_files import Rejection, SnapshotFiles
from raft_engine.types.hints import Hint, run
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import StoredMembership
from raft_engine.types.messages import FileProof, SnapshotChunk, SnapshotChunkResponse
from raft_engine.types.metrics import Alarm
from raft_engine.types.snapshot import SnapshotMeta


class Points:
    """The points of a state machine and a snapshot store. Its methods block.

    Attributes:
        are_kept: Whether both the state machine and the store support points. Otherwise every
            snapshot is a full snapshot.
        file_format: The format of the files that the state machine takes from a leader, or "".
        purged: The end of the last purge since the engine has started. The dispatcher sets it.
    """

    def __init__(self, state_machine: StateMachine, snapshots: SnapshotStorage) -> None:
        self._state_machine = state_machine
        self._snapshots = snapshots
        self.purged = BEFORE_LOG
        self._pages = ArrivingPages()
        """Verifies the pages of a leader's database file as they arrive."""
        store_keeps_points = isinstance(snapshots, SnapshotFiles) and snapshots.keeps_points
        self.are_kept = store_keeps_points and isinstance(state_machine, DurableStateMachine)
        self.file_format = state_machine.file_format if store_keeps_points and isinstance(state_machine, SendsFile) else ""

    @property
    def reserved_at(self) -> int:
        """The last entry of the file that the store has reserved for a rebuild, or 0. This does not block."""
        machine = self._state_machine
        return machine.reserved_file.index if isinstance(machine, DiskStore) else 0

    def is_enough_for(self, membership: StoredMembership) -> bool:
        """Return whether a snapshot may be a point. A node that cannot be rejoined keeps a second
        copy of its state instead.
        """
        return self.are_kept and membership.membership.allows_rejoin

    def save(self, applied: LogId, membership: StoredMembership) -> SnapshotMeta:
        """Save a point at an entry that is applied.

        Raises:
            StorageFailed: The disk failed.
        """
        assert isinstance(self._state_machine, DurableStateMachine)
        assert isinstance(self._snapshots, SnapshotFiles)
        size_bytes = self._state_machine.make_durable()
        return self._snapshots.save_point(applied, membership, max(0, int(size_bytes)))

    def hold_file(self, applied: LogId, membership: StoredMembership, copy_at: int = 0) -> tuple[LogId, HeldState]:
        """Return a file to send, and its last entry. No entry after `applied` may be applied during the call.

        Normally that is the present file. But before another node is rebuilt, the store may have reserved a
        verified file with an earlier state. That file is preferred if it includes both of these entries:

        - The last purged entry, because the target continues with the log.
        - The entry of `membership`, because the file is sent together with that membership.

        If the target has an early copy of that file, whose last entry is `copy_at`, the result is an `OfferedFile`.
        """
        machine = self._state_machine
        assert isinstance(machine, SendsFile), "it has a file format"
        if isinstance(machine, DiskStore):
            oldest_usable = max(self.purged, membership.log_id)
            offered = machine.reserved_file.offer(oldest_usable, copy_at)
            if offered is not None:
                return offered.held.view.last_applied, offered
            reserved = machine.reserved_file.take(oldest_usable)
            if reserved is not None:
                return reserved.view.last_applied, reserved
        return applied, machine.hold_file()

    def receive(self, chunk: SnapshotChunk, progress: Callable[[float], None]) -> tuple[int, bool]:
        """Store a part of a full snapshot or of a point's file.

        Args:
            progress: Receives the progress of the check that follows a file's last part.

        Returns:
            The number of bytes stored so far, and whether the snapshot is complete and verified.
        """
        meta = chunk.meta
        machine = self._state_machine
        if not meta.is_point:
            return self._snapshots.receive(meta, chunk.offset, chunk.data, done=chunk.done)
        if chunk.proof is not None:
            return self._receive_early_copy(meta, chunk.proof)
        if not chunk.data or not self.file_format:
            # There is nothing to store: the chunk only asks for this node's file format, or this node takes no files.
            return 0, False
        assert isinstance(machine, SendsFile)
        assert isinstance(self._snapshots, SnapshotFiles)

        def check_file(path: Path, last_log_id: LogId) -> None:
            # If the sender has checked the file and every page has arrived intact, it is not checked again.
            if chunk.is_checked and self._pages.are_intact and isinstance(machine, DiskStore):
                machine.received_file.accept_verified(path, last_log_id)
            else:
                machine.check_file(path, last_log_id, progress=progress)

        on_data = self._pages.add if isinstance(machine, DiskStore) else None
        return self._snapshots.receive(
            meta, chunk.offset, chunk.data, done=chunk.done, check_file=check_file, on_data=on_data
        )

    def _receive_early_copy(self, meta: SnapshotMeta, proof: FileProof) -> tuple[int, bool]:
        machine = self._state_machine
        if not isinstance(machine, DiskStore) or not isinstance(self._snapshots, SnapshotFiles) or not self._is_empty:
            return 0, False
        accept = partial(machine.received_file.accept_early_copy, digest=proof.digest)
        return self._snapshots.receive_early_copy(meta, proof.file_hash, accept)

    @property
    def _is_empty(self) -> bool:
        """Whether the store has no data, as after a wipe. Only then may an early copy become its data."""
        return isinstance(self._state_machine, DiskStore) and self._state_machine.last_applied.index == 0

    def complete(self, response: SnapshotChunkResponse) -> SnapshotChunkResponse:
        """Add three things to the response to a chunk: the file format that this node accepts, its early copy, and
        the reason why the node has rejected that snapshot. This method does not block.

        After a damaged file, the node accepts only a full snapshot, whose rows the leader verifies
        as it reads them.
        """
        if self._is_empty and isinstance(self._snapshots, SnapshotFiles):
            response = msgspec.structs.replace(response, copy_at=self._snapshots.early_copy.index)
        rejection = self._rejection
        if rejection is None:
            return msgspec.structs.replace(response, takes=self.file_format)
        # A rejection discards the received bytes. So a response with a later offset belongs to a new attempt.
        is_about_rejected = response.next_offset == 0 and response.snapshot_id == rejection.meta.snapshot_id
        reason = rejection.reason if is_about_rejected else ""
        accepted_format = "" if rejection.damaged_count else self.file_format  # "" asks for a full snapshot
        return msgspec.structs.replace(response, takes=accepted_format, rejected=reason)

    def alarms(self, applied: LogId) -> tuple[Alarm, ...]:
        """Return the alarm for a snapshot that this node still needs, and cannot take. Does not block."""
        rejection = self._rejection
        if rejection is None or rejection.meta.last_log_id.index <= applied.index:
            return ()
        if rejection.lacks_space:
            hint = "free space on the disk of this node; the leader then sends the snapshot again"
        elif rejection.damaged_count > 1:
            hint = Hint(
                run("let another node send the snapshot", "raftctl trigger transfer-leader"),
                "if that snapshot is rejected too, check the disk of this node",
            )
        else:
            return ()
        return (Alarm("snapshot_rejected", f"this node cannot install the leader's snapshot: {rejection.reason}", hint),)

    @property
    def _rejection(self) -> Rejection | None:
        return self._snapshots.rejection if isinstance(self._snapshots, SnapshotFiles) else None

    def restore(self, meta: SnapshotMeta, chunks: Iterable[bytes]) -> None:
        """Replace the state with the state of the newest snapshot. Only a full snapshot has
        `chunks` to read.

        Raises:
            Damaged: The snapshot is a point, and no received file belongs to it.
        """
        machine = self._state_machine
        if not meta.is_point:
            machine.restore(chunks, meta.last_log_id)
            return
        assert isinstance(self._snapshots, SnapshotFiles)
        path = self._snapshots.received_file(meta)
        if path is None or not isinstance(machine, SendsFile):
            raise older_than_point(machine.applied(), meta.last_log_id, self._snapshots.directory.parent)
        machine.restore_file(path, meta.last_log_id)
