"""The one reader of node.toml, for the node, raftctl and the installer.

The file is TOML, with one exception. `raftctl cluster new` copies tables such as `[raft]` from the other machines
into the file of a further machine, and a set-up script may append the same table. So a table below the comment `INHERITED`
may be written once more, and the later values win.
"""

from __future__ import annotations

import re
from typing import Any, Final

from raft_engine.common.texts.text import parse_toml

INHERITED: Final = "# Inherited from the other machines. A later table of this name overrides these values."
_TABLES: Final = ("raft", "storage", "kv", "state_machine")


def parse_node_toml(text: str, name: str = "node.toml") -> dict[str, Any]:
    """Return the document in a node.toml.

    Raises:
        UnreadableTextError: The text is invalid. The message names the line.
    """
    return parse_toml(as_plain_toml(text), name)


def marked_as_inherited(text: str) -> str:
    """Return a generated node.toml whose tables for tuning may be written once more."""
    for table in _TABLES:
        text = text.replace(f"\n[{table}]\n", f"\n{INHERITED}\n[{table}]\n")
    return text


def as_plain_toml(text: str) -> str:
    """Return a node.toml as valid TOML by merging each repeated table.

    The lines of the later table keep their numbers, so that an error names the line that the user wrote.
    """
    lines = text.split("\n")
    for table in _TABLES:
        headers = [at for at, line in enumerate(lines) if re.fullmatch(rf"\s*\[\s*{table}\s*]\s*(#.*)?", line)]
        if len(headers) < 2:
            continue
        is_inherited = headers[0] > 0 and lines[headers[0] - 1].strip() == INHERITED
        if is_inherited:
            lines = _merged(lines, inherited_at=headers[0], later_at=headers[1])
    return "\n".join(lines)


def _merged(lines: list[str], inherited_at: int, later_at: int) -> list[str]:
    """Move the values below the header at `inherited_at` to the one at `later_at`. Overridden ones become comments.

    Two empty lines replace the comment `INHERITED` and the first header, which keeps the number of lines:

        # Inherited …
        [raft]
        a = 1             [raft]
        b = 2       →     a = 1
        [raft]            # b = 2
        b = 3             b = 3
    """
    overridden_keys = set(map(_key_in, _body(lines, later_at))) - {""}
    inherited = [f"# {line}" if _key_in(line) in overridden_keys else line for line in _body(lines, inherited_at)]
    before_comment = lines[: inherited_at - 1]
    between_tables = lines[inherited_at + 1 + len(inherited) : later_at]
    return [*before_comment, "", "", *between_tables, lines[later_at], *inherited, *lines[later_at + 1 :]]


def _body(lines: list[str], header: int) -> list[str]:
    """Return the lines of a table. No value of these tables spans lines."""
    ends = (at for at in range(header + 1, len(lines)) if lines[at].lstrip().startswith(("[", INHERITED)))
    return lines[header + 1 : next(ends, len(lines))]


def _key_in(line: str) -> str:
    found = re.match(r"""\s*["']?([\w-]+)["']?\s*=""", line)
    return found[1].replace("-", "_") if found else ""
