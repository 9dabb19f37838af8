"""Gives a round of votes the time that slow disks and long links need.

Rules:
1. The election timer stands still while the node writes its own vote. The next round would only wait
   behind that write.
2. Later rounds last twice as long, up to a bound, if a round turns out to have been too short. That
   is so if an answer or the winner is heard after the node has given the round up, or if the node
   has yielded to a rival (`election`, rule 10). Silence doubles nothing, so an outage does not delay
   the next election.
3. The longer timeout applies to a round of votes, for its candidate and after a grant. Leases,
   pre-votes and the wait for a leader's heartbeat use only the configured timeouts.
4. Rounds are short again once a new leader has committed an entry, or the node is not connected to a quorum.
"""

from __future__ import annotations

from typing import Final

from raft_engine.core.candidate import CandidateState
from raft_engine.core.quorum import has_quorum
from raft_engine.core.state import RaftState
from raft_engine.types.ids import Millis
from raft_engine.types.messages import VoteResponse

ROUND_FACTOR_MAX: Final = 32
"""With the default timeouts, the longest round lasts 4.8 to 9.6 s."""


def round_timeout(state: RaftState) -> Millis:
    """Return a random length for a round of votes."""
    return state.election_timeout() * round_factor(state)


def round_factor(state: RaftState) -> int:
    """Return how many election timeouts a round of votes lasts.

    `state.round_factor` was last doubled in `state.lengthened_term`. Once an entry of that term or a later one
    is committed, an election has succeeded, and the factor does not apply any more (rule 4).
    """
    return state.round_factor if _committed_term(state) < state.lengthened_term else 1


def _committed_term(state: RaftState) -> int:
    return state.log.at(state.committed).term


def wait_for_own_vote(state: RaftState, waited_ms: Millis) -> None:
    """Postpone the next round by `waited_ms`, in which this node's vote has not become durable."""
    if state.known_leader is None:
        state.election_deadline += waited_ms
        if state.candidate is not None:
            state.candidate.deadline += waited_ms


def on_round_timed_out(state: RaftState, candidate: CandidateState) -> None:
    """Remember a round whose answers may still arrive. Make rounds short again if no quorum is connected (rule 4)."""
    if not candidate.pre_vote:
        state.timed_out_term = candidate.term
    if not has_quorum(state.membership.configs, state.connected | {state.me}):
        state.round_factor = 1


def on_answer(state: RaftState, response: VoteResponse) -> None:
    """Lengthen later rounds if the round of `response` has timed out."""
    if not response.pre_vote and response.term <= state.timed_out_term:
        lengthen_rounds(state, response.term)


def lengthen_rounds(state: RaftState, term: int) -> None:
    """Double the length of later rounds, because the round of `term` was too short.

    Nothing changes if the length was already doubled since that round began, or if an entry of that term or a
    later one is committed. For example, a node in term 7 gets a late answer for term 5, and doubles the length.
    A late answer for term 6 then doubles nothing, because that round still had the old length.
    """
    if term > max(state.lengthened_term, _committed_term(state)):
        state.round_factor = min(2 * round_factor(state), ROUND_FACTOR_MAX)
        state.lengthened_term = state.term
