"""Backup files for the tests of raftctl."""

from __future__ import annotations

import msgspec

from raft_engine.kv.commands import encode_put
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.storage.backup_format import encode_backup
from raft_engine.storage.snapshot_format import encode_snapshot
from raft_engine.types.entry import EntryKind, make_entry
from raft_engine.types.ids import LogIndex, NodeId, Term
from raft_engine.types.snapshot import SnapshotMeta
from tests.raftctl.fake_cluster import url
from tests.storage.golden.make_backup import DESCRIPTION, MEMBERSHIP

KEYS = {b"a": b"1", b"cfg/x": b"\x00\xff", b"cfg/\xff": b"odd key", b"z": b"v" * 5000}


def backup_of(keys: dict[bytes, bytes], snapshot_id: str = "id", **about: object) -> bytes:
    store = MemoryStore()
    entries = [
        make_entry(Term(1), NodeId(1), LogIndex(index), EntryKind.NORMAL, encode_put(key, value))
        for index, (key, value) in enumerate(keys.items(), 1)
    ]
    store.apply(entries)
    last = entries[-1].log_id
    snapshot = encode_snapshot(SnapshotMeta(last, MEMBERSHIP, snapshot_id), store.snapshot())
    return b"".join(encode_backup(msgspec.structs.replace(DESCRIPTION, last_log_id=last, **about), snapshot))


def member(node: int) -> str:
    return f"--member {node}=127.0.0.1:{9200 + node},{url(node)}"
