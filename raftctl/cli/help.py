"""How help looks: plain sections that read the same on a terminal, in a pipe and on paper.

The help of a command shows only the command's own options, so that it fits on a screen. The common options
are on a page of their own (`raftctl help options`).

The *path* of a command is its words without `raftctl`, such as `member add`. The program itself has an empty path.
A *panel* is a heading under which commands or options are listed. `Listed` says how a command appears there: with
its summary, only by name, only on etcd, or never.

The help follows the cluster's engine. For etcd, it omits what does not work there, and takes other texts from the
command's *variant*, which is the `Works` entry in its row of `COMMANDS`.

The methods of `Command` and `Group` override hooks that Typer calls.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Any, Final

from typer import TyperException
from typer.core import TyperCommand, TyperGroup, TyperOption

from raftctl.cli.exit_codes import EXIT_CODES
from raftctl.cli.reference import own_timeout, without_notation
from raftctl.command_table import (
    COMMANDS,
    PANELS,
    PREFERRED,
    Listed,
    Works,
    example_of,
    has_own_nodes,
    instead_on_etcd,
    panel_of,
    subcommands,
    unsupported_options,
    works_on_etcd,
)
from raftctl.commands.invocation import Invocation
from raftctl.commands.options import GLOBAL_PANEL, TIMEOUT_NAME
from raftctl.config.settings import Engine, Flags, Settings
from raftctl.errors import CtlError
from raftctl.output.folding import folded

_ETCD_OPTIONS: Final = frozenset({"--user", "--password-file"})

_COMMAND_LINE_KEY: Final = "raftctl.words"
"""The key under which Typer's context keeps the command line, so that options after `--help` count too."""
_SHORT_HELP: Final = 200
"""The length limit of a command's short help, in characters. Typer's own limit is 45."""

_JSON_PAGE: Final = """\
With -o json, a result is one document on standard output:
  schema, kind   "raftctl/v1", and the kind of document
  context        the context that was used, or null
  observed_at    the time, in UTC
  data           the result; with -o jsonl, each item is a document on one line
  warnings       a list of texts

An error is a document of the kind "error" on standard error:
  exit_code      as in: raftctl help exit-codes
  code           a stable name to branch on
  rule_ids       the rules that failed
  message, hint  text for people, which may change in any release
  hint_commands  the commands in the hint, as argument lists

Without a terminal, a change that asks a question needs --yes.
A dangerous change also needs --confirm CLUSTER."""
Rows = list[tuple[str, str]]


class Command(TyperCommand):
    """A command whose help shows only its own options."""

    def get_short_help_str(self, limit: int = _SHORT_HELP) -> str:
        return super().get_short_help_str(limit)

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        ctx.meta.setdefault(_COMMAND_LINE_KEY, tuple(args))
        _check_given_once(self.params, ctx, args)
        if _runs_program(ctx):
            _check_program_is_set_apart(self, ctx, args)
        return super().parse_args(ctx, args)

    def shell_complete(self, ctx: Any, incomplete: str) -> list[Any]:
        return _offered_completions(self, ctx, incomplete, super().shell_complete(ctx, incomplete))

    def collect_usage_pieces(self, ctx: Any) -> list[str]:
        metavars = _etcd_variant(ctx).metavars
        pieces = [_as_typed(piece) for piece in super().collect_usage_pieces(ctx)]
        return [metavars.get(piece, piece) for piece in pieces]

    def format_help_text(self, ctx: Any, formatter: Any) -> None:
        if text := _description_on_etcd(ctx):
            _write_description(formatter, text)
        else:
            super().format_help_text(ctx, formatter)

    def format_options(self, ctx: Any, formatter: Any) -> None:
        _write_parameters(self, ctx, formatter)

    def format_epilog(self, ctx: Any, formatter: Any) -> None:
        _write_footer(ctx, formatter)


