"""The content of a log as a plain value, for comparison with a real store."""

from __future__ import annotations

from dataclasses import dataclass, field

from raft_engine.core.commands import AppendEntries, PurgeLog, SaveHardState, TruncateLog
from raft_engine.runtime.log_worker import LogCommand
from raft_engine.types.entry import Entry
from raft_engine.types.hard_state import HardState
from raft_engine.types.log_id import BEFORE_LOG, LogId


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
