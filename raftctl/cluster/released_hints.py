"""Finds the steps in the hint of a node before 0.4.0, which sends only text.

This is the only module that searches a message of our own. The texts come from released versions, so they
cannot change. Only words that look like arguments become part of a command.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from raftctl.command_table import COMMANDS

_ARGUMENT: Final = r"(?:\d+(?:=\S*[^\s,])?|[A-Z]+(?:=[A-Z,]*[A-Z])?)(?![\w/-])"
_NAME: Final = "|".join(sorted(COMMANDS, key=len, reverse=True))
_COMMAND: Final = rf"(?<![\w./-])raftctl (?:{_NAME})(?![\w-])(?: {_ARGUMENT})*(?: --[a-z][a-z-]*(?: {_ARGUMENT})?)*"


def steps_in(hint: str) -> Iterator[tuple[str, list[str]]]:
    """Yield the text and the argument list of each step."""
    for clause in filter(None, hint.split("; ")):
        found = re.search(_COMMAND, clause) if "raftctl " in clause else None
        if found is None:
            yield clause, []
            continue
        before = clause[: found.start()].rstrip(" :,")
        after = clause[found.end() :]
        if after.startswith(" "):  # the command is the subject, as in "raftctl doctor finds the cause"
            before = ", ".join(filter(None, (before, f"this{after}")))
            after = ""
        yield before, found[0].split()
        yield from steps_in(after.lstrip(" ,"))


def split_detail(detail: str, hint: str) -> tuple[str, str]:
    """Return the detail and the hint of an error. The detail of a storage error ends with a more specific hint."""
    bare, _, remedy = detail.partition("; hint: ")
    return bare, remedy or hint


def blames_difference(detail: str) -> bool:
    """Return whether the alarm `state_damaged` of a node of 0.4.0 rests on a comparison of digests."""
    return ": its state after entry " in detail
