"""The receipt of a finished run: who did what, and the results.

The receipt is derived from the journal alone, so it can always be written again. The receipt contains the
last digest of the journal, which reveals changed or removed lines.
"""

from __future__ import annotations

import hashlib
import json
from pathlib import Path
from typing import Any, Final

from raft_engine.common.system.paths import exists
from raftctl.config.locking import replace_file
from raftctl.runbook.framework import Detail, Runbook
from raftctl.runbook.journal import Journal, RunFile, read_run
from raftctl.session import Session
from raftctl.text import printable

_FIELDS_FROM_BEGINNING: Final = (
    "run",
    "command",
    "cluster",
    "context",
    "node",
    "operator",
    "reason",
    "overrides",
    "version",
)


def receipt_of(journal: Journal) -> dict[str, Any]:
    """Return the receipt of a run that is done."""
    run = read_run(journal.path)
    began = run.began
    ended = run.records[-1]
    return {
        **{name: getattr(began, name) for name in _FIELDS_FROM_BEGINNING},
        "began_at": run.began_at,
        "finished_at": ended["at"],
        "attempts": 1 + sum(record["event"] == "run_resumed" for record in run.records),
        **ended.get("receipt", {}),
        "journal": {"path": str(journal.path), "records": len(run.records), "head_sha256": run.head},
    }


def write_receipt(journal: Journal, data: dict[str, Any]) -> Path:
    """Write the receipt next to the journal, unless the receipt exists. Return the receipt's path."""
    path = journal.path.with_suffix(".receipt.json")
    if not exists(path):
        replace_file(path, json.dumps(data, indent=2).encode() + b"\n")
    return path


def check_receipt(run: RunFile) -> dict[str, Any] | None:
    """Return the path and the digest of the receipt, and whether the receipt matches the journal.

    Return None if the run has no receipt.
    """
    path = run.path.with_suffix(".receipt.json")
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        return None
    try:
        head = json.loads(data)["journal"]["head_sha256"]
    except ValueError, KeyError, TypeError:
        head = None
    return {"path": str(path), "sha256": hashlib.sha256(data).hexdigest(), "matches": head == run.head}


def show_receipt(session: Session, runbook: Runbook, data: dict[str, Any], path: Path | None) -> None:
    """Print the receipt. `path` is the receipt's file, or None if the file could not be written."""
    lines = list(runbook.receipt_lines(data))
    receipt_file: dict[str, str | None] = {"path": None, "sha256": None}
    if path is not None:
        receipt_file = {"path": str(path), "sha256": hashlib.sha256(path.read_bytes()).hexdigest()}
        lines += [Detail(f"  receipt:   {path}"), Detail(f"    SHA-256: {receipt_file['sha256']}")]
    if session.output.is_brief:
        lines = [line for line in lines if not isinstance(line, Detail)]
    lines = [printable(line) if isinstance(line, str) else line for line in lines]
    session.output.show("receipt", data | {"receipt": receipt_file}, lines, names=[data["run"]])
