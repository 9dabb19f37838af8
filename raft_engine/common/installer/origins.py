"""Remembers which copy of a cluster's directory each setting came from, to tell a colleague's value from one's own.

`request.copy` is the id of the sender's copy of the certificate directory. An outdated copy could undo a colleague's
change unnoticed. So the machine records which copies have applied each value. A value that the sender's copy has never
applied is *foreign*. No clock is needed for that.

For example, copy A sets a value to 1, and copy B changes it to 2. If A sends 1 again, it replaces a foreign value. If A
is updated and sends 2, it joins B in the `Origin` of that value, and the 2 is no longer foreign to A.

`replaced_settings` reads the origins for a plan, and `origins_after` updates them. In both, the value None stands for
the default of a setting.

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
    differences = [
        _replacement(request, record, name, old=present.get(name), new=intended.get(name))
        for name in differing(present, intended)
    ]
    for name in _names_waiting_for_restart(record):
        old = record.pending.get(name)
        new = intended.get(name)
        if old != new:
            difference = _replacement(request, record, name, old=old, new=new)
            differences.append(replace(difference, is_pending=True))
    return differences


def _names_waiting_for_restart(record: Record) -> list[str]:
    """Return the settings whose requested value (`pending`) is not the installed one (`sent`) until the node restarts."""
    if not record.pending:
        return []
    return differing(record.pending, record.sent)


def _replacement(request: Request, record: Record, name: str, *, old: object, new: object) -> Difference:
    """Return the change of one setting, marked as foreign if the sender's copy has never applied the `old` value."""
    difference = of_setting(name, old, new)
    origin = _origin_of(old, record.origins.get(name, []))
    if origin is None and old is None:  # a default that nobody has chosen
        return difference
    if origin is None:  # a value from an unknown source
        return replace(difference, is_foreign=True)
    if request.copy in origin.copies:
        return difference
    return replace(difference, is_foreign=True, applied_by=origin.by, applied_at=origin.at)


def origins_after(request: Request, record: Record, present: Settings, intended: Settings) -> dict[str, list[Origin]]:
    """Return the history of each setting once the sender's copy has applied the intended settings.

    A *history* has one origin for each recent value of the setting, with the latest at the end.

    Args:
        present: The settings in the machine's file. They count as the previous ones if the record has none.
    """
    # What was asked for last: the settings that wait for a restart, else the installed ones, else those in the file.
    previous = record.pending or record.sent or present
    histories = {}
    for name in dict.fromkeys([*record.origins, *previous, *intended]):
        history = record.origins.get(name, [])
        value = intended.get(name)
        if value == previous.get(name):
            histories[name] = _after_same_value(request, history, value)
        else:
            histories[name] = _after_new_value(request, history, value)
    return histories


def _after_same_value(request: Request, history: list[Origin], value: object) -> list[Origin]:
    """Return a history in which the value keeps its origin, and the sender's copy is among those that have applied it."""
    origin = _origin_of(value, history) or Origin(value)
    if request.copy in origin.copies:
        return history
    copies = [*origin.copies, request.copy][-_COPIES_MAX:]
    return _with_latest(history, replace(origin, copies=copies))


def _after_new_value(request: Request, history: list[Origin], value: object) -> list[Origin]:
    """Return a history in which the value comes from the sender, and no other copy has applied it."""
    now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    return _with_latest(history, Origin(value, by=request.sender, at=now, copies=[request.copy]))


def _with_latest(history: list[Origin], latest: Origin) -> list[Origin]:
    """Return a history with `latest` at the end, and without an older origin of the same value."""
    others = [one for one in history if one.value != latest.value]
    return [*others, latest][-_VALUES_MAX:]


def _origin_of(value: object, history: list[Origin]) -> Origin | None:
    return next((one for one in history if one.value == value), None)
