"""A store without other users, for example while a stopped node's log is replayed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import Final

from raft_engine.kv.disk_store import DiskStore
from raft_engine.kv.stream import STATE_MACHINE, as_of, encode_state
from raft_engine.storage.directory.new_cluster import StateKind


class OfflineStore(DiskStore):
    """A disk store whose snapshots are made without pauses."""

    def snapshot(self) -> Iterator[bytes]:
        with self._gate:
            view = self._view(self.last_applied)
        return encode_state(view, pauses=False)


KEY_VALUE_STATE: Final = StateKind(STATE_MACHINE, lambda directory: closing(OfflineStore(directory)), as_of)
