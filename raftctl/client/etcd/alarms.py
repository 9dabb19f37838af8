"""The alarms of etcd.

Each member knows the alarms of all members, including unreachable and removed members. While any alarm is
raised, etcd refuses writes.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping
from typing import Final

from raftctl.advice import Command
from raftctl.client.etcd.messages import Status
from raftctl.cluster.etcd_vitals import LEFTOVER_ALARM
from raftctl.cluster.models import Alarm
from raftctl.cluster.node_hints import HintStep

NUMBERS: Final[Mapping[int, str]] = {1: "nospace", 2: "corrupt"}
_ABOUT: Final[Mapping[str, tuple[str, HintStep]]] = {
    "nospace": ("the quota is used up: the cluster refuses writes", HintStep("for the steps", Command("doctor").argv)),
    "corrupt": ("etcd suspects its data, and refuses writes", HintStep("", Command("verify digest").argv)),
}
_OTHER: Final = ("etcd has raised this alarm", HintStep("etcdctl alarm list"))


def code_of(member: int, name: str, numbers: Mapping[int, int]) -> tuple[int | None, str]:
    """Return the node number and the code of an alarm. `numbers` maps the ids of the current members to their numbers.

    The node is None if etcd cannot tell which member the alarm is about, or if that member was removed.
    """
    node = numbers.get(member)
    was_removed = member != 0 and node is None
    return node, LEFTOVER_ALARM if was_removed else name


def alarms_of(
    status: Status, numbers: Mapping[int, int], answering: Container[int], *, include_absent: bool
) -> Iterator[Alarm]:
    """Yield the alarms of the member with this status.

    With `include_absent`, also yield the alarms of members that are not in `answering`.
    """
    for member, name in status.alarms:
        node, code = code_of(member, name.lower(), numbers)
        detail, hint = _ABOUT.get(name.lower(), _OTHER)
        if member == status.header.member:
            yield Alarm(code, detail, node, hint=hint.text or " ".join(hint.command), hint_steps=[hint])
        elif include_absent and member not in answering:
            if node is not None:
                detail = f"raised for node {node}, which does not answer: {detail}"
            elif code == LEFTOVER_ALARM:
                detail = f"{name.lower()} of the removed member {member:x} is still raised, so writes are refused"
                hint = HintStep("", Command("alarm clear").argv)
            elif code == "corrupt":
                detail = "etcd suspects that members have different data, and refuses writes"
            yield Alarm(code, detail, node, hint=hint.text or " ".join(hint.command), hint_steps=[hint])
