"""Lists and deletes the old data on the machines of etcd's members, with their drivers.

A directory's name tells where it comes from:

    retired-TIME     a rebuild
    retired-TIME-N   a restore, or the second wipe of a static pod in one rebuild, which is taken for a restore
    undone-TIME-N    the restored data, after a rollback
    deleting-NAME    a deletion that was interrupted

raftctl cannot tell which writes such a directory holds. A restore gives up the writes that its snapshot lacks, so its
directory is kept, and so is that of each earlier rebuild. The data of a rollback is kept too, because only the present
`etcd-data.sh` refuses to put aside a cluster that has served.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from raftctl.advice import NAME, Advice, Command, Words
from raftctl.client.parallel import ask_each
from raftctl.cluster.models import Retired, RetiredList
from raftctl.deadline import poll
from raftctl.errors import CtlError
from raftctl.runbook.drivers.command import time_limit_s
from raftctl.runbook.etcd.driver import member_driver, require_command
from raftctl.runbook.etcd.machine import EtcdState, Machine, check_machines, locate
from raftctl.runbook.etcd.machine_report import Needs
from raftctl.runbook.framework import AWAITS_OPERATOR
from raftctl.session import Session

_NAME: Final = re.compile(r"(?P<deleting>deleting-)?(?P<kind>retired|undone)-(?P<time>\d{8}T\d{6}Z)(?P<number>-\d+)?")
_ONLY_COPY: Final = "it may be the only copy of writes that a restore has given up"


class RetiredOnMachines:
    """The retired data of the members, for one command.

    Args:
        driver: The value of `--driver`.
        typed: Names that are taken to exist on a machine which only a person can reach.
    """

    def __init__(self, session: Session, driver: str | None, typed: Sequence[str] = ()) -> None:
        self._session = session
        self._driver = driver
        self._typed = typed

    def list(self, nodes: Sequence[int]) -> Mapping[int, RetiredList | CtlError]:
        """Return the directories of each member, oldest first, or its error. Any other member may show a restore too."""
        observed = self._session.etcd.last_poll or self._session.observe()
        replies = ask_each(self._sizes, sorted({*nodes, *(status.node_id for status in observed.of_members)}))
        self._session.deadline.restart()  # the drivers have their own limits
        names = [_NAME.fullmatch(name) for sizes in replies.values() if isinstance(sizes, dict) for name in sizes]
        restored_at = max((one["time"] for one in names if one and _is_of_restore(one)), default="")
        return {node: one if isinstance(one := replies[node], CtlError) else _described(one, restored_at) for node in nodes}

    def check_commands(self, nodes: Collection[int]) -> None:
        """Raise `config` if the context lacks the command that deletes data on one of these members."""
        for node in nodes:
            if self._machine(node).driver == "command":
                require_command(self._session, node, "delete")

    def delete(self, node: int, name: str) -> None:
        """Delete a directory, and check that it is gone.

        Raises:
            CtlError: `needs_operator` if a person must do that; `command_failed` if the directory remains.
        """
        session = self._session
        machine = self._machine(node)
        words = machine.words(session, "delete", {"retired": name, "cluster": session.client.cluster})
        if machine.needs_person:
            hint = Advice("copy this script to its machine, and run it there", Words("", *words))
            raise CtlError(AWAITS_OPERATOR, f"{name} may be deleted, but no driver reaches {machine}", hint=hint)
        session.changes.begin_on_machine()
        machine.run(session, words, "delete", time_limit_s(session.settings.node(node)), poll, lambda _line: None)
        if {name, f"deleting-{name}"} & self._sizes(node).keys():
            raise CtlError("command_failed", f"{machine} still has {name}", hint="check its command `delete` in the context")

    def _machine(self, node: int) -> Machine:
        session = self._session
        driver = member_driver(session, node, self._driver, wipes=False)
        machine = locate(session, EtcdState(), node, driver, session.etcd.location_of(node))
        return Machine(node, "manual", machine.location, None, None) if machine.needs_person else machine

    def _sizes(self, node: int) -> dict[str, int]:
        """Return the size in bytes of each directory, which is 0 if it is unknown."""
        machine = self._machine(node)
        if machine.needs_person:
            if self._typed:
                return dict.fromkeys(self._typed, 0)
            by_hand = Advice("or look for retired-* in its data directory, then", Command("retired remove", NAME, node=node))
            raise CtlError(
                "refused", f"{machine} needs another driver, such as ssh", hint=Advice("add --driver ssh", by_hand)
            )
        if machine.driver == "command":
            require_command(self._session, node, "check")
        report = check_machines(self._session, [machine])[node]
        if isinstance(report, CtlError):
            raise report
        machine.judge(report, Needs())
        return report.retired_bytes()


def _is_of_restore(name: re.Match[str]) -> bool:
    return name["kind"] == "retired" and bool(name["number"]) and not name["deleting"]


def _described(sizes: Mapping[str, int], restored_at: str) -> RetiredList:
    """Return the directories whose names raftctl has given. `restored_at` is the time of the last restore, if any."""
    items = []
    for name in sorted(filter(None, map(_NAME.fullmatch, sizes)), key=lambda name: (name["time"], name[0])):
        kept = None
        if name["deleting"]:
            reason = "its deletion was interrupted"
        elif name["kind"] == "undone":
            reason, kept = "left by a restore that was rolled back", _ONLY_COPY
        else:
            reason = "replaced by backup restore" if _is_of_restore(name) else "wiped by rejoin-node"
            kept = _ONLY_COPY if name["time"] <= restored_at else None
        items.append(Retired(name[0], sizes[name[0]], reason, kept))
    return RetiredList(tuple(items))
