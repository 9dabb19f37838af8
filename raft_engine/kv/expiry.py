"""The commands that write, renew and delete expiring keys, and the clock that says when a key is due.

The store knows nothing of time. These are ordinary commands, which a node of any release applies alike.
`common/ttl_keys.py` describes the records and the flag that they write, and `server/expiring.py` runs the clock.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from threading import Lock
from typing import Final, NamedTuple

from raft_engine.common.ttl_keys import (
    FLAG_KEY,
    RECORD_PREFIX,
    TTL_MAX_S,
    TtlRecord,
    encode_record,
    is_ttl_bookkeeping,
    record_key,
    record_of,
)
from raft_engine.kv.commands import (
    CHECK,
    DELETE,
    BadCommand,
    Check,
    Condition,
    Delete,
    Operation,
    Put,
    decode_command,
    encode_operations,
)
from raft_engine.kv.store import KeyValueStore

STEP_MAX_S: Final = 1.0
"""The most time that one sample adds to the clock. So an outage, in which no owner can renew, hardly counts."""
_DROPPED_TOGETHER: Final = 1024
"""Old samples are dropped in this number at least, because dropping moves all the others."""
_SAVED_GAP_SHARE: Final = 1 / 32
_SAVED_GAP_MIN_S: Final = 1.0
"""A save leaves gaps between the samples, of this time or of that share of their age. So a day takes about 300 samples."""


def encode_expiring_put(
    key: bytes, value: bytes, ttl_ms: int, condition: Condition | None = None, idempotency_key: bytes | None = None
) -> bytes:
    """Return the command that writes a key together with its record."""
    return encode_operations([Put(key, value, condition), *_bookkeeping(TtlRecord(key, ttl_ms, 0))], idempotency_key)


def encode_renewal(key: bytes, revision: int, ttl_ms: int) -> bytes:
    """Return the command that begins a new ttl for a key, if the key has `revision`. The key keeps that revision."""
    return encode_operations([Check(key, revision), *_bookkeeping(TtlRecord(key, ttl_ms, revision))])


def _bookkeeping(record: TtlRecord) -> list[Put]:
    return [Put(record_key(record.key), encode_record(record)), Put(FLAG_KEY, b"")]


class AgeClock:
    """Bounds the age of every revision from below, for one node.

    A *sample* says that the entries up to an index had been applied when this clock showed a certain time. The clock
    never runs faster than real time, so those entries are at least as old as the clock has advanced since.
    A day of samples takes at most 6 MiB.

    Args:
        ages: What `ages` has returned for an earlier engine. The time in between does not count.

    Attributes:
        now_s: The time on this clock.
    """

    def __init__(self, ages: Sequence[tuple[int, int]] = ()) -> None:
        self.now_s = 0.0
        self._sampled_at: float | None = None
        """The monotonic time of the last sample."""
        self._indexes = array("q", [index for index, _ in ages])
        self._times_s = array("d", [-age_ms / 1000 for _, age_ms in ages])
        self._dropping = Lock()
        """Keeps the two arrays in step for other threads."""

    @property
    def last_index(self) -> int:
        """The index of the newest sample, or 0."""
        return self._indexes[-1] if self._indexes else 0

    def ages(self) -> list[tuple[int, int]]:
        """Return some samples as pairs of an index and an age in milliseconds, oldest first. Any thread may call this method.

        The revisions of an omitted sample pass to the next newer one, which only makes them younger.
        """
        ages: list[tuple[int, int]] = []
        with self._dropping:
            position = len(self._times_s) - 1
            while position >= 0:
                time_s = self._times_s[position]
                age_s = self.now_s - time_s
                ages.append((self._indexes[position], int(age_s * 1000)))
                if age_s >= TTL_MAX_S:
                    break
                gap_s = max(age_s * _SAVED_GAP_SHARE, _SAVED_GAP_MIN_S)
                position = min(bisect_left(self._times_s, time_s - gap_s), position - 1)
        return ages[::-1]

    def sample(self, applied: int, monotonic_s: float) -> None:
        """Advance the clock, and note the applied index. The caller must read the time after the index."""
        if self._sampled_at is not None:
            self.now_s += min(max(monotonic_s - self._sampled_at, 0.0), STEP_MAX_S)
        self._sampled_at = monotonic_s
        if applied < self.last_index:  # the store was replaced by an older one
            self.forget()
        if not self._indexes or applied > self._indexes[-1]:
            self._indexes.append(applied)
            self._times_s.append(self.now_s)
        # Among the samples that are older than any ttl, the newest speaks for all.
        needless = bisect_right(self._times_s, self.now_s - TTL_MAX_S) - 1
        if needless >= _DROPPED_TOGETHER:
            with self._dropping:
                del self._indexes[:needless], self._times_s[:needless]

    def forget(self) -> None:
        """Drop the samples, which makes every revision new."""
        with self._dropping:
            del self._indexes[:], self._times_s[:]

    def due_at_s(self, revision: int, ttl_ms: int) -> float:
        """Return when the ttl of a revision ends on this clock. Without a sample for it yet, it may end later."""
        position = bisect_left(self._indexes, revision)
        written_at_s = self._times_s[position] if position < len(self._times_s) else self.now_s
        return written_at_s + ttl_ms / 1000

    def left_ms(self, revision: int, ttl_ms: int) -> int:
        """Return how much is left of the ttl of a revision, or 0 if it is due. Any thread may call this method."""
        with self._dropping:
            return max(0, round((self.due_at_s(revision, ttl_ms) - self.now_s) * 1000))


class StoredRecord(NamedTuple):
    """A record, with its own key and revision."""

    key: bytes
    revision: int
    record: TtlRecord


def read_records(store: KeyValueStore, after: bytes, limit: int) -> tuple[list[StoredRecord], bytes | None]:
    """Return a page of records, and the key after which the next page begins. This function blocks."""
    rows, following = store.scan(RECORD_PREFIX, after, limit)
    records = [StoredRecord(key, revision, record) for key, value, revision in rows if (record := record_of(key, value))]
    return records, following


def encode_expiry(store: KeyValueStore, due: Iterable[StoredRecord]) -> tuple[bytes, int]:
    """Return the command that deletes due records with their keys, and the number of those keys. This function blocks.

    The command fails as a whole if a record was renewed or a key was written since it was read.
    """
    operations: list[Operation] = []
    key_count = 0
    for stored in due:
        key = stored.record.key
        expiring_revision = stored.record.key_revision(stored.revision)
        item = store.get(key)
        revision = None if item is None else item[1]
        operations.append(Delete(stored.key, Condition(stored.revision)))
        if revision == expiring_revision:
            operations.append(Delete(key, Condition(revision)))
            key_count += 1
        elif revision is None or revision < expiring_revision:
            # Only a newer revision proves that the key has become permanent. This read may have missed the key.
            operations.append(Check(key, revision))
    return encode_operations(operations), key_count


def encode_orphan_removal(store: KeyValueStore, records: Sequence[StoredRecord]) -> tuple[bytes, int]:
    """Return the command that deletes the records whose keys do not exist, and their number. This function blocks.

    The command deletes no key, and fails as a whole if one of those records or keys was written since it was read.
    """
    absent = store.find_absent([stored.record.key for stored in records])
    operations: list[Operation] = []
    for stored in records:
        if stored.record.key in absent:
            operations += [Delete(stored.key, Condition(stored.revision)), Check(stored.record.key, None)]
    return encode_operations(operations) if operations else b"", len(absent)


def is_expiry(data: bytes) -> bool:
    """Return whether an entry's data is one of the two commands above, or the deletion of the flag that follows the last one."""
    command = decode_command(data)
    if isinstance(command, BadCommand) or command.idempotency_key is not None:
        return False
    previous_key = b""
    for operation in command.operations:
        if operation.kind not in {DELETE, CHECK} or operation.condition is None:
            return False
        if not is_ttl_bookkeeping(operation.key) and previous_key != record_key(operation.key):
            return False
        previous_key = operation.key
    return True


@dataclass
class ExpiryCounts:
    """What a node has done about expiring keys, for its metrics and lists.

    Attributes:
        clock: The clock of the present engine.
        expired: The keys that this process has deleted as the leader.
        records: The records that the last pass left, or 0 unless the node leads.
        pass_s: How long that pass took, or 0 unless the node leads.
        lag_s: How long a key may have been due under this leader. Unlike `pass_s`, it grows while passes hang or fail.
    """

    clock: AgeClock = field(default_factory=AgeClock, kw_only=True)
    expired: int = 0
    records: int = 0
    pass_s: float = 0.0
    lag_s: float = 0.0
