"""The *window* of idempotency keys: which of them a store remembers.

Every node must forget a key at the same entry, so the store has no clock. It begins with the *short* window, which is
the latest `KEYS_MIN` keys, as in release 0.9.0. A *trim* is a blank entry in which the leader says how many keys are
still young. From its first trim on, the store has the *long* window: it forgets a key only at a trim, or when it has
more than `KEYS_MAX`. `store_access/window_keeper.py` appends the trims.

The data of a trim is `trim-keys`, followed by two unsigned 64-bit integers, little-endian: an index, and the number of
young keys after the entry with that index. Each later entry may have added one key, and so keeps one more. A trim is
therefore safe however late it reaches the log, and however often.
"""

from __future__ import annotations

import struct
from typing import Final

from raft_engine.common.limits import IDEMPOTENCY_KEYS_PER_WINDOW, IDEMPOTENCY_KEYS_REMEMBERED
from raft_engine.types.entry import Entry, EntryKind

KEYS_MIN: int = IDEMPOTENCY_KEYS_REMEMBERED
KEYS_MAX: int = IDEMPOTENCY_KEYS_PER_WINDOW + KEYS_MIN
"""The room beyond the leader's limit is for locks, and for writes that were admitted just before the limit."""
_PREFIX: Final = b"trim-keys"
_TRIM: Final = struct.Struct(f"<{len(_PREFIX)}sQQ")


def encode_trim(index: int, young: int) -> bytes:
    """Return the data of a trim that keeps the latest `young` keys up to the entry `index`, and all later keys."""
    return _TRIM.pack(_PREFIX, index, young)


def kept_by(entry: Entry) -> int | None:
    """Return how many of the latest keys an entry keeps, or None if it is no trim."""
    data = entry.data
    if entry.kind != EntryKind.BLANK or len(data) != _TRIM.size or not data.startswith(_PREFIX):
        return None
    _prefix, index, young = _TRIM.unpack(data)
    kept: int = max(KEYS_MIN, young + max(0, entry.index - 1 - index))
    return kept
