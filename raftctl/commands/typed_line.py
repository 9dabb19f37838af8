"""The command line that was typed, rebuilt from its parsed values: for the audit logs, and for a second try."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

import typer

from raft_engine.common.system.paths import is_file
from raftctl.advice import COMMAND, Command, Placeholder, TypedCommand
from raftctl.command_table import PREFERRED
from raftctl.config.settings import Flags
from raftctl.errors import without_passwords
from raftctl.output.cluster_options import ACCESS
from raftctl.text import quoted

_RUNBOOK_VALUES: Final = "set"
"""The option with the values of a runbook's parameters, which may be secret."""
_OPERATORS_COMMAND: Final = "while-stopped"
"""The option with a command for the machines, which may have secrets too."""
_STANDARD_INPUT: Final = frozenset({"-", "/dev/stdin"})
_NOT_OPTIONS: Final = ("is_fix", "rebuild_interval_s")
_SHORT_NAMES: Final = {"context": "c", "endpoint": "e", "output": "o"}


def source_of(ctx: typer.Context, name: str) -> str:
    """Return where a parameter has its value from: a name in `ParameterSource`, such as `COMMANDLINE` or `DEFAULT`."""
    return str(ctx.get_parameter_source(name)).rpartition(".")[2]


def line_for_audit(ctx: typer.Context, path: str, values: Mapping[str, Any], flags: Flags) -> str:
    """Return the command line without the common options except `--override`, and without secrets."""
    arguments, options = _own_parameters(ctx, values)
    options.pop(_RUNBOOK_VALUES, None)
    if _OPERATORS_COMMAND in options:
        options[_OPERATORS_COMMAND] = COMMAND
    command = Command(path, *arguments, **options, override=[*flags.override])
    return without_passwords(" ".join(map(quoted, command.argv[1:])))


def command_to_repeat(ctx: typer.Context, path: str, values: Mapping[str, Any], flags: Flags) -> TypedCommand:
    """Return the whole command, with a placeholder for each secret.

    A placeholder is never a valid value, so a command that is run without its secrets changes nothing.
    """
    arguments, options = _own_parameters(ctx, values)
    common = {_SHORT_NAMES.get(name, name): value for name, value in flags._asdict().items() if name not in _NOT_OPTIONS}
    common |= {"e": [*flags.endpoint], "override": [*flags.override], "user": flags.user_without_password}
    if _RUNBOOK_VALUES in options:
        options[_RUNBOOK_VALUES] = [Placeholder("NAME=VALUE") for _ in options[_RUNBOOK_VALUES]]
    before = {name: _masked(common.pop(name)) for name in ("config", "c", "e", *ACCESS)}
    after = {name: _masked(value) for name, value in (options | common).items() if value is not None and value is not False}

    command = TypedCommand(PREFERRED.get(path, path), *_masked([*arguments, *ctx.args]), **after)
    command.cluster_options = before
    words = [*command.arguments, *before.values(), *after.values()]
    if _has_placeholder(words):
        command.needs += ("your secrets",)
    if _STANDARD_INPUT.intersection(command.argv):
        command.input_file = _file_on_standard_input()
        command.needs += ("the same input",)
    elif any(word.startswith("/dev/fd/") for word in command.argv):  # as from `<(…)`, which can be read only once
        command.needs += ("the same input",)
    return command


def _own_parameters(ctx: typer.Context, values: Mapping[str, Any]) -> tuple[list[Any], dict[str, Any]]:
    """Return the arguments and the command's own options that were typed, in the form that `Command` takes."""
    arguments: list[Any] = []
    options: dict[str, Any] = {}
    for parameter in ctx.command.params:
        name = parameter.name or ""
        if name not in values or source_of(ctx, name) == "DEFAULT":
            continue
        value = values[name]
        is_repeatable = isinstance(value, list | tuple)
        if parameter.param_type_name == "argument":
            arguments.extend(value if is_repeatable else [value])
        elif value is False:  # a negative flag, such as --no-pre-vote
            negative_names = parameter.secondary_opts or parameter.opts
            options[negative_names[0].lstrip("-")] = True
        else:
            options[parameter.opts[0].lstrip("-")] = list(value) if is_repeatable else value
    return arguments, options


def _masked(value: Any) -> Any:
    """Return a value, or a list of values, without the logins of its URLs."""
    if isinstance(value, list):
        return [_masked(one) for one in value]
    text = without_passwords(str(value))
    return value if text == str(value) else Placeholder(text)


def _has_placeholder(value: object) -> bool:
    return any(map(_has_placeholder, value)) if isinstance(value, list) else isinstance(value, Placeholder)


def _file_on_standard_input() -> str:
    """Return the file from which standard input is redirected, or "" for a pipe or a terminal."""
    path = os.path.realpath("/dev/stdin")
    is_named_file = is_file(Path(path)) and not path.startswith("/dev/fd/")
    return path if is_named_file else ""
