"""Every command with its arguments and options, as Markdown: `raftctl help cli`, and docs/cli.md."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Container, Iterable, Iterator
from typing import Any

from raftctl.cli.exit_codes import EXIT_CODES
from raftctl.command_table import COMMANDS, PANELS, PREFERRED, example_of, panel_of
from raftctl.commands.options import GLOBAL_PANEL
from raftctl.deadline import timeout_meaning_of


def reference(root: Any, context: Any, *, with_exit_codes: bool = True) -> str:
    """Return the reference. `root` is the program, with every command loaded."""
    return "\n".join(_lines(root, context, _exit_codes() if with_exit_codes else ())).rstrip() + "\n"


def _lines(root: Any, context: Any, exit_codes: Iterable[str]) -> Iterator[str]:
    yield from _common(root, context)
    yield from exit_codes
    commands: dict[str, Any] = root.commands
    for panel in PANELS:
        yield from [f"## {panel}", ""]
        for name in root.list_commands(context):
            command = commands[name]
            if command.rich_help_panel != panel:
                continue
            if name == "trigger":
                yield from [f"### {name}", "", "In the following commands, you can omit the word `trigger`.", ""]
                yield from _tree(name, command, context)
            elif name == "explain":
                yield from _explain(command)
            else:
                yield from _tree(name, command, context)


def _tree(name: str, command: Any, context: Any, already_listed: Container[tuple[str, str]] = ()) -> Iterator[str]:
    """Yield the reference of a command, or of a group. An option that all commands of the group have is listed once.

    `already_listed` has the options that the enclosing group has already listed.
    """
    is_mere_group = not COMMANDS[name].function
    is_alias = name in PREFERRED  # it is described under its preferred name
    if not is_mere_group and not is_alias:
        yield from _command(name, command, context, already_listed)
    subcommands = getattr(command, "commands", {})
    shared = _shared_options(subcommands.values(), context)
    if shared:
        yield from [f"### {name}", "", f"Every `{name}` command accepts:", "", *_bullets(shared)]
    for sub, subcommand in subcommands.items():
        yield from _tree(f"{name} {sub}", subcommand, context, shared)


def _shared_options(commands: Collection[Any], context: Any) -> list[tuple[str, str]]:
    """Return the name and the help of each option that all of these commands have. A single command shares nothing."""
    counts = Counter(record for command in commands for record in help_records(command, context, "option"))
    return [record for record, count in counts.items() if count > 1 and count == len(commands)]


def _explain(command: Any) -> Iterator[str]:
    """Yield the reference of `explain`. Its subcommands are only listed, as each is described under its own name."""
    actions = []
    for name, one in command.commands.items():
        if hasattr(one, "commands"):
            actions += [f"{name} {sub}" for sub in one.commands]
        else:
            actions.append(name)
    yield from ["### explain", "", command.help, "", "    raftctl explain ACTION [the action's options]", ""]
    quoted_actions = ", ".join(f"`{action}`" for action in actions)
    yield from [f"Actions: {quoted_actions}.", ""]
    yield from [f"Example: `{example_of('explain')}`", ""]


def _common(root: Any, context: Any) -> Iterator[str]:
    yield from [
        "## Common options",
        "",
        "Every command accepts these options, before or after its name, and ignores those that do not apply.",
        "Some commands have their own default or meaning for `--timeout`, as their sections show.",
        "Name a node with `--node`. In commands that take no other arguments, you can omit the word `--node`:",
        "`drain 3` and `drain --node 3` are the same.",
    ]
    yield ""
    yield from _bullets(help_records(root, context, "option", GLOBAL_PANEL))


def _exit_codes() -> Iterator[str]:
    yield from ["## Exit codes", "", "| code | meaning |", "|---|---|"]
    yield from (f"| {code.value} | {meaning} |" for code, meaning in EXIT_CODES.items())
    yield ""


def _command(name: str, command: Any, context: Any, already_listed: Container[tuple[str, str]]) -> Iterator[str]:
    yield from [f"### {name}", "", command.help.strip(), ""]
    options = [record for record in help_records(command, context, "option") if record not in already_listed]
    if timeout := own_timeout(command):
        options.append(("--timeout TIME", timeout))
    yield from _bullets([*help_records(command, context, "argument"), *options])
    is_main = panel_of(name.partition(" ")[0]) == "Main"
    example_has_options = " -" in example_of(name)
    if is_main and example_has_options:  # the guides have examples of the other commands
        yield from [f"Example: `{example_of(name)}`", ""]


def own_timeout(command: Any) -> str:
    """Return what is special about `--timeout` for a command, or an empty string."""
    function = getattr(command.callback, "raftctl_function", None)
    return timeout_meaning_of(function).difference if function else ""


def without_notation(record: tuple[str, str]) -> tuple[str, str]:
    """Return the name and the help of a parameter, without the type and the range that Typer adds."""
    name, text = record
    name = re.sub(r" <[^<>]+>$", "", name)  # a type in angle brackets, at the end
    bounds = r"(?:\d+<=)?x[<>]=\d+"  # such as "x>=1" or "1<=x<=9"
    alone_in_brackets = rf"\s*\[{bounds}]"
    beside_another_note = rf"{bounds}; |; {bounds}"
    return name, re.sub(f"{alone_in_brackets}|{beside_another_note}", "", text)


def help_records(command: Any, context: Any, kind: str, panel: str | None = None) -> list[tuple[str, str]]:
    """Return the name and the help of each `argument` or `option` in a panel. None means the default panel."""
    records = []
    for parameter in command.get_params(context):
        is_in_panel = getattr(parameter, "rich_help_panel", None) == panel
        if parameter.param_type_name == kind and is_in_panel and parameter.name != "help":
            records.append(parameter.get_help_record(context))
    return [without_notation(record) for record in records if record is not None]


def _bullets(records: list[tuple[str, str]]) -> Iterator[str]:
    for name, text in records:
        one_line = " ".join(text.split())
        yield f"- `{name}`: {one_line}" if one_line else f"- `{name}`"
    if records:
        yield ""
