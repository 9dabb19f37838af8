"""Detects that a node's disk does not answer, and moves leadership away from that node.

In these rules, a *timeout* is `stall_timeout_ms`. The *probe* is a blank entry that a leader appends to
find out whether the disks of the other voters work. Each voter reports its `Fitness` to lead. From best to
worst, that is FIT, DRAINED, DAMAGED, HALTED, UNTRUSTED or STALLED, and a better one compares as lower.

Rules:
1. A node is stalled once its log has completed no write for a timeout, or the runtime reports such
   a wait for another file. Time in which the process did not run is not counted.
2. The stall ends after one timeout in which no wait took half as long. So a disk that answers only
   every few seconds stays stalled.
3. A stalled node still serves what it can, because all disks may be slow together. It does not
   campaign while its log hangs, because it could not store its own vote. It is unready only while
   the stall holds up its entries (`RaftState.stall_holds_up_entries`).
4. A stalled leader hands over only if the successor and a quorum store a probe within half a timeout.
   That proves that an election can succeed and will help.
   - A lagging voter cannot get the probe if it first needs older entries or a snapshot from the stalled disk.
     It counts for that quorum if it answers and reports no stall.
   - The probe tests only the logs. So a leader that is stalled by another file first gives the voters a
     quarter of a timeout to report stalls of their own.
5. For 20 timeouts after a stall, a voter is a second-choice successor (`Fitness.DRAINED`). A leader that
   has applied its probe is slow but still works, so it hands over only to a fully fit voter. Otherwise
   leadership would circle among slow disks.
6. A log *hangs suddenly* if all of the following hold:
   - The wait for it has lasted at least a fifth of the timeout, and at least an election timeout.
   - A quorum has stored entries that this log has not.
   - It has not been that slow within the last 20 timeouts. Otherwise it is merely busy, and rule 4 applies.
   A leader with such a log probes without waiting for the stall, and hands over to a fit voter if the
   others commit the probe within an election timeout. A former leader with such a log tells its waiting
   writers that their outcome is unknown.

So a leader hands over in two cases: after a whole timeout of waiting (rule 4, `_hand_over_after_stall`), or
sooner if a log that used to be quick stops (rule 6, `_hand_over_early`). Either function is called at every
tick of the wait. One call appends a probe, and the later calls check which voters have stored it.

Waits are measured as follows:

- The core checks at each tick whether a write of the log has completed. This costs a write nothing, and
  covers every kind of log.
- A call on another file counts only while its thread uses almost no CPU time. Gaps between ticks and an
  application's code never count. A large commit, a busy machine and a slow command are not stalls.
- Writing diagnostic messages counts only if they go to a regular file. Otherwise a stopped collector of
  those messages would stall every node.
"""

from __future__ import annotations

from typing import Final

from raft_engine.core.leader import LeaderState
from raft_engine.core.leadership_transfer import begin_transfer
from raft_engine.core.outbox import Outbox
from raft_engine.core.progress import Progress
from raft_engine.core.quorum import has_quorum
from raft_engine.core.replication import append_as_leader
from raft_engine.core.state import RaftState
from raft_engine.core.succession import best_successor, is_ready
from raft_engine.core.unknown_outcomes import answer_writes_after
from raft_engine.types.damage import Fitness
from raft_engine.types.entry import EntryKind
from raft_engine.types.ids import Millis

REMEMBERED_TIMEOUTS: Final = 20
"""For how many stall timeouts a stall or a slow log is remembered."""
EARLY_SHARE: Final = 0.2
"""The share of the stall timeout after which rule 6 applies."""
PROBE_VALID_SHARE: Final = 0.5
"""The share of the stall timeout within which a probe must be stored (rule 4)."""
REPORT_WAIT_SHARE: Final = 0.25
"""The share of the stall timeout that voters get, after a probe, to report their own stalls (rule 4)."""


def ran_ms(state: RaftState, now: Millis) -> Millis:
    """Return how much of the time since the last tick counts as a wait.

    That is at most one heartbeat interval, because a longer gap between ticks means that the process did not run.
    """
    return min(now - state.ticked_at, float(state.config.heartbeat_interval_ms))


