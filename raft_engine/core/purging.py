"""Purge log entries that a snapshot covers.

A purge is requested by an operator, or follows a snapshot according to the settings (the *policy*).

A purge passes three stages, and the state has the last entry of each: `purge_upto` is scheduled,
`purge_submitted` was given to the log, and `purged` is durable.

Rules:
1. Entries beyond the snapshot are never purged: an operator's request is clamped to the snapshot,
   and the reply says so.
2. A leader defers the purge while a request in flight to a target needs the entries. The leader
   sends no new request that needs those entries, so the wait ends with the answer, with the
   connection, or when the target makes no progress (`retransmission`).
3. `max_in_snapshot_log_to_keep` and `purge_batch_size` limit the policy, not an operator's request.
4. The policy keeps the entries that follow a snapshot in transfer, and those with which a target is
   catching up, within the limit in bytes. Otherwise that target would need one snapshot after another.
   The same holds for the entries after a state that is reserved for a rebuild.
5. A request for a snapshot may ask to keep the log, so that an operator's purge ends where it was told to.
   The policy then purges nothing until the next snapshot, and its limits apply again from there.
Source: openraft `engine/engine_impl.rs` (`trigger_purge_log`), `engine/handler/log_handler/`,
`replication_handler/`.
"""

from __future__ import annotations

from raft_engine.core.commands import PurgeLog
from raft_engine.core.events import PurgeLogRequested
from raft_engine.core.outbox import Outbox
from raft_engine.core.state import PurgeFlushed, PurgeWaiter, RaftState
from raft_engine.types.ids import Millis, NodeId
from raft_engine.types.log_id import LogId
from raft_engine.types.outcomes import Refusal, RefusalCode, TriggerOutcome


def on_purge_log_requested(state: RaftState, event: PurgeLogRequested, now: Millis, out: Outbox) -> None:
    """Purge entries of this node for an operator."""
    end = state.snapshot.last_log_id.index
    if event.upto <= state.purged.index:
        out.respond(event.ticket, _outcome(state, event.upto, changed=False))
    elif event.upto > end and event.strict:
        detail = f"cannot purge up to {event.upto}: the snapshot ends at {end}"
        out.respond(event.ticket, Refusal(RefusalCode.BEYOND_SNAPSHOT, detail, hint="take a snapshot first"))
    elif end == 0:
        detail = f"node {state.me.node_id} has no snapshot, so nothing can be purged"
        out.respond(event.ticket, Refusal(RefusalCode.NO_SNAPSHOT, detail, hint="take a snapshot first"))
    elif end <= state.purged.index:  # everything that the snapshot covers is purged already
        out.respond(event.ticket, _outcome(state, event.upto, changed=False))
    else:
        upto = min(event.upto, end)
        state.purge_waiters.append(PurgeWaiter(event.ticket, event.upto, upto, now + event.wait_ms))
        _schedule(state, upto)
        resume(state, out)
        expire(state, now, out)


def purge_after_snapshot(state: RaftState, now: Millis, out: Outbox) -> None:
    """Purge by policy, unless a request for the snapshot has asked to keep the log (rule 5)."""
    if state.keeps_log:
        state.keeps_log = state.snapshot_requested_upto > state.snapshot.last_log_id.index  # it needs a later snapshot
        state.keeps_entries_for_targets = False  # completing that purge would go by the new snapshot
    else:
        by_policy(state, now, out)


def by_policy(state: RaftState, now: Millis, out: Outbox) -> None:
    """Purge what the snapshot covers, except for entries that slow followers may still need.

    Three indexes decide where the purge ends:

    - `wanted_upto` keeps as many entries as the settings allow.
    - `unneeded_upto` is the same, or lower while a target is catching up (rule 4).
    - `forced_upto` is purged in any case, to hold the limit in bytes. It is rounded down, so that the
      inexact size of the log does not cost a target another snapshot.
    """
    forced_upto = state.log.sizes.end_of_certain_surplus(state.snapshot.last_log_id.index, _kept_bytes_max(state))
    wanted_upto = _wanted_upto(state)
    unneeded_upto = _unneeded_upto(state, wanted_upto, now)
    upto = max(unneeded_upto, forced_upto)
    state.keeps_entries_for_targets = upto < wanted_upto
    if upto >= state.purge_upto.index + state.config.purge_batch_size:
        _schedule(state, upto)
    resume(state, out)


