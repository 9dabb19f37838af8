"""compact, defragment, alarm clear, snapshot save: what only etcd clusters need."""

from __future__ import annotations

from typing import Annotated, Final

from raftctl.actions.action import Plan, plan_for
from raftctl.actions.etcd import space as etcd_space
from raftctl.actions.etcd.snapshot import save, snapshot_path, source_of
from raftctl.actions.perform import approve, perform
from raftctl.advice import Advice, Command
from raftctl.cluster.observation import ALL_NODES
from raftctl.commands.options import argument, node_option, option
from raftctl.deadline import timeout_means
from raftctl.output.prompt import Tier
from raftctl.session import Session
from raftctl.text import human_bytes, node_list, printable

_MAINTAINED_WITHIN_S: Final = 3600.0
"""The default time limit of a compaction or a defragmentation, which both process the whole database."""
_SAVED_WITHIN_S: Final = 3600.0


@timeout_means(_MAINTAINED_WITHIN_S)
def compact(session: Session, upto: Annotated[int, option("--upto REVISION", "Oldest revision to keep.", min=1)]) -> None:
    """Delete the history of etcd's keys before a revision."""
    perform(session, [plan_for(session.observe_with_leader(), lambda now: etcd_space.compact(session.etcd, now, upto))])


@timeout_means(_MAINTAINED_WITHIN_S)
def defragment(
    session: Session,
    node: Annotated[int | None, node_option("Only this member; default: all.")] = None,
    threshold: Annotated[
        str | None, option("--threshold SHARE|SIZE", "Skip members with less unused space than this, such as 30% or 200MiB.")
    ] = None,
) -> None:
    """Shrink etcd's database files member by member.

    A member serves no requests while it is defragmented.
    """
    least = None if threshold is None else etcd_space.Threshold.parse(threshold)
    observed = session.observe_with_leader(full_timeout_for=ALL_NODES)
    if node is None and observed.membership.learners:
        session.output.note(
            f"{node_list(observed.membership.learners, 'is', 'are')} skipped, because etcd does not defragment learners"
        )
    if actions := etcd_space.defragment(session.etcd, observed, node, least):
        perform(session, actions)
    else:
        text = f"nothing to do: no member that answers has {printable(threshold or '')} of unused space"
        session.output.show_items("actions", [], [text], names=[])


def clear_alarms(session: Session) -> None:
    """Clear etcd's alarms, and check that it accepts writes again.

    If the database was full, run compact and defragment first.
    """
    perform(session, [plan_for(session.observe_with_leader(), lambda now: etcd_space.clear_alarms(session.etcd, now))])


@timeout_means(_SAVED_WITHIN_S)
def save_snapshot(
    session: Session,
    file: Annotated[str, argument("FILE", "File to write.")],
    node: Annotated[int | None, node_option("Member that takes the snapshot; default: a follower.")] = None,
) -> None:
    """Save and verify an etcd snapshot, by default from a follower."""
    path = snapshot_path(file)
    observed = session.observe_with_leader()
    chosen = source_of(session, observed, node, may_differ=node is not None).node_id
    what = f"save a snapshot of node {chosen} to {printable(file)}"
    details = {"path": str(path)}
    plan = Plan(name="save_snapshot", what=what, cluster=observed.cluster, tier=Tier.MILD, node=chosen, details=details)
    if not approve(session, plan):
        return
    size, sha256 = save(session.etcd.snapshot_pieces(chosen), path)
    text = f"saved a snapshot of node {chosen}: {printable(str(path))} ({human_bytes(size)}, sha256 {sha256})"
    data = {"node": chosen, "path": str(path), "size_bytes": size, "sha256": sha256}
    session.output.show("snapshot", data, [text], names=[path])
    session.output.note(Advice("to restore all members from it", Command("backup restore", path)))