def _check_given_once(options: Sequence[Any], ctx: Any, args: Sequence[str]) -> None:
    """Refuse two values for an option that takes one value, because the first value would be ignored.

    Common options are exempt, and their last value counts: a user may repeat an option that a shell alias
    already has.
    """
    for option in options:
        if not isinstance(option, TyperOption) or _is_common(option) or option.multiple or option.is_flag:
            continue
        values = _values_of(option.opts, args)
        if len(set(values)) > 1:
            ctx.fail(f"{option.opts[0]} takes one value, not {' and '.join(values)}")


def _runs_program(ctx: Any) -> bool:
    return _path(ctx) in COMMANDS and COMMANDS[_path(ctx)].runs_program


def _check_program_is_set_apart(command: Any, ctx: Any, args: Sequence[str]) -> None:
    """Refuse another program's command line unless all of it follows `--`.

    Otherwise raftctl would take the options that it knows, such as `--dry-run` or `-e`, away from that program.
    """
    own_words = before_double_dash(args)
    if ctx.resilient_parsing or any(word in ctx.help_option_names for word in own_words):
        return
    rule = "write -- before the command to run, and raftctl's options before the --"
    try:
        values, _rest, _order = command.make_parser(ctx).parse_args(list(own_words))
    except TyperException as error:
        if "--" in args:
            raise
        ctx.fail(f"{error.format_message()}; {rule}")
    else:
        if values.get("command"):
            ctx.fail(rule)
        if "--" in args and not isinstance(values.get("key"), str):  # the program's name would be taken for the key
            ctx.fail("write KEY before the --")


def before_double_dash(args: Sequence[str]) -> Sequence[str]:
    """Return the words of a command line that may be options of raftctl."""
    return args[: args.index("--")] if "--" in args else args


def _values_of(names: Sequence[str], args: Sequence[str]) -> list[str]:
    """Return the values that an option has on a command line."""
    words = before_double_dash(args)
    values = []
    for position, word in enumerate(words):
        name, equals_sign, attached_value = word.partition("=")
        if name in names:
            next_word = words[position + 1] if position + 1 < len(words) else ""
            values.append(attached_value if equals_sign else next_word)
    return values


