"""The key-value store as the first state of a new cluster, while no node runs."""

from __future__ import annotations

from contextlib import closing
from typing import Final

from raft_engine.kv.disk.disk_store import DiskStore, build_first
from raft_engine.kv.stream import STATE_MACHINE, as_of
from raft_engine.storage.directory.new_cluster import StateKind

KEY_VALUE_STATE: Final = StateKind(STATE_MACHINE, lambda directory: closing(DiskStore(directory)), as_of, build_first)
