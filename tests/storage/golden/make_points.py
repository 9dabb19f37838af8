"""Makes the golden directories of a node whose snapshot is a point (snapshot format 2).

    python -m tests.storage.golden.make_points DIRECTORY

In `saved/` the point is at entry 4, the database at 6, and the log ends at 8. `installing/` is the
same node, killed while it installed a leader's database of entry 20.
It was run once, by the first version that has points; `points/` is never made anew.
"""

from __future__ import annotations

import shutil
import sys
import tempfile
from contextlib import closing
from pathlib import Path

import msgspec

from raft_engine.kv.commands import encode_put
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.runtime.durable_points import Points
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.testing.storage_cases.given import log_id, stored
from raft_engine.types.bootstrap import BootstrapState
from raft_engine.types.entry import Entry, EntryKind, make_entry
from raft_engine.types.hard_state import HardState
from raft_engine.types.vote import Vote
from tests.storage.golden.make_v1 import CLUSTER, SEGMENT_BYTES, Still

MEMBERS = stored(1, 1, 1, 2, 3)


def puts(upto: int) -> list[Entry]:
    return [make_entry(1, 1, at, EntryKind.NORMAL, encode_put(b"key%02d" % at, b"%d" % at)) for at in range(1, upto + 1)]


def opened(path: Path) -> DataDir:
    return DataDir(path, CLUSTER, 1, files=Still(), segment_bytes=SEGMENT_BYTES, prepare_ahead=False)


def make(directory: Path) -> None:
    with closing(opened(directory / "saved")) as node, closing(DiskStore(node.state_machine_path)) as store:
        begun = {"cluster_id": "c" * 32, "bootstrap_state": BootstrapState.STARTED, "membership": MEMBERS.membership}
        node.save_identity(msgspec.structs.replace(node.identity, **begun))
        node.log.save_hard_state(HardState(Vote(1, 1, committed=True)))
        node.log.append(puts(8))
        node.log.sync()
        store.apply(puts(4))
        Points(store, node.snapshots).save(log_id(1, 4), MEMBERS)
        node.log.purge(log_id(1, 4))
        node.log.sync()
        store.apply(puts(6)[4:])
    shutil.copytree(directory / "saved", directory / "installing")
    with tempfile.TemporaryDirectory() as scratch, closing(DiskStore(Path(scratch))) as leader:
        leader.apply(puts(20))
        with closing(leader.hold_file()) as held, closing(opened(directory / "installing")) as node:
            meta = node.snapshots.new_point(log_id(1, 20), MEMBERS, held.size())
            node.snapshots.receive(meta, 0, held.read(0, meta.size_bytes), done=True, check_file=lambda *_: None)
            node.snapshots.adopt(meta)
    for lock in directory.glob("*/lock"):
        lock.unlink()


if __name__ == "__main__":
    make(Path(sys.argv[1]))