class Group(TyperGroup):
    """A group whose commands are listed by panel, before its options."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        ctx.meta.setdefault(_COMMAND_LINE_KEY, tuple(args))
        _check_given_once(self.params, ctx, args)
        return super().parse_args(ctx, args)

    def get_short_help_str(self, limit: int = _SHORT_HELP) -> str:
        return super().get_short_help_str(limit)

    def format_help_text(self, ctx: Any, formatter: Any) -> None:
        if not _path(ctx):  # the program's own help needs every line of the screen, so it has no empty lines here
            formatter.write_text(self.help or "")
        elif text := _description_on_etcd(ctx):
            _write_description(formatter, text)
        else:
            super().format_help_text(ctx, formatter)

    def shell_complete(self, ctx: Any, incomplete: str) -> list[Any]:
        return _offered_completions(self, ctx, incomplete, super().shell_complete(ctx, incomplete))

    def format_options(self, ctx: Any, formatter: Any) -> None:
        if _path(ctx):
            formatter.write_paragraph()
        _write_commands(self, ctx, formatter, summarises_all=False)
        if _path(ctx):
            _write_parameters(self, ctx, formatter)

    def format_epilog(self, ctx: Any, formatter: Any) -> None:
        _write_footer(ctx, formatter)


# --- the list of commands -------------------------------------------------------------------------


def _write_commands(group: Any, ctx: Any, formatter: Any, *, summarises_all: bool) -> None:
    """Write the commands of a group by panel. With `summarises_all`, those listed only by name get a summary too."""
    is_etcd = help_describes_etcd(ctx)
    kinds_with_summary = {Listed.WITH_SUMMARY}
    if is_etcd:
        kinds_with_summary.add(Listed.ON_ETCD)
    if summarises_all:
        kinds_with_summary.add(Listed.BY_NAME)
    with_summary = _commands_of_kinds(ctx, kinds_with_summary)
    names_only = [] if summarises_all else list(_commands_of_kinds(ctx, {Listed.BY_NAME}))
    name_width = max(map(len, with_summary), default=0)
    # Only top-level commands have a panel, and their name is also their path. None stands for all other commands.
    for panel in (*PANELS, None):
        rows = [
            (name.ljust(name_width), _short_help(path, group.get_command(ctx, name), is_etcd=is_etcd))
            for name, path in with_summary.items()
            if panel_of(path) == panel
        ]
        _write_summaries(formatter, panel or "Commands", rows)
        _write_names(formatter, [name for name in names_only if panel_of(name) == panel])


def _write_summaries(formatter: Any, heading: str, rows: Rows) -> None:
    if rows:
        formatter.write_heading(heading)
        with formatter.indentation():
            formatter.write_dl(rows)


def _write_names(formatter: Any, names: Sequence[str]) -> None:
    if names:
        label = "  also: "
        formatter.write(folded(label + ", ".join(names), formatter.width, " " * len(label)) + "\n")


# --- shell completion -----------------------------------------------------------------------------


def _offered_completions(command: Any, ctx: Any, incomplete: str, items: list[Any]) -> list[Any]:
    """Return those of Typer's completions that the cluster's engine has, narrowed to what the help would list."""
    path = _path(ctx)
    unavailable = _of_other_engine(command, path, is_etcd=_cluster_is_etcd(ctx))
    available = [item for item in items if item.value not in unavailable]
    asks_for_all_options = incomplete in {"-", "--"}
    if asks_for_all_options and path:
        return _prefer_own_options(command, available)
    return _prefer_listed_commands(path, available)


def _prefer_own_options(command: Any, completions: list[Any]) -> list[Any]:
    """Drop the common options, which would bury the command's own. If the command has none, keep all."""
    own_options = _spellings(one for one in command.params if not _is_common(one))
    return [item for item in completions if item.value in own_options] or completions


def _prefer_listed_commands(path: str, completions: list[Any]) -> list[Any]:
    """Drop the commands that the help never lists, because another command does the same.

    If only such commands match, keep the groups among them, so that their subcommands can still be completed.
    """
    unlisted = {_name(one) for one in subcommands(path) if COMMANDS[one].listed is Listed.NEVER}
    listed = [item for item in completions if item.value not in unlisted]
    if listed:
        return listed
    return [item for item in completions if subcommands(item.value)]


def _of_other_engine(command: Any, path: str, *, is_etcd: bool) -> set[str]:
    """Return the subcommands and the options of a command that the cluster's engine does not have."""
    unsupported = unsupported_options(path, on_etcd=is_etcd)
    options = _spellings(one for one in command.params if one.name in unsupported)
    if is_etcd:
        return options | {_name(one) for one in subcommands(path) if not works_on_etcd(one)}
    return options | _ETCD_OPTIONS | {_name(one) for one in subcommands(path) if COMMANDS[one].listed is Listed.ON_ETCD}


def _spellings(options: Iterable[Any]) -> set[str]:
    return {name for one in options for name in (*one.opts, *one.secondary_opts)}


# --- paths, and the variant for etcd --------------------------------------------------------------


def _name(path: str) -> str:
    """Return the last word of a command."""
    return path.rpartition(" ")[2]


def _path(ctx: Any) -> str:
    """Return the words of a command, without `raftctl`."""
    return str(ctx.command_path).partition(" ")[2]


def _commands_of_kinds(ctx: Any, kinds: Collection[Listed]) -> dict[str, str]:
    """Return the paths of a group's commands of these kinds, by name. The help for etcd has only those that work there."""
    paths = [one for one in subcommands(_path(ctx)) if COMMANDS[one].listed in kinds]
    if help_describes_etcd(ctx):
        paths = [one for one in paths if works_on_etcd(one)]
    return {_name(one): one for one in paths}


