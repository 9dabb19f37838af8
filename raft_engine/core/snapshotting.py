"""Decides when a snapshot is built, and what happens after a snapshot is finished.

The *policy* builds snapshots without a request.

Rules:
1. One build at a time. A request during a build waits for that build. If that snapshot does not
   cover enough, another snapshot is built, even if the caller no longer waits. A failed build ends the request.
2. A finished snapshot is used unless it is older: another snapshot may have been installed
   meanwhile. One that ends at the same entry replaces a lost snapshot.
3. After a new snapshot the policy may purge the log (`purging`).
4. Builds by policy take a small share of the time: after each build, the policy pauses in
   proportion to its duration. Otherwise a large state under a high load would be rewritten
   continuously. A start pauses the policy too, as if the stored snapshot had just been built. An
   operator's request does not wait for the pause.
5. The log is also bounded in bytes: by the larger of a setting and the size of the last snapshot,
   so that snapshots are written no faster than the log. At twice that bound the next build does not
   wait for the pause.
6. A point takes almost no time, so rule 4 alone would allow constant points and purges. But a follower
   that lags behind a purge needs the whole state. So a point is charged the time that a full snapshot
   would take: the larger the state, the rarer the purges.
7. A cluster with fewer than three voters is *small*. It cannot rebuild a voter from the others
   (`allows_rejoin` is false). So each node replaces its point by a full snapshot, as the second copy of its
   state. That build ignores the pause of rule 4, unless the last build has failed, or the cluster may soon
   grow and so make the full snapshot needless (`_may_grow`).
8. A damaged node of a small cluster builds no snapshot, which would replace the good copy.
Source: dissertation 5.1; openraft `engine/handler/snapshot_handler/`, `core/raft_core.rs`
(`trigger_snapshot_by_policy`).
"""

from __future__ import annotations

from raft_engine.core.commands import BuildSnapshot
from raft_engine.core.events import SnapshotBuilt, SnapshotRequested
from raft_engine.core.outbox import Outbox
from raft_engine.core.state import RaftState, SnapshotWaiter
from raft_engine.types.hints import Hint, run
from raft_engine.types.ids import Millis
from raft_engine.types.outcomes import Refusal, RefusalCode, TriggerOutcome
from raft_engine.types.snapshot import SnapshotMeta

PAUSE_PER_BUILD = 19
"""The pause after a build by policy, in multiples of its duration: builds take at most 5 % of the
time."""
POINT_BYTES_PER_MS = 10_000
"""A point counts as a build at this speed, which is about the speed of building a full snapshot
during writes.
"""
GROWTH_WAIT_MS = 10_000
"""How long a restored node waits for the first learner."""


def on_snapshot_requested(state: RaftState, event: SnapshotRequested, now: Millis, out: Outbox) -> None:
    """Build a snapshot that covers everything applied by now, for an operator."""
    need = state.applied.index
    if need == 0:
        detail = f"node {state.me.node_id} has applied nothing yet"
        out.respond(event.ticket, Refusal(RefusalCode.BLANK, detail, state.known_leader))
        return
    if state.snapshot.last_log_id.index >= need and not event.is_lost:
        out.respond(event.ticket, _outcome(state, changed=False))
        return
    if _keeps_its_snapshot(state):
        detail = f"the state of node {state.me.node_id} may be damaged, and its snapshot and log are needed to rebuild it"
        out.respond(event.ticket, Refusal(RefusalCode.SNAPSHOT_DEFERRED, detail, hint=Hint(run("see", "raftctl doctor"))))
        return
    state.keeps_log |= event.keeps_log
    state.snapshot_requested_upto = need
    state.snapshot_waiters.append(SnapshotWaiter(event.ticket, need, now + event.wait_ms))
    _build(state, now, out)
    expire(state, now, out)


def by_policy(state: RaftState, now: Millis, out: Outbox) -> None:
    """Build a snapshot if the log has grown enough since the last snapshot or attempt (rules 4 and 5)."""
    config = state.config
    applied = state.applied.index
    is_policy_on = config.snapshot_logs_since_last != 0
    if not is_policy_on or applied <= state.snapshot.last_log_id.index:
        return
    bytes_max = max(config.snapshot_log_bytes_since_last, state.snapshot.size_bytes)
    # Growth counts from the start of the last build (the attempt), so that a failed build is not repeated at once.
    new_bytes = state.log.sizes.total - state.snapshot_attempt_log_bytes
    new_entries = applied - state.snapshot_attempt_index
    if now < state.snapshot_pause_until:
        is_due = new_bytes >= 2 * bytes_max
    else:
        is_due = new_bytes >= bytes_max or new_entries >= config.snapshot_logs_since_last
    if is_due:
        _build(state, now, out)


def on_start(state: RaftState, now: Millis) -> None:
    """Pause the policy at a start, as if the stored snapshot had just been built."""
    state.snapshot_begun_at = now
    _pause(state, state.snapshot, 0.0, now)


