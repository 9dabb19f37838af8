"""Makes the golden backups: what each version of the format looks like, kept for every later version to
read.

    python tests/storage/golden/make_backup.py FILE VERSION

The files in `backup/` are never made anew. The values here are what a later version must read
from it.
"""

from __future__ import annotations

import sys
from pathlib import Path

import msgspec

from raft_engine.kv.memory_store import MemoryStore
from raft_engine.kv.stream import STATE_MACHINE
from raft_engine.storage.backup_format import BackupDescription, LeftOut, encode_backup
from raft_engine.storage.snapshot_format import encode_snapshot
from raft_engine.testing.storage_cases.given import stored
from raft_engine.types.snapshot import SnapshotMeta
from tests.storage.golden.make_v1 import CLUSTER, ENTRIES, LAST, ME

MEMBERSHIP = stored(5, 25, 1, 2, 3)
DESCRIPTION = BackupDescription(
    cluster=CLUSTER,
    cluster_id="cluster-id",
    node_id=ME.node_id,
    incarnation=ME.incarnation,
    taken_at="2026-01-01T00:00:00Z",
    last_log_id=LAST,
    current=True,
    membership=MEMBERSHIP,
    state_machine=STATE_MACHINE,
    program="raft_engine 0.2.0",
)
SALVAGED = msgspec.structs.replace(DESCRIPTION, program="raft_engine 0.4.0", left_out=LeftOut(2, (b"damaged",)))


def make(path: Path, description: BackupDescription = DESCRIPTION) -> None:
    store = MemoryStore()
    store.apply(ENTRIES)
    snapshot = encode_snapshot(SnapshotMeta(LAST, MEMBERSHIP, "T5-N2.30-000004d2"), store.snapshot())
    path.write_bytes(b"".join(encode_backup(description, snapshot)))


if __name__ == "__main__":
    make(Path(sys.argv[1]), {"1": DESCRIPTION, "2": SALVAGED}[sys.argv[2]])
