"""Makes the golden states of the classes in shop.py.

    python -m tests.recipes.golden.make_shops VERSION

Those of version 2 were written by 0.2.0, those of version 3 by 0.3.0. They are never made anew.
"""

from __future__ import annotations

import sys
from pathlib import Path

from raft_engine.types.entry import EntryKind, make_entry
from tests.recipes.golden.shop import Shop, Unreadable

CALLS = {
    Shop: [
        ("order", {"item": "pears", "price": "1.50"}),
        ("order", {"item": "apples", "price": "2"}),
        ("dict_set", {"name": "names", "key": "b", "value": [1, {"c": 2.5}]}),
        ("lock_take", {"name": "nightly", "owner": "aaaa.1", "ttl_ms": 10_000, "expired": 0}),
    ],
    Unreadable: [("fill", {})],
}


def made(cls, version):
    machine = cls()
    report = ("", {"node": -1, "version": version, "members": [1]})
    for index, (name, arguments) in enumerate([report, *CALLS[cls]], start=1):
        machine.apply([make_entry(1, 1, index, EntryKind.NORMAL, cls.encode(name, arguments, now_ms=index))])
    return machine


def path_of(cls, version):
    return Path(__file__).parent / f"{cls.__name__.lower()}-{version}.state"


if __name__ == "__main__":
    for each in CALLS:
        path_of(each, sys.argv[1]).write_bytes(b"".join(made(each, int(sys.argv[1])).snapshot()))
