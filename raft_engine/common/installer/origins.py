"""Remembers which copy of a cluster's directory each setting came from, to tell a colleague's value from one's own.

Each operator may run `cluster apply` from their own *copy* of the cluster's directory, and `request.copy` is the id
of the sender's copy. An outdated copy could undo a colleague's change unnoticed. So the machine records which copies
have applied each value. A value that the sender's copy has never applied is *foreign*. No clock is needed for that.

The origins are stored on the machine, and not in the directory, for two reasons. An installation then changes no file
that is under version control. And a new copy or checkout of the directory does not inherit the original's history, so
it cannot seem to have applied a value that it never had.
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
    """Return what the intended settings replace: values in the machine's file, and values that wait for a restart.

    Args:
        present: The settings in the machine's file.
        intended: The settings that are to take their place.
    """
    in_file = [
        _replacement(request, record, name, old=present.get(name), new=intended.get(name))
        for name in differing(present, intended)
    ]
    withdrawn = [
        _replacement(request, record, name, old=waiting_value, new=intended.get(name))
        for name, waiting_value in _waiting_for_restart(record).items()
        if waiting_value != intended.get(name)
    ]
    return in_file + [replace(one, is_pending=True) for one in withdrawn]


def _replacement(request: Request, record: Record, name: str, *, old: object, new: object) -> Difference:
    """Return the change of one setting, marked as foreign if the sender's copy has never applied the `old` value."""
    difference = of_setting(name, old, new)
    origin = _origin_of(record, name, old)
    if origin is None:
        return replace(difference, is_foreign=old is not None)  # None is the default, which needs no origin
    if request.copy in origin.copies:
        return difference
    return replace(difference, is_foreign=True, applied_by=origin.by, applied_at=origin.at)


def _waiting_for_restart(record: Record) -> dict[str, object]:
    """Return the values that are not installed until the node's restart. None stands for a setting's default."""
    # While any value waits, `pending` has all settings of the last request, even those that are installed.
    if not record.pending:
        return {}
    installed = record.sent
    return {name: record.pending.get(name) for name in differing(record.pending, installed)}


def origins_after(request: Request, record: Record, present: Settings, intended: Settings) -> dict[str, list[Origin]]:
    """Return the origins once the sender's copy has applied the intended settings.

    An unchanged value keeps its origin, and a changed value gets the sender as its origin. In both cases, the
    origin then lists the sender's copy among the copies that have applied the value.

    Args:
        present: The settings in the machine's file. They count as the previous ones if the record has none.
    """
    # What was asked for last: the settings that wait for a restart, else the installed ones, else those in the file.
    previous = record.pending or record.sent or present
    names = dict.fromkeys([*previous, *intended, *record.origins])
    origins = dict(record.origins)
    for name in names:
        value = intended.get(name)
        if value == previous.get(name):
            origin = _origin_of(record, name, value) or Origin(value)
        else:
            origin = Origin(value, by=request.sender, at=time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()))
        if request.copy in origin.copies:
            continue
        copies = [*origin.copies, request.copy][-_COPIES_MAX:]
        origins[name] = _with_latest(origins.get(name, []), replace(origin, copies=copies))
    return origins


def _with_latest(history: list[Origin], latest: Origin) -> list[Origin]:
    """Return the origins of one setting with `latest` at the end, and without an older origin of the same value."""
    others = [one for one in history if one.value != latest.value]
    return [*others, latest][-_VALUES_MAX:]


def _origin_of(record: Record, name: str, value: object) -> Origin | None:
    return next((one for one in record.origins.get(name, []) if one.value == value), None)
