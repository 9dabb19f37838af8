"""`trigger elect` on etcd. etcd has no call that starts an election, so the leader transfers its leadership."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from raftctl.actions import triggers
from raftctl.actions.action import Action
from raftctl.checks.recovery_advice import no_leader
from raftctl.cluster.models import ActionReply
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from raftctl.session import Session

NO_SUCH_CALL: Final = "etcd has no call that starts an election"


def check_leader(session: Session, observed: Observation) -> None:
    """Check that there is a leader that could hand over. `explain` continues without one, to show the failed rule.

    Raises:
        CtlError: `no_leader` if there is none.
    """
    if observed.leader is None and not session.explains:
        why, hint = no_leader(observed)
        raise CtlError("no_leader", f"{why}; {NO_SUCH_CALL}, and only a leader can transfer leadership", hint=hint)


def elect(session: Session, observed: Observation, node: int, *, is_forced: bool) -> Action:
    """Make `node` the leader by a transfer. The operator confirms that with the cluster's name, or with `--force`."""
    check_leader(session, observed)
    transfer = triggers.transfer_leader(session, observed, node)

    def send() -> ActionReply:
        return replace(transfer.send(), action="elect", node=node)

    action = replace(transfer, name="elect", node=node, send=send)
    if not transfer.has_work:
        return action
    tier = transfer.tier if is_forced else Tier.SEVERE
    return replace(action, tier=tier, steps=[f"{NO_SUCH_CALL}, so this is a transfer", *transfer.steps])