def release_kept_entries(state: RaftState, now: Millis, out: Outbox) -> None:
    """Complete the last purge by policy once no target needs the entries that it has left."""
    wanted = _wanted_upto(state)
    if _unneeded_upto(state, wanted, now) == wanted:
        by_policy(state, now, out)


def _wanted_upto(state: RaftState) -> int:
    """Return the last entry that exceeds the limit in entries or the limit in bytes."""
    snapshot_end = state.snapshot.last_log_id.index
    by_count = snapshot_end - state.config.max_in_snapshot_log_to_keep
    return max(by_count, state.log.sizes.end_of_surplus(snapshot_end, _kept_bytes_max(state)))


def _kept_bytes_max(state: RaftState) -> int:
    """Return the limit in bytes. Up to the size of the snapshot, entries are cheaper to send than the snapshot."""
    return max(state.config.max_in_snapshot_log_bytes_to_keep, state.snapshot.size_bytes)


def _unneeded_upto(state: RaftState, wanted: int, now: Millis) -> int:
    """Return the last entry, at most `wanted`, that no target needs in order to catch up (rule 4)."""
    if state.leader is None:
        return wanted
    upto = wanted
    if state.reserved_at and state.reserved_at >= state.purge_upto.index:  # a purge beyond that state makes it useless
        upto = min(upto, state.reserved_at)
    for progress in state.leader.progress.values():
        if progress.snapshot is not None and progress.connected:
            upto = min(upto, progress.snapshot.last_log_id.index)
        elif progress.next <= wanted and progress.is_advancing(state.config, now):
            # The target is catching up. Entries in flight may have to be sent again, so keep all unacknowledged ones.
            upto = min(upto, progress.matching)
    return upto


def _schedule(state: RaftState, upto: int) -> None:
    if upto > state.purge_upto.index:
        state.purge_upto = state.log.at(upto)


def resume(state: RaftState, out: Outbox) -> None:
    """Purge the scheduled entries unless a target still needs them."""
    upto = state.purge_upto
    if upto.index <= state.purge_submitted.index or _needed_by(state, upto):
        return
    state.purge_submitted = upto
    state.log.purge(upto)
    out.push(PurgeLog(state.next_io(), upto))
    state.when_flushed(PurgeFlushed(upto))


def _needed_by(state: RaftState, upto: LogId) -> list[NodeId]:
    """Return the targets with a request in flight that needs entries at or below `upto`."""
    if state.leader is None:
        return []
    return sorted(
        progress.peer.node_id
        for progress in state.leader.progress.values()
        if progress.inflight and progress.connected and progress.matching < upto.index
    )


def on_purge_flushed(state: RaftState, upto: LogId, out: Outbox) -> None:
    """Answer the callers whose entries are purged."""
    state.purged = max(state.purged, upto)
    waiting = []
    for waiter in state.purge_waiters:
        if waiter.upto <= state.purged.index:
            out.respond(waiter.ticket, _outcome(state, waiter.requested, changed=True))
        else:
            waiting.append(waiter)
    state.purge_waiters = waiting


def expire(state: RaftState, now: Millis, out: Outbox) -> None:
    """Answer the callers whose wait is over, naming the nodes that defer the purge. The purge
    remains scheduled.
    """
    expired = [waiter for waiter in state.purge_waiters if now >= waiter.deadline]
    for waiter in expired:
        state.purge_waiters.remove(waiter)
        deferred_by = _needed_by(state, state.purge_upto)
        out.respond(waiter.ticket, _unfinished_outcome(waiter, deferred_by))


def _unfinished_outcome(waiter: PurgeWaiter, deferred_by: list[NodeId]) -> TriggerOutcome:
    """Return the answer for a purge that is scheduled, but has not finished in time."""
    why = "under way"
    if deferred_by:
        noun = "nodes" if len(deferred_by) > 1 else "node"
        why = f"deferred: requests to {noun} {', '.join(map(str, deferred_by))} need the entries"
    detail = f"purge up to {waiter.upto} is {why}"
    effective: dict[str, object] = {"upto": waiter.upto, "deferred_by": deferred_by}
    return TriggerOutcome(changed=True, observed=False, detail=detail, effective=effective)


def _outcome(state: RaftState, requested: int, *, changed: bool) -> TriggerOutcome:
    upto = state.purged.index
    snapshot_end = state.snapshot.last_log_id.index
    detail = f"purged up to {upto}" if changed else f"already purged up to {upto}"
    if requested > snapshot_end:
        detail += f" (asked for {requested}; the snapshot ends at {snapshot_end})"
    return TriggerOutcome(changed=changed, observed=True, detail=detail, effective={"upto": upto})