def help_describes_etcd(ctx: Any) -> bool:
    """Whether the help describes etcd. It does if etcd was chosen, unless the command starts nodes of its own."""
    # Without an invocation, the documentation is being generated, and that describes raft_engine.
    if not isinstance(ctx.find_root().obj, Invocation):
        return False
    if has_own_nodes(_path(ctx)):
        return False
    return _cluster_is_etcd(ctx)


def _cluster_is_etcd(ctx: Any) -> bool:
    """Whether the command line, or the current context, is for an etcd cluster."""
    words = ctx.meta.get(_COMMAND_LINE_KEY, ())
    engine = _values_of(("--engine",), words)
    context = _values_of(("--context", "-c"), words)
    try:
        flags = Flags(
            engine=Engine(engine[-1].lower()) if engine else None,
            context=context[-1] if context else None,
            endpoint=_values_of(("--endpoint", "--endpoints", "-e"), words),
        )
        return Settings(flags).engine is Engine.ETCD
    except CtlError, ValueError:
        return False


def _etcd_variant(ctx: Any) -> Works:
    """Return the command's entry for etcd, whose texts replace parts of the help. For raft_engine the entry is empty."""
    path = _path(ctx)
    if not path or not help_describes_etcd(ctx):
        return Works()
    return COMMANDS[path].etcd or Works()


def _short_help(path: str, command: Any, *, is_etcd: bool) -> str:
    variant = COMMANDS[path].etcd if is_etcd else None
    if variant and variant.text:
        return variant.text.partition("\n")[0]
    return str(command.get_short_help_str())


def _description_on_etcd(ctx: Any) -> str:
    """Return the text that replaces a command's description in the help for etcd, or "" if the usual one applies."""
    path = _path(ctx)
    if help_describes_etcd(ctx) and not works_on_etcd(path):
        return f"{path} does not work on etcd. Instead: {instead_on_etcd(path)!s}"
    return _etcd_variant(ctx).text


# --- the sections of a page -----------------------------------------------------------------------


def _write_description(formatter: Any, text: str) -> None:
    formatter.write_paragraph()
    with formatter.indentation():
        formatter.write_text(text)


def _as_typed(piece: str) -> str:
    """Return a piece of Typer's usage line as people write it: `NODE` for `{NODE}`, `[NAME]` for `[[NAME]]`."""
    # Typer adds `...` to a repeatable argument, even if its metavar already has it.
    has_own_dots = "..." in piece[: -len("...")]
    bare = piece.removesuffix("...") if has_own_dots else piece
    while _has_extra_brackets(bare):
        bare = bare[1:-1]
    return bare


def _has_extra_brackets(piece: str) -> bool:
    """Return whether an argument stands in doubled brackets, or in braces."""
    is_doubled = piece.startswith(("[[", "{{"))
    is_in_braces = piece.startswith("{") and piece.endswith("}")
    return is_doubled or is_in_braces


def _write_parameters(command: Any, ctx: Any, formatter: Any) -> None:
    arguments: Rows = []
    options: Rows = []
    variant = _etcd_variant(ctx)
    unsupported = unsupported_options(_path(ctx), on_etcd=help_describes_etcd(ctx))
    for parameter in command.get_params(ctx):
        record = parameter.get_help_record(ctx)
        if record is None or parameter.name in unsupported or not _is_specific_to(command, parameter):
            continue
        rows = arguments if parameter.param_type_name == "argument" else options
        rows.append(_parameter_row(parameter, record, variant))
    _write_section(formatter, "Arguments", arguments)
    _write_section(formatter, "Options", options)


def _is_specific_to(command: Any, parameter: Any) -> bool:
    """Return whether a parameter is the command's own, or is a `--timeout` that has a special meaning for the command."""
    if parameter.name == TIMEOUT_NAME and own_timeout(command):
        return True
    return not _is_common(parameter)


