"""Does every command that a message recommends exist, with its options?"""

from __future__ import annotations

import argparse
import ast
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from raft_engine.commands.program import make_parser
from raftctl.cli.app import whole_tree
from raftctl.output.aiming import PROSE

ROOT = Path(__file__).resolve().parents[2]
COMMAND = re.compile(r"raftctl ([^;:,()\n\"'`|…]+)")
"""Up to what ends a command in a sentence."""
ENGINE_COMMAND = re.compile(COMMAND.pattern.replace("raftctl", "raft-engine"))


def texts(tree: ast.Module) -> Iterator[str]:
    """Every literal text but docstrings; what a format string fills in is a number."""
    nodes = list(ast.walk(tree))
    inside = {id(part) for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values}
    passed_over = inside | {id(node.value) for node in nodes if isinstance(node, ast.Expr)}
    for node in nodes:
        if id(node) in passed_over:
            continue
        if isinstance(node, ast.JoinedStr):
            yield "".join(str(part.value) if isinstance(part, ast.Constant) else "1" for part in node.values)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield node.value


def hints(command: re.Pattern[str] = COMMAND) -> list[tuple[str, str]]:
    """Return every command line in a message, with the file it is in."""
    found = set()
    for package in ("raftctl", "raft_engine"):
        for path in sorted((ROOT / package).rglob("*.py")):
            source = path.read_text("utf-8")
            if command.search(source):
                for text in texts(ast.parse(source)):
                    found |= {(path.relative_to(ROOT).as_posix(), line.strip()) for line in command.findall(text)}
    return sorted((file, line) for file, line in found if re.match("-|[a-z]", line) and line.split()[0] not in PROSE)


def test_every_command_that_a_message_names_can_be_typed():
    program: Any = whole_tree()
    lines = hints()
    assert lines
    assert [] == [f"{file}: {line}: {wrong}" for file, line in lines if (wrong := why_not(program, line))]


def test_every_command_of_the_engine_that_a_message_names_can_be_typed():
    [choices] = [action.choices for action in make_parser()._actions if isinstance(action, argparse._SubParsersAction)]
    lines = [(file, line.split()) for file, line in hints(ENGINE_COMMAND)]
    assert lines
    for file, (command, *words) in lines:
        assert command in choices, f"{file}: raft-engine {command}"
        options = {name for action in choices[command]._actions for name in action.option_strings}
        assert {word for word in words if re.match("--?[a-z]", word)} <= options, f"{file}: raft-engine {command} {words}"


def why_not(program: Any, line: str) -> str:
    """Return what of a command line does not exist, or nothing."""
    words = line.split()
    command = program
    everywhere = {name for option in command.params for name in option.opts} | {"--help"}
    while hasattr(command, "get_command") and words and words[0][0].islower():
        found = command.get_command(command.make_context("raftctl", ["version"]), words[0])
        if found is None:
            return f"there is no {words[0]}"
        command, words = found, words[1:]
    options = {name for option in command.params for name in [*option.opts, *option.secondary_opts]} | everywhere
    return " ".join(word for word in words if re.match("--?[a-z]", word) and word.split("=")[0] not in options)
