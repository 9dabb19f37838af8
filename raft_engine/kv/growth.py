"""Classifies commands by whether they grow the store, for the leader's admission (`store_access/admission.py`)."""

from __future__ import annotations

import enum
from typing import Final

from raft_engine.common.backup_record import RECORD_KEY
from raft_engine.common.run_record import LOCK_KEY, PAST_RUNS_KEY
from raft_engine.common.ttl_keys import FLAG_KEY, record_key
from raft_engine.kv.commands import ABSENT, CHECK, DELETE, PUT, Command
from raft_engine.kv.store import KeyValueStore

SMALL_VALUE_BYTES: Final = 4 * 1024
"""The largest value with a ttl that may use the reserve."""
LOCK_VALUE_BYTES: Final = 512
"""The largest value that counts as a lock's. It names a user and a host, whose name has at most 253 characters."""
OWN_RECORDS: Final = frozenset({LOCK_KEY, PAST_RUNS_KEY, RECORD_KEY})
"""The keys that raftctl writes for itself. Their prefix would bound nothing: without tokens, every client may use it."""
SHORT_IDEMPOTENCY_KEY_BYTES: Final = 64
"""This covers a UUID, and the key of a credential that is limited to prefixes."""


class Growth(enum.Enum):
    """How a command affects the size of the store."""

    NONE = enum.auto()
    """Deletions, checks and raftctl's own records."""
    RENEWAL = enum.auto()
    """A new ttl for a key. It adds a record only if the key has no ttl yet."""
    LOCKING = enum.auto()
    """A tiny put with a ttl that only creates its key, as a lock makes it."""
    EXPIRING = enum.auto()
    """Any other small put with a ttl."""
    LASTING = enum.auto()
    """Any other command with a put, even one that replaces a value."""


def growth_of(command: Command) -> Growth:
    """Return the class of a command."""
    first, *rest = command.operations
    if [operation.key for operation in rest] == [record_key(first.key), FLAG_KEY]:
        is_small = all(len(operation.value) <= SMALL_VALUE_BYTES for operation in command.operations)
        if is_small and first.kind == CHECK:
            return Growth.RENEWAL
        if is_small and first.kind == PUT:
            is_like_lock = first.condition == ABSENT and len(first.value) <= LOCK_VALUE_BYTES
            return Growth.LOCKING if is_like_lock else Growth.EXPIRING
    if all(operation.key in OWN_RECORDS for operation in command.operations if operation.kind == PUT):
        return Growth.NONE
    return Growth.LASTING


def serves_lock(command: Command) -> bool:
    """Return whether a command may take, renew or release a lock, including the lock of raftctl's runs."""
    first = command.operations[0]
    growth = growth_of(command)
    if growth is Growth.NONE:
        return first.key in OWN_RECORDS or (first.kind == DELETE and first.condition is not None)
    return growth in {Growth.LOCKING, Growth.RENEWAL}


def adds_record(renewal: Command, store: KeyValueStore) -> bool:
    """Return whether a renewal gives a key its first ttl. This function blocks."""
    check = renewal.operations[0]
    return store.get(record_key(check.key)) is None and check.condition in {None, _revision(store, check.key)}


def only_adds_result(command: Command, store: KeyValueStore) -> bool:
    """Return whether the remembered result of a command outweighs its use. This function blocks.

    That holds if the command would change no key, or if its idempotency key is long.
    """
    if len(command.idempotency_key or b"") > SHORT_IDEMPOTENCY_KEY_BYTES:
        return True
    operations = command.operations
    if all(one.key in OWN_RECORDS for one in operations):  # raftctl needs to learn that another run has the lock
        return False
    if any(one.condition is not None and one.condition != _revision(store, one.key) for one in operations):
        return True
    return not any(one.kind == DELETE and _revision(store, one.key) != ABSENT for one in operations)


def _revision(store: KeyValueStore, key: bytes) -> int:
    item = store.get(key)
    return ABSENT if item is None else item[1]
