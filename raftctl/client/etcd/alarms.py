"""The alarms of etcd.

Each member knows the alarms of all members, including unreachable and removed members. While any alarm is
raised, etcd refuses writes.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping
from typing import Final

from raft_engine.common.status_reply import HintStep
from raftctl.advice import Command
from raftctl.client.etcd.messages import Status
from raftctl.cluster.etcd_vitals import LEFTOVER_ALARM
from raftctl.cluster.models import Alarm

ALARM_NAMES: Final[Mapping[int, str]] = {1: "nospace", 2: "corrupt"}
"""The name of each of etcd's alarm types."""
_NO_MEMBER: Final = 0
"""The member id of an alarm for which etcd cannot tell which member it is about."""
_ABOUT: Final[Mapping[str, tuple[str, HintStep]]] = {
    "nospace": ("the quota is used up: the cluster refuses writes", HintStep("for the steps", Command("doctor").argv)),
    "corrupt": ("etcd suspects its data, and refuses writes", HintStep("", Command("verify digest").argv)),
}
_OTHER: Final = ("etcd has raised this alarm", HintStep("etcdctl alarm list"))


def node_and_code(member: int, name: str, node_by_member_id: Mapping[int, int]) -> tuple[int | None, str]:
    """Return the node number and the code of an alarm. `node_by_member_id` has the current members.

    The node is None if etcd cannot tell which member the alarm is about, or if that member was removed.
    """
    node = node_by_member_id.get(member)
    was_removed = member != _NO_MEMBER and node is None
    return node, LEFTOVER_ALARM if was_removed else name


def alarms_of(
    status: Status, node_by_member_id: Mapping[int, int], answering_ids: Container[int], *, include_absent: bool
) -> Iterator[Alarm]:
    """Yield the alarms of the member with this status.

    Args:
        answering_ids: The member ids of the members that answer.
        include_absent: Whether to also yield the alarms that belong to none of those members. Every member lists
            all alarms, so only one status should report these.
    """
    for member, name in status.alarms:
        if member == status.header.member:
            yield _own_alarm(member, name.lower(), node_by_member_id)
        elif include_absent and member not in answering_ids:
            yield _alarm_of_absent(member, name.lower(), node_by_member_id)


def _own_alarm(member: int, name: str, node_by_member_id: Mapping[int, int]) -> Alarm:
    node, code = node_and_code(member, name, node_by_member_id)
    detail, hint = _ABOUT.get(name, _OTHER)
    return _alarm(code, detail, node, hint)


def _alarm_of_absent(member: int, name: str, node_by_member_id: Mapping[int, int]) -> Alarm:
    """Return the alarm of a silent member, of a removed member, or of `_NO_MEMBER`."""
    node, code = node_and_code(member, name, node_by_member_id)
    detail, hint = _ABOUT.get(name, _OTHER)
    if node is not None:
        return _alarm(code, f"raised for node {node}, which does not answer: {detail}", node, hint)
    if code == LEFTOVER_ALARM:
        still_raised = f"{name} of the removed member {member:x} is still raised, so writes are refused"
        return _alarm(code, still_raised, None, HintStep("", Command("alarm clear").argv))
    # The alarm is about no particular member.
    if code == "corrupt":
        return _alarm(code, "etcd suspects that members have different data, and refuses writes", None, hint)
    return _alarm(code, detail, None, hint)


def _alarm(code: str, detail: str, node: int | None, hint: HintStep) -> Alarm:
    return Alarm(code, detail, node, hint=hint.text or " ".join(hint.command), hint_steps=[hint])
