"""The vote of a node, which is the logical time of Raft.

A term has at most one leader. A node votes for one candidate in a term, and replaces that vote when
it learns which node has won the term. Source: Raft paper 5.2; openraft `docs/data/vote.md`
(standard mode).
"""

from __future__ import annotations

import msgspec

from raft_engine.types.ids import NOBODY, NodeId, Term


class Vote(msgspec.Struct, frozen=True):
    """The vote of a node.

    Attributes:
        term: The node's current term.
        node_id: The candidate that it voted for, or 0 if it has not voted in this term.
        committed: Whether that candidate is known to have won.
    """

    term: Term
    node_id: NodeId
    committed: bool

    def __str__(self) -> str:
        return f"T{self.term}-N{self.node_id}{':leader' if self.committed else ''}"

    def __repr__(self) -> str:
        return self.__str__()


NO_VOTE = Vote(Term(0), NOBODY, False)
