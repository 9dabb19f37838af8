"""Classifies commands by whether they grow the store, for the disk reserve (`store_access/reserve.py`)."""

from __future__ import annotations

import enum
from typing import Final

from raft_engine.common.ttl_keys import FLAG_KEY, record_key
from raft_engine.kv.commands import CHECK, PUT, Command
from raft_engine.kv.operator_keys import is_operators

SMALL_VALUE_BYTES: Final = 4 * 1024
"""The largest value with a ttl that may use the reserve."""
OPERATOR_BYTES_MAX: Final = 256 * 1024
"""Puts below `raftctl/` up to this total are taken for raftctl's own records."""


class Growth(enum.Enum):
    """How a command affects the size of the store."""

    NONE = enum.auto()
    """Deletions, checks and raftctl's own records."""
    RENEWAL = enum.auto()
    """A new ttl for a key. It adds a record only if the key has no ttl yet."""
    EXPIRING = enum.auto()
    """A small put with a ttl."""
    LASTING = enum.auto()
    """Any other command with a put, even one that replaces a value."""


def growth_of(command: Command) -> Growth:
    """Return the class of a command."""
    first, *rest = command.operations
    if [operation.key for operation in rest] == [record_key(first.key), FLAG_KEY]:
        is_small = all(len(operation.value) <= SMALL_VALUE_BYTES for operation in command.operations)
        if is_small and first.kind in {PUT, CHECK}:
            return Growth.EXPIRING if first.kind == PUT else Growth.RENEWAL
    puts = [operation for operation in command.operations if operation.kind == PUT]
    if all(is_operators(put.key) for put in puts) and sum(len(put.value) for put in puts) <= OPERATOR_BYTES_MAX:
        return Growth.NONE
    return Growth.LASTING
