"""The keys in which raftctl records its commands. `raftctl/cluster/command_record.py` describes their values.

A record names people and their reasons. So a node returns it only to the role `operate`, and only for a request
whose key or prefix begins with `HISTORY_PREFIX`.
"""

from __future__ import annotations

from typing import Final

HISTORY_PREFIX: Final = b"raftctl/history/"


def is_history(key: bytes) -> bool:
    """Return whether a key is that of a record, or whether a prefix matches only such keys."""
    return key.startswith(HISTORY_PREFIX)


def is_listed(key: bytes, prefix: bytes) -> bool:
    """Return whether a request for the keys with this prefix gets the key."""
    return key.startswith(prefix) and (not is_history(key) or is_history(prefix))
