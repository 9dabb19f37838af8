"""Elects a node while another node leads: by a handover, or by a campaign if the handover has failed.

A campaign alone usually loses while clients write, because the other voters receive newer entries in the
meantime. In a handover, the leader holds writes until the node has every entry (dissertation 3.10).
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from raftctl.actions.action import expectation, wait_s
from raftctl.cluster.models import ActionReply
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError, ExitCode
from raftctl.session import Session

HANDOVERS: Final = 3
"""How often a handover is tried. One slow sync is enough to make a handover fail."""
_PAUSE_S: Final = 0.3
_MAY_PASS: Final = frozenset({"transfer_timed_out", "target_lagging", "target_refused", "election_lost"})


def force_election(session: Session, observed: Observation, node: int) -> ActionReply:
    """Make `node` the leader. If the reply is not `observed`, the caller must watch for the effect.

    Raises:
        CtlError: The cluster has changed since `observed`, the outcome of a request is unknown, or the
            campaign failed. After an unknown outcome nothing more is sent.
    """
    elected = ActionReply(action="elect", node=node, requested={"pre_vote": False}, changed=True)
    for attempt in range(HANDOVERS):
        try:
            reply = session.engine.transfer_leader(node, expect=expectation(observed.leader), wait_s=wait_s(session))
            return replace(reply, action=elected.action, node=node, requested=elected.requested)
        except CtlError as error:
            has_moved = error.exit_code in {ExitCode.CONFLICT, ExitCode.NO_QUORUM}
            if error.outcome_unknown or session.deadline.is_over or (has_moved and not attempt):
                raise
            session.output.note(f"the handover failed: {error.message}")
            tries_again = (has_moved or error.code in _MAY_PASS) and session.deadline.again(_PAUSE_S)
        observed = session.observe_with_leader(full_timeout_for=[node])
        if observed.leads(node):  # it won after the leader had given up
            return elected
        if not tries_again or observed.leader is None:
            break
    session.output.note(f"node {node} campaigns without a pre-vote")
    return replace(session.engine.elect(node, pre_vote=False, expect=None, wait_s=wait_s(session)), changed=True)
