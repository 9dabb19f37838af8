"""The options that every command has, and how a function becomes a command that has them.

The common options may also stand before the command (`raftctl -c demo status`). Options after the command
take precedence.

Typer reads a command's options from the signature of its function, so most of this module builds signatures. A
parameter is annotated as `Annotated[kind, declared]`: `kind` is the type of its value, and `declared` is the result
of `option` or `argument`.

`drain 3` and `drain --node 3` mean the same. A command declares one of these spellings, and a hidden *alias*
accepts the other. The alias is parsed first, and its value becomes the default of the declared parameter. For a
command that declares the argument:

    typed         alias    declared parameter
    3             None     3
    --node 3      3        3, by default
    2 --node 3    3        2, so the command is refused
"""

from __future__ import annotations

import copy
import functools
import inspect
import typing
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any, Final

import typer

from raftctl.advice import see
from raftctl.command_table import subcommands
from raftctl.commands.completers import complete_contexts, complete_nodes
from raftctl.commands.invocation import Invocation, TypedNode
from raftctl.commands.typed_line import command_to_repeat, line_for_audit, source_of
from raftctl.config.node_number import parse_number
from raftctl.config.settings import Flags
from raftctl.deadline import timeout_meaning_of
from raftctl.errors import usage

GLOBAL_PANEL: Final = "Common options"
NODE_OPTION: Final = "--node"
_NODE_ALIAS: Final = "node_in_other_form"
"""The name of the parameter that `_alias_of` returns."""


def option(form: str, text: str, **settings: Any) -> Any:
    """Declare an option as its help shows it: `option("--keep N", "Keep only the latest N backups.", min=1)`.

    Args:
        form: The names of the option, and then the word for its value unless it is a flag.
        settings: Further arguments of `typer.Option`.
    """
    names = form.split()
    metavar = None if names[-1].startswith("-") else names.pop()
    return typer.Option(*names, metavar=metavar, help=text, **settings)


def argument(form: str, text: str | None = None, **settings: Any) -> Any:
    """Declare an argument as its help shows it. `settings` are further arguments of `typer.Argument`."""
    return typer.Argument(metavar=form, help=text, **settings)


def node_option(text: str, name: str = NODE_OPTION) -> Any:
    """Declare an option that names a node."""
    return option(f"{name} N", text, min=1, autocompletion=complete_nodes)


OnlyNodeOption = Annotated[int | None, node_option("Only this node; default: all.")]
NodeOption = Annotated[int | None, node_option("Node id; default: the leader.")]
NodeArgument = Annotated[
    int, argument("NODE", "Node id or host; on etcd, a member's name.", min=1, autocompletion=complete_nodes)
]
NodesArgument = Annotated[list[int], argument("NODE...", "Node id or host.", min=1, autocompletion=complete_nodes)]
BackupArgument = Annotated[Path, argument("FILE|-", "The backup file; - reads stdin.")]
ToOption = Annotated[int | None, node_option("Id of the new leader; default: a fit voter, by priority and lag.", "--to")]
ContextArgument = Annotated[str, argument("NAME", autocompletion=complete_contexts)]
AllOption = Annotated[bool, option("--all", "Act on every node. The exit code is 10 if a node is skipped.")]
AllContextsOption = Annotated[bool, option("--all-contexts", "Show one line for each context, worst first.")]
KeyArgument = Annotated[str, argument("KEY")]
ConsistencyOption = Annotated[str, option("--consistency LEVEL", "linearizable, lease or stale.")]
DirOption = Annotated[
    Path | None, option("--dir DIR", "Directory of the cluster (or RAFTCTL_DEV_DIR); default: ~/.local/state/raftctl/dev.")
]
CertDirOption = Annotated[
    Path | None,
    option("--dir DIR", "Certificate directory; default: ./certs, or the context's if -c is given or ./certs is missing."),
]
LimitOption = Annotated[
    list[str] | None, option("--prefix P", "Limit the role read or write to the keys with this prefix; repeatable.")
]
RenewOption = Annotated[bool, option("--renew", "Overwrite the existing files.")]

