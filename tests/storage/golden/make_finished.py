"""Makes the golden directory of a node whose cluster has finished its upgrade, and has the long window of keys.

    python -m tests.storage.golden.make_finished DIRECTORY

`node/` has identity format 3, a membership of level 1, a trim, a snapshot of stream version 2 at entry 6, and a database
of format 4 at entry 8. `unchecked/` is a database of format 3 with the same state.
It was run once, by the first version that has these formats; `finished/` is never made anew.
"""

from __future__ import annotations

import sys
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

from msgspec.structs import replace

from raft_engine.kv.commands import encode_put
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.key_window import encode_trim
from raft_engine.kv.sqlite import connections
from raft_engine.testing.storage_cases.given import log_id
from raft_engine.types.bootstrap import BootstrapState
from raft_engine.types.entry import EntryKind, make_entry
from raft_engine.types.hard_state import HardState
from raft_engine.types.membership import StoredMembership, encode_membership
from raft_engine.types.vote import Vote
from tests.storage.golden.make_points import MEMBERS, opened

FINISHED = StoredMembership(log_id(1, 2), replace(MEMBERS.membership, level=1))
ENTRIES = [
    make_entry(1, 1, 1, EntryKind.MEMBERSHIP, encode_membership(MEMBERS.membership)),
    make_entry(1, 1, 2, EntryKind.MEMBERSHIP, encode_membership(FINISHED.membership)),
    make_entry(1, 1, 3, EntryKind.BLANK, encode_trim(2, 0)),
    *(make_entry(1, 1, at, EntryKind.NORMAL, encode_put(b"key", b"%d" % at, None, b"once%d" % at)) for at in range(4, 9)),
]


def make(directory: Path) -> None:
    with closing(opened(directory / "node")) as node, closing(DiskStore(node.state_machine_path)) as store:
        begun = {"cluster_id": "c" * 32, "bootstrap_state": BootstrapState.STARTED, "membership": MEMBERS.membership}
        node.save_identity(replace(node.identity, **begun))
        node.log.save_hard_state(HardState(Vote(1, 1, committed=True)))
        node.log.append(ENTRIES)
        node.log.sync()
        store.apply(ENTRIES[:6])
        node.snapshots.build(log_id(1, 6), FINISHED, store.snapshot())
        store.apply(ENTRIES[6:])
        store.flush()
    (directory / "node" / "lock").unlink()
    with patch.object(connections, "has_checksums", lambda: False), closing(DiskStore(directory / "unchecked")) as store:
        store.apply(ENTRIES)
        store.flush()


if __name__ == "__main__":
    make(Path(sys.argv[1]))
