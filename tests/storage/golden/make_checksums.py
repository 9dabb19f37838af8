"""Makes the golden directory of a node whose database has page checksums (database format 2).

    python -m tests.storage.golden.make_checksums DIRECTORY

The point is at entry 4 and the log ends at 8. The node was killed beside a view, so entries 5 and 6
are only in the write-ahead log. It was run once, by the first version that has this format;
`checksums/` is never made anew.
"""

from __future__ import annotations

import shutil
import sys
import tempfile
from contextlib import closing
from pathlib import Path

import msgspec

from raft_engine.kv.disk.node_store import open_node_store
from raft_engine.runtime.durable_points import Points
from raft_engine.testing.storage_cases.given import log_id
from raft_engine.types.bootstrap import BootstrapState
from raft_engine.types.hard_state import HardState
from raft_engine.types.vote import Vote
from tests.storage.golden.make_points import MEMBERS, opened, puts

CLUSTER_ID = "c" * 32


def make(directory: Path) -> None:
    with tempfile.TemporaryDirectory() as scratch, closing(opened(Path(scratch) / "node")) as node:
        begun = {"cluster_id": CLUSTER_ID, "bootstrap_state": BootstrapState.STARTED, "membership": MEMBERS.membership}
        node.save_identity(msgspec.structs.replace(node.identity, **begun))
        node.log.save_hard_state(HardState(Vote(1, 1, committed=True)))
        node.log.append(puts(8))
        node.log.sync()
        with closing(open_node_store(node)) as store:
            store.apply(puts(4))
            Points(store, node.snapshots).save(log_id(1, 4), MEMBERS)
            node.log.purge(log_id(1, 4))
            node.log.sync()
            with closing(store.present_view()):
                store.apply(puts(6)[4:])
                store.flush()
                shutil.copytree(node.path, directory, ignore=shutil.ignore_patterns("lock", "*-shm"))


if __name__ == "__main__":
    make(Path(sys.argv[1]))
