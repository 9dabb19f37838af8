"""Waits out the moments in which a healthy cluster fails a rule, so that a script needs no retry.

During an election, or while a disk stalls, the voters disagree about the leader or have not heard
from each other. A refusal then would be true, but useless: the same command succeeds a moment later.
A refusal for a node that is down is useful, and must come quickly.

`Starting` is a similar wait, for nodes that were started a moment ago and do not answer yet.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from raftctl.actions.action import Action, Plan, plan_for
from raftctl.checks.findings import TRANSIENT_RULES
from raftctl.cluster.observation import Observation
from raftctl.deadline import STARTED_WITHIN_S, TRANSIENT_S, Deadline
from raftctl.session import Session

_ELECTIONS: Final = 5
_STALL_S: Final = 10.0
"""How long a busy disk may stall, however short the elections are."""
_POLL_EVERY_S: Final = 0.2
_BRIEFLY_FAILING_RULES: Final = TRANSIENT_RULES | {"target-reachable", "target-caught-up"}
"""The rules that a healthy cluster may fail for a moment."""


class Settling:
    """The time that a cluster gets to settle.

    Every cluster gets `TRANSIENT_S`. One that is likely to settle (see `_may_settle`) gets a few election timeouts,
    but at least `_STALL_S`.
    """

    def __init__(self, session: Session, first: Observation, most_s: float = math.inf) -> None:
        election_s = max((status.election_timeout_max_ms or 0.0 for status in first.statuses), default=0.0) / 1000
        self._for_any_cluster = Deadline(min(most_s, TRANSIENT_S))
        self._if_likely_to_settle = Deadline(min(most_s, max(_STALL_S, _ELECTIONS * election_s)))
        self._output = session.output
        self._is_noted = False

    def again(self, observed: Observation) -> bool:
        """Wait a moment, and return whether the caller should poll again."""
        if self._for_any_cluster.again(_POLL_EVERY_S):
            return True
        if not _may_settle(observed) or not self._if_likely_to_settle.again(_POLL_EVERY_S):
            return False
        if not self._is_noted:
            self._output.note(f"waiting up to {math.ceil(self._if_likely_to_settle.left_s)} s for the cluster to settle")
            self._is_noted = True
        return True


class Starting:
    """The time that nodes get to answer if they may have been started a moment ago."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._limit = session.deadline.within(STARTED_WITHIN_S)
        self._is_noted = False

    def again(self, for_what: str = "") -> bool:
        """Wait a moment, and return whether to ask again.

        Args:
            for_what: The end of a note about the wait, with its leading space, as in " for URL". The note is shown once.
        """
        if self._limit.is_over or not self._session.deadline.again(every_s=0.5):
            return False
        if for_what and not self._is_noted:
            self._session.output.note(f"waiting up to {self._limit.seconds:g} s{for_what}")
            self._is_noted = True
        return True


def _may_settle(observed: Observation) -> bool:
    """Return whether every member runs, or a quorum is about to elect a leader."""
    members = observed.membership.members
    if not members:
        return False
    if all(map(observed.runs, members)):
        return True
    return observed.leader is None and observed.quorum.reached


def is_worth_waiting(session: Session, plan: Plan, observed: Observation) -> bool:
    """Return whether only `_BRIEFLY_FAILING_RULES` refuse a plan despite `--override`, and the cluster may settle."""
    refusing = {finding.rule for finding in plan.findings if finding.verdict.refuses} - {*session.flags.override}
    return bool(refusing) and refusing <= _BRIEFLY_FAILING_RULES and _may_settle(observed)


def settled_plan(
    session: Session,
    observe: Callable[[], Observation],
    plan: Callable[[Observation], Action],
    first: Observation | None = None,
) -> Action:
    """Return the plan of an action. While the cluster settles, the action is planned again.

    `first` is a poll that the caller has already made.
    """
    observed = first or observe()
    only_shows = session.flags.dry_run or session.explains
    settling = Settling(session, observed, 0.0 if only_shows else session.timeout_s / 2)
    while True:
        action = plan_for(observed, plan)
        if not is_worth_waiting(session, action, observed) or not settling.again(observed):
            return action
        observed = observe()
