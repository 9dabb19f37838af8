"""The id of a log entry.

Two entries with the same id are the same entry. Ids are ordered as an election compares the ends
of two logs: by term, then by index.
Source: Raft paper 5.3, 5.4.1; openraft `log_id/`.
"""

from __future__ import annotations

import msgspec

from raft_engine.types.ids import NOBODY, LogIndex, NodeId, Term


class LogId(msgspec.Struct, frozen=True, order=True, gc=False):
    """The id of a log entry, printed as `T5-N1.9` and ordered by term, then by index.

    Attributes:
        term: The term in which the entry was proposed.
        node_id: The leader that proposed it. A term has one leader, so this never decides an order.
        index: The entry's position in the log.
    """

    term: Term
    node_id: NodeId
    index: LogIndex

    def __str__(self) -> str:
        return f"T{self.term}-N{self.node_id}.{self.index}" if self.index else "-"

    def __repr__(self) -> str:
        return self.__str__()


BEFORE_LOG = LogId(Term(0), NOBODY, LogIndex(0))
"""The `LogId` before the first entry, with index 0. In JSON it is null."""


def entry_text(log_id: LogId) -> str:
    """Return a log id in words, for messages to operators."""
    return f"entry {log_id.index} of term {log_id.term}" if log_id.index else "no entry"
