"""Help for etcd clusters: only the commands that work there, each as it works there."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from raftctl.cli.command_table import COMMANDS, subcommands
from raftctl.client.etcd.verbs import SUPPORTED, instead_of
from raftctl.config.settings import Engine, Flags, Settings
from raftctl.errors import CtlError

_WITHOUT_A_CLUSTER: Final = ("completion", "config", "context", "help", "runs", "version")
"""Groups and commands that need no node, or only those that are in `SUPPORTED`."""


class Page(NamedTuple):
    """The help of one command.

    Args:
        text: its first line is the short help.
        example: a command line, without `raftctl`.
        metavars: what stands for a value, by its name for our own engine.
        options: help of a parameter by its name in Python; None: it has no meaning here.
    """

    text: str
    example: str = ""
    metavars: Mapping[str, str] = {}
    options: Mapping[str, str | None] = {}


_NODE: Final = "Name, number or id of the member."
_DRIVER: Final = "How to stop and start a member: kubeadm, command, local or manual. Default: from the context."
_MEMBER: Final = {"URL": "NAME=PEER-URL", "HOST...": "NAME=PEER-URL"}
PAGES: Final[Mapping[str, Page]] = {
    "nodes": Page("List the members with their addresses; with -o wide also their ids.", "nodes -o wide"),
    "watch": Page(
        "Show changes of leader and term, and alarms, as they happen.\n\nEvery member is asked once a second.",
        options={"node": "Only this member; default: all.", "kind": "Only leader, term or alarm; repeatable."},
    ),
    "verify digest": Page(
        "Check that all members hold the same data.\n\n"
        "Compares etcd's own hash at one revision; every member reads its whole store. Exit code: 0 equal, 14 different, 10 a "
        "member did not answer.",
        options={"at": "Revision; default: the present one."},
    ),
    "heartbeat": Page("Check that the leader still has a quorum, by a linearizable read."),
    "transfer-leader": Page(
        "Transfer leadership to another voter.",
        "transfer-leader --to cp2 --yes",
        options={"to": "Name, number or id of the new leader; default: the voter that lags least."},
    ),
    "snapshot": Page("Save a snapshot to a file."),
    "snapshot save": Page(
        "Save a snapshot to a file and verify it.\n\nIt needs no quorum. To restore a cluster from it: "
        "raftctl backup restore FILE",
        options={"node": "Member that makes it; default: the follower that is least behind."},
    ),
    "compact": Page("Delete the history of keys before a revision.", options={"upto": "Oldest revision to keep."}),
    "defragment": Page(
        "Shrink the database files member by member.\n\nThe leader is last. A member serves no requests while it is defragmented.",
        options={"node": "Only this member; default: all."},
    ),
    "alarm": Page("Clear alarms, so that writes are accepted again."),
    "alarm clear": Page(
        "Clear alarms, and check that writes are accepted again.\n\nIf the database was full, run compact and defragment first."
    ),
    "member": Page("List, add, promote or remove members."),
    "member list": Page("List the members with their addresses; with -o wide also their ids."),
    "member add": Page(
        "Add a member as a learner.\n\nStart it afterwards, with the options that are printed; then: raftctl member promote NODE",
        "member add cp4=https://10.0.0.4:2380",
        _MEMBER,
        {"member": "Name and peer URL of the new member.", "voter": None},
    ),
    "member promote": Page(
        "Turn a learner that has caught up into a voter.", "member promote cp4 --yes", options={"node": _NODE}
    ),
    "member remove": Page(
        "Remove a member.\n\nIts data cannot be used again. To rebuild it instead: raftctl rejoin-node NODE",
        "member remove cp4 --dry-run",
        options={"node": _NODE},
    ),
    "rejoin-node": Page(
        "Rebuild a member that is dead, corrupt or lost its data.\n\n"
        "Its old id is removed, its directory emptied, and it is added again. At the end the data of all members is compared.",
        "rejoin-node cp3 --dry-run",
        options={
            "node": _NODE,
            "driver": _DRIVER,
            "backup": "File for the snapshot taken first; default: next to the journal.",
            "blank": None,
        },
    ),
    "replace-node": Page(
        "Replace a member, dead or alive, with a new one.\n\nYou are asked to start the new one, with the options that are printed.",
        "replace-node cp3 --with cp4=https://10.0.0.4:2380 --dry-run",
        _MEMBER,
        {"old": _NODE, "new": "Name and peer URL of the new member."},
    ),
    "rolling-restart": Page(
        "Restart all members one at a time, the leader last.\n\nThe next one is restarted once the previous one is back.",
        "rolling-restart --dry-run",
        options={"only": "Only this member; repeatable.", "driver": _DRIVER},
    ),
    "drain": Page(
        "Move leadership off a member.\n\nNothing keeps it from leading again, so stop it soon.",
        "drain cp3 --yes",
        options={"node": _NODE, "undo": None},
    ),
    "backup": Page("Save, verify and restore snapshots."),
    "backup restore": Page(
        "Restore all members from one snapshot, or from the survivor of a lost quorum.\n\n"
        "It needs etcdutl on this machine. The revision is bumped and marked as compacted, so that no client trusts its "
        "cache. Old data is set aside. For machines that no driver reaches, it prints the commands and waits.",
        "backup restore /backups/cp.db --dry-run",
        {"URL": "NAME"},
        {
            "file": "Snapshot, or a copy of a member's database.",
            "member": "Restore only these; repeatable. At a new place: NAME=PEER-URL,CLIENT-URL.",
            "from_survivor": "Without a quorum: restore the data of the best member that answers.",
            "driver": _DRIVER,
            "etcdutl": "The program; default: that on PATH.",
            "bump_revision": "Add this to the highest known revision; default: 1000000000.",
        },
    ),
    "backup verify": Page(
        "Check the hash of a snapshot. Needs no cluster.\n\nExit code: 0 intact, 14 damaged.",
        "backup verify /backups/cp.db",
        options={"record": None},
    ),
    "backup save": Page(
        "Save a snapshot, verify it, and record it in the cluster.\n\nWithout a quorum it saves what one member has.",
        "backup save /backups/ --keep 7",
        options={"node": "Member that makes it; default: the follower that is least behind.", "stale": None},
    ),
    "context add": Page(
        "Add a context for the client URLs given with --endpoint.\n\nIt keeps the numbers of the members.",
        "context add cp --engine etcd -e https://10.0.0.1:2379 --cacert ca.crt --cert client.crt",
    ),
    "context refresh": Page("Set the endpoints of a context to the current members of its cluster."),
    "trigger": Page("Transfer leadership, or check the leader's quorum."),
}


def page_of(path: str) -> Page | None:
    """Return the page of a command. One that explains another has the parameters of that."""
    page = PAGES.get(path)
    if page is None and path.startswith(("explain ", "trigger ")):
        page = PAGES.get(path.partition(" ")[2])
    return page


def works(path: str) -> bool:
    """Whether a command, or one of its group, works on etcd."""
    if not path or COMMANDS[path].function in SUPPORTED or path.partition(" ")[0] in _WITHOUT_A_CLUSTER:
        return True
    return any(map(works, subcommands(path)))


def refusal_of(path: str) -> str:
    """Return the help of a command that does not work on etcd."""
    first = next(iter(subcommands(path)), path)
    return f"{path} does not work on etcd. Instead: {instead_of(COMMANDS[first].function)}"


def is_for_etcd(engine: Sequence[str], context: Sequence[str], endpoint: Sequence[str]) -> bool:
    """Whether a command line is for an etcd cluster. Its options as typed; the last one counts."""
    try:
        flags = Flags(
            engine=Engine(engine[-1].lower()) if engine else None,
            context=context[-1] if context else None,
            endpoint=endpoint,
        )
        return Settings(flags).engine is Engine.ETCD
    except (CtlError, ValueError):
        return False
