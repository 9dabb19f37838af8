"""The node's service: what systemd says about it, its start, and its last error."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from raft_engine.common.installer.machine import InstallError, Request, property_of, run
from raft_engine.common.settings.service_layout import SERVICE_UNIT

_ERROR_PRIORITY: Final = 3
_LOG_LINES: Final = 200


class Service(NamedTuple):
    """The state of the service. `invocation` is systemd's id of its latest start."""

    is_running: bool
    is_enabled: bool
    invocation: str

    @property
    def is_new(self) -> bool:
        return not (self.is_running or self.is_enabled)

    def is_to_start(self, request: Request) -> bool:
        return self.is_new or (request.starts and not self.is_running)


def observe_service() -> Service:
    return Service(
        is_running=property_of(SERVICE_UNIT, "ActiveState") in {"active", "reloading"},
        is_enabled=property_of(SERVICE_UNIT, "UnitFileState") == "enabled",
        invocation=property_of(SERVICE_UNIT, "InvocationID"),
    )


def try_to_start() -> bool:
    """Start the service, and return whether the node has reported that it is ready."""
    run("systemctl", "reset-failed", SERVICE_UNIT, check=False)
    try:
        run("systemctl", "start", SERVICE_UNIT)
    except InstallError:
        return False
    return True


def last_error(since: float, ignored_invocation: str = "") -> str:
    """Return the last error that the node itself has logged since a time, or "" if none can be found.

    Python's tracebacks are not marked as errors in the journal. So if the node has stopped and no message is
    marked as an error, its last message is returned.
    """
    errors: list[str] = []
    others: list[str] = []
    with suppress(OSError, ValueError):
        for message, is_error in _logged_messages(since, ignored_invocation):
            if is_error:
                errors.append(message)
            else:
                others.append(message)
    if errors:
        return errors[-1].removeprefix("raft-engine: error: ")
    if others and not observe_service().is_running:
        return others[-1]
    return ""


def _logged_messages(since: float, ignored_invocation: str) -> Iterator[tuple[str, bool]]:
    """Yield the node's latest messages in the journal, oldest first, each with whether it is marked as an error."""
    run("journalctl", "--sync", check=False)
    options = ["--quiet", "--all", "--output=json", f"--lines={_LOG_LINES}", f"--since=@{since:.6f}"]
    for line in run("journalctl", *options, f"_SYSTEMD_UNIT={SERVICE_UNIT}", check=False).splitlines():
        entry = json.loads(line)
        if entry.get("_SYSTEMD_INVOCATION_ID") != ignored_invocation and isinstance(entry.get("MESSAGE"), str):
            priority = int(entry.get("PRIORITY", _ERROR_PRIORITY + 1))  # a lower number is more severe
            yield entry["MESSAGE"], priority <= _ERROR_PRIORITY
