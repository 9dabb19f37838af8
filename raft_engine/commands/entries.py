"""Log entries as JSON values. Commands of the bundled key-value store are decoded."""

from __future__ import annotations

import argparse
import re
from typing import Any, Final

from raft_engine.kv.disk.inspection import describe_command
from raft_engine.storage.log_reading import LAST
from raft_engine.types.entry import Entry, EntryKind
from raft_engine.types.ids import LogIndex
from raft_engine.types.membership import decode_membership

_RANGE: Final = re.compile(r"(\d*)\.\.(\d*)|(\d+)")


def entry_range(text: str) -> tuple[LogIndex, LogIndex]:
    """Return the two ends, both included, of `A..B`, `A..`, `..B` or `A`."""
    match = _RANGE.fullmatch(text)
    if match is None or text == "..":
        raise argparse.ArgumentTypeError(f"{text!r} is not a range of entries such as 1100..1180, 1100.., ..1180 or 1180")
    start, end, only = match.groups()
    first = int(only or start or 1)
    last = int(only or end or LAST)
    if max(first, last) > LAST:
        raise argparse.ArgumentTypeError(f"{text!r} goes beyond the highest possible index, {LAST}")
    if first > last:
        raise argparse.ArgumentTypeError(f"{text!r} is an empty range: its start is after its end")
    return LogIndex(first), LogIndex(last)


def entry_head(entry: Entry) -> dict[str, Any]:
    """Return the fields of an entry other than its data."""
    return {"index": entry.index, "term": entry.term, "node_id": entry.node_id, "kind": EntryKind(entry.kind).name.lower()}


def entry_report(entry: Entry) -> dict[str, Any]:
    """Return the content of an entry: a command of the key-value store in decoded form, and any other data in hex."""
    report = entry_head(entry) | {"data_bytes": len(entry.data)}
    if entry.kind == EntryKind.MEMBERSHIP:
        return report | {"membership": str(decode_membership(entry.data)), "data_hex": entry.data.hex()}
    if entry.kind == EntryKind.NORMAL and (command := describe_command(entry.data)) is not None:
        return report | {"command": command}
    return report | {"data_hex": entry.data.hex()}
