"""backup restore: a new cluster that begins with a backup."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Final

import typer

from raftctl.actions.backup_file import BackupFile, opened, require_file
from raftctl.actions.new_cluster import BackupUpload, check_members, observe_members
from raftctl.cluster.models import Address
from raftctl.commands.cluster_setup import parse_member
from raftctl.deadline import timeout_means
from raftctl.errors import usage
from raftctl.output.prompt import Tier
from raftctl.runbook.builtin.recover_finish import FinishRecovery, GrowParams
from raftctl.runbook.runner import start
from raftctl.session import Session
from raftctl.text import node_list, printable

_CATCH_UP_S: Final = 900.0


@timeout_means(_CATCH_UP_S, "Time for the upload, and for the catch-up")
def restore(
    session: Session,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="Backup.")],
    member: Annotated[
        list[str],
        typer.Option("--member", metavar="ID=RAFT,URL", help="An empty node; repeatable. The first one gets the backup."),
    ],
) -> None:
    """Create a new cluster from a backup, on empty nodes.

    The first node gets the backup and leads alone; then the others join, and the data of all is
    compared. Run it again to resume after an interruption.
    """
    require_file(file, "restore")
    named = [parse_member(text) for text in member]
    members = dict(named)
    if len(members) != len(named):
        raise usage("--member names a node twice", "every node needs an id of its own")
    first = named[0][0]
    with opened(file) as (stream, name):
        summary = BackupFile(stream, name).read_to_the_end()
    session.override_flags(endpoint=tuple(address.management for address in members.values()))
    observed = observe_members(session, members)
    session.check_name(observed.cluster)
    check_members(observed, members, first)
    cluster = printable(observed.cluster)
    what = f"beginning cluster {cluster} on {node_list(sorted(members))} with a backup of {printable(summary.about.cluster)}"
    if session.flags.dry_run:
        data = {"cluster": observed.cluster, "members": sorted(members), "backup": summary.data}
        session.output.show("plan", data, [f"would do: {what}", f"backup: {summary.text}"], names=sorted(members))
        return
    session.output.note(f"backup: {summary.text}")
    session.confirm(Tier.MODERATE, what, observed.cluster)
    session.override_flags(yes=True)
    leader = BackupUpload(session, file, first).run()
    if len(members) == 1:
        voters = leader.membership.voters
        message = f"cluster {cluster} ({leader.cluster_id[:8]}) of {node_list(voters)} holds the backup"
        data = {"cluster": observed.cluster, "cluster_id": leader.cluster_id, "voters": voters}
        view = [message, *(["add others with raftctl member add"] if len(voters) == 1 else [])]
        session.output.show("new-cluster", data, view, names=[leader.cluster_id])
        return
    _grow(session, leader.cluster_id, first, members)


def _grow(session: Session, cluster_id: str, first: int, members: dict[int, Address]) -> None:
    start(
        session, FinishRecovery(GrowParams(cluster_id=cluster_id, first=first, members=members, timeout_s=session.timeout_s))
    )
