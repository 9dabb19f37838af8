"""Encodes the changes of a revision as JSON, once for all polls that follow the same keys."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from typing import Final, NamedTuple

import msgspec

from raft_engine.common.ttl_keys import RECORD_PREFIX, is_ttl_bookkeeping, record_of
from raft_engine.kv.commands import PUT, WireOperation
from raft_engine.kv.recent import ChangeWindow, changes_in
from raft_engine.management.protocol import schema
from raft_engine.management.routes.kv_replies import key_as_text
from raft_engine.management.watchers import Selection

CACHE_BYTES_MAX: Final = 8 * 1024 * 1024
"""The cache has room for a full reply. A revision that exceeds this size is kept alone."""
CACHE_S: Final = 10.0
"""The cache is emptied this long after its first entry, so that a quiet node keeps nothing."""
_ENTRY_OVERHEAD_BYTES: Final = 512


class Encoded(NamedTuple):
    """The selected changes of one revision.

    Attributes:
        json: Their objects, with commas between them.
        size_bytes: The size of their keys and values.
    """

    json: bytes
    change_count: int
    size_bytes: int


class EncodingCache:
    """The revisions that were encoded last. Used on the event loop.

    The window is a part of the key, because a later engine may use the same revisions for another cluster.
    """

    def __init__(self) -> None:
        self.held_bytes = 0
        self._entries: OrderedDict[tuple[ChangeWindow, Selection, int], Encoded] = OrderedDict()

    def get(self, window: ChangeWindow, selection: Selection, revision: int) -> Encoded | None:
        return self._entries.get((window, selection, revision))

    def encode(self, window: ChangeWindow, selection: Selection, revision: int, record: bytes) -> Encoded:
        """Encode and keep the record of a revision that `get` has not found."""
        encoded = _encode(selection, revision, record)
        if not self._entries:
            asyncio.get_running_loop().call_later(CACHE_S, self._clear)
        self.held_bytes += _memory_of(selection, encoded)
        while self.held_bytes > CACHE_BYTES_MAX and self._entries:
            (_, oldest_selection, _), oldest = self._entries.popitem(last=False)
            self.held_bytes -= _memory_of(oldest_selection, oldest)
        self._entries[window, selection, revision] = encoded
        return encoded

    def _clear(self) -> None:
        self._entries.clear()
        self.held_bytes = 0


def list_parts(revisions: list[bytes], upto: int) -> list[bytes]:
    """Return the JSON of a `ChangeList`. Each revision is a part, which replies share wherever they begin and end."""
    parts = [b","] * (2 * len(revisions) - 1)
    parts[::2] = revisions
    return [b'{"changes":[', *parts, b'],"upto_revision":%d}' % upto]


def _memory_of(selection: Selection, encoded: Encoded) -> int:
    return len(selection.start) + len(encoded.json) + _ENTRY_OVERHEAD_BYTES


def _encode(selection: Selection, revision: int, record: bytes) -> Encoded:
    operations = changes_in(record)
    ttls = [ttl for one in operations if one.key.startswith(RECORD_PREFIX) and (ttl := record_of(one.key, one.value))]
    ttls_of_puts = {ttl.key: ttl.ttl_ms for ttl in ttls if not ttl.revision}
    changes = []
    size_bytes = 0
    for operation in operations:
        if selection.has(operation.key) and not is_ttl_bookkeeping(operation.key):
            changes.append(_change(operation, revision, ttls_of_puts.get(operation.key)))
            size_bytes += len(operation.key) + len(operation.value)
    for ttl in ttls:
        if selection.has_renewals and ttl.revision and selection.has(ttl.key):
            text, exact = key_as_text(ttl.key)
            changes.append(schema.Change(op="renew", key=text, revision=revision, key_base64=exact, ttl_ms=ttl.ttl_ms))
            size_bytes += len(ttl.key)
    return Encoded(b",".join(map(msgspec.json.encode, changes)), len(changes), size_bytes)


def _change(operation: WireOperation, revision: int, ttl_ms: int | None) -> schema.Change:
    text, exact = key_as_text(operation.key)
    if operation.kind != PUT:
        return schema.Change(op="delete", key=text, revision=revision, key_base64=exact)
    return schema.Change(
        op="put", key=text, value_base64=operation.value, revision=revision, key_base64=exact, ttl_ms=ttl_ms
    )
