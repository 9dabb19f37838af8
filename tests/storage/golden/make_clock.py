"""Makes the golden directory of a state machine with the samples of the clock for expiring keys.

    python -m tests.storage.golden.make_clock DIRECTORY

It was run once, by the first version that saves samples; `clock/` is never made anew.
"""

from __future__ import annotations

import sys
from pathlib import Path

from raft_engine.storage.directory.clock_file import Owner, SavedClock, encode_clock
from raft_engine.storage.directory.data_dir import CLOCK_FILE
from raft_engine.testing.storage_cases.given import log_id

SAVED = SavedClock(
    Owner("5f0c2a91c41e77b0", "1767225600123456789", 2), log_id(3, 40), [(7, 86_400_000), (31, 1500), (40, 0)]
)


def make(directory: Path) -> None:
    (directory / "sm").mkdir(parents=True)
    (directory / "sm" / CLOCK_FILE).write_bytes(encode_clock(SAVED))


if __name__ == "__main__":
    make(Path(sys.argv[1]))