_COMMON_DECLARATIONS: Final = (
    option("--context -c NAME", "Context to use; default: the current one.", autocompletion=complete_contexts),
    option("--endpoint -e URL", "Management URL of a node; repeatable. Replaces the context."),
    option("--output -o FORMAT", "table, wide, json, jsonl or name.", case_sensitive=False),
    option("--request-timeout TIME", "Time limit for one request; default: 5s, or 1s for a status poll."),
    option("--timeout TIME", "Give up after this time; default 30s, 0: try once."),
    option("--yes -y", "Answer yes to questions."),
    option("--confirm NAME", "Cluster name; required for dangerous actions."),
    option("--no-input", "Never ask; fail instead."),
    option("--dry-run", "Show the plan and its rules; change nothing."),
    option("--override RULE", "Continue even if this rule fails; repeatable."),
    option("--reason TEXT", "Reason, kept in the journal and the history."),
    option("--token-file FILE", "File with the bearer token (or RAFTCTL_TOKEN)."),
    option("--cacert FILE", "CA certificate of the nodes."),
    option("--cert FILE", "Client certificate."),
    option("--key FILE", "Client key; default: the .key file next to --cert."),
    option("--insecure-allow-plaintext", "Send the token or password to other machines without TLS."),
    option("--engine ENGINE", "The cluster's engine: raft or etcd.", case_sensitive=False),
    option("--user NAME", "etcd user name, or NAME:PASSWORD."),
    option("--password-file FILE", "File with the user's password (or RAFTCTL_PASSWORD)."),
    option("--config FILE", "File with the contexts (or RAFTCTL_CONFIG)."),
    option("--color WHEN", "auto, always or never; NO_COLOR is respected.", case_sensitive=False),
    option("--quiet -q", "Print no notes on stderr."),
    option("--verbose -v", "Print every request, and every rule of a plan, on stderr."),
    option("--progress", "With -o json: print each step of a run on stderr, as a line of JSON."),
)
"""The options of every command. Each sets the field of `Flags` that has its name."""
_FLAG_TYPES: Final = typing.get_type_hints(Flags)


def _flags(*, tls_key: Path | None, **options: Any) -> Flags:
    """Return the values of the common options as `Flags`. `tls_key` is the parameter of `--key`."""
    return Flags(key=tls_key, **{name: value for name, value in options.items() if value is not None})


def _parameter(name: str, annotation: Any, default: object = inspect.Parameter.empty) -> inspect.Parameter:
    return inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=default, annotation=annotation)


def _first_name(declared: Any) -> Any:
    """Return the first name of an option. Inside `Annotated`, Typer keeps that name in `default`."""
    return declared.default


def _common_parameter(declared: Any) -> inspect.Parameter:
    """Return the parameter for a common option, with the type of its field in `Flags`."""
    field = _first_name(declared).removeprefix("--").replace("-", "_")
    name = "tls_key" if field == "key" else field  # some commands have an argument `key`
    kind: Any = _FLAG_TYPES[field]
    if kind == Sequence[str]:  # Typer needs a list for a repeatable option
        kind = list[str] | None
    default = False if kind is bool else None
    declared.rich_help_panel = GLOBAL_PANEL
    declared.readable = False  # switches off Typer's check of files
    return _parameter(name, Annotated[kind, declared], default)


_COMMON_PARAMETERS: Final = [_common_parameter(declared) for declared in _COMMON_DECLARATIONS]
TIMEOUT_NAME: Final = "timeout"
COMMON_NAMES: Final = frozenset(parameter.name for parameter in _COMMON_PARAMETERS)
_TYPER_CONTEXT: Final = _parameter("typer_context", typer.Context)
_VERSION: Final = _parameter("version", Annotated[bool, option("--version", "Print the version of raftctl.")], False)


