"""What an operator should do about an alarm or an error, as steps.

A client must not have to find a command in a sentence: raftctl adds the options of its cluster to
each command, and checks the command against its rules. So a hint that has several steps or a
command is a `Hint`. A `Hint` is also a string, because `hint` is a string in every public class and
in the HTTP API.

    Hint("stop this node", run("then", "raftctl rejoin-node", 3))
    == "stop this node; then: raftctl rejoin-node 3"
"""

from __future__ import annotations

import shlex
from typing import Self

import msgspec


class HintStep(msgspec.Struct, frozen=True):
    """One step of a hint.

    Attributes:
        text: A sentence, or the words that introduce the command.
        command: An argument list that begins with the program, or nothing. The reader fills in a word in capitals.
    """

    text: str
    command: tuple[str, ...] = ()


class Hint(str):  # noqa: SLOT000 (a subclass of str cannot have slots)
    """The text of a hint, which keeps its steps. A part is a sentence, a step, or another hint."""

    steps: tuple[HintStep, ...]

    def __new__(cls, *parts: str | HintStep) -> Self:
        steps = tuple(step for part in parts for step in steps_of(part))
        hint = super().__new__(cls, "; ".join(map(_as_text, steps)))
        hint.steps = steps
        return hint


def _as_text(step: HintStep) -> str:
    command = shlex.join(step.command)
    if step.text and command:
        return f"{step.text}: {command}"
    return step.text or command


def run(text: str, name: str, *arguments: object) -> HintStep:
    """Return a step with a command. `name` has the fixed words, such as `raftctl member add`."""
    return HintStep(text, (*name.split(), *map(str, arguments)))


def steps_of(hint: str | HintStep) -> tuple[HintStep, ...]:
    """Return the steps of a hint. A plain string is one step."""
    if isinstance(hint, Hint):
        return hint.steps
    if isinstance(hint, str):
        return (HintStep(hint),) if hint else ()
    return (hint,)


def keep_steps(holder: msgspec.Struct, hint: str) -> None:
    """Store a `Hint` in the fields `hint` and `hint_steps` of a struct: msgspec encodes no subclass of `str`."""
    if isinstance(hint, Hint):
        msgspec.structs.force_setattr(holder, "hint_steps", hint.steps)
        msgspec.structs.force_setattr(holder, "hint", str(hint))
