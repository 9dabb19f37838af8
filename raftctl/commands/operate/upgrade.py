"""finish-upgrade: the last step of an upgrade."""

from __future__ import annotations

from raftctl.actions import membership
from raftctl.actions.action import plan_for
from raftctl.actions.perform import perform
from raftctl.session import Session


def finish_upgrade(session: Session) -> None:
    """Take the last step of an upgrade, which closes the way back.

    The step switches on the formats that the earlier release cannot read. Afterwards, that release can neither
    open a node's data nor join the cluster. Every member, including each learner, must answer and run the new
    release. The command may be repeated.
    """
    observed = membership.observe_settled(session)
    perform(session, [plan_for(observed, lambda now: membership.finish_upgrade(session, now))])
