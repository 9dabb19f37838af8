"""Makes the golden directory of identity version 2: a node that was allowed to run on an older
copy.

    python tests/storage/golden/make_v3.py DIRECTORY

It was run once, by the first version that has them; `v3/` is never made anew.
"""

from __future__ import annotations

import sys
from pathlib import Path

from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.types.ids import NodeId
from tests.storage.golden.make_v1 import Still

CLUSTER, NODE = "golden", NodeId(3)
FENCED = "node 2 says: start 7 of node 3 is known already"


def make(directory: Path) -> None:
    data_dir = DataDir(directory, CLUSTER, NODE, files=Still(), prepare_ahead=False, open_stores=False)
    data_dir.name_boot("00112233aabbccdd")
    data_dir.fence(FENCED)
    data_dir.close()


if __name__ == "__main__":
    make(Path(sys.argv[1]))
