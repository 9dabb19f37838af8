"""Makes the golden files that only some nodes have: the addresses of members that moved, and
raftctl's keys beside an application's state on disk.

    python tests/storage/golden/make_service.py DIRECTORY

It was run once, by the first version that has them; `service/` is never made anew.
"""

from __future__ import annotations

import sys
from pathlib import Path

from raft_engine.kv.commands import encode_put
from raft_engine.kv.operator_keys import OPERATOR_KEYS_PREFIX
from raft_engine.service.state_machine import ServiceMachine
from raft_engine.storage.directory.address_file import write_moved
from raft_engine.storage.directory.data_dir import KEYS_FILE
from raft_engine.storage.files import Files
from raft_engine.testing.storage_suite import log_id
from raft_engine.types.entry import EntryKind, make_entry
from raft_engine.types.ids import LogIndex, NodeId, Term
from raft_engine.types.membership import NodeAddress

MOVED = {
    NodeId(1): NodeAddress("10.0.0.1:7101", "http://10.0.0.1:9101"),
    NodeId(3): NodeAddress("10.0.9.3:7101", "http://10.0.9.3:9101/raft"),
}
KEYS = {b"raftctl/lock": b"mine", b"raftctl/runs": bytes(range(256))}


class OnDisk:
    """An application that stores its state by itself."""

    def __init__(self) -> None:
        self.last = log_id(1, 1)

    def applied(self):
        return self.last

    def apply(self, entries):
        self.last = entries[-1].log_id
        return [None] * len(entries)


def make(directory: Path) -> None:
    (directory / "sm").mkdir(parents=True)
    write_moved(directory, MOVED, Files())
    machine = ServiceMachine(OnDisk(), directory / "sm" / KEYS_FILE)
    for index, (key, value) in enumerate(KEYS.items(), start=7):
        machine.apply(
            [make_entry(Term(2), NodeId(1), LogIndex(index), EntryKind.BLANK, OPERATOR_KEYS_PREFIX + encode_put(key, value))]
        )


if __name__ == "__main__":
    make(Path(sys.argv[1]))
