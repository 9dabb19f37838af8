"""Makes the golden directory of a node that began a new cluster, after which it learned of another
one that was replaced.

    python tests/storage/golden/make_v4.py DIRECTORY

It was run once, by the first version that has them; `v4/` is never made anew.
"""

from __future__ import annotations

import sys
from pathlib import Path

from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.directory.new_cluster import begin_cluster
from raft_engine.storage.files import Files
from raft_engine.storage.identity import Identity
from raft_engine.testing.storage_suite import log_id
from raft_engine.types.ids import Boot, Incarnation, NodeId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.replaced import KnownBoot, ReplacedCluster
from tests.storage.golden.make_v1 import Still

CLUSTER, NODE, CLUSTER_ID = "golden", NodeId(1), "c" * 32
BASE = log_id(900, 7000)
CHUNKS = (b"a" * 700, b"b" * 900)
ADDRESS = NodeAddress("10.0.0.1:7101", "http://10.0.0.1:9101")
OLD = ReplacedCluster("a" * 32, (KnownBoot(NodeId(2), Incarnation("d" * 32), Boot(4, "0123456789abcdef")),))
OLDER = ReplacedCluster("b" * 32)


def make(directory: Path) -> None:
    files: Files = Still()
    directory.mkdir(mode=0o700)
    identity = Identity(CLUSTER, NODE, Incarnation("1" * 32), cluster_id=CLUSTER_ID, replaces=(OLD,))
    begin_cluster(directory, identity, ADDRESS, BASE, lambda _scratch: CHUNKS, files)
    data_dir = DataDir(directory, CLUSTER, NODE, files=files, prepare_ahead=False, open_stores=False)
    data_dir.keep_replaced((OLDER,))
    data_dir.close()
    (directory / "lock").unlink()


if __name__ == "__main__":
    make(Path(sys.argv[1]))
