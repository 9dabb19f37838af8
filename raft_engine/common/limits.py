"""The limits of a healthy cluster. raftctl applies them, and the status page receives them from its node."""

from __future__ import annotations

from typing import Final

LAG_MAX: Final = 5000
"""The number of entries that a healthy node may lag behind: `replication_lag_threshold` of openraft."""
STALL_TIMEOUT_MS: Final = 3000
"""The default of the setting `stall_timeout_ms`. raftctl applies it to leaders that have no such setting."""
QUORUM_SILENT_MS_MAX: Final = 2000.0
"""A leader that has not heard from a quorum for this long may have been deposed. The limit is far above any common election
timeout.
"""
BULK_RESERVE_BYTES: Final = 32 * 1024 * 1024
"""The disk space that a transfer, a backup or a digest must leave free for the log: two log segments."""
EARLY_COPY_RESERVE_BYTES: Final = 256 * 1024 * 1024
"""The disk space that an early copy must leave free. It is more, because the node goes on storing writes beside the copy."""
IDEMPOTENCY_KEYS_REMEMBERED: Final = 65536
"""How many of the latest idempotency keys the key-value store always remembers, for all clients together."""
IDEMPOTENCY_WINDOW_S: Final = 120.0
"""For how long the store also remembers each key, once the cluster's upgrade is finished."""
IDEMPOTENCY_KEYS_PER_WINDOW: Final = 1_048_576
"""How many writes with an idempotency key the leader takes in that time."""
