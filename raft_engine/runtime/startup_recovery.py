"""Loads the state of a node at its start, and makes log, snapshot and state machine consistent
after a crash.

- If the state machine is behind the snapshot, it is restored from the snapshot. A point has no data, so it can be
  restored only if a file from the leader waits to be installed (`durable_points`).
- If the log does not hold the snapshot's last entry, the node crashed after it had installed a leader's
  snapshot, and before it had reset the log. The log is reset now.
- If the snapshot is a point, but this node keeps only full snapshots, a full one replaces it.
- Any other inconsistency is damage (`storage/consistency_check`).

Source: openraft `storage/helper.rs`; dissertation 5.
"""

from __future__ import annotations

import msgspec

from raft_engine.core.state import Restored
from raft_engine.runtime.durable_points import Points
from raft_engine.runtime.io_threads import off_the_loop
from raft_engine.storage.consistency_check import check_agreement, continues
from raft_engine.storage.interface import KnowsSizes, LogState, LogStorage, SnapshotStorage, StateMachine
from raft_engine.types.membership import StoredMembership
from raft_engine.types.snapshot import NO_SNAPSHOT


def restore_node(
    log: LogStorage, snapshots: SnapshotStorage, state_machine: StateMachine, *, full: bool = False
) -> Restored:
    """Return the state that the engine starts with. State machine and log are updated to match the
    newest snapshot.

    Args:
        full: Leave a full snapshot, even if the state machine supports points.

    Raises:
        Damaged: Entries are missing.
    """
    snapshot = snapshots.newest() or NO_SNAPSHOT
    points = Points(state_machine, snapshots)
    applied = state_machine.applied()
    if applied.index < snapshot.last_log_id.index:
        points.restore(snapshot, snapshots.open(snapshot))
        applied = snapshot.last_log_id
    found = log.state()
    if not continues(found, snapshot.last_log_id):
        log.reset(snapshot.last_log_id)
        log.sync()
        found = LogState(purged=snapshot.last_log_id, last=snapshot.last_log_id)
    check_agreement(found, applied, "log")
    restored = Restored(
        hard_state=log.hard_state(),
        purged=found.purged,
        last=found.last,
        runs=tuple((run.first_index, run.term, run.node_id) for run in found.runs),
        memberships=found.memberships,
        snapshot=snapshot,
        applied=applied,
        stretches=log.sizes() if isinstance(log, KnowsSizes) else (),
    )
    if snapshot.is_point and (full or not points.are_kept):
        built = snapshots.build(applied, membership_at(restored), off_the_loop(state_machine.snapshot))
        return msgspec.structs.replace(restored, snapshot=built)
    return restored


def membership_at(restored: Restored) -> StoredMembership:
    """Return the configuration at `restored.applied`, which the next snapshot includes."""
    known = [restored.snapshot.membership, *restored.memberships]
    return [stored for stored in known if stored.log_id.index <= restored.applied.index][-1]
