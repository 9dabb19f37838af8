"""The Typer application. It imports each command of `command_table` only when the command is called.

The *path* of a command is its words without `raftctl`, such as `member add`, and its name is the last of them.
The program itself has an empty path.
"""

from __future__ import annotations

import difflib
import pkgutil
from collections.abc import Callable
from typing import Annotated, Any, Final, cast

import typer
import typer.main

from raftctl.advice import see
from raftctl.cli.help import Command, Group, command_help, topic_page
from raftctl.cli.other_tools import EQUIVALENTS, our_spelling
from raftctl.cli.reference import reference
from raftctl.command_table import COMMANDS, panel_of, subcommands
from raftctl.commands.invocation import Invocation
from raftctl.commands.options import NODE_OPTION, argument, as_root_callback, with_session
from raftctl.config.settings import Flags
from raftctl.errors import usage

TOPICS: Final = ("commands", "options", "exit-codes", "json", "cli")
"""The pages of `raftctl help` that describe no command."""
_SETTINGS: Final = {"help_option_names": ["-h", "--help"], "max_content_width": 80, "token_normalize_func": our_spelling}


class LazyGroup(Group):
    """A group whose commands are placeholders with a summary until they are called."""

    # Typer constructs the group, so `declare` sets these two.
    _default: str
    """The subcommand that is meant if none is typed, if there is one."""
    _unloaded: dict[str, str]
    """The path of each command that is still a placeholder, by its name."""

    def declare(self, path: str) -> None:
        """Add a placeholder for each command of the group at `path`."""
        self._default = COMMANDS[path].default if path else ""
        self._unloaded = {one.rpartition(" ")[2]: one for one in subcommands(path)}
        for name, one in self._unloaded.items():
            self.add_command(Command(name, help=COMMANDS[one].summary, rich_help_panel=panel_of(one)))

    def load(self, name: str) -> None:
        """Replace a placeholder with its command."""
        if name in self._unloaded:
            self.add_command(_build(self._unloaded.pop(name)), name)

    def load_all(self) -> None:
        """Load every command below this group."""
        for name in self.commands:
            self.load(name)
            if isinstance(group := self.commands[name], LazyGroup):
                group.load_all()

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        # A placeholder without a summary has nothing to show in the help, so its command must be loaded.
        if cmd_name in self.commands and not self.commands[cmd_name].help:
            self.load(cmd_name)
        return super().get_command(ctx, cmd_name)

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Parse the arguments. Insert an omitted default subcommand, and read `snapshot 2` as `snapshot --node 2`.

        The group cannot declare the node as an argument, because that argument would hide the group's
        subcommands.
        """
        if self._default and self._lacks_subcommand(ctx, args) and not ctx.resilient_parsing:
            args = [self._default, *args]
        takes_node = any(NODE_OPTION in one.opts for one in self.params)
        if takes_node:
            rest = self._words_after_options(ctx, args)
            if rest and not self._means_command(our_spelling(rest[0])):
                leading_options = args[: -len(rest)]
                args = [*leading_options, NODE_OPTION, *rest]
        return super().parse_args(ctx, args)

    def _words_after_options(self, ctx: Any, args: list[str]) -> list[str]:
        """Return the arguments that follow the group's own options. Only a trial parse shows where those end."""
        rest: list[str]
        _options, rest, _order = self.make_parser(ctx).parse_args(list(args))
        return rest

    def _lacks_subcommand(self, ctx: Any, args: list[str]) -> bool:
        """Return whether the default subcommand was left out.

        Without any arguments, the default is meant only if the group has no other subcommand.
        """
        if not args:
            return len(self.commands) == 1
        return our_spelling(args[0]) not in {*self.commands, *ctx.help_option_names}

    def _means_command(self, word: str) -> bool:
        """Return whether a word is a subcommand, perhaps misspelled or of another tool, and so is not a node."""
        return f"{self.name} {word}" in EQUIVALENTS or bool(difflib.get_close_matches(word, self.commands, cutoff=0.75))

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        self.load(our_spelling(args[0]))
        return super().resolve_command(ctx, args)


def root() -> LazyGroup:
    """Return the program as a command."""
    return _group("", as_root_callback(_callback))


def whole_tree() -> LazyGroup:
    """Return the program with every command loaded, for the reference and for tests."""
    program = root()
    program.load_all()
    return program


def _build(path: str) -> Any:
    """Import the command or group at `path`."""
    function = _handler_of(path)
    if function is None or subcommands(path):
        return _group(path, function)
    app = _typer()
    app.command(path.rpartition(" ")[2], cls=Command, rich_help_panel=panel_of(path))(function)
    return typer.main.get_command(app)


def _handler_of(path: str) -> Callable[..., None] | None:
    """Return the function that Typer calls for `path`, or None for a group that is not a command itself."""
    if COMMANDS[path].function:
        return with_session(_function_of(path), path)
    if path == "help":
        return _help
    return None


def _function_of(path: str) -> Any:
    """Import the function of the command at `path`."""
    module, _, function = COMMANDS[path].function.rpartition(".")
    return pkgutil.resolve_name(f"raftctl.commands.{module}:{function}")


def _group(path: str, function: Callable[..., None] | None) -> LazyGroup:
    """Return a group. If `function` is given, the group is also a command, as `snapshot` is."""
    app = _typer(name=path.rpartition(" ")[2], cls=LazyGroup)
    if function is None:
        app.callback(help=COMMANDS[path].summary, no_args_is_help=True, rich_help_panel=panel_of(path))(lambda: None)
    else:
        app.callback(invoke_without_command=True, rich_help_panel=panel_of(path))(function)
    group = cast("LazyGroup", typer.main.get_command(app))
    group.declare(path)
    return group


def _typer(**settings: Any) -> typer.Typer:
    return typer.Typer(
        rich_markup_mode=None, add_completion=False, pretty_exceptions_enable=False, context_settings=_SETTINGS, **settings
    )


def _callback(typer_context: typer.Context, flags: Flags, version: bool) -> None:
    """Inspect, maintain and safely repair Raft clusters of raft_engine or etcd."""
    invocation: Invocation = typer_context.find_root().obj
    invocation.begin(flags)
    if version:
        invocation.call("version", _function_of("version"), {})
        raise typer.Exit
    if typer_context.invoked_subcommand is None:
        typer.echo(typer_context.get_help())


def _complete_help(ctx: typer.Context, incomplete: str) -> list[str]:
    """Return the topics of `raftctl help`, or the commands of the group that was typed."""
    path = " ".join(ctx.params.get("command") or ())
    names = [one.rpartition(" ")[2] for one in subcommands(path)]
    if not path:
        names = [*TOPICS, *names]
    return [name for name in names if name.startswith(incomplete)]


def _help(
    typer_context: typer.Context,
    command: Annotated[
        list[str] | None,
        argument(
            "[COMMAND...]",
            "A command, or a topic: commands, options, exit-codes, json, or cli for everything.",
            autocompletion=_complete_help,
        ),
    ] = None,
) -> None:
    """Show help for a command or a topic."""
    words = command or []
    context = typer_context.find_root()
    if words == ["cli"]:
        page = reference(whole_tree(), context)
    elif len(words) == 1 and words[0] in TOPICS:
        page = topic_page(words[0], context.command, context)
    elif not words or _is_command(words):
        page = command_help(words, context)
    else:
        raise usage(f"there is no command {' '.join(words)}", see("", help=True))
    typer.echo(page.rstrip())


def _is_command(words: list[str]) -> bool:
    """Return whether the words name a command. One quoted word with a space in it does not."""
    path = " ".join(words)
    return path in COMMANDS and path.split() == words
