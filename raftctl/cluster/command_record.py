"""The record that a command leaves in the cluster that it has changed.

Each record is a key below `raftctl/history/`, whose name has the time at which the command began, and the id of its
invocation. Its value is a `CommandRecord` as a JSON object. Nothing in it depends on the engine.

Source: docs/internals/formats.md.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

import msgspec

from raft_engine.common.history_keys import HISTORY_PREFIX
from raftctl.text import printable

RECORDS_KEPT: Final = 200
"""The number of records that a cluster keeps. Every snapshot holds them, also that of a replicated class."""
_TEXT_BYTES_MAX: Final = 300
UNFINISHED: Final = "unfinished"


class CommandRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One command. No node has verified it, and its times are those of the operator's machine.

    Attributes:
        invocation: The id that the command's requests have in the audit logs.
        operator: The user and the host.
        command: The command line without secrets, as in the audit logs.
        outcome: `done`, `incomplete` for an exit code other than 0 without an error, or the code of the error.
    """

    invocation: str
    operator: str
    command: str
    began_at: str
    reason: str = ""
    run: str = ""
    ended_at: str = ""
    outcome: str = UNFINISHED

    @property
    def key(self) -> bytes:
        time = self.began_at[:19].replace("-", "").replace(":", "")
        return HISTORY_PREFIX + f"{time}Z-{self.invocation}".encode()

    @property
    def key_of_fix(self) -> bytes:
        """The key under `doctor --fix`. A timer may repeat a fix each minute, so the attempts of a day share a key."""
        fix = zlib.crc32(f"{self.command} {self.run}".encode())
        return HISTORY_PREFIX + f"{self.began_at[:10].replace('-', '')}-{fix:08x}".encode()


def shortened(text: str) -> str:
    """Return as much of a text as a record holds."""
    data = printable(text).encode(errors="replace")
    return data.decode() if len(data) <= _TEXT_BYTES_MAX else data[:_TEXT_BYTES_MAX].decode(errors="ignore") + "…"


def records_in(rows: Iterable[tuple[bytes, bytes, int]]) -> list[CommandRecord]:
    """Return the records in the rows of several nodes, oldest first. Of each key, the highest revision counts."""
    latest = {key: value for key, value, _revision in sorted(rows, key=lambda row: row[2])}
    records = []
    for value in latest.values():
        with suppress(msgspec.MsgspecError, ValueError, RecursionError):  # somebody else has written the key
            records.append(msgspec.json.decode(value, type=CommandRecord))
    return sorted(records, key=lambda record: record.began_at)
