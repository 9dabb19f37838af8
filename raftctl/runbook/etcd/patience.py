"""Extends the default time limit for a new member of etcd while that member makes progress.

Two waits are extended: the wait until the member has caught up, and the wait until it has started. The start can take
long too, because a member may stay silent until it has received its snapshot.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftctl.cluster.headway import Headway
from raftctl.errors import CtlError
from raftctl.runbook.framework import Run
from raftctl.runbook.steps.catch_up import Limit

SNAPSHOT_ATTEMPTS_MAX: Final = 3
"""A transfer that has started more often than this is unlikely to end."""


def while_progressing[T](run: Run, member_id: str, limit: Limit, wait: Callable[[], T]) -> T:
    """Return the result of `wait`. Unless the operator chose the limit, wait again as long as the member makes progress.

    Raises:
        CtlError: The error of the last wait, which is `not_observed` if its time ran out.
    """
    headway = Headway()
    _measure_progress(run, member_id, headway)  # records the point at which the wait begins
    while True:
        try:
            return wait()
        except CtlError as error:
            operator_chose_limit = limit.has_timeout
            if error.code != "not_observed" or operator_chose_limit:
                raise
            if not (_measure_progress(run, member_id, headway) or _receives_snapshot(run, member_id)):
                raise
        run.note("the new member makes progress; still waiting")


def _measure_progress(run: Run, member_id: str, headway: Headway) -> bool:
    """Record in `headway` how far the member is, and return whether it has come closer to the leader since the last call."""
    observed = run.client.observe()
    members = run.session.etcd.listed_members()
    for node, member in members.items():
        if f"{member.id:x}" == member_id:
            return headway.note(observed, node)
    return False


def _receives_snapshot(run: Run, member_id: str) -> bool:
    """Return whether the leader is sending the member a snapshot.

    etcd does not report how much it has sent. But it ends a transfer that stalls, and counts the failure.
    """
    leader = run.client.observe().leader
    try:
        metrics = None if leader is None else run.session.etcd.metrics(leader.node_id)
    except CtlError:
        return False
    if metrics is None:
        return False
    attempt = metrics.snapshot_attempts.get(member_id)  # None unless a transfer is in progress
    return attempt is not None and attempt <= SNAPSHOT_ATTEMPTS_MAX
