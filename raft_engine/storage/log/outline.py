"""The leaders and memberships in a log.

Source: openraft `log_id/log_id_list`.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from raft_engine.storage.interface import LogRun
from raft_engine.types.entry import Entry, EntryKind
from raft_engine.types.ids import LogIndex
from raft_engine.types.membership import StoredMembership, decode_membership

_MEMBERSHIP: Final = int(EntryKind.MEMBERSHIP)


def memberships_in(entries: Sequence[Entry]) -> list[StoredMembership]:
    """Return the memberships in entries.

    Raises:
        msgspec.MsgspecError: A membership is unreadable.
    """
    return [StoredMembership(entry.log_id, decode_membership(entry.data)) for entry in entries if entry.kind == _MEMBERSHIP]


class Outline:
    """The runs and memberships of the unpurged log, up to entry `upto`. A run is a sequence of entries from one leader."""

    def __init__(self, upto: LogIndex) -> None:
        self.upto = upto
        self.runs: list[LogRun] = []
        self.memberships: list[StoredMembership] = []

    def add(self, entries: Sequence[Entry], memberships: Sequence[StoredMembership]) -> None:
        """Add at least one entry. The entries must be consecutive and follow the known entries.
        `memberships` are the memberships among the new entries.
        """
        last = entries[-1]
        if self.runs and not memberships and (last.term, last.node_id) == (self.runs[-1].term, self.runs[-1].node_id):
            # the common case: terms never decrease, so all entries are of the same leader
            self.upto = last.index
            return
        self.add_scanned([LogRun(entry.index, entry.term, entry.node_id) for entry in entries], memberships, last.index)

    def add_scanned(self, runs: Iterable[LogRun], memberships: Iterable[StoredMembership], upto: LogIndex) -> None:
        """Add the runs and memberships of entries up to `upto`. Adjacent runs of one leader are
        joined.
        """
        for run in runs:
            if not self.runs or (self.runs[-1].term, self.runs[-1].node_id) != (run.term, run.node_id):
                self.runs.append(run)
        self.memberships += memberships
        self.upto = upto

    def forget_after(self, after: LogIndex) -> None:
        self.runs = [run for run in self.runs if run.first_index <= after]
        self.memberships = [stored for stored in self.memberships if stored.log_id.index <= after]
        self.upto = min(self.upto, after)

    def forget_upto(self, upto: LogIndex) -> None:
        """Forget the entries up to `upto`, which were purged. A run that continues beyond `upto`
        then begins at the next entry.
        """
        if self.upto <= upto:
            self.runs = []
            self.memberships = []
            self.upto = upto
            return
        # Find the run with the first entry that stays. If all runs begin later, none of them changes.
        first_kept = bisect_right(self.runs, upto + 1, key=lambda run: run.first_index) - 1
        if first_kept >= 0:
            shortened = msgspec.structs.replace(self.runs[first_kept], first_index=LogIndex(upto + 1))
            self.runs = [shortened, *self.runs[first_kept + 1 :]]
        self.memberships = [stored for stored in self.memberships if stored.log_id.index > upto]