def for_small_cluster(state: RaftState, now: Millis, out: Outbox) -> None:
    """Replace a point by a full snapshot if there are too few voters for a rejoin (rule 7).

    `ticking` calls this only while the newest snapshot is a point.
    """
    if state.membership.allows_rejoin:
        return
    if state.config.snapshot_logs_since_last == 0:
        return  # the policy is off
    if state.applied.index < state.effective.log_id.index:
        return  # the configuration that makes the cluster small is not applied yet
    if state.applied.index <= state.snapshot_attempt_index:
        return  # nothing has been applied since the last build began
    is_paused = now < state.snapshot_pause_until
    if is_paused and (_last_build_failed(state) or _may_grow(state, now)):
        return
    _build(state, now, out)


def _last_build_failed(state: RaftState) -> bool:
    """Return whether the newest snapshot falls short of the index at which the last build began."""
    return state.snapshot.last_log_id.index < state.snapshot_attempt_index


def _may_grow(state: RaftState, now: Millis) -> bool:
    """Return whether a small cluster may soon get more voters (rule 7).

    A restored cluster begins small, and its other nodes then join as learners. So growth is expected while
    there is a learner, and for `GROWTH_WAIT_MS` after this node's start or the start of its last build.
    """
    had_enough_voters = state.snapshot.membership.membership.allows_rejoin
    if had_enough_voters:
        return False  # the cluster has shrunk since the snapshot
    # Until the first build, `snapshot_begun_at` is the time of the node's start (`on_start`).
    awaits_first_learner = now < state.snapshot_begun_at + GROWTH_WAIT_MS
    return bool(state.membership.learners) or awaits_first_learner


def _pause(state: RaftState, meta: SnapshotMeta | None, took_ms: Millis, now: Millis) -> None:
    """Pause the policy after a build that took `took_ms` (rules 4 and 6). `meta` is None if the build gave no snapshot."""
    if meta is not None and meta.is_point:
        took_ms = max(took_ms, meta.size_bytes / POINT_BYTES_PER_MS)
    state.snapshot_pause_until = now + PAUSE_PER_BUILD * took_ms


def _keeps_its_snapshot(state: RaftState) -> bool:
    """Return whether the snapshot may be the only good copy of this node's state (rule 8)."""
    return state.damage is not None and not state.membership.allows_rejoin


def _build(state: RaftState, now: Millis, out: Outbox) -> None:
    """Begin a build, unless another build or an installation is running, or rule 8 forbids it."""
    if state.building_snapshot or state.installing is not None or _keeps_its_snapshot(state):
        return
    state.building_snapshot = True
    state.snapshot_begun_at = now
    state.snapshot_attempt_index = state.applied.index
    state.snapshot_attempt_log_bytes = state.log.sizes.total_at(state.applied.index)
    out.push(BuildSnapshot())


def _advise_on_failure(state: RaftState, event: SnapshotBuilt) -> str:
    """Return what to do about a snapshot that was not built."""
    if not event.failure:
        return "ask again later"
    return Hint(run("see", "raftctl doctor")) if state.damage is not None else "remove the cause, then ask again"


def on_snapshot_built(state: RaftState, event: SnapshotBuilt, now: Millis, out: Outbox) -> None:
    """Use a finished snapshot, or report that the state machine deferred it."""
    state.building_snapshot = False
    _pause(state, event.meta, now - state.snapshot_begun_at, now)
    if event.meta is None:
        for waiter in state.snapshot_waiters:
            detail = event.failure or "the state machine deferred the snapshot"
            out.respond(waiter.ticket, Refusal(RefusalCode.SNAPSHOT_DEFERRED, detail, hint=_advise_on_failure(state, event)))
        state.snapshot_waiters.clear()
        state.snapshot_requested_upto = 0
        return
    if event.meta.last_log_id.index >= state.snapshot.last_log_id.index:
        state.snapshot = event.meta
        out.report("snapshot_built", f"{event.meta.last_log_id}, {event.meta.size_bytes} bytes", state.me.node_id)
    resume(state, now, out)


def resume(state: RaftState, now: Millis, out: Outbox) -> None:
    """Answer the callers that the newest snapshot satisfies, and build another snapshot if a request needs more."""
    waiting = []
    for waiter in state.snapshot_waiters:
        if waiter.need <= state.snapshot.last_log_id.index:
            out.respond(waiter.ticket, _outcome(state, changed=True))
        else:
            waiting.append(waiter)
    state.snapshot_waiters = waiting
    if state.snapshot_requested_upto > state.snapshot.last_log_id.index:
        _build(state, now, out)


def expire(state: RaftState, now: Millis, out: Outbox) -> None:
    """Tell the callers whose wait is over that the build continues."""
    overdue = [waiter for waiter in state.snapshot_waiters if now >= waiter.deadline]
    for waiter in overdue:
        state.snapshot_waiters.remove(waiter)
        detail = f"a snapshot up to {waiter.need} is in progress"
        effective: dict[str, object] = {"upto": waiter.need}
        out.respond(waiter.ticket, TriggerOutcome(changed=True, observed=False, detail=detail, effective=effective))


def _outcome(state: RaftState, *, changed: bool) -> TriggerOutcome:
    upto = state.snapshot.last_log_id.index
    detail = f"snapshot up to {upto}" if changed else f"the snapshot up to {upto} covers everything applied"
    effective: dict[str, object] = {"upto": upto, "size_bytes": state.snapshot.size_bytes}
    return TriggerOutcome(changed=changed, observed=True, detail=detail, effective=effective)
