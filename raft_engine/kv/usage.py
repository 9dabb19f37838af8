"""Counts one page of keys and their bytes by prefix."""

from __future__ import annotations

import time

from raft_engine.common.key_groups import KeyGroup, groups_of
from raft_engine.kv.blocks import PAGE_BYTES
from raft_engine.kv.listing import Listing

STEP_KEYS = 2500
"""The keys of one read. Other lists wait for such a read, and so do the writes to a store in memory."""
PAGE_S = 0.25
"""A page ends after this time, so that a slow disk does not outlast the client's timeout."""


def usage_page(store: Listing, prefix: bytes, after: bytes, limit: int) -> tuple[list[KeyGroup], bytes | None]:
    """Return the groups of up to `limit` keys, and the key after which the next page begins. This function blocks."""
    ends_at = time.monotonic() + PAGE_S
    keys: list[bytes] = []
    sizes: list[int] = []
    key_bytes = 0
    while True:
        step_keys, step_sizes, following = store.scan_sizes(prefix, after, min(STEP_KEYS, limit - len(keys)))
        keys += step_keys
        sizes += step_sizes
        key_bytes += sum(map(len, step_keys))
        if following is None or len(keys) == limit or key_bytes >= PAGE_BYTES or time.monotonic() >= ends_at:
            return groups_of(prefix, keys, sizes), following
        after = following