def as_root_callback(function: Callable[[typer.Context, Flags, bool], None]) -> Callable[..., None]:
    """Return the callback of the program itself, which has the common options and `--version`."""

    def callback(typer_context: typer.Context, *, version: bool, **options: Any) -> None:
        function(typer_context, _flags(**options), version)

    return _with_signature(callback, [_TYPER_CONTEXT, _VERSION, *_COMMON_PARAMETERS], function)


def with_session(function: Callable[..., None], path: str) -> Callable[..., None]:
    """Return `function(session, …)` as the command `path`, with its own options and the common ones.

    If the command is also a group, and a subcommand follows, `function` is not called. The common options then
    apply to the subcommand, and the group's own options are refused.
    """

    parameters = list(inspect.signature(function, eval_str=True).parameters.values())[1:]  # without `session`
    node_parameters = [one for one in parameters if _names_node(_declaration(one))]

    def command(typer_context: typer.Context, **values: Any) -> None:
        """Run the command. Typer calls this with a value for each parameter of the signature that is built below."""
        common_values = {name: values[name] for name in COMMON_NAMES}
        alias_value = values.get(_NODE_ALIAS)
        own_values = {name: value for name, value in values.items() if name not in COMMON_NAMES and name != _NODE_ALIAS}

        invocation: Invocation = typer_context.find_root().obj
        invocation.begin(_flags(**common_values))
        if alias_value:
            [node] = node_parameters  # only a command with one such parameter has an alias
            declared_value = own_values[node.name]
            if declared_value != alias_value:  # as in `drain 2 --node 3`
                raise usage("the node is named twice", "give it either as NODE or with --node")

        if typer_context.invoked_subcommand is None:
            session = invocation.session
            session.changes.typed = line_for_audit(typer_context, path, own_values, session.flags)
            if not session.flags.is_fix:  # the command to repeat is `doctor --fix`, not one of its fixes
                session.typed = command_to_repeat(typer_context, path, own_values, session.flags)
            invocation.call(path, function, own_values)
        else:
            _refuse_group_options(typer_context, path, own_values)

    command.__dict__["raftctl_function"] = function  # for the reference and the man pages

    # The signature that Typer reads has the command's own parameters, and then the common options.
    own = _own_parameters(path, parameters, node_parameters)
    common = [_with_timeout_help(one, function) if one.name == TIMEOUT_NAME else one for one in _COMMON_PARAMETERS]
    return _with_signature(command, [_TYPER_CONTEXT, *own, *common], function)


def _own_parameters(
    path: str, parameters: Sequence[inspect.Parameter], node_parameters: Sequence[inspect.Parameter]
) -> list[inspect.Parameter]:
    """Return a command's own parameters for Typer. If exactly one names a node, its alias is added."""
    own = []
    for parameter in parameters:
        checked = _with_our_checks(_also_named_node(parameter))
        own.append(checked.replace(kind=inspect.Parameter.KEYWORD_ONLY))  # like all others in the signature
    if len(node_parameters) != 1:
        return own
    [node] = node_parameters
    is_alias_positional = not _is_argument(node)
    takes_other_positionals = bool(subcommands(path)) or any(map(_is_argument, own))
    if is_alias_positional and takes_other_positionals:
        return own  # NODE could not be told from a subcommand or from another argument
    return [*own, _alias_of(node)]


