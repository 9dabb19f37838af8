"""The purge of one node's log as an action. Its plan, rules, request, result and `explain` follow from one `Extent`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from raft_engine.common.limits import BULK_RESERVE_BYTES
from raftctl.actions import requests
from raftctl.actions.action import Action, expectation, wait_s
from raftctl.actions.triggers import reachable_status, snapshot
from raftctl.advice import Advice, Command
from raftctl.checks.findings import Finding, warning
from raftctl.checks.space_advice import takes_checkpoints
from raftctl.checks.space_rules import space_after_purge
from raftctl.checks.trigger_rules import foreseen_refusals, purge_rules
from raftctl.cluster.headway import Headway
from raftctl.cluster.models import ActionReply, NodeStatus, Space, index_of
from raftctl.cluster.observation import Observation
from raftctl.output import second_try
from raftctl.output.prompt import Tier
from raftctl.session import Session
from raftctl.text import human_bytes, node_list

_SNAPSHOT_SPACE_MIN_BYTES: Final = 2**20


class Extent(msgspec.Struct, frozen=True, kw_only=True):
    """The entries that a purge deletes on one node.

    A node deletes only entries that its snapshot covers. For example, with `--upto 700` on a node whose snapshot
    ends at 500, `wanted_upto` is 700 and `reachable_upto` is 500. A new snapshot at 900 makes 700 reachable.

    Attributes:
        typed_upto: The index that the operator named, or None for all entries that the snapshot covers.
        purged: The last entry that is already deleted.
        covered: The last entry of the snapshot.
        coverable: The last entry of a snapshot that the node may take now.
    """

    typed_upto: int | None
    purged: int
    covered: int
    coverable: int

    @property
    def wanted_upto(self) -> int:
        """The last entry that the operator wants deleted.

        The default is at least 1, so that a node without a snapshot does not count as already purged.
        """
        return max(self.covered, 1) if self.typed_upto is None else self.typed_upto

    @property
    def reachable_upto(self) -> int:
        """The last entry that the request for the purge can delete, or that is already deleted."""
        return max(self.purged, min(self.wanted_upto, self.covered))

    @property
    def deletes_entries(self) -> bool:
        return self.reachable_upto > self.purged

    @property
    def is_done(self) -> bool:
        """Whether all requested entries are already deleted."""
        return self.wanted_upto <= self.purged

    @property
    def after_snapshot(self) -> Extent:
        """The extent if the node takes a snapshot first."""
        return replace(self, covered=self.coverable)

    @property
    def gains_by_snapshot(self) -> bool:
        return self.after_snapshot.reachable_upto > self.reachable_upto


def purge_log(
    session: Session,
    observed: Observation,
    node: int,
    upto: int | None,
    *,
    strict: bool,
    snapshots: bool | None = None,
) -> Action:
    """Purge the log of one node.

    No confirmation is needed if the entries are already purged. A snapshot that was taken first stays, even if
    the node then refuses the purge. A node that a full disk has stopped also starts its engine. On a full
    disk, the effect includes that the engine serves.

    Args:
        upto: The last entry to delete, or None for all entries that the snapshot covers.
        strict: Whether the purge is refused if it cannot reach `upto`. Otherwise it stops at the snapshot's end.
        snapshots: Whether the node takes a snapshot first if its present snapshot ends too early. With None, it does
            if it has the space, and if `upto` needs the snapshot or the node has none.
    """
    status = reachable_status(observed, node)
    extent = _extent(session, status, upto, snapshots=snapshots)
    snapshot_action = None
    if _takes_snapshot(extent, is_requested=bool(snapshots)):
        snapshot_action = snapshot(session, observed, node, keep_log=True)
        # The rest of the plan is made for the state after that snapshot.
        status = replace(status, snapshot=status.applied)
        extent = extent.after_snapshot

    behind = _left_behind(observed, status, extent)
    findings = purge_rules(
        observed, status, extent.wanted_upto, strict=strict, take_snapshot=_advise_snapshot(session, node, upto)
    )
    falls_short = snapshots is not False and _ends_early(status, extent)
    if falls_short:
        findings.append(_warn_of_early_end(status, extent))
    findings += space_after_purge(observed, status, extent.reachable_upto, behind)
    starts_engine = status.full_disk is not None
    if not extent.is_done and status.is_started and not starts_engine:
        findings += foreseen_refusals(observed, status, pre_vote=False)
    # Engines on full disks come and go, and the purges themselves bring them back, so no term or leader would last.
    expect = None if any(one.full_disk is not None for one in observed.statuses) else expectation(status)

    awaits_service = starts_engine or not _has_space(status)
    committed = max(index_of(one.committed) for one in observed.statuses)
    headway = Headway()
    node_report = ""

    def send() -> ActionReply:
        nonlocal node_report
        # A snapshot since the plan may cover more than the plan names, so the request stops where the plan does.
        sent_upto = min(extent.wanted_upto, max(extent.reachable_upto, 1))
        reply = session.engine.purge_log(node, sent_upto, strict=strict, expect=expect, wait_s=wait_s(session))
        # The result names the operator's limit, even if a lower one was sent.
        reply = replace(reply, requested=reply.requested | {"upto": extent.wanted_upto})
        if not reply.observed:
            return reply
        end = reply.effective.get("upto")
        if isinstance(end, int) and end < extent.reachable_upto:  # the snapshot ends earlier than planned
            return replace(reply, observed=False)
        node_report = _describe_result(extent, reply.detail, _freed(reply))
        return replace(reply, detail=node_report, observed=not awaits_service)

    def seen(after: Observation) -> str | None:
        now = after.status(node)
        if now is None or index_of(now.purged) < extent.reachable_upto:
            return None
        result = node_report or _describe_result(extent, f"purged up to {index_of(now.purged)}")
        if not awaits_service or _serves(after, now, committed):
            return result
        # The other voters may need their own purges first, which must not wait for this one.
        lacks_only_quorum = after.runs(node) and not after.quorum.reached and after.leader is None
        return f"{result}; the engine serves once a quorum of the voters runs" if lacks_only_quorum else None

    snapshot_steps = snapshot_action.steps if snapshot_action else ()
    start_steps = [f"node {node}: start the engine, which a full disk has stopped"] if starts_engine else []
    return Action(
        name="purge_log",
        what=f"purge the log of node {node} of cluster {observed.cluster} up to {_named_limit(extent, strict=strict)}",
        node=node,
        requested=requests.PurgeLog(extent.wanted_upto, strict),
        tier=Tier.MILD if extent.is_done else Tier.MODERATE,
        cluster=observed.cluster,
        send=send,
        seen=seen,
        findings=findings,
        first=snapshot_action,
        left_behind=behind,
        falls_short=falls_short,
        # Later writes must not move the limit, so the plan is made again for the entries that were confirmed.
        again=lambda now: purge_log(session, now, node, extent.reachable_upto or upto, strict=strict, snapshots=snapshots),
        scope=[f"a snapshot for node {other}, which needs these entries" for other in behind] + start_steps,
        works=lambda after: awaits_service and headway.note(after, node),
        has_work=extent.deletes_entries or starts_engine,
        steps=[*snapshot_steps, *_describe_steps(node, extent, behind), *start_steps, *_how_to_purge_more(extent)],
    )


def _extent(session: Session, status: NodeStatus, upto: int | None, *, snapshots: bool | None) -> Extent:
    """Return the extent. On a nearly full disk a snapshot may stop the engine, so it is taken only on request."""
    covered = index_of(status.snapshot)
    may_take_snapshot = _runs(status) and (_snapshot_fits(session, status) if snapshots is None else snapshots)
    coverable = index_of(status.applied) if may_take_snapshot else covered
    return Extent(typed_upto=upto, purged=index_of(status.purged), covered=covered, coverable=coverable)


def _runs(status: NodeStatus) -> bool:
    return not status.stopped and status.full_disk is None


def _snapshot_fits(session: Session, status: NodeStatus) -> bool:
    """Return whether a node has the space for a new snapshot, and for what it must leave free after writing one."""
    if not _has_space(status):
        return False
    if status.free_bytes is None or takes_checkpoints(status):
        return True
    size_bytes = status.data_bytes or 0
    if status.application:  # only the last snapshot shows how large its state is
        space = session.engine.space([status.node_id])[status.node_id]
        size_bytes = space.snapshot_bytes if isinstance(space, Space) else 0
    return status.free_bytes >= size_bytes + min(size_bytes, BULK_RESERVE_BYTES)


def _has_space(status: NodeStatus) -> bool:
    return status.free_bytes is None or status.free_bytes >= _SNAPSHOT_SPACE_MIN_BYTES


def _takes_snapshot(extent: Extent, *, is_requested: bool) -> bool:
    """Return whether the plan begins with a snapshot. `--upto snapshot` means the present one, if there is one."""
    needs_snapshot = extent.typed_upto is not None or not extent.covered
    return extent.gains_by_snapshot and (is_requested or needs_snapshot)


def _ends_early(status: NodeStatus, extent: Extent) -> bool:
    """Return whether the purge ends before the named index. An index beyond the applied log means all that is applied."""
    if extent.typed_upto is None:
        return False
    last = status.applied if _runs(status) else status.last_log  # a stopped engine applies its log when it starts
    goal = extent.typed_upto if last is None else min(extent.typed_upto, last.index)
    return extent.reachable_upto < goal


def _left_behind(observed: Observation, status: NodeStatus, extent: Extent) -> list[int]:
    """Return the nodes to which this node would have to send a snapshot after the purge."""
    log_ends = {other: target.matching for other, target in (status.replication or {}).items()}
    if observed.leader is None and any(one.full_disk is not None for one in observed.statuses):  # this node may lead next
        log_ends = {one.node_id: one.last_log for one in observed.statuses if one.last_log is not None}
    return [other for other, end in log_ends.items() if index_of(end) < extent.reachable_upto]


def _serves(observed: Observation, status: NodeStatus, committed: int) -> bool:
    """Return whether a node is up, and has applied the entries up to `committed` and an entry of the present leader."""
    applied = status.applied
    if observed.leader is None or applied is None or not observed.is_up(status.node_id):
        return False
    return applied.index >= committed and applied.term == observed.leader.term


# -- wording ---------------------------------------------------------------------------------------


def _named_limit(extent: Extent, *, strict: bool) -> str:
    """Return the limit that the question or the refusal names."""
    if extent.typed_upto is None and not extent.covered:
        return "its snapshot"
    # Name the entry at which the purge really ends, unless the purge may not end early or has nothing to delete.
    if strict or extent.is_done or extent.reachable_upto == 0:
        return f"entry {extent.wanted_upto}"
    return f"entry {extent.reachable_upto}"


def _advise_snapshot(session: Session, node: int, upto: int | None) -> Advice:
    """Return how to get a snapshot first. The step of a runbook has no option for that."""
    if session.typed is None or session.command != "purge-log":
        return Advice("first run", Command("purge-log", upto=upto or "snapshot", node=node, snapshot=True))
    return second_try.completed(session.typed, "to take a snapshot first", {"no-snapshot": False, "snapshot": True})


def _warn_of_early_end(status: NodeStatus, extent: Extent) -> Finding:
    """Say why the purge ends early. Unlike the steps of a plan, a warning also reaches a script."""
    why = "lacks the space for a snapshot" if _runs(status) else "has a stopped engine, which takes no snapshot"
    measured = f"node {status.node_id} {why}, so the purge ends at {extent.reachable_upto}"
    return warning("ends-at-upto", measured, f"a snapshot up to {extent.wanted_upto}")


def _describe_steps(node: int, extent: Extent, behind: Sequence[int]) -> list[str]:
    if extent.is_done:
        return [f"node {node}: already purged up to {extent.purged}; only spare files of the log are deleted"]
    steps = [f"node {node}: {_deletion(extent)}"]
    if behind:
        steps.append(f"{node_list(behind, 'still needs', 'still need')} these entries and will receive a snapshot instead")
    return steps


def _deletion(extent: Extent) -> str:
    if not extent.deletes_entries:
        return f"no entry can be deleted{_shortfall(extent)}"
    first = extent.purged + 1
    entries = f"entry {first}" if first == extent.reachable_upto else f"entries {first} to {extent.reachable_upto}"
    remark = _shortfall(extent) or f" (its snapshot covers 1 to {extent.covered})"
    return f"delete {entries}{remark}"


def _shortfall(extent: Extent) -> str:
    """Return a remark if the purge ends before the index that the operator named."""
    if extent.typed_upto is None or extent.typed_upto <= extent.reachable_upto:
        return ""
    limit = f"the snapshot ends at {extent.covered}" if extent.covered else "there is no snapshot"
    return f" (you asked for {extent.typed_upto}, but {limit})"


def _how_to_purge_more(extent: Extent) -> list[str]:
    return [f"add --snapshot to purge up to {extent.after_snapshot.reachable_upto}"] if extent.gains_by_snapshot else []


def _describe_result(extent: Extent, report: str, *facts: str) -> str:
    """Return the report of a purge, with further facts, and with what the purge has left undone."""
    return "; ".join([report + _shortfall(extent), *facts, *_how_to_purge_more(extent)])


def _freed(reply: ActionReply) -> str:
    """Return how much space a purge has given back."""
    freed = reply.effective.get("freed_bytes")
    if not isinstance(freed, int):
        return "freed space unknown (the node does not report it)"
    return f"freed {human_bytes(freed)}" if freed else "no space freed (only whole log files are deleted)"
