"""Turns the steps of a node's hint into advice.

The hint's commands then get the cluster's options, and are checked like raftctl's own advice.

Arguments are quoted when they are printed. No command from a node is marked with `Command.automatic` here, so
`doctor --fix` does not run it. The one exception is a `rejoin-node` that equals the command that raftctl itself would
advise, which `checks/doctor_node_rules.py` marks.
"""

from __future__ import annotations

from collections.abc import Sequence

from raft_engine.common.status_reply import Hinted
from raftctl.advice import Advice, Command, EngineCommand, Step, Words
from raftctl.command_table import COMMANDS, PREFERRED


def advice_of(hinted: Hinted) -> Advice:
    if not hinted.hint_steps:
        return Advice(hinted.hint)
    return Advice(*(_step(sent.text, sent.command) for sent in hinted.hint_steps))


def split_fatal(fatal: str) -> tuple[str, str]:
    """Return the error in a status's `fatal`, and the remedy with which a storage error ends."""
    error, _, remedy = fatal.partition("; hint: ")
    return error, remedy


def _step(text: str, words: Sequence[str]) -> Step:
    return Step(text, _command(words) if words else None)


def _command(words: Sequence[str]) -> Command:
    """Return the command of an argument list in which the options come last.

    The list is not parsed if it runs a program other than raftctl and raft-engine, or has an unprintable character.
    """
    program = words[0]
    if program not in {Command.program, EngineCommand.program} or not all(map(str.isprintable, words)):
        return Words("", *words)  # it has no subcommand, only words
    path, rest = _split_subcommand(words[1:])
    arguments, options = _parse_arguments(rest)
    command_class = Command if program == Command.program else EngineCommand
    return command_class(PREFERRED.get(path, path), *arguments).with_options(**options)


def _split_subcommand(words: Sequence[str]) -> tuple[str, Sequence[str]]:
    """Return the name of the subcommand, such as `status` or `member remove`, and the words after it."""
    two_words = " ".join(words[:2])
    if two_words in COMMANDS:
        return two_words, words[2:]
    return " ".join(words[:1]), words[1:]


def _parse_arguments(words: Sequence[str]) -> tuple[list[object], dict[str, object]]:
    """Return the positional arguments and the options, in the form that `Command` takes.

    An option's values are all the words up to the next option or `--`. An option without a value is a flag.
    """
    arguments: list[object] = []
    options: dict[str, list[object]] = {}
    destination = arguments
    for word in words:
        if word == "--":
            destination = arguments
        elif word.startswith("--"):
            name = word.removeprefix("--").replace("-", "_")
            destination = options.setdefault(name, [])
        else:
            destination.append(_number_or_text(word))
    return arguments, {name: values or True for name, values in options.items()}


def _number_or_text(word: str) -> int | str:
    """Convert a number. A word such as `007` stays text, because it would be printed without its zeros."""
    is_number = word.isascii() and word.isdecimal() and not word.startswith("0")
    return int(word) if is_number else word
