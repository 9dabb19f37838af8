"""The description of a snapshot.

Source: Raft paper 7; dissertation 5.1; openraft `storage/snapshot_meta.rs`.
"""

from __future__ import annotations

from typing import Final

import msgspec

from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import StoredMembership

POINT_SUFFIX: Final = ".point"
"""The suffix of the id of a checkpoint snapshot (a point)."""


class SnapshotMeta(msgspec.Struct, frozen=True):
    """The description of a snapshot.

    Attributes:
        last_log_id: The last entry that the snapshot covers.
        membership: The last membership at or before that entry.
        snapshot_id: The id of this snapshot. Two snapshots of the same entry may differ in their
            bytes.
        size_bytes: The size of the encoded snapshot. For a checkpoint snapshot, the size of the
            state on disk.
    """

    last_log_id: LogId = BEFORE_LOG
    membership: StoredMembership = StoredMembership()
    snapshot_id: str = ""
    size_bytes: int = 0

    @property
    def is_point(self) -> bool:
        """Whether this is a checkpoint snapshot: it has no data of its own, because a
        `DurableStateMachine` holds the data.
        """
        return self.snapshot_id.endswith(POINT_SUFFIX)


NO_SNAPSHOT = SnapshotMeta()
