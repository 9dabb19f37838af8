"""Steps as goals: check the state, act only if the goal is not reached, and check again.

Any node may lead at any moment, and any reply may get lost. So a step does not trust a reply, or what an
earlier process did. The step ends when a poll shows its goal. `act` may therefore be called any number of
times, and sends its request on the condition that the poll still holds (`expect`).
"""

from __future__ import annotations

from collections.abc import Callable, Container
from typing import Final

from raftctl.actions.action import same_members_as
from raftctl.cluster.models import Expect, NodeStatus
from raftctl.cluster.observation import Observation
from raftctl.error_codes import Trait, codes_with
from raftctl.errors import CtlError
from raftctl.runbook.framework import Run

LEADER_WAIT_S: Final = 60.0
"""How long a step waits if the cluster loses its leader. The time covers a hundred elections, or the restart
of a process.
"""
LEADER_CHANGED: Final = codes_with(Trait.ELECTION | Trait.OUTDATED)
"""Errors after a change of leadership: poll again, then repeat the step."""
_RETRIED: Final = LEADER_CHANGED | codes_with(Trait.BLOCKED)
_POLL_EVERY_S: Final = 0.2


def leader_wait_s(run: Run) -> float:
    """How long a step waits for a leader: LEADER_WAIT_S, or --timeout if that is shorter."""
    return min(LEADER_WAIT_S, run.session.settings.timeout_s(LEADER_WAIT_S))


def reach(
    run: Run,
    is_reached: Callable[[Observation], bool],
    act: Callable[[Observation], object],
    otherwise: str,
    *,
    told_by: Container[int] = (),
    within_s: float | None = None,
    passing: Container[str] = (),
) -> Observation:
    """Return the first poll that shows the goal. Call `act` after each poll that does not show the goal.

    Args:
        otherwise: The error message if the goal is not reached in time.
        told_by: The nodes whose own status shows the goal; a poll waits for them if they are slow.
        within_s: The time limit, in place of `leader_wait_s`.
        passing: The codes of further errors that count as transient, so that `act` is repeated after them.

    Raises:
        CtlError: `not_observed` if the goal is not reached in time. An error of `act` is raised if a retry
            cannot help, or if it was the last error before the time ran out.
    """

    def attempt() -> Observation:
        observed = run.client.observe(full_timeout_for=told_by)
        if not is_reached(observed):
            act(observed)
            observed = run.client.observe(full_timeout_for=told_by)
        if not is_reached(observed):
            raise _NotYetError("not_observed", otherwise)
        return observed

    return retry_on_leader_change(run, attempt, within_s=within_s, passing=passing)


class _NotYetError(CtlError):
    """A request was accepted, and its effect is not seen yet."""


def retry_on_leader_change[T](
    run: Run, attempt: Callable[[], T], *, within_s: float | None = None, passing: Container[str] = ()
) -> T:
    """Return the result of `attempt`. Repeat the attempt while it fails because leadership changes or a reply is lost.

    Use this function for a goal that only the reply shows, such as a barrier. The options are as for `reach`.

    Raises:
        CtlError: The error of the last attempt.
    """
    again = run.poll(leader_wait_s(run) if within_s is None else within_s, every_s=_POLL_EVERY_S)
    noted_message = ""
    while True:
        try:
            return attempt()
        except _NotYetError:
            if not again():
                raise
        except CtlError as error:
            if not _may_retry(error, passing):
                raise
            if error.message != noted_message:
                noted_message = error.message
                run.note_retry(error.message)
            if not again():
                raise


def _may_retry(error: CtlError, transient_codes: Container[str]) -> bool:
    if error.code in _RETRIED or error.code in transient_codes:
        return True
    return error.outcome_unknown and error.is_transient


def leader_of(observed: Observation) -> NodeStatus:
    """Return the leader.

    Raises:
        CtlError: No node leads.
    """
    if observed.leader is None:
        raise CtlError("no_leader", "there is no leader at the moment")
    return observed.leader


def expect_same_members(observed: Observation) -> Expect:
    """Return the condition of a change of members: leader, term and members are as in this poll.

    Raises:
        CtlError: No node leads.
    """
    return same_members_as(leader_of(observed))


def is_settled(observed: Observation) -> bool:
    """Whether a leader reports one committed set of voters."""
    return observed.leader is not None and observed.membership.committed and len(observed.membership.configs) == 1
