"""The loops that every write to the store passes through. They are separate from the stores because
a class that other classes derive from cannot be compiled with mypyc.

A plain put has neither a condition nor an idempotency key, so it cannot fail and reads nothing.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from raft_engine.kv.commands import COMMAND_VERSION, PUT, Applied, Command, Result, decode_or_raise
from raft_engine.kv.read_cache import ITEM_BYTES
from raft_engine.kv.views import Item
from raft_engine.types.entry import HEADER_BYTES, Entry, EntryKind
from raft_engine.types.unreadable import UNREADABLE

_NORMAL: Final = int(EntryKind.NORMAL)
_DECODED_AHEAD_BYTES_MAX: Final = 4096
"""Decoding a larger entry twice could cost more than the query that it saves."""
_encode: Final = msgspec.msgpack.Encoder().encode


def encode_plain_put(key: bytes, value: bytes) -> bytes:
    """Like `commands.encode_put`, for a caller that has already checked the sizes."""
    return _encode((COMMAND_VERSION, None, ((PUT, key, value, None),)))


def collect_puts(entries: Sequence[Entry], results: list[Result | None], puts: dict[bytes, Item | None]) -> Command | None:
    """Collect the next entries, for as long as they consist of plain puts.

    The first of them is `entries[len(results)]`. Their results are added to `results`, and their puts
    to `puts`. If the entry that ends the series has been decoded, return its command, so that the
    caller need not decode it again. Return None at the end of `entries`, and at an entry that is not a
    readable command.
    """
    for position in range(len(results), len(entries)):
        entry = entries[position]
        if entry.kind != _NORMAL:
            return None
        try:
            command = decode_or_raise(entry.record[HEADER_BYTES:])
        except UNREADABLE:
            return None
        if command.idempotency_key is not None:
            return command
        operations = command.operations
        revision = entry.index
        for operation in operations:
            if operation.kind != PUT or operation.condition is not None:
                return command
        for operation in operations:
            puts[operation.key] = (operation.value, revision)
        results.append(Applied(entry.term, entry.node_id, revision))
    return None


def keys_to_look_up(entries: Sequence[Entry]) -> tuple[set[bytes], set[bytes]]:
    """Return the idempotency keys of the small commands, and the key of each first operation with a condition."""
    idempotency_keys: set[bytes] = set()
    condition_keys: set[bytes] = set()
    for entry in entries:
        if entry.kind != _NORMAL or len(entry.record) > _DECODED_AHEAD_BYTES_MAX:
            continue
        try:
            command = decode_or_raise(entry.record[HEADER_BYTES:])
        except UNREADABLE:
            continue
        if command.idempotency_key is not None:
            idempotency_keys.add(command.idempotency_key)
        first = command.operations[0]
        if first.condition is not None:
            condition_keys.add(first.key)
    return idempotency_keys, condition_keys


def update_items(items: dict[bytes, Item | None], changes: dict[bytes, Item | None]) -> int:
    """Put `changes` into `items`, atomically for other threads. Return by how many bytes the items
    have grown.

    An item is a pair of value and revision. None stands for a key that has no value.
    """
    grown = 0
    for key, item in changes.items():
        replaced = items.get(key)
        if replaced is not None:
            grown -= len(replaced[0])
        elif key not in items:
            grown += ITEM_BYTES + len(key)
        if item is not None:
            grown += len(item[0])
    items.update(changes)  # keys are plain bytes, so no other thread runs in between
    return grown
