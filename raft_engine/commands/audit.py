"""Writes what a command did to a stopped node into the audit log of its directory."""

from __future__ import annotations

import os
import pwd
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from raft_engine.commands.messages import say
from raft_engine.common.texts.text import printable_json
from raft_engine.common.texts.wording import utc_text
from raft_engine.storage.directory.audit_file import FILE_NAME, AuditFile
from raft_engine.types.ids import NodeId


def note_change(directory: Path, node_id: NodeId, command: str, **facts: object) -> None:
    """Add a line about a change that is done. The directory must be locked.

    Args:
        command: The name of the command of `raft-engine`.
        facts: What the command was asked to do, and what it did. Values that are None, false, zero or empty are left out.
    """
    at = utc_text(datetime.now(UTC))
    line = {"at": at, "node": node_id, "event": "command", "who": _user(), "by": "user", "command": command}
    known = {name: fact for name, fact in facts.items() if fact}
    try:
        AuditFile(directory).append(printable_json(msgspec.json.encode(line | known).decode()).encode())
    except OSError as error:
        say(f"this command could not be recorded in {directory / FILE_NAME}: {error.strerror}")


def _user() -> str:
    """Return the name of the user, also behind sudo."""
    try:
        return os.environ.get("SUDO_USER") or pwd.getpwuid(os.getuid()).pw_name
    except KeyError:
        return str(os.getuid())
