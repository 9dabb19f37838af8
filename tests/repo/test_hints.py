"""Can every command that a message recommends be typed, and is each of raftctl's a value?"""

from __future__ import annotations

import argparse
import ast
import functools
import re
from pathlib import Path

import pytest
import typer

from raft_engine.commands.program import make_parser
from raft_engine.common.status_reply import HintStep
from raftctl import advice
from raftctl.advice import Command, EngineCommand
from raftctl.cli.app import whole_tree
from raftctl.cluster.models import Alarm
from raftctl.command_table import COMMANDS, PREFERRED
from raftctl.commands.invocation import Invocation
from raftctl.errors import CtlError

ROOT = Path(__file__).resolve().parents[2]
PROGRAM = whole_tree()
NAMES = "|".join(path for path in COMMANDS if " " not in path)
IN_TEXT = re.compile(rf"(?<![`\w])(?:raftctl (?:(?:{NAMES})(?![\w-])|-)|raft-engine [a-z]|curl )")
"""A command in backticks is only mentioned, as in the help of an option."""
NOT_ADVICE = ("raftctl/cli/help.py", "raftctl/cli/reference.py", "raftctl/command_table.py")
"""The texts of the help."""
NOT_FOR_THIS_MACHINE = ("ssh HOST ", "# Start it with: ")
"""Examples of a driver's commands, and a comment in node.toml."""
UNKNOWN = "1"
"""Stands for a value that is computed."""


@functools.cache
def sources(package):
    paths = sorted((ROOT / package).rglob("*.py"))
    texts = {path.relative_to(ROOT).as_posix(): path.read_text("utf-8") for path in paths}
    return {name: ast.parse(text) for name, text in texts.items() if re.search("raftctl|raft-engine", text)}


def texts(package):
    """Yield every literal text but docstrings, with its file."""
    for name, tree in sources(package).items():
        nodes = list(ast.walk(tree))
        inside = {id(part) for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values}
        passed_over = inside | {id(node.value) for node in nodes if isinstance(node, ast.Expr)}
        for node in (node for node in nodes if id(node) not in passed_over):
            if isinstance(node, ast.JoinedStr):
                yield name, "".join(part.value if isinstance(part, ast.Constant) else UNKNOWN for part in node.values)
            elif isinstance(node, ast.Constant) and isinstance(node.value, str):
                yield name, node.value


def commands_in_text(text):
    """Return the commands that a text mentions. Only words that look like arguments count as part of a command."""
    name = "|".join(sorted(COMMANDS, key=len, reverse=True))
    argument = r"(?:\d+(?:=\S*[^\s,;`])?|[A-Z]+(?:=[A-Z,]*[A-Z])?)(?![\w/-])"
    command = rf"(?<![\w./-])raftctl (?:{name})(?![\w-])(?: {argument})*(?: --[a-z][a-z-]*(?: {argument})?)*"
    return Alarm(hint_steps=[HintStep("", found.split()) for found in re.findall(command, text)]).advice.commands


def value_of(node):
    """Return a literal or a placeholder as it is, and `UNKNOWN` for anything else."""
    if isinstance(node, ast.Call) and ast.unparse(node.func) == "Placeholder":
        node = node.args[0]
    elif isinstance(node, ast.Name) and isinstance(getattr(advice, node.id, None), advice.Placeholder):
        return UNKNOWN if node.id == "N" else node.id
    try:
        value = ast.literal_eval(node)
    except ValueError:
        return UNKNOWN
    return UNKNOWN if value == "REVISION" else value


def command_of(call):
    """Return the command that a call makes, also through `with_options`; None if it makes none with a literal name."""
    if not isinstance(call, ast.Call):
        return None
    options = {one.arg: value_of(one.value) for one in call.keywords if one.arg}
    if isinstance(call.func, ast.Attribute):
        inner = command_of(call.func.value) if call.func.attr == "with_options" else None
        return inner and inner.with_options(**options)
    kind = {"Command": Command, "see": Command, "EngineCommand": EngineCommand}.get(ast.unparse(call.func))
    if kind is None or not call.args or not isinstance(call.args[0], ast.Constant):
        return None
    return kind(*map(value_of, call.args), **options)


def commands_in_source(kind):
    trees = {name: tree for name, tree in sources("raftctl").items() if not name.startswith("raftctl/cli/app")}
    found = [
        (f"{name}:{node.lineno}", one)
        for name, tree in trees.items()
        for node in ast.walk(tree)
        if (one := command_of(node))
    ]
    return [(place, one) for place, one in found if type(one) is kind]


