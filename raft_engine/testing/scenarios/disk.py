"""The content of a log and of a state machine as plain values, for scenarios and for comparison
with real stores.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass, field
from itertools import groupby

from raft_engine.core.commands import AppendEntries, PurgeLog, SaveHardState, TruncateLog
from raft_engine.core.state import Restored
from raft_engine.runtime.log_worker import LogCommand
from raft_engine.storage.log.outline import memberships_in
from raft_engine.types.entry import Entry, EntryKind
from raft_engine.types.hard_state import HardState
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import StoredMembership, decode_membership
from raft_engine.types.snapshot import NO_SNAPSHOT, SnapshotMeta


@dataclass
class DiskImage:
    """The content of a log: only durable data, or also pending writes."""

    hard_state: HardState = field(default_factory=HardState)
    purged: LogId = BEFORE_LOG
    entries: list[Entry] = field(default_factory=list)

    def copy(self) -> DiskImage:
        return DiskImage(self.hard_state, self.purged, list(self.entries))

    @property
    def last(self) -> LogId:
        return self.entries[-1].log_id if self.entries else self.purged

    def do(self, command: LogCommand) -> None:
        if isinstance(command, SaveHardState):
            self.hard_state = command.hard_state
        elif isinstance(command, AppendEntries):
            assert command.entries[0].index == self.last.index + 1, "a gap in the log"
            self.entries.extend(command.entries)
        elif isinstance(command, TruncateLog):
            del self.entries[max(0, command.after - self.purged.index) :]
        elif isinstance(command, PurgeLog):
            del self.entries[: command.upto.index - self.purged.index]
            self.purged = command.upto
        else:  # ResetLog
            self.entries.clear()
            self.purged = command.upto

    def read(self, after: int, upto: int) -> list[Entry]:
        """Return the entries `after + 1` … `upto`, as far as they exist."""
        start = max(0, after - self.purged.index)
        end = max(0, upto - self.purged.index)
        return self.entries[start:end]

    def holds(self, log_id: LogId) -> bool:
        """Return whether the log has this entry. A purged entry counts as held."""
        if log_id.index <= self.purged.index:
            return True
        found = self.read(log_id.index - 1, log_id.index)
        return bool(found) and found[0].term == log_id.term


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
