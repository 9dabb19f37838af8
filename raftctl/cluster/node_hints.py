"""Turns the steps of a node's hint into advice.

The hint's commands then get the cluster's options, and are checked like raftctl's own advice.

Arguments are quoted when they are printed. A command from a node is never automatic.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from raftctl.advice import Advice, Command, EngineCommand, Step, Words
from raftctl.cluster.released_hints import steps_in
from raftctl.command_table import COMMANDS, PREFERRED

_ARGUMENTS: Final = ""
"""The name under which positional arguments are collected. A bare `--` gives this name too."""


class HintStep(msgspec.Struct, frozen=True):
    """A sentence, or an argument list with the words that introduce it."""

    text: str = ""
    command: Sequence[str] = ()


class Hinted(msgspec.Struct, frozen=True, kw_only=True):
    """A part of a reply that has a hint. Nodes before 0.4.0 send no `hint_steps`."""

    hint: str = ""
    hint_steps: Sequence[HintStep] | None = None

    @property
    def advice(self) -> Advice:
        sent = steps_in(self.hint) if self.hint_steps is None else map(msgspec.structs.astuple, self.hint_steps)
        return Advice(*(Step(text, _command(words) if words else None) for text, words in sent))


def _command(words: Sequence[str]) -> Command:
    """Return the command of an argument list in which the options come last."""
    if words[0] not in {Command.program, EngineCommand.program} or not all(map(str.isprintable, words)):
        return Words("", *words)
    end = 3 if " ".join(words[1:3]) in COMMANDS else 2
    path = " ".join(words[1:end])
    values: dict[str, list[object]] = {_ARGUMENTS: []}
    name = _ARGUMENTS
    for word in words[end:]:
        if word.startswith("--"):
            name = word[2:].replace("-", "_")
            values.setdefault(name, [])
        else:
            is_number = word.isascii() and word.isdecimal() and not word.startswith("0")
            values[name].append(int(word) if is_number else word)
    arguments = values.pop(_ARGUMENTS)
    options = {name: given or True for name, given in values.items()}  # an option without a value is a flag
    kind = Command if words[0] == Command.program else EngineCommand
    return kind(PREFERRED.get(path, path), *arguments).with_options(**options)
