"""The arithmetic of the disk reserve: how many bytes of writes a node has room for.

Space is *free*, or *reclaimable*: the node will free it by itself, as with old log segments. A write is admitted on free
space alone, and refused only if both together are too little. In between, it waits.
"""

from __future__ import annotations

import sys
from typing import Final, NamedTuple

import msgspec

from raft_engine.kv.growth import Growth

ASK_ROOM: Final = -2
"""The value of `StatusHello.digest_at` that asks for a `RoomReport`."""
COPIES: Final = 4
"""The disk space that a written byte may take: once in the log, once in the write-ahead log, and twice in half-empty pages."""
OVERDRAFT_BYTES: Final = 10 * 1024 * 1024
"""The part of the reserve that writes in progress may use. A write waits only if half of it would do, so its wait ends
even if a little reclaimable space is never freed.
"""
LOCKING_SHARE: Final = 5
"""Locks may use the reserve divided by this number. The default leaves `BULK_RESERVE_BYTES` for a rebuild."""
EXPIRING_SHARE: Final = 10
"""The same for other small puts with a ttl. They leave about as much for locks as a burst of writes can overdraw for good."""
DELETING_SHARE: Final = 3
"""The same for what deletions and checks take: their entries, and the results that the store remembers."""


class Room(msgspec.Struct, frozen=True):
    """The bytes of entries that fit `now`, and those that fit `soon`, when the reclaimable space is free."""

    now: int
    soon: int


UNLIMITED: Final = Room(sys.maxsize, sys.maxsize)


class RoomReport(msgspec.Struct, frozen=True):
    """A node's room for the entries after the index `applied`, for each class of `Growth`.

    On the wire, the room for locks has the name `expiring`.
    """

    applied: int
    lasting: Room
    locking: Room = msgspec.field(name="expiring")
    deleting: Room
    expiring: Room | None = msgspec.field(name="other_expiring", default=None)

    def room_for(self, growth: Growth) -> Room:
        if growth is Growth.NONE:
            return self.deleting
        if growth is Growth.EXPIRING:
            return self.expiring or self.locking
        return self.lasting if growth is Growth.LASTING else self.locking


class Space(NamedTuple):
    """One measurement of a node's disk.

    Attributes:
        applied: The last entry that the measurement accounts for.
        unwritten_bytes: The size of the applied changes that are not in the database yet.
        setting_bytes: The setting `kv.reserve_bytes`.
        snapshot_bytes: The space that the next full snapshots need.
        copies: `COPIES`, plus one for each full snapshot that may exist at the same time.
    """

    applied: int
    free_bytes: int
    reclaimable_bytes: int
    unwritten_bytes: int
    setting_bytes: int
    snapshot_bytes: int = 0
    copies: int = COPIES

    @property
    def reserve_bytes(self) -> int:
        return self.setting_bytes + self.snapshot_bytes

    @property
    def available_bytes(self) -> int:
        return self.free_bytes + self.reclaimable_bytes

    @property
    def surplus_bytes(self) -> int:
        """The available space beyond the reserve. It is negative if the node has no space."""
        return self.available_bytes - self.reserve_bytes

    @property
    def unclaimed_bytes(self) -> int:
        """The free space that neither the reserve nor the unwritten changes claim. Those are in the log already."""
        return self.free_bytes - self.reserve_bytes - self.unwritten_bytes * (self.copies - 1)

    def report(self, recent_surplus_bytes: int) -> RoomReport:
        """Return the node's room.

        Args:
            recent_surplus_bytes: The highest `surplus_bytes` of late. A file that is being renamed or deleted is neither
                free nor reclaimable for a moment. That may delay a write, but must not refuse it.
        """

        def room(allowance_bytes: int) -> Room:
            now = self.unclaimed_bytes + allowance_bytes + OVERDRAFT_BYTES
            soon = recent_surplus_bytes + allowance_bytes + OVERDRAFT_BYTES // 2
            return Room(
                now=max(0, now) // self.copies if self.surplus_bytes + allowance_bytes >= 0 else 0,
                soon=soon // self.copies if recent_surplus_bytes + allowance_bytes >= 0 else 0,
            )

        setting = self.setting_bytes
        return RoomReport(
            self.applied,
            lasting=room(0),
            locking=room(setting // LOCKING_SHARE),
            deleting=room(setting // DELETING_SHARE),
            expiring=room(setting // EXPIRING_SHARE),
        )
