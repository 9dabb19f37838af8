"""Runs scenarios: text files with commands to a small cluster and the expected messages between its nodes.

    # A comment explains what the scenario shows.

    campaign 1
    ----
      1 saves T1-N1
      sent 1->2 Vote T1 last=T0.1

A file is a sequence of steps. A step has one or more command lines, the line `----`, and the exact
output up to the next empty line. Comments begin with `#`.

    python -m tests.scenarios.replay FILES            compare
    python -m tests.scenarios.replay --rewrite FILES  record the output
    python -m tests.scenarios.replay --words          list the commands

Commit a rewritten file only if you can explain its difference.

Source: CockroachDB datadriven, etcd `rafttest`.
"""

from __future__ import annotations

import argparse
import difflib
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.scenarios.cluster import Cluster
from tests.scenarios.commands import ScenarioError, new_cluster, perform, usages

SEPARATOR = "----"
NO_OUTPUT = "ok"


@dataclass(frozen=True)
class Step:
    """A part of a scenario file: either `prose`, or commands with their output.

    Attributes:
        prose: Comment lines and empty lines.
        commands: Each command with its line number, from 1.
        happened: The output that the file expects.
        typed: The lines above `----`, which are the commands and any comments among them.
    """

    prose: tuple[str, ...] = ()
    commands: tuple[tuple[int, str], ...] = ()
    happened: tuple[str, ...] = ()
    typed: tuple[str, ...] = ()


def parse(text: str) -> list[Step]:
    """Return the steps of a scenario.

    Raises:
        ScenarioError: A command is not followed by `----`.
    """
    steps: list[Step] = []
    lines = text.splitlines()
    start = 0
    while start < len(lines):
        if _is_prose(lines[start]):
            end = _end_of_block(lines, start, _is_prose)
            steps.append(Step(prose=tuple(lines[start:end])))
        else:
            separator = _find_separator(lines, start)
            end = _end_of_block(lines, separator, _has_text)
            typed = tuple(lines[start:separator])
            commands = tuple((number, line) for number, line in enumerate(typed, start + 1) if not line.startswith("#"))
            steps.append(Step(commands=commands, happened=tuple(lines[separator + 1 : end]), typed=typed))
        start = end
    return steps


def _find_separator(lines: Sequence[str], start: int) -> int:
    """Return the index of the `----` that follows the commands at `start`."""
    end = _end_of_block(lines, start, lambda line: _has_text(line) and line != SEPARATOR)
    if end == len(lines) or lines[end] != SEPARATOR:
        raise ScenarioError(f"line {start + 1}: {lines[start]!r} is not followed by {SEPARATOR}")
    return end


def _end_of_block(lines: Sequence[str], start: int, belongs: Callable[[str], bool]) -> int:
    """Return the index of the first line from `start` on that does not belong, or the number of lines."""
    end = start
    while end < len(lines) and belongs(lines[end]):
        end += 1
    return end


def _has_text(line: str) -> bool:
    return bool(line.strip())


def _is_prose(line: str) -> bool:
    return not _has_text(line) or line.startswith("#")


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
        output = _perform_step(cluster, step) or [NO_OUTPUT]
        result += step.typed
        result.append(SEPARATOR)
        result += [line.rstrip() for line in output]
    return "\n".join(result) + "\n"


def _perform_step(cluster: Cluster, step: Step) -> list[str]:
    """Run the commands of a step, and return their output. An error gets the number of its line."""
    output: list[str] = []
    for number, command in step.commands:
        try:
            output += perform(cluster, command)
        except ScenarioError as error:
            raise ScenarioError(f"line {number}: {error}") from error
        except AssertionError as error:
            raise AssertionError(f"line {number}: {command!r}: {error}") from error
    return output


def difference(path: Path) -> str:
    """Return the difference between the expected and the actual output. Return "" if they are
    equal.
    """
    expected = path.read_text(encoding="utf-8")
    lines = difflib.unified_diff(
        expected.splitlines(), replay(expected).splitlines(), f"{path} says", "what happens", lineterm="", n=6
    )
    return "\n".join(lines)


def _process_file(path: Path, *, rewrite: bool) -> str:
    """Rewrite or compare one file. Return its difference or its error, or "" if all is well."""
    try:
        if rewrite:
            path.write_text(replay(path.read_text(encoding="utf-8")), encoding="utf-8")
            return ""
        return difference(path)
    except OSError as error:
        return f"{path}: {error.strerror}"
    except (ScenarioError, AssertionError, UnicodeDecodeError) as error:
        return f"{path}: {error}"


def main(arguments: Sequence[str] | None = None) -> int:
    """Compare or rewrite files. Return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.scenarios.replay", description=(__doc__ or "").split("\n")[0])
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
        complaint = _process_file(path, rewrite=options.rewrite)
        if complaint:
            failed = True
            print(complaint)  # noqa: T201 (this is a command)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
