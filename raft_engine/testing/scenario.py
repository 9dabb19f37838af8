"""Runs scenarios: text files with commands to a small cluster and the expected messages between its nodes.

    # A comment explains what the scenario shows.

    campaign 1
    ----
      1 saves T1-N1
      sent 1->2 Vote T1 last=T0.1

A file is a sequence of steps. A step has one or more command lines, the line `----`, and the exact
output up to the next empty line. Comments begin with `#`.

    python -m raft_engine.testing.scenario FILES            compare
    python -m raft_engine.testing.scenario --rewrite FILES  record the output
    python -m raft_engine.testing.scenario --words          list the commands

Commit a rewritten file only if you can explain its difference.

Source: CockroachDB datadriven, etcd `rafttest`.
"""

from __future__ import annotations

import argparse
import difflib
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path

from raft_engine.testing.scenarios.commands import ScenarioError, new_cluster, perform, usages

LINE = "----"
NOTHING = "ok"


@dataclass(frozen=True)
class Step:
    """A part of a scenario file: either `prose`, or commands with their output.

    Attributes:
        prose: Comment lines and empty lines.
        commands: Each command with its line number, from 1.
        happened: The output that the file expects.
    """

    prose: tuple[str, ...] = ()
    commands: tuple[tuple[int, str], ...] = ()
    happened: tuple[str, ...] = ()


def parse(text: str) -> list[Step]:
    """Return the steps of a scenario.

    Raises:
        ScenarioError: A command is not followed by `----`.
    """
    steps: list[Step] = []
    lines = text.splitlines()
    position = 0

    def take_while(holds: Callable[[str], object]) -> tuple[str, ...]:
        """Consume the next lines for which `holds` is true, and return them."""
        nonlocal position
        taken = tuple(takewhile(holds, lines[position:]))
        position += len(taken)
        return taken

    while position < len(lines):
        begin = position
        if prose := take_while(_is_prose):
            steps.append(Step(prose=prose))
            continue
        typed = take_while(lambda line: line.strip() and line != LINE)
        if position == len(lines) or lines[position] != LINE:
            raise ScenarioError(f"line {begin + 1}: {lines[begin]!r} is not followed by {LINE}")
        commands = tuple((at, line) for at, line in enumerate(typed, begin + 1) if not line.startswith("#"))
        _separator, *output = take_while(lambda line: line.strip())
        steps.append(Step(commands=commands, happened=tuple(output)))
    return steps


def _is_prose(line: str) -> bool:
    return not line.strip() or line.startswith("#")


def replay(text: str) -> str:
    """Return the scenario with the actual output after every command.

    Raises:
        ScenarioError: A line is invalid or cannot be done.
    """
    cluster = new_cluster()
    result: list[str] = []
    for step in parse(text):
        if step.prose:
            result += step.prose
            continue
        happened: list[str] = []
        for line, command in step.commands:
            try:
                happened += perform(cluster, command)
            except ScenarioError as error:
                raise ScenarioError(f"line {line}: {error}") from error
            except AssertionError as error:
                raise AssertionError(f"line {line}: {command!r}: {error}") from error
        result += [*(command for _, command in step.commands), LINE, *(line.rstrip() for line in happened or [NOTHING])]
    return "\n".join(result) + "\n"


def difference(path: Path) -> str:
    """Return the difference between the expected and the actual output. Return "" if they are
    equal.
    """
    expected = path.read_text(encoding="utf-8")
    lines = difflib.unified_diff(
        expected.splitlines(), replay(expected).splitlines(), f"{path} says", "what happens", lineterm="", n=6
    )
    return "\n".join(lines)


def main(arguments: Sequence[str] | None = None) -> int:
    """Compare or rewrite files. Return the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m raft_engine.testing.scenario", description=(__doc__ or "").split("\n")[0]
    )
    parser.add_argument("--rewrite", action="store_true", help="record what happens")
    parser.add_argument("--words", action="store_true", help="list the words of the language")
    parser.add_argument("files", nargs="*", type=Path)
    options = parser.parse_args(arguments)
    if options.words:
        print("\n".join(f"{use}\n    {meaning}" for use, meaning in usages()))  # noqa: T201 (this is a command)
    elif not options.files:
        parser.error("name the scenario files")
    failed = False
    for path in options.files:
        try:
            if options.rewrite:
                path.write_text(replay(path.read_text(encoding="utf-8")), encoding="utf-8")
                continue
            complaint = difference(path)
        except OSError as error:
            complaint = f"{path}: {error.strerror}"
        except (ScenarioError, AssertionError, UnicodeDecodeError) as error:
            complaint = f"{path}: {error}"
        if complaint:
            failed = True
            print(complaint)  # noqa: T201 (this is a command)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
