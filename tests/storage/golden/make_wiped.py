"""Makes the golden directory of a node that version 0.1.0 wiped twice, in the middle of its second
recovery.

    python tests/storage/golden/make_wiped.py DIRECTORY

It was run once, by that version, which gave the logs no generations; `wiped/` is never made anew.
"""

from __future__ import annotations

import sys
from datetime import UTC, datetime
from pathlib import Path

from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.files import Files
from raft_engine.testing.storage_cases.given import blanks, log_id, write
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import NodeId, Term
from raft_engine.types.vote import Vote

SEGMENT_BYTES = 2048
CLUSTER, NODE = "golden", NodeId(1)
VOTE = Vote(Term(5), NodeId(2), committed=True)
FIRST, SECOND = log_id(4, 12), log_id(5, 40)
"""The barriers of the two wipes."""
ENDS = {"retired-20260101T000001Z": 9, "retired-20260101T000002Z": 30}
"""With which entry the log ended that each of them put aside. After the first, the node caught
up.
"""
LAST = log_id(5, 3)
"""What it has received since the second."""


class Ticking(Files):
    """Every look at the clock is a second later."""

    seconds = 0

    def utc_now(self) -> datetime:
        self.seconds += 1
        return datetime(2026, 1, 1, second=self.seconds, tzinfo=UTC)


def make(directory: Path) -> None:
    node = DataDir(directory, CLUSTER, NODE, files=Ticking(), segment_bytes=SEGMENT_BYTES, prepare_ahead=False)
    write(node.log, blanks(1, 9, term=3))
    node.wipe(FIRST, "the first wipe")
    node.open_stores()
    write(node.log, blanks(1, 30, term=4))
    node.log.save_hard_state(HardState(VOTE))
    node.log.sync()
    node.wipe(SECOND, "the second wipe")
    node.open_stores()
    write(node.log, blanks(1, LAST.index, term=5))
    node.close()
    (directory / "lock").unlink()


if __name__ == "__main__":
    make(Path(sys.argv[1]))
