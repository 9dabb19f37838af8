"""Writes the manual pages of both programs, out of the same declarations as their help.

Source: man-pages(7), groff_man(7).
"""

from __future__ import annotations

import argparse
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Final

import typer

from raft_engine.commands.program import make_parser
from raftctl.cli.app import whole_tree
from raftctl.cli.exit_codes import EXIT_CODES
from raftctl.cli.reference import help_records
from raftctl.command_table import PANELS, PREFERRED, example_of
from raftctl.commands.options import GLOBAL_PANEL

FOLDER: Final = Path("deploy/man")


def pages() -> dict[Path, str]:
    """Return the text of each page."""
    return {FOLDER / "raftctl.1": _text(_raftctl()), FOLDER / "raft-engine.1": _text(_raft_engine())}


def _text(lines: Iterable[str]) -> str:
    return "\n".join(lines) + "\n"


def _plain(text: str) -> str:
    """Return text that troff shows as it is."""
    text = " ".join(text.split()).replace("\\", "\\e").replace("-", "\\-")
    text = "".join(each if each.isascii() else f"\\[u{ord(each):04X}]" for each in text)
    return f"\\&{text}" if text.startswith((".", "'")) else text


def _head(program: str, summary: str, synopsis: str) -> Iterator[str]:
    yield f'.TH {program.upper().replace("-", chr(92) + "-")} 1 "" raftctl "Raft clusters"'
    yield from [
        ".SH NAME",
        f"{_plain(program)} \\- {_plain(summary)}",
        ".SH SYNOPSIS",
        f".B {_plain(program)}",
        _plain(synopsis),
    ]


def _entries(rows: Iterable[tuple[str, str]]) -> Iterator[str]:
    for name, meaning in rows:
        yield from [".TP", f".B {_plain(name)}", _plain(meaning)]


def _raftctl() -> Iterator[str]:
    root: Any = whole_tree()
    context = root.make_context("raftctl", ["version"])
    yield from _head("raftctl", "operate a Raft cluster", "COMMAND [OPTIONS]")
    yield from [".SH DESCRIPTION", "Exit status 0 means that the effect was observed."]
    yield from [".SH COMMON OPTIONS", *_entries(help_records(root, context, "option", GLOBAL_PANEL))]
    for panel in PANELS:
        yield f".SH {panel.upper()}"
        for name in root.list_commands(context):
            if root.commands[name].rich_help_panel == panel and name != "explain":
                yield from _commands(name, root.commands[name], context)
    yield from [".SH EXIT STATUS", *_entries((str(code.value), meaning) for code, meaning in EXIT_CODES.items())]
    yield from [".SH FILES", *_entries([("~/.config/raftctl/config.toml", "Contexts; RAFTCTL_CONFIG names another file.")])]
    yield from [".SH SEE ALSO", ".BR raft\\-engine (1)"]


def _commands(name: str, command: Any, context: Any) -> Iterator[str]:
    if getattr(command.callback, "raftctl_function", None) is not None and name not in PREFERRED:
        own = typer.Context(command, info_name=name, parent=context)
        usage = " ".join(command.collect_usage_pieces(own))
        yield from [f".SS {_plain(f'raftctl {name} {usage}')}", _plain(command.help)]
        yield from _entries([*help_records(command, own, "argument"), *help_records(command, own, "option")])
        yield from [".PP", "Example:", ".PP", ".nf", f".RS 4\n{_plain(example_of(name))}\n.RE", ".fi"]
    for sub, subcommand in getattr(command, "commands", {}).items():
        yield from _commands(f"{name} {sub}", subcommand, context)


def _raft_engine() -> Iterator[str]:
    yield from _head("raft-engine", "a node of a Raft cluster", "COMMAND [OPTIONS]")
    yield ".SH COMMANDS"
    for _name, usage, summary, options in engine_commands():
        yield from [f".SS {_plain(usage)}", _plain(summary), *_entries(options)]
    yield from [".SH SEE ALSO", ".BR raftctl (1)"]


def engine_commands() -> Iterator[tuple[str, str, str, list[tuple[str, str]]]]:
    """Yield the name, usage, summary and options of each command of `raft-engine`."""
    for action in make_parser()._actions:  # noqa: SLF001 (argparse has no other way to list commands)
        if isinstance(action, argparse._SubParsersAction):  # noqa: SLF001
            summaries = {choice.dest: choice.help or "" for choice in action._choices_actions}  # noqa: SLF001
            for name, command in action.choices.items():
                named = [one.metavar or one.dest for one in command._actions if not one.option_strings]  # noqa: SLF001
                usage = " ".join(["raft-engine", name, "[OPTIONS]", *map(str, named)])
                yield name, usage, summaries[name], list(_options(command))


def _options(parser: argparse.ArgumentParser) -> Iterator[tuple[str, str]]:
    for action in parser._actions:  # noqa: SLF001
        if action.dest == "help":
            continue
        value = str(action.metavar or "|".join(action.choices or ()) or action.dest.upper())
        names = ", ".join(action.option_strings)
        yield f"{names} {value}".strip() if action.nargs != 0 else names, (action.help or "") % {"default": action.default}
