"""The class whose cluster has left `v5/plain-calls`. Its command shows in which form it was called."""

from __future__ import annotations

from datetime import datetime, timedelta, timezone

from raft_engine import Shared, command

EVENING = datetime(2030, 1, 1, 23, tzinfo=timezone(timedelta(hours=-5)))
"""In UTC, this is the next day."""


class Diary(Shared):
    days: list[int]
    hours: set[int]
    kinds: list[str]

    @command
    def note(self, at: datetime) -> int:
        self.days.append(at.day)
        self.hours = {at.hour}
        self.kinds.append(type(self.hours).__name__)
        return at.day


def diary():
    machine = Diary()
    machine.raft_state.code = "0123abcd"  # the real hash would change with this file
    return machine