def with_plausible_values(command, flags, choices):
    """Return the command with a flag or a choice in place of each computed value that must be one."""
    for name, value in command.options.items():
        option = Command("", **{name: True}).argv[1]
        if value == UNKNOWN and (option in flags or option in choices):
            command = command.with_options(**{name: option in flags or choices[option]})
    return command


@pytest.fixture
def why_not(monkeypatch, capsys):
    """Return why the real parser rejects a command of raftctl; nothing if it accepts it. Nothing is run."""
    monkeypatch.setattr(Invocation, "call", lambda *_: None)

    def parse(command):
        if command.path and command.path not in COMMANDS:
            return "there is no such command"
        declared = functools.reduce(lambda group, name: group.commands[name], command.path.split(), PROGRAM)
        flags = {
            name for one in declared.params if getattr(one, "is_flag", False) for name in (*one.opts, *one.secondary_opts)
        }
        choices = {"--engine": "etcd", "--driver": "manual", "-o": "json", "--role": "read"}
        try:
            with PROGRAM.make_context(
                "raftctl", with_plausible_values(command, flags, choices).argv[1:], obj=Invocation()
            ) as context:
                PROGRAM.invoke(context)
        except typer.Exit:
            capsys.readouterr()
        except typer.TyperException as error:
            return error.format_message()
        except CtlError as error:
            return error.message
        return ""

    return functools.cache(parse)


def test_the_parser_accepts_every_command_in_the_source(why_not):
    commands = commands_in_source(Command)
    assert len(commands) > 200
    assert [] == [f"{place}: {one}: {wrong}" for place, one in commands if (wrong := why_not(one))]


@pytest.mark.parametrize("wrong", [Command("drain"), Command("drain", 1, back=True), Command("member drop", 1)])
def test_a_wrong_command_would_be_found(why_not, wrong):
    assert why_not(wrong)


def test_hints_help_and_guides_use_one_spelling_of_each_trigger():
    other = re.compile(rf"\b(?:raft)?ctl\s+(?:-[ce] \S+ )*(?:{'|'.join(PREFERRED)})(?![\w-]| list| save)")
    folders = ("raftctl", "raft_engine", "docs", "deploy", "examples", "scripts")
    suffixes = {".py", ".md", ".toml", ".yml", ".yaml", ".json", ".js", ".html", ".sh", ".1"}
    files = [ROOT / "README.md", *(one for name in folders for one in (ROOT / name).rglob("*") if one.suffix in suffixes)]
    assert [] == [f"{one}: {found}" for one in files for found in other.findall(one.read_text("utf-8"))]
    assert [] == [f"{place}: {one}" for place, one in commands_in_source(Command) if one.path in PREFERRED]


@pytest.mark.parametrize(("other", "preferred"), PREFERRED.items())
def test_the_other_spelling_works_and_is_replaced_in_the_hint_of_a_node(other, preferred):
    assert COMMANDS[other].function == COMMANDS[preferred].function
    assert commands_in_text(f"raftctl {other}") == [Command(preferred)]


def engine_options(name):
    [choices] = [action.choices for action in make_parser()._actions if isinstance(action, argparse._SubParsersAction)]
    return {option: action for action in choices[name]._actions for option in action.option_strings}


def test_the_parser_of_the_engine_accepts_every_command_in_the_source(monkeypatch):
    monkeypatch.setattr(argparse.ArgumentParser, "_get_value", lambda _self, _action, text: text)
    commands = commands_in_source(EngineCommand)
    assert commands
    for _place, command in commands:
        flags = {option for option, action in engine_options(command.path).items() if action.nargs == 0}
        make_parser().parse_args(with_plausible_values(command, flags, {}).argv[1:])


def test_no_text_of_raftctl_contains_a_command():
    found = [(name, text) for name, text in texts("raftctl") if IN_TEXT.search(text) and name not in NOT_ADVICE]
    assert [] == [f"{name}: {text}" for name, text in found if not text.startswith(NOT_FOR_THIS_MACHINE)]


def test_every_command_in_a_text_of_the_engine_or_the_help_exists(why_not):
    every = [*texts("raft_engine"), *(one for one in texts("raftctl") if one[0] != "raftctl/cli/reference.py")]
    commands = [(name, one) for name, text in every for one in commands_in_text(text)]
    assert len(commands) > 40
    wrong = [f"{name}: {one}: {why}" for name, one in commands if (why := why_not(one))]
    assert [] == [one for one in wrong if "No such" in one]
    for _name, text in every:
        for name, rest in re.findall(r"raft-engine (?!management)([a-z][a-z-]*)([^;:,()\n\"'`|…]*)", text):
            assert {*re.findall(r" (--?[a-z][\w-]*)", rest)} <= {*engine_options(name)}, text