def on_time(state: RaftState, now: Millis, out: Outbox) -> None:
    """Measure the waits for the state machine and the log, and end a stall that is over."""
    _measure_apply_wait(state, now)
    # Writes of the log are numbered. `last_io` is the last one issued, and `flushed_io` the last one completed.
    is_write_pending = state.flushed_io != state.last_io
    has_completed_write = state.flushed_io != state.flushed_io_at_tick
    state.flushed_io_at_tick = state.flushed_io
    if is_write_pending and not has_completed_write:
        state.log_waited_ms += ran_ms(state, now)
        on_waited(state, "the log", state.log_waited_ms, now, out)
        if not state.stall and _hangs_suddenly(state, now):
            _on_sudden_hang(state, now, out)
    else:
        _end_log_wait(state, now, has_completed_write=has_completed_write)
    if state.stalled_at is not None:
        _recover_from_stall(state, now - state.stalled_at, out)


def _recover_from_stall(state: RaftState, quiet_ms: Millis, out: Outbox) -> None:
    """End the stall (rule 2), and later forget it (rule 5). The disk was last seen stalled `quiet_ms` ago."""
    quiet_timeouts = quiet_ms / state.config.stall_timeout_ms
    if state.stall and quiet_timeouts >= 1:
        state.stall = ""
        out.report("stall_ended", "the disk answers again", state.me.node_id)
    if quiet_timeouts >= REMEMBERED_TIMEOUTS:
        state.stalled_at = None
    state.update_fitness()


def _measure_apply_wait(state: RaftState, now: Millis) -> None:
    """Add this tick to the wait for the state machine, or reset the wait if it is idle or has applied something."""
    if state.applied.index == state.committed or state.applied.index != state.applied_at_tick:
        state.applied_at_tick = state.applied.index
        state.apply_waited_ms = 0.0
    else:
        state.apply_waited_ms += ran_ms(state, now)


def _on_sudden_hang(state: RaftState, now: Millis, out: Outbox) -> None:
    """Act on a hanging log before it counts as stalled (rule 6)."""
    if state.leader is not None:
        _hand_over_early(state, state.leader, now, out)
    elif state.known_leader is not None:
        _release_writers(state, f"the disk of node {state.me.node_id} does not answer", out)


def _end_log_wait(state: RaftState, now: Millis, *, has_completed_write: bool) -> None:
    """Remember how long the log took, and begin to measure anew."""
    if state.log_waited_ms and _is_log_slow(state):
        state.log_was_slow_at = now
    if has_completed_write:
        state.log_took_ms = state.log_waited_ms
    state.log_waited_ms = 0.0


def _is_log_slow(state: RaftState) -> bool:
    """Return whether the present wait for the log is long enough for rule 6."""
    config = state.config
    return state.log_waited_ms >= max(config.stall_timeout_ms * EARLY_SHARE, float(config.election_timeout_max_ms))


def _hangs_suddenly(state: RaftState, now: Millis) -> bool:
    """Return whether a log that used to be quick keeps entries waiting that a quorum has stored."""
    quorum_is_ahead = state.committed > state.flushed
    return _is_log_slow(state) and quorum_is_ahead and not _was_log_slow_recently(state, now)


def _was_log_slow_recently(state: RaftState, now: Millis) -> bool:
    return now < state.log_was_slow_at + REMEMBERED_TIMEOUTS * state.config.stall_timeout_ms


def has_stalled_recently(state: RaftState, now: Millis) -> bool:
    """Return whether the node has, or remembers, a wait that makes a leader hand over (rules 4 and 6)."""
    return state.stalled_at is not None or _is_log_slow(state) or _was_log_slow_recently(state, now)


def _release_writers(state: RaftState, why: str, out: Outbox) -> None:
    """Tell the writers that still wait for the disk of this former leader that their outcome is unknown."""
    answer_writes_after(state, 0, f"{why}; the write may still take effect", out)


def _ready_successor(state: RaftState, leader: LeaderState, now: Millis) -> Progress | None:
    """Return the best successor, or None if it is not ready, if there is none, or if a transfer is running."""
    successor = best_successor(state, leader, now)
    if leader.transfer is not None or successor is None:
        return None
    return successor if is_ready(state, successor, now) else None


