"""The purge of one node's log as an action. Its plan, its request and the check of its effect read one `Extent`."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from raftctl.actions import requests
from raftctl.actions.action import Action, expectation, wait_s
from raftctl.actions.triggers import foreseen, reachable_status, snapshot
from raftctl.checks.trigger_rules import purge_rules
from raftctl.cluster.models import ActionReply, NodeStatus, index_of
from raftctl.cluster.observation import Observation
from raftctl.output.prompt import Tier
from raftctl.session import Session
from raftctl.text import human_bytes, node_list


class Extent(msgspec.Struct, frozen=True, kw_only=True):
    """The entries that a purge deletes on one node.

    Attributes:
        asked: The index that the operator named, or None for all entries that the snapshot covers.
        purged: The last entry that is already deleted.
        covered: The last entry of the snapshot.
        coverable: The last entry of a snapshot that the node could take now.
    """

    asked: int | None
    purged: int
    covered: int
    coverable: int

    @property
    def requested(self) -> int:
        """The request as an index, which is at least 1."""
        return max(self.covered, 1) if self.asked is None else self.asked

    @property
    def last(self) -> int:
        """The last entry that is gone after the purge."""
        return max(self.purged, min(self.requested, self.covered))

    @property
    def deletes_entries(self) -> bool:
        return self.last > self.purged

    @property
    def is_done(self) -> bool:
        """Whether all requested entries are already deleted."""
        return self.requested <= self.purged

    @property
    def after_snapshot(self) -> Extent:
        """The extent if the node takes a snapshot first."""
        return replace(self, covered=self.coverable)

    @property
    def gains_by_snapshot(self) -> bool:
        return self.after_snapshot.last > self.last


def purge_log(
    session: Session,
    observed: Observation,
    node: int,
    upto: int | None,
    *,
    strict: bool,
    everywhere: bool = False,
    snapshots: bool = False,
    offers: bool = False,
) -> Action:
    """Purge the log of one node.

    No confirmation is needed if the entries are already purged. A snapshot that was taken first stays, even if
    the node then refuses the purge.

    Args:
        upto: The last entry to delete, or None for all entries that the snapshot covers.
        everywhere: Whether the command is for all nodes, so that its hints are for all nodes too.
        snapshots: Whether the node takes a snapshot first if its present snapshot ends too early.
        offers: Whether a person is asked to confirm the plan. The plan then offers a snapshot if the request
            needs one, even without `snapshots`.
    """
    status = reachable_status(observed, node)
    extent = _extent(status, upto)
    first = None
    if _takes_snapshot(extent, snapshots=snapshots, offers=offers):
        first = snapshot(session, observed, node)
        status = replace(status, snapshot=status.applied)
        extent = extent.after_snapshot

    findings = purge_rules(observed, status, extent.requested, strict=strict, everywhere=everywhere)
    if not extent.is_done and status.is_started:
        findings += foreseen(session, observed, status)

    def send() -> ActionReply:
        limit = extent.requested if first is None else extent.last  # a new snapshot may cover more than the plan names
        reply = session.engine.purge_log(node, limit, strict=strict, expect=expectation(status), wait_s=wait_s(session))
        return replace(reply, requested=reply.requested | {"upto": extent.requested}, detail=_result(reply, extent, limit))

    def seen(after: Observation) -> str | None:
        now = after.status(node)
        if now is None or index_of(now.purged) < extent.last:
            return None
        return "; ".join([f"purged up to {index_of(now.purged)}{_shortfall(extent)}", *_how_to_purge_more(extent)])

    return Action(
        name="purge_log",
        what=f"purge the log of node {node} of cluster {observed.cluster} up to {_named_limit(extent, strict=strict)}",
        node=node,
        requested=requests.PurgeLog(extent.requested, strict),
        tier=Tier.MILD if extent.is_done else Tier.MODERATE,
        cluster=observed.cluster,
        send=send,
        seen=seen,
        findings=findings,
        first=first,
        has_work=extent.deletes_entries,
        steps=[*(first.steps if first else ()), *_steps(status, extent), *_how_to_purge_more(extent)],
    )


def _extent(status: NodeStatus, upto: int | None) -> Extent:
    covered = index_of(status.snapshot)
    coverable = covered if status.stopped else index_of(status.applied)
    return Extent(asked=upto, purged=index_of(status.purged), covered=covered, coverable=coverable)


def _takes_snapshot(extent: Extent, *, snapshots: bool, offers: bool) -> bool:
    if not extent.gains_by_snapshot:
        return False
    if snapshots:
        return True
    is_served_by_present_snapshot = extent.asked is None and extent.deletes_entries
    return offers and not is_served_by_present_snapshot


# -- wording ---------------------------------------------------------------------------------------


def _named_limit(extent: Extent, *, strict: bool) -> str:
    """Return the limit that the question or the refusal names."""
    if extent.asked is None and not extent.covered:
        return "its snapshot"
    if strict or extent.is_done or not extent.last:
        return f"entry {extent.requested}"
    return f"entry {extent.last}"


def _steps(status: NodeStatus, extent: Extent) -> list[str]:
    node = status.node_id
    if extent.is_done:
        return [f"node {node}: already purged up to {extent.purged}; only spare files of the log are deleted"]
    steps = [f"node {node}: {_deletion(extent)}"]
    behind = [other for other, target in (status.replication or {}).items() if index_of(target.matching) < extent.last]
    if behind:
        steps.append(f"{node_list(behind, 'still needs', 'still need')} these entries and will receive a snapshot instead")
    return steps


def _deletion(extent: Extent) -> str:
    if not extent.deletes_entries:
        return f"no entry can be deleted{_shortfall(extent)}"
    first = extent.purged + 1
    entries = f"entry {first}" if first == extent.last else f"entries {first} to {extent.last}"
    remark = _shortfall(extent) or f" (its snapshot covers 1 to {extent.covered})"
    return f"delete {entries}{remark}"


def _shortfall(extent: Extent) -> str:
    """Return a remark if the purge ends before the index that the operator named."""
    if extent.asked is None or extent.asked <= extent.last:
        return ""
    return f" (you asked for {extent.asked}, but the snapshot ends at {extent.covered})"


def _how_to_purge_more(extent: Extent) -> list[str]:
    return [f"add --snapshot to purge up to {extent.after_snapshot.last}"] if extent.gains_by_snapshot else []


def _result(reply: ActionReply, extent: Extent, limit: int) -> str:
    """Return the node's report of a purge up to `limit`, with the facts that the report lacks."""
    if not reply.observed:
        return reply.detail
    detail = reply.detail
    if limit < extent.requested:
        detail += _shortfall(extent)
    return "; ".join([detail, _freed(reply), *_how_to_purge_more(extent)])


def _freed(reply: ActionReply) -> str:
    """Return how much space a purge has given back."""
    freed = reply.effective.get("freed_bytes")
    if not isinstance(freed, int):
        return "freed space unknown (the node does not report it)"
    return f"freed {human_bytes(freed)}" if freed else "no space freed (only whole log files are deleted)"
