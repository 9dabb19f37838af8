"""The state machine of a scenario's node, and what such a node finds when it starts."""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field
from itertools import groupby

from raft_engine.core.state import Restored
from raft_engine.storage.log.outline import memberships_in
from raft_engine.testing.sim.disk_image import DiskImage
from raft_engine.types.entry import Entry, EntryKind
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import StoredMembership, decode_membership
from raft_engine.types.snapshot import NO_SNAPSHOT, SnapshotMeta


@dataclass
class Machine:
    """A state machine that can be compared: a hash of all applied records."""

    last: LogId = BEFORE_LOG
    digest: bytes = b""
    membership: StoredMembership = field(default_factory=StoredMembership)

    def apply(self, entry: Entry) -> bytes:
        assert entry.index == self.last.index + 1, f"applied {entry} after {self.last}"
        self.last = entry.log_id
        self.digest = hashlib.sha256(self.digest + entry.record).digest()
        if entry.kind == EntryKind.MEMBERSHIP:
            self.membership = StoredMembership(entry.log_id, decode_membership(entry.data))
        return self.digest


def restored_from(disk: DiskImage, machine: Machine, snapshot: SnapshotMeta | None) -> Restored:
    """Return what a node finds when it starts.

    A crash may have come between adopting a snapshot and resetting the log. In that case, `disk` is reset here.
    """
    if snapshot is not None and not disk.holds(snapshot.last_log_id):
        disk.entries.clear()
        disk.purged = snapshot.last_log_id
    first_of_each_term = [next(entries) for _, entries in groupby(disk.entries, key=lambda entry: entry.term)]
    term_starts = tuple((entry.index, entry.term, entry.node_id) for entry in first_of_each_term)
    memberships = tuple(memberships_in(disk.entries))
    return Restored(disk.hard_state, disk.purged, disk.last, term_starts, memberships, snapshot or NO_SNAPSHOT, machine.last)
