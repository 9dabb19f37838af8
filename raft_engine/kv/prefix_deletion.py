"""Deletes the keys with a prefix that have not been written since a given revision.

The leader reads the keys in batches. Each batch becomes one log entry: an ordinary command in which each
deletion has the key's revision as its condition. While other clients write, the leader pauses between
these entries. The loop that does so is in `management/routes/kv.py`.

A command that names the prefix, and that every node expands by itself, would be simpler. But a node of
0.9.0 would take that command for invalid data, skip it, and silently keep the keys.
The command would not save entries either, because
one entry must not keep a node busy for long.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

from raft_engine.kv.commands import COMMAND_VERSION, DELETE
from raft_engine.kv.listing import WithoutHistory
from raft_engine.kv.operator_keys import KEY_PREFIX
from raft_engine.kv.store import KeyValueStore

FIRST_KEYS: Final = 256
"""The most keys in the first entry of a deletion. The entry is small, because a node may apply it on the
event loop. If the node then has to wait for its disk, it applies the later, larger entries in a thread.
"""
YIELD_S: Final = 2.0
"""The longest pause after an entry. The client waits for its reply meanwhile."""


class Deletion(NamedTuple):
    """The next part of a deletion.

    Attributes:
        data: The command, which is empty if this part has nothing to delete.
        deleted: The number of keys in the command.
        kept: The keys of this part that are newer than the revision.
        following: The key after which the next part begins, or None if this part is the last.
    """

    data: bytes
    deleted: int
    kept: list[bytes]
    following: bytes | None


def next_deletion(store: KeyValueStore, prefix: bytes, after: bytes, revision: int, limit: int) -> Deletion:
    """Return the deletion of at most `limit` keys. The keys of raftctl are left out. This function blocks."""
    may_match_raftctl_keys = KEY_PREFIX.startswith(prefix) or prefix.startswith(KEY_PREFIX)
    listing = WithoutHistory(store) if may_match_raftctl_keys else store  # `following` must not name a record
    rows, following = listing.scan(prefix, after, min(limit, store.changes_max))
    if may_match_raftctl_keys:
        rows = [row for row in rows if not row[0].startswith(KEY_PREFIX)]
    # The tuples have the fields of `WireOperation` (kind, key, value, condition) and of `Command`.
    idempotency_key = None
    operations = [(DELETE, key, b"", key_revision) for key, _, key_revision in rows if key_revision <= revision]
    data = msgspec.msgpack.encode((COMMAND_VERSION, idempotency_key, operations)) if operations else b""
    kept = [key for key, _, key_revision in rows if key_revision > revision]
    return Deletion(data, len(operations), kept, following)
