"""Makes the golden directory of a node that knows how far a peer had come, was once accepted as a copy, and
has since been found to run on an image of its disk.

    python -m tests.storage.golden.make_synced DIRECTORY

It was run once, by the first version that stores these facts; `synced/` is never made anew.
"""

from __future__ import annotations

import sys
from pathlib import Path

from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.testing.storage_suite import log_id
from raft_engine.types.ids import Boot, Incarnation, NodeId, PeerId
from raft_engine.types.synced import Synced
from tests.storage.golden.make_v1 import Still

CLUSTER, NODE = "golden", NodeId(1)
REPORT = Synced(PeerId(NodeId(2), Incarnation("d" * 32)), Boot(4, "0123456789abcdef"), log_id(3, 70))
LACKS = "node 2 knows that it had synced entry 70 of term 3, but its log ends with no entry"


def make(directory: Path) -> None:
    data_dir = DataDir(directory, CLUSTER, NODE, files=Still(), prepare_ahead=False, open_stores=False)
    data_dir.keep_known_boots({REPORT.peer: REPORT.boot}, synced=(REPORT,))
    data_dir.accept_copy()
    data_dir.mark_as_image(LACKS)
    data_dir.close()
    (directory / "lock").unlink()


if __name__ == "__main__":
    make(Path(sys.argv[1]))