def _parameter_row(parameter: Any, record: tuple[str, str], variant: Works) -> tuple[str, str]:
    """Return how a parameter is typed, and its help. Both use the words for etcd if `variant` describes the parameter."""
    usage, text = without_notation(record)
    text_on_etcd = variant.options.get(parameter.name)
    if not text_on_etcd:
        return usage, text
    for metavar, metavar_on_etcd in variant.metavars.items():
        usage = usage.replace(metavar, metavar_on_etcd)
    return usage, f"{text_on_etcd}  [required]" if parameter.required else text_on_etcd


def _is_common(parameter: Any) -> bool:
    return getattr(parameter, "rich_help_panel", None) == GLOBAL_PANEL


def _write_section(formatter: Any, title: str, rows: Rows) -> None:
    if rows:
        with formatter.section(title):
            formatter.write_dl(rows)


def _write_footer(ctx: Any, formatter: Any) -> None:
    path = _path(ctx)
    example = example_of(path, on_etcd=help_describes_etcd(ctx))
    lines = [f"Example: {example}"] if example else []
    if not path:
        _write_footer_of_program(ctx, formatter, lines)
        return
    # `explain COMMAND` has a copy of the row of COMMAND, so its `uses` would describe COMMAND, and not `explain`.
    if example and not path.startswith("explain "):
        lines += _further_uses(path)
    lines.append("Common options (-c, -e, -o, --yes, --dry-run, …): raftctl help options")
    formatter.write_paragraph()
    formatter.write("".join(f"{line}\n" for line in lines))


def _write_footer_of_program(ctx: Any, formatter: Any, example_lines: Sequence[str]) -> None:
    lines = [*example_lines, "More: raftctl help COMMAND | commands | options | exit-codes | json | cli"]
    if help_describes_etcd(ctx):
        lines.append("These are the commands for etcd. All others: raftctl --engine raft help")
    # The program's own help fills the screen, so no empty line precedes its footer.
    formatter.write("".join(f"{line}\n" for line in lines))


def _further_uses(path: str) -> list[str]:
    """Return the lines that follow a command's example, each with a purpose and its command line."""
    command = PREFERRED.get(path, path)
    return [f"{purpose}: raftctl {command} {arguments}" for purpose, arguments in COMMANDS[path].uses.items()]


# --- the pages of `raftctl help` ------------------------------------------------------------------


def topic_page(topic: str, root: Any, ctx: Any) -> str:
    """Return the page `commands`, `options`, `exit-codes` or `json`."""
    formatter = ctx.make_formatter()
    if topic == "json":
        return _JSON_PAGE
    if topic == "commands":
        _write_commands(root, ctx, formatter, summarises_all=True)
    elif topic == "options":
        formatter.write("Every command accepts these options, before or after its name.\n")
        records = [one.get_help_record(ctx) for one in root.get_params(ctx) if _is_common(one)]
        _write_section(formatter, "Common options", [record for record in records if record is not None])
        formatter.write("\nAn option overrides its RAFTCTL_* variable, which overrides the context.\n")
        formatter.write("A command for one node takes it as an argument or with --node.\n")
        formatter.write("Requests over https use the proxy in HTTPS_PROXY, except to hosts in NO_PROXY.\n")
    else:
        _write_section(
            formatter, "Exit codes", [(str(code.value), text.replace("`", "")) for code, text in EXIT_CODES.items()]
        )
    return str(formatter.getvalue()).strip()


def command_help(words: Sequence[str], ctx: Any) -> str:
    """Return the help of the command that `words` name below the root context `ctx`."""
    for word in words:
        _resolved_name, command, _rest = ctx.command.resolve_command(ctx, [word])
        ctx = command.make_context(word, [], parent=ctx, resilient_parsing=True)
    return str(ctx.get_help())
