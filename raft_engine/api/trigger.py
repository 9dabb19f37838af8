"""Triggers for actions that an engine otherwise takes by itself: `raft.trigger.elect()` and others.

Every call returns what really happened, as a `TriggerOutcome` (see its `changed` and `observed`),
or raises an exception.
Source: openraft `raft/trigger.rs`.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Awaitable, Callable
from typing import cast

from msgspec.structs import replace

from raft_engine.api.arguments import checked
from raft_engine.common.system.threads import in_thread
from raft_engine.core.events import (
    AllowNextRevertRequested,
    ElectRequested,
    Event,
    HeartbeatRequested,
    PurgeLogRequested,
    SnapshotRequested,
    StepDownRequested,
    TransferLeaderRequested,
)
from raft_engine.errors import RaftError, refused, revert_refused, transfer_refused
from raft_engine.storage.log.segment_log import SegmentLog
from raft_engine.storage.snapshot_files import SnapshotFiles
from raft_engine.types.ids import NOBODY, LogIndex, NodeId, Ticket
from raft_engine.types.outcomes import NOTHING_EXPECTED, Expectation, Outcome, Refusal, TriggerOutcome

WAIT_S = 5.0

logger = logging.getLogger("raft_engine.engine")

Ask = Callable[[Callable[[Ticket], Event], float, Callable[[Refusal], RaftError]], Awaitable[Outcome]]
"""A function like `Requests._ask`. It takes a function that makes the event for a ticket, the wait
in seconds, and a function that makes the exception for a refusal.
"""


class Trigger:
    """Actions that the engine otherwise takes by itself, available as `raft.trigger`.

    Every method waits for the effect and reports what happened in a `TriggerOutcome`. Besides the
    errors that it lists, each raises `PreconditionFailed` if `expect` does not hold, `Overloaded`
    if too many requests are waiting, and `Fatal` if the engine has stopped. A wrong argument
    raises `TypeError` or `ValueError`, and has no effect.
    """

    def __init__(
        self, ask: Ask, log: Callable[[], object] = lambda: None, snapshots: Callable[[], object] = lambda: None
    ) -> None:
        self._ask = ask
        # These two return the running engine's stores, which may be of any class.
        self._get_log_store = log
        self._get_snapshot_store = snapshots

    @checked
    async def elect(
        self, pre_vote: bool = True, *, wait_s: float = WAIT_S, expect: Expectation = NOTHING_EXPECTED
    ) -> TriggerOutcome:
        """Start an election on this node and wait for its result.

        On the leader this does nothing, and `changed` is false. To move leadership away from a
        healthy leader, use `transfer_leader`.

        Args:
            pre_vote: First ask whether the election can be won. Without a pre-vote, the term rises
                even if the election is lost, which disrupts a healthy leader.
            wait_s: How long to wait for the result.
            expect: The state that the node must be in; otherwise nothing is done.

        Returns:
            The outcome. If its `observed` is false, the election is still in progress.

        Raises:
            Refused: The node lost the pre-vote or the election, is not a voter, or is recovering;
                `code` says which.
        """
        return await self._trigger(lambda ticket: ElectRequested(ticket, pre_vote, wait_s * 1000, expect), wait_s)

    @checked
    async def heartbeat(self, *, wait_s: float = WAIT_S, expect: Expectation = NOTHING_EXPECTED) -> TriggerOutcome:
        """Send a heartbeat to every member now, and wait for the answers.

        Args:
            wait_s: How long to wait for the answers.
            expect: The state that the node must be in; otherwise nothing is done.

        Returns:
            The outcome, with the node ids in `effective["acked_by"]` and
            `effective["not_acked_by"]`.

        Raises:
            ForwardToLeader: This node is not the leader; `leader_id` names it, if known.
        """
        return await self._trigger(lambda ticket: HeartbeatRequested(ticket, wait_s * 1000, expect), wait_s)

    @checked
    async def snapshot(
        self, *, keep_log: bool = False, wait_s: float = WAIT_S, expect: Expectation = NOTHING_EXPECTED
    ) -> TriggerOutcome:
        """Build a snapshot of everything that this node has applied, unless it has one already.

        Args:
            keep_log: Leave out the automatic purge that follows the snapshot, so that `purge_log` decides
                which entries are deleted.
            wait_s: How long to wait. The build continues afterwards, and `observed` is false.
            expect: The state that the node must be in; otherwise nothing is done.

        Returns:
            The outcome, with the last index of a finished snapshot in `effective["upto"]`.

        Raises:
            Refused: Nothing is applied yet, or the state machine deferred the snapshot.
        """
        snapshots = self._get_snapshot_store()
        is_file_missing = isinstance(snapshots, SnapshotFiles) and await in_thread(snapshots.is_newest_missing)
        return await self._trigger(
            lambda ticket: SnapshotRequested(ticket, wait_s * 1000, expect, is_file_missing, keep_log), wait_s
        )

    @checked
    async def purge_log(
        self, upto: int, strict: bool = False, *, wait_s: float = WAIT_S, expect: Expectation = NOTHING_EXPECTED
    ) -> TriggerOutcome:
        """Delete this node's log entries up to an index, as far as its snapshot covers them.

        Unlike an automatic purge, this also deletes the files that the log keeps for reuse.

        Args:
            upto: The last index to delete.
            strict: Refuse instead of deleting less than requested.
            wait_s: How long to wait. The purge continues afterwards, and `observed` is false.
            expect: The state that the node must be in; otherwise nothing is done.

        Returns:
            The outcome, with the last purged index in `effective["upto"]`. If the purge was observed,
            a `SegmentLog` also reports `effective["freed_bytes"]`.

        Raises:
            Refused: There is no snapshot, or `strict` is set and the snapshot ends before `upto`.
            StorageFailed: The entries were purged, but a spare file could not be deleted.
        """

        def request(ticket: Ticket) -> Event:
            return PurgeLogRequested(ticket, LogIndex(upto), strict, wait_s * 1000, expect)

        log = self._get_log_store()
        if isinstance(log, SegmentLog):
            return await self._purge_and_free_space(log, request, wait_s)
        return await self._trigger(request, wait_s)

    async def _purge_and_free_space(
        self, log: SegmentLog, request: Callable[[Ticket], Event], wait_s: float
    ) -> TriggerOutcome:
        """Purge the log, delete the spare files that it keeps for reuse, and report the bytes that both have freed."""
        deadline = time.monotonic() + wait_s
        removed_before = log.removed_bytes
        outcome = await self._trigger(request, wait_s)

        # Purged segments are removed in the background. `free_space` also waits for that, so they are counted after it.
        purged_upto = cast("int", outcome.effective["upto"])
        removal_wait_s = min(deadline - time.monotonic(), WAIT_S)
        spare_bytes = await in_thread(log.free_space, purged_upto, removal_wait_s)
        segment_bytes = log.removed_bytes - removed_before
        if not outcome.observed:  # the purge goes on, so the total is not known yet
            return outcome
        freed = spare_bytes + segment_bytes
        return replace(outcome, changed=outcome.changed or freed > 0, effective=outcome.effective | {"freed_bytes": freed})

    @checked
    async def transfer_leader(
        self, to: int | None = None, *, wait_s: float = WAIT_S, expect: Expectation = NOTHING_EXPECTED
    ) -> TriggerOutcome:
        """Transfer leadership to another voter and wait until it leads.

        This node continues to lead unless the target takes over in time. A target that keeps answering
        has up to `stall_timeout_ms` to catch up, and then an election timeout and a round trip.

        Args:
            to: The id of the target. With None the leader chooses a voter that keeps up, and is
                neither drained nor damaged if possible.
            wait_s: How long to wait for the new leader.
            expect: The state that the node must be in; otherwise nothing is done.

        Returns:
            The outcome. If its `observed` is false, the target was asked but not yet seen to lead.

        Raises:
            TransferLeaderError: This node is not the leader, or the target is unknown, not a voter,
                unreachable, lagging or not elected; `code` says which.
        """
        target = NOBODY if to is None else NodeId(to)
        return await self._trigger(
            lambda ticket: TransferLeaderRequested(ticket, target, wait_s * 1000, expect), wait_s, transfer_refused
        )

    @checked
    async def step_down(self, *, wait_s: float = WAIT_S, expect: Expectation = NOTHING_EXPECTED) -> TriggerOutcome:
        """Make a leader step down after it was removed from the voters.

        This is needed only if `removed_leader_step_down_ms` is -1. It corresponds to openraft's
        `refresh_server_state`.

        Args:
            wait_s: How long to wait for the answer.
            expect: The state that the node must be in; otherwise nothing is done.

        Returns:
            The outcome. Its `changed` is false if this node does not lead.

        Raises:
            Refused: The leader is still a voter (use `transfer_leader`), or its removal is not
                committed yet.
        """
        return await self._trigger(lambda ticket: StepDownRequested(ticket, expect), wait_s)

    @checked
    async def allow_next_revert(
        self, to: int, allow: bool = True, ttl_s: float = 0.0, *, expect: Expectation = NOTHING_EXPECTED
    ) -> TriggerOutcome:
        """Allow a member to return once with a shorter log than it has acknowledged.

        Without this permission, the leader excludes such a node from every quorum. Run
        `Raft.barrier` before the node is wiped, so that no acknowledged write depends on that node.

        Args:
            to: The id of the member.
            allow: False withdraws the permission.
            ttl_s: How long the permission lasts. With 0 it lasts until it is used or withdrawn, or
                until leadership changes.
            expect: The state that the node must be in; otherwise nothing is done.

        Returns:
            The outcome. A member that has reverted already is re-admitted at once. If emptying the
            member would end the quorum, as with two voters, `effective["warning"]` and the log say so.

        Raises:
            AllowNextRevertError: This node is not the leader, or `to` is not a member.
            Refused: The member is the leader itself.
        """
        outcome = await self._trigger(
            lambda ticket: AllowNextRevertRequested(ticket, NodeId(to), allow, ttl_s * 1000, expect), WAIT_S, revert_refused
        )
        if warning := outcome.effective.get("warning"):
            logger.warning("%s", warning)
        return outcome

    async def _trigger(
        self, event: Callable[[Ticket], Event], wait_s: float, as_error: Callable[[Refusal], RaftError] = refused
    ) -> TriggerOutcome:
        outcome = await self._ask(event, wait_s, as_error)
        assert isinstance(outcome, TriggerOutcome), outcome
        return outcome
