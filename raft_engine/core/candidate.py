"""An election in progress: one round of votes or pre-votes.

Source: Raft paper 5.2; dissertation 9.6; openraft `proposer/candidate.rs`.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from raft_engine.types.ids import Millis, PeerId, Term


@dataclass(slots=True)
class CandidateState:
    """The voters that granted and refused their votes in one round. `term` is the requested term.
    In a pre-vote round, no node has adopted that term.
    """

    term: Term
    pre_vote: bool
    leadership_transfer: bool
    started_at: Millis
    deadline: Millis
    is_requested: bool = False
    """Whether an operator has requested this election."""
    reminded_at: Millis = 0.0
    """When the target of a transfer last repeated its requests, to keep its voters waiting."""
    has_yielded: bool = False
    """Whether the round was prolonged, so that a rival of the same term begins the next round."""
    ask_at: Millis | None = None
    """When to send the requests, or None if they have been sent. A candidate whose own promise to a
    leader is still valid sends the requests when that lease ends.
    """
    granted: set[PeerId] = field(default_factory=set)
    refused: dict[PeerId, str] = field(default_factory=dict)

    def refused_for_good(self) -> set[PeerId]:
        """Return the voters that would refuse again in this term. Voters that only wait for a lease
        to end are not included.
        """
        return {peer for peer, reason in self.refused.items() if reason != "lease"}
