"""Elects a node while another node leads: by a handover, or by a campaign if the handover has failed.

A campaign alone usually loses while clients write, because the other voters receive newer entries in the
meantime. In a handover, the leader holds writes until the node has every entry (dissertation 3.10).
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from raftctl.actions.action import expectation, wait_s
from raftctl.advice import Advice, see
from raftctl.checks.trigger_rules import has_working_leader, lacks_committed_entries, why_catching_up
from raftctl.cluster.headway import Headway
from raftctl.cluster.models import ActionReply
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError, ExitCode
from raftctl.session import Session
from raftctl.views.catch_up import show_catch_up

HANDOVERS: Final = 3
"""How often a handover is tried. One slow sync is enough to make a handover fail."""
_PAUSE_S: Final = 0.3
_TRANSIENT: Final = frozenset({"transfer_timed_out", "target_lagging", "target_refused", "election_lost"})
"""The failures of a handover after which another try may succeed."""
_CANNOT_WIN: Final = frozenset({"target_lagging", "target_unreachable", "target_refused", "not_voter", "node_not_found"})
"""The refusals of a handover whose cause would also defeat a campaign."""


def force_election(session: Session, observed: Observation, node: int) -> ActionReply:
    """Make `node` the leader. If `reply.observed` is false, the caller must watch for the effect.

    Wait until the node has caught up, and request a handover. If it fails for a reason that may pass, try again, up to
    `HANDOVERS` times in all. The last resort is a campaign.

    Args:
        observed: The poll that the confirmed plan is based on.

    Raises:
        CtlError: The cluster has changed since that poll, the outcome of a request is unknown, the node cannot
            win, or the campaign failed. After an unknown outcome nothing more is sent.
    """
    elected = ActionReply(action="elect", node=node, requested={"pre_vote": False}, changed=True)
    leader_in_plan = observed.leader
    attempt = 1
    while True:
        observed = _await_catch_up(session, observed, node)
        if observed.leads(node):
            return elected
        leader = leader_in_plan if attempt == 1 else observed.leader
        try:
            reply = session.engine.transfer_leader(node, expect=expectation(leader), wait_s=wait_s(session))
            return replace(reply, action=elected.action, node=node, requested=elected.requested)
        except CtlError as error:
            failure = error

        # The handover has failed. At the first attempt, a change of leader means that the confirmed plan is outdated.
        # At a later attempt, this command's own handover may have caused the change.
        is_plan_outdated = attempt == 1 and _has_leadership_moved(failure)
        if failure.outcome_unknown or is_plan_outdated or session.deadline.is_nearly_over:
            raise failure
        session.output.note(f"the handover failed: {failure.message}")
        may_retry = _pause_if_retry_may_help(session, failure)

        observed = session.observe_with_leader(full_timeout_for=[node])
        if observed.leads(node):  # it won after the leader had given up
            return elected
        tries_another_handover = may_retry and observed.leader is not None and attempt != HANDOVERS
        if not tries_another_handover:
            return _campaign(session, observed, node, failure)
        attempt += 1


def _has_leadership_moved(failure: CtlError) -> bool:
    return failure.exit_code in {ExitCode.CONFLICT, ExitCode.NO_QUORUM}


def _pause_if_retry_may_help(session: Session, failure: CtlError) -> bool:
    """Pause and return True, if another handover may succeed and there is time for it."""
    may_succeed = failure.code in _TRANSIENT or _has_leadership_moved(failure)
    return may_succeed and session.deadline.again(_PAUSE_S)


def _campaign(session: Session, observed: Observation, node: int, failure: CtlError) -> ActionReply:
    """Start a campaign without a pre-vote, or raise the handover's `failure` if that would depose a leader in vain."""
    if has_working_leader(observed) and _cannot_win(observed, node, failure):
        failure.add_hint(f"node {node} could not win a campaign either, so none was started", see("doctor"))
        raise failure
    session.output.note(f"node {node} campaigns without a pre-vote")
    reply = session.engine.elect(node, pre_vote=False, expect=None, wait_s=wait_s(session))
    return replace(reply, changed=True)


def _cannot_win(observed: Observation, node: int, failure: CtlError) -> bool:
    return failure.code in _CANNOT_WIN or not observed.is_up(node) or lacks_committed_entries(observed, node)


def _await_catch_up(session: Session, observed: Observation, node: int) -> Observation:
    """Return the first poll in which the node is not catching up. Progress renews the default of `--timeout`.

    Raises:
        CtlError: `target_lagging` if the time is over.
    """
    behind = why_catching_up(observed, node)
    if not behind:
        return observed
    session.output.note(f"{behind}; the election follows when it has caught up")
    headway = Headway()
    with session.output.progress() as bar:
        while behind := why_catching_up(observed, node):
            show_catch_up(bar, observed, node)
            if not session.deadline.again(_PAUSE_S):
                message = f"no election was started, because {behind}"
                hint = Advice("repeat the command when the node has caught up", see("doctor"))
                raise CtlError("target_lagging", message, hint=hint)
            observed = session.observe(full_timeout_for=[node], last=observed)
            has_advanced = headway.note(observed, node)
            if has_advanced and not session.has_timeout:
                session.deadline.restart()
        bar.finish()
    return observed
