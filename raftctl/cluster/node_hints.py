"""Turns the hint of a node into advice. This is the only place that finds a command in a sentence.

Nodes of every version send their hints as text, for any HTTP client. raftctl converts such a text
once, when it reads the reply, so that the commands get the options of the cluster and are checked
like its own. Only words that look like arguments become part of a command, and they are quoted when
printed. A command from a node is never automatic.
"""

from __future__ import annotations

import re
from typing import Final

from raftctl.advice import Advice, Command, Placeholder, Step
from raftctl.command_table import COMMANDS

_ARGUMENT: Final = r"(?:\d+(?:=\S*[^\s,])?|[A-Z]+(?:=[A-Z,]*[A-Z])?)(?![\w/-])"
_OPTION: Final = rf" --([a-z][a-z-]*)(?: ({_ARGUMENT}))?"
_COMMAND: Final = (
    rf"(?<![\w./-])raftctl ({'|'.join(sorted(COMMANDS, key=len, reverse=True))})(?![\w-])((?: {_ARGUMENT})*)((?:{_OPTION})*)"
)


def advice_of_node(hint: str) -> Advice:
    """Return the steps of a hint that a node has sent."""
    return Advice(*(step for clause in hint.split("; ") for step in _steps(clause)))


def _steps(clause: str) -> list[Step]:
    found = re.search(_COMMAND, clause) if "raftctl " in clause else None
    if found is None:
        return [Step(clause)] if clause else []
    options = {name.replace("-", "_"): _value(value) if value else True for name, value in re.findall(_OPTION, found[3])}
    command = Command(found[1], *map(_value, found[2].split())).with_options(**options)
    before, after = clause[: found.start()].rstrip(" :,"), clause[found.end() :]
    if after.startswith(" "):  # the command is the subject, as in "raftctl doctor finds the cause"
        return [Step(", ".join(filter(None, (before, f"this{after}"))), command)]
    return [Step(before, command), *_steps(after.lstrip(" ,"))]


def _value(word: str) -> object:
    if word.isdecimal():
        return int(word)
    return Placeholder(word) if word[0].isupper() else word
