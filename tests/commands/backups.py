"""A backup file, and the store that it holds."""

from __future__ import annotations

from pathlib import Path

import msgspec

from raft_engine.kv.memory_store import MemoryStore
from raft_engine.kv.stream import STATE_MACHINE
from raft_engine.storage.backup_format import BackupDescription, encode_backup
from raft_engine.storage.snapshot_format import encode_snapshot
from raft_engine.testing.storage_suite import stored
from raft_engine.types.entry import EntryKind, make_entry
from raft_engine.types.ids import Incarnation, LogIndex, NodeId, Term
from raft_engine.types.snapshot import SnapshotMeta
from tests.commands.directories import ENTRIES


def expected_store() -> MemoryStore:
    """What all entries of the directory lead to."""
    store = MemoryStore()
    store.apply([make_entry(Term(0), NodeId(0), LogIndex(1), EntryKind.MEMBERSHIP, b""), *ENTRIES])
    return store


def write_backup(path: Path, **changes) -> Path:
    store = expected_store()
    last = ENTRIES[-1].log_id
    description = BackupDescription(
        cluster="demo",
        cluster_id="a" * 32,
        node_id=NodeId(2),
        incarnation=Incarnation("b" * 32),
        taken_at="2026-01-01T00:00:00Z",
        last_log_id=last,
        current=True,
        membership=stored(1, 1, 1, 2, 3),
        state_machine=STATE_MACHINE,
        program="raft_engine",
    )
    snapshot = encode_snapshot(SnapshotMeta(last, stored(1, 1, 1, 2, 3), "T1-N1.9-00000000"), store.snapshot())
    path.write_bytes(b"".join(encode_backup(msgspec.structs.replace(description, **changes), snapshot)))
    return path
