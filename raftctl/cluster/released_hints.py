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
"""A number or a placeholder, with an optional value: `3`, `1=host:7001`, `NODE` or `ID=RAFT,URL`."""
_OPTION: Final = rf"--[a-z][a-z-]*(?: {_ARGUMENT})?"
_NAME: Final = "|".join(sorted(COMMANDS, key=len, reverse=True))
"""The name of any command. Longer names come first, because the first alternative that matches is taken."""
_COMMAND: Final = rf"(?<![\w./-])raftctl (?:{_NAME})(?![\w-])(?: {_ARGUMENT})*(?: {_OPTION})*"
"""`raftctl`, a command's name, its arguments and its options. Neither name may be part of a longer word or a path."""


def steps_in(hint: str) -> Iterator[tuple[str, list[str]]]:
    """Yield the text and the argument list of each step. The list is empty for a step without a command.

    A step ends at a semicolon or after a command.
    """
    for clause in filter(None, hint.split("; ")):
        found = re.search(_COMMAND, clause) if "raftctl " in clause else None
        if found is None:
            yield clause, []
            continue
        before = clause[: found.start()].rstrip(" :,")
        after = clause[found.end() :]
        if after.startswith(" "):
            # The command is the subject: "raftctl doctor finds the cause" gets the text "this finds the cause".
            before = f"{before}, this{after}" if before else f"this{after}"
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
