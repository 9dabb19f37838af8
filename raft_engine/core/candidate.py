"""An election in progress: one round of votes or pre-votes.

Source: Raft paper 5.2; dissertation 9.6; openraft `proposer/candidate.rs`.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from raft_engine.types.ids import Millis, PeerId, Term


@dataclass(slots=True)
class CandidateState:
    """The voters that granted and refused in one round. `term` is the requested term; in a pre-vote
    round no node has adopted it.
    """

    term: Term
    pre_vote: bool
    leadership_transfer: bool
    started_at: Millis
    deadline: Millis
    is_requested: bool = False
    """An operator has asked for it."""
    ask_at: Millis | None = None
    """When to send the requests; None: they are sent. A candidate whose own promise to a leader is
    still valid sends them when that lease ends."""
    granted: set[PeerId] = field(default_factory=set)
    refused: dict[PeerId, str] = field(default_factory=dict)

    def refused_for_good(self) -> set[PeerId]:
        """Return the voters that would refuse again in this term. Those that only wait for a lease
        to end are not among them.
        """
        return {peer for peer, reason in self.refused.items() if reason != "lease"}