def _hand_over_early(state: RaftState, leader: LeaderState, now: Millis, out: Outbox) -> None:
    """Take the next step of rule 6. Probe once in each wait, and hand over if the others commit the probe in time."""
    successor = _ready_successor(state, leader, now)
    if successor is None or successor.fitness != Fitness.FIT:
        return
    probe_age_ms = now - leader.probed_at
    has_probed_in_this_wait = probe_age_ms <= state.log_waited_ms
    if not has_probed_in_this_wait:
        _probe(state, leader, now, out)
        return
    is_in_time = probe_age_ms <= state.config.election_timeout_max_ms
    others_have_probe = successor.matching >= leader.probe_index and state.committed >= leader.probe_index
    if is_in_time and others_have_probe:
        detail = f"the log has not answered for {state.log_waited_ms:.0f} ms, while the disks of other voters work"
        out.report("log_hangs", detail, state.me.node_id, warning=True)
        begin_transfer(state, leader, successor, now, out, is_named=False)


def _probe(state: RaftState, leader: LeaderState, now: Millis, out: Outbox) -> None:
    leader.probed_at = now
    leader.probe_index = append_as_leader(state, EntryKind.BLANK, [b""], now, out)


def on_waited(state: RaftState, what: str, waited_ms: Millis, now: Millis, out: Outbox) -> None:
    """Begin or prolong a stall if the node has waited for `what` long enough. A stalled leader tries to hand over."""
    timeout = state.config.stall_timeout_ms
    me = state.me.node_id
    share_needed = 0.5 if state.stall else 1.0  # half a timeout prolongs a stall (rule 2)
    if waited_ms < timeout * share_needed:
        return
    state.stalled_at = now
    if not state.stall:
        state.stall = f"the disk of node {me} is stalled: the node has waited more than {timeout} ms for {what}"
        state.update_fitness()
        out.report("disk_stalled", state.stall, me, warning=True)
    if state.leader is not None:
        _hand_over_after_stall(state, state.leader, now, out)
    elif state.known_leader is not None:
        _release_writers(state, state.stall, out)


def _hand_over_after_stall(state: RaftState, leader: LeaderState, now: Millis, out: Outbox) -> None:
    """Take the next step of rule 4. Hand over if a recent probe justifies that, or probe again after half a timeout."""
    successor = _ready_successor(state, leader, now)
    if successor is None or not _can_serve(successor):
        return
    probe_age_in_timeouts = (now - leader.probed_at) / state.config.stall_timeout_ms
    if probe_age_in_timeouts > PROBE_VALID_SHARE:
        _probe(state, leader, now, out)
        return
    if successor.matching < leader.probe_index or not _can_elect(state, leader, now):
        return  # the probe has not succeeded yet
    is_log_stalled = state.log_waited_ms >= state.config.stall_timeout_ms
    if not is_log_stalled and probe_age_in_timeouts <= REPORT_WAIT_SHARE:
        return  # the probe does not test the stalled file, so the voters get time to report the same stall
    if _would_lead_better(state, leader, successor):
        begin_transfer(state, leader, successor, now, out, is_named=False)


def _can_serve(successor: Progress) -> bool:
    """Return whether a successor is fit, drained or merely damaged, and not halted, untrusted or stalled."""
    return successor.fitness < Fitness.HALTED


def _would_lead_better(state: RaftState, leader: LeaderState, successor: Progress) -> bool:
    """Return whether the successor would be a better leader than this stalled one (rule 5)."""
    is_leader_stuck = state.applied.index < leader.probe_index
    return successor.fitness == Fitness.FIT or is_leader_stuck


def _can_elect(state: RaftState, leader: LeaderState, now: Millis) -> bool:
    """Return whether a quorum can be expected to store its votes (rule 4).

    A committed probe proves that. Otherwise the voters that hold the probe are counted together with those
    that may lack it only because of this node's disk.
    """
    if state.committed >= leader.probe_index:
        return True
    able_to_vote = {
        peer
        for peer, progress in leader.progress.items()
        if progress.matching >= leader.probe_index or _waits_for_this_disk(state, progress, now)
    }
    return has_quorum(state.membership.configs, able_to_vote)


def _waits_for_this_disk(state: RaftState, progress: Progress, now: Millis) -> bool:
    """Return whether a target seems healthy, but lacks entries that this node may no longer have in memory."""
    is_answering = progress.counts and progress.acked_at > now - state.config.election_timeout_max_ms
    if not is_answering or progress.fitness == Fitness.STALLED:
        return False
    target_last = progress.received
    if target_last.term < state.term:
        return True  # it is unknown how much of that log agrees, so the target may need any old entry
    # Entries up to here are durable or purged, so sending them may take a read from this node's disk.
    on_disk_upto = max(state.flushed, state.purge_upto.index)
    return target_last.index < on_disk_upto