def _alias_of(node: inspect.Parameter) -> inspect.Parameter:
    """Return the hidden option `--node N` for an argument, or the hidden argument `NODE` for an option."""

    def as_default(ctx: typer.Context, value: Any) -> Any:
        """Make the alias's value the default of `node`. The alias is eager, so this runs before `node` is parsed."""
        if value:
            ctx.default_map = {node.name: value}
        return value

    is_list = any(typing.get_origin(one) is list for one in _with_inner_types(_kind(node)))
    settings: dict[str, Any] = {"hidden": True, "is_eager": True, "callback": as_default, "autocompletion": complete_nodes}
    if _is_argument(node):
        alias = typer.Option(NODE_OPTION, **settings)
    else:
        alias = typer.Argument(metavar="[NODE...]" if is_list else "[NODE]", **settings)
    annotation = Annotated[list[str] | None, alias] if is_list else Annotated[str | None, alias]
    return _parameter(_NODE_ALIAS, annotation, None)


def _refuse_group_options(ctx: typer.Context, path: str, options: Mapping[str, Any]) -> None:
    """Raise a usage error if one of a group's own options was typed before a subcommand."""
    given = [name for name in options if source_of(ctx, name) == "COMMANDLINE"]
    if given:
        called = ctx.invoked_subcommand
        flag = next(one.opts[0] for one in ctx.command.params if one.name == given[0])
        raise usage(f"{flag} is not an option of {called}", see(f"{path} {called}", help=True))


def _names_node(declared: Any) -> bool:
    """Return whether an option or argument names a node. Such parameters are recognised by their completion."""
    return declared.autocompletion is complete_nodes


def _declaration(parameter: inspect.Parameter) -> Any:
    """Return the `option` or `argument` with which a parameter is annotated."""
    return parameter.annotation.__metadata__[0]


def _kind(parameter: inspect.Parameter) -> Any:
    """Return the type of a parameter's value."""
    return parameter.annotation.__origin__


def _is_argument(parameter: inspect.Parameter) -> bool:
    return isinstance(_declaration(parameter), typer.models.ArgumentInfo)


def _with_timeout_help(parameter: inspect.Parameter, function: Callable[..., None]) -> inspect.Parameter:
    kind = _kind(parameter)
    declared = copy.copy(_declaration(parameter))
    declared.help = timeout_meaning_of(function).help
    return parameter.replace(annotation=Annotated[kind, declared])


def _also_named_node(parameter: inspect.Parameter) -> inspect.Parameter:
    """Let an option that names a node accept `--node` too, if its own name is another, such as `--to`."""
    declared = copy.copy(_declaration(parameter))
    is_node_option = _names_node(declared) and not _is_argument(parameter)
    if not is_node_option or _first_name(declared) == NODE_OPTION:
        return parameter
    declared.param_decls = (*declared.param_decls, NODE_OPTION)
    kind = _kind(parameter)
    return parameter.replace(annotation=Annotated[kind, declared])


def _with_our_checks(parameter: inspect.Parameter) -> inspect.Parameter:
    """Replace Typer's checks of a value with those of raftctl.

    Typer reads `1.000` as 1, although it may mean a thousand. Typer also reports an unreadable file as
    a usage error, where the command has a better message and exit code.
    """
    kind = _kind(parameter)
    declared = copy.copy(_declaration(parameter))
    declared.readable = False  # switches off Typer's check of files
    takes_integers = int in _with_inner_types(kind)
    if takes_integers and _names_node(declared):
        # A node may be typed as a host or a name, so it stays text for now, and `min` cannot apply.
        declared.parser = TypedNode
        declared.min = None
    elif takes_integers and declared.parser is None:
        declared.parser = functools.partial(parse_number, least=declared.min, most=declared.max)
    return parameter.replace(annotation=Annotated[kind, declared])


def _with_inner_types(kind: Any) -> tuple[Any, ...]:
    """Return a type and the types directly inside it, such as `int` in `int | None` or in `list[int]`."""
    return (kind, *typing.get_args(kind))


def _with_signature(
    wrapper: Callable[..., None], parameters: list[inspect.Parameter], function: Callable[..., None]
) -> Callable[..., None]:
    """Return `wrapper`, in which Typer finds these parameters, and the docstring of `function` as the help."""
    wrapper.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
    wrapper.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    wrapper.__doc__ = function.__doc__
    return wrapper
