"""Makes the golden states of `Shared`, as its snapshots hold them.

    python tests/recipes/golden/make_states.py 2 FILE

`shared-1.state` was written by the version before there were sessions, `shared-2.state` by the
first one that has them. They are never made anew.
"""

from __future__ import annotations

import sys
from pathlib import Path

from raft_engine.api.exactly_once import OPEN, write_data
from raft_engine.recipes import Shared
from raft_engine.types.entry import EntryKind, make_entry
from raft_engine.types.ids import LogIndex, NodeId, Term

CALLS = [
    ("counter_add", {"name": "hits", "number": 5}),
    ("dict_set", {"name": "names", "key": "b", "value": [1, {"c": 2.5}]}),
    ("dict_set", {"name": "names", "key": "a", "value": None}),
    ("set_add", {"name": "seen", "item": "x"}),
    ("set_add", {"name": "seen", "item": "a"}),
    ("queue_put", {"name": "jobs", "item": "first"}),
    ("lock_take", {"name": "nightly", "owner": "1234567890abcdef", "ttl_ms": 10_000, "expired": 0}),
]
"""Version 1."""
NEW_CALLS = [
    ("lock_queue", {"name": "nightly", "owner": "aaaa.1", "ttl_ms": 5000, "expired": 0}),
    ("queue_take", {"name": "jobs"}),
]
"""Version 2, as numbered writes."""
NOW_MS = 1_767_225_600_000


def fill(shared: Shared, version: int) -> None:
    datas = [Shared.encode(name, arguments, now_ms=NOW_MS) for name, arguments in CALLS]
    if version == 2:
        session = len(datas) + 1
        numbered = enumerate((Shared.encode(name, arguments, now_ms=NOW_MS) for name, arguments in NEW_CALLS), start=1)
        datas += [OPEN, *(write_data(session, serial, 1, data) for serial, data in numbered)]
    for index, data in enumerate(datas, start=1):
        shared.apply([make_entry(Term(1), NodeId(1), LogIndex(index), EntryKind.NORMAL, data)])


if __name__ == "__main__":
    made = Shared()
    fill(made, int(sys.argv[1]))
    Path(sys.argv[2]).write_bytes(b"".join(made.snapshot()))
