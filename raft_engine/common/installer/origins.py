"""Remembers which copy of a cluster's directory each setting came from, to tell a colleague's value from one's own.

The origins are stored on the machine, and not in the directory, for two reasons. An installation then changes no file
that is under version control. And a new copy or checkout of the directory does not inherit the original's history, so
it cannot seem to have applied a value that it never had. No clock takes part in the decision.
"""

from __future__ import annotations

import time
from dataclasses import replace
from typing import Final

from raft_engine.common.installer.differences import Difference, of_setting
from raft_engine.common.installer.machine import Request
from raft_engine.common.installer.record import Origin, Record
from raft_engine.common.installer.settings import Settings, differing

_VALUES_MAX: Final = 5
"""The earlier values of a setting are remembered too, because a rollback returns to one."""
_COPIES_MAX: Final = 20


def replaced_settings(request: Request, record: Record, present: Settings, intended: Settings) -> list[Difference]:
    """Return what the intended settings replace: values in the machine's file, and values that wait for a restart."""

    def difference(name: str, old: object) -> Difference:
        plain = of_setting(name, old, intended.get(name))
        origin = _origin_of(record, name, old)
        if origin is None:
            return replace(plain, is_foreign=old is not None)
        if request.copy in origin.copies:
            return plain
        return replace(plain, is_foreign=True, applied_by=origin.by, applied_at=origin.at)

    in_file = [difference(name, present.get(name)) for name in differing(present, intended)]
    waiting = {name: record.pending.get(name) for name in differing(record.pending or record.sent, record.sent)}
    withdrawn = [difference(name, value) for name, value in waiting.items() if value != intended.get(name)]
    return in_file + [replace(one, is_pending=True) for one in withdrawn]


def origins_after(request: Request, record: Record, present: Settings, sent: Settings) -> dict[str, list[Origin]]:
    """Return the origins once the sender's copy has applied these settings."""
    before = record.pending or record.sent or present
    origins = dict(record.origins)
    for name in before | sent | record.origins:
        value = sent.get(name)
        if value == before.get(name):
            origin = _origin_of(record, name, value) or Origin(value)
        else:
            origin = Origin(value, by=request.sender, at=time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()))
        if request.copy not in origin.copies:
            others = [one for one in origins.get(name, []) if one.value != value]
            with_this_copy = replace(origin, copies=[*origin.copies, request.copy][-_COPIES_MAX:])
            origins[name] = [*others, with_this_copy][-_VALUES_MAX:]
    return origins


def _origin_of(record: Record, name: str, value: object) -> Origin | None:
    return next((one for one in record.origins.get(name, []) if one.value == value), None)
