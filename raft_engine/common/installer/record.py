"""/etc/raft/installed.json: what a machine remembers of earlier installations, and its other files cannot show.

Without a readable file, the machine is treated as set up by hand. Unknown fields are ignored.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field, fields
from typing import Any, Final

from raft_engine.common.installer.machine import ETC, write
from raft_engine.common.installer.settings import Settings

RECORD_FILE: Final = ETC / "installed.json"


@dataclass(frozen=True)
class Previous:
    """The software and settings that a rollback restores. They are kept until the node works after a restart.

    Attributes:
        settings: The earlier value of each changed setting that needs a restart, or None if it was not set.
        environment: The path of the earlier software.
        boot_count: How often the node's data had been opened before the change. If the count is still the same, the
            new software cannot have converted the data.
        outdated: The value of `Record.outdated` after a rollback: the id of a process that has other settings or software.
        changed_at: The machine's time of the latest change. The node's log is read from there.
    """

    settings: Settings = field(default_factory=dict)
    environment: str = ""
    boot_count: int = 0
    outdated: str = ""
    changed_at: float = 0.0


@dataclass(frozen=True)
class Origin:
    """Where a value of a setting came from.

    Attributes:
        value: The value, or None for the setting's default.
        by: The sender of the request that brought the value. Version 0.5 did not record it.
        at: The time of that request. Version 0.5 did not record it.
        copies: The ids of the copies of the cluster's directory that were applied with this value since then.
    """

    value: Any = None
    by: str | None = None
    at: str | None = None
    copies: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Record:
    """The content of the file.

    Attributes:
        sent: The settings that were installed last. Where node.toml differs from them, it was edited.
        pending: All settings that were sent last, if some of them wait for the node's restart.
        writing: The values that are being written, so that those of a killed installation are not taken for edits.
        origins: The latest values of each setting, and where they came from.
        credentials: A name for every token and certificate that the machine has had, and the ids of the revoked
            ones, so that none returns unnoticed.
        owned_clients: The ids of the clients in the tokens file that `raft-engine install` has delivered last.
        outdated: systemd's invocation id of the process that ran when the software or the settings were last changed.
            While the service still has this id, the node needs a restart.
        is_complete: Whether the last installation ran to its end, including the reloads of systemd and the node.
    """

    sent: Settings = field(default_factory=dict)
    pending: Settings = field(default_factory=dict)
    writing: Settings = field(default_factory=dict)
    previous: Previous | None = None
    origins: dict[str, list[Origin]] = field(default_factory=dict)
    credentials: list[str] = field(default_factory=list)
    owned_clients: list[str] = field(default_factory=list)
    outdated: str = ""
    is_complete: bool = False

    def save(self) -> None:
        write(RECORD_FILE, json.dumps(asdict(self), indent=2))


def load_record() -> Record:
    try:
        values = _fields_of(json.loads(RECORD_FILE.read_bytes()), Record)
        if values.get("previous") is not None:
            values["previous"] = Previous(**_fields_of(values["previous"], Previous))
        origins = dict(values.get("origins", {}))
        values["origins"] = {name: [Origin(**_fields_of(one, Origin)) for one in origins[name]] for name in origins}
    except FileNotFoundError, ValueError, TypeError:
        return Record()
    return Record(**values)


def _fields_of(stored: dict[str, Any], kind: type[Record | Previous | Origin]) -> dict[str, Any]:
    return {one.name: stored[one.name] for one in fields(kind) if one.name in stored}
