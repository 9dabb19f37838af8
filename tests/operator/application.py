"""The state machine of the simulated clusters that belong to an application."""

from __future__ import annotations

import json

from raft_engine.types.entry import EntryKind
from raft_engine.types.log_id import BEFORE_LOG


class Register:
    """Values by key; a command is the JSON of a key and its value."""

    def __init__(self):
        self.values = {}

    def applied(self):
        return BEFORE_LOG

    def apply(self, entries):
        self.values.update(json.loads(entry.data) for entry in entries if entry.kind == EntryKind.NORMAL)
        return [None] * len(entries)

    def snapshot(self):
        return iter([json.dumps(self.values, sort_keys=True).encode()])

    def restore(self, chunks, last_log_id):
        self.values = json.loads(b"".join(chunks))
