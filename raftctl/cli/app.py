"""All commands, and the heading of each in the help."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Any

import typer

from raftctl.cli.fast_completion import TOPICS
from raftctl.cli.fast_help import COLUMNS
from raftctl.cli.help import Command, Group, command_help, topic_page
from raftctl.cli.reference import reference
from raftctl.commands import (
    backup,
    backup_restore,
    cert,
    cluster_setup,
    completion,
    context,
    context_refresh,
    dev,
    doctor,
    etcd,
    explain,
    kv,
    maintenance,
    member,
    recover,
    rejoin,
    runbooks,
    runs,
    snapshots,
    status,
    token,
    top,
    trigger,
    verify,
    watch,
)
from raftctl.commands.options import flags_only, with_session
from raftctl.commands.version import version as print_version
from raftctl.config.settings import Flags
from raftctl.errors import usage
from raftctl.session import Invocation

_TRIGGERS: dict[str, Callable[..., None]] = {
    "elect": trigger.elect,
    "heartbeat": trigger.heartbeat,
    "snapshot": trigger.snapshot,
    "purge-log": trigger.purge_log,
    "transfer-leader": trigger.transfer_leader,
    "allow-next-revert": trigger.allow_next_revert,
}


_SETTINGS = {"help_option_names": ["-h", "--help"], "max_content_width": COLUMNS}


def _group(help_text: str | None = None) -> typer.Typer:
    return typer.Typer(
        help=help_text,
        cls=Group,
        rich_markup_mode=None,
        add_completion=False,
        no_args_is_help=help_text is not None,
        pretty_exceptions_enable=False,
        context_settings=_SETTINGS,
    )


def _add(group: typer.Typer, name: str, function: Callable[..., None], panel: str | None = None) -> None:
    group.command(name, cls=Command, rich_help_panel=panel, context_settings=_SETTINGS)(with_session(function))


def _callback(typer_context: typer.Context, flags: Flags, version: bool) -> None:
    """Operate a Raft cluster."""
    run: Invocation = typer_context.find_root().obj
    run.begin(flags)
    if version:
        run.call(print_version, {})
        raise typer.Exit
    if typer_context.invoked_subcommand is None:
        typer.echo(typer_context.get_help())


def complete_help(ctx: typer.Context, incomplete: str) -> list[str]:
    """Return the topics of `raftctl help`, or the subcommands of a group that was typed."""
    group: Any = ctx.find_root().command
    words = ctx.params.get("command") or ()
    for word in words:
        group = group.get_command(ctx, word) if hasattr(group, "get_command") else None
    names = group.list_commands(ctx) if hasattr(group, "list_commands") else []
    return [name for name in (*(() if words else TOPICS), *names) if name.startswith(incomplete)]


def _help(
    typer_context: typer.Context,
    command: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[COMMAND...]", help="A command, options, exit-codes, or cli: everything.", autocompletion=complete_help
        ),
    ] = None,
) -> None:
    """Show help for a command, or the common options."""
    words = command or []
    root, context = typer_context.find_root().command, typer_context.find_root()
    if len(words) == 1 and words[0] in TOPICS:
        page = reference(root, context) if words[0] == "cli" else topic_page(words[0], root, context)
        typer.echo(page.rstrip())
        return
    text = command_help(words, root, context)
    if text is None:
        raise usage(f"there is no command {' '.join(words)}", "see: raftctl --help")
    typer.echo(text)


def _add_group(
    name: str,
    help_text: str,
    panel: str | None,
    commands: dict[str, Callable[..., None]],
    *,
    into: typer.Typer | None = None,
) -> typer.Typer:
    group = _group(help_text)
    (into or app).add_typer(group, name=name, rich_help_panel=panel)
    for command, function in commands.items():
        _add(group, command, function)
    return group


def _also_a_command(name: str, function: Callable[..., None], panel: str, commands: dict[str, Callable[..., None]]) -> None:
    """Add a command that also has subcommands."""
    group = _group()
    group.callback(invoke_without_command=True, help=function.__doc__)(with_session(function))
    app.add_typer(group, name=name, rich_help_panel=panel)
    for command, sub in commands.items():
        _add(group, command, sub)


app = _group()
app.callback(invoke_without_command=True)(flags_only(_callback))

_add(app, "status", status.status, "Observe")
_add(app, "nodes", status.nodes, "Observe")
_add(app, "health", status.health, "Observe")
_add(app, "top", top.top, "Observe")
_add(app, "doctor", doctor.doctor, "Observe")
_add(app, "watch", watch.watch, "Observe")
_add_group("verify", "Check that all nodes hold the same data.", "Observe", {"digest": verify.digest})
_explain = _add_group(
    "explain",
    "Show what an action would do, without doing it.",
    "Observe",
    {
        "elect": explain.elect,
        "heartbeat": explain.heartbeat,
        "snapshot": explain.snapshot,
        "purge-log": explain.purge_log,
        "transfer-leader": explain.transfer_leader,
        "allow-next-revert": explain.allow_next_revert,
    },
)
_add_group(
    "member",
    "Membership changes.",
    None,
    {"add": explain.add, "promote": explain.promote, "demote": explain.demote, "remove": explain.remove},
    into=_explain,
)
_add(_explain, "rejoin-node", explain.rejoin_node)
_add(_explain, "replace-node", explain.replace_node)
_add(_explain, "rolling-restart", explain.rolling_restart)
_add(_explain, "drain", explain.drain)

for _name, _function in _TRIGGERS.items():
    if _name != "snapshot":  # it has a subcommand
        _add(app, _name, _function, "Trigger")
_add_group("trigger", "Trigger a Raft action: trigger elect, trigger snapshot, …", "Trigger", _TRIGGERS)
_also_a_command("snapshot", trigger.snapshot, "Trigger", {"list": snapshots.list_snapshots, "save": etcd.save_snapshot})

_add(app, "init", cluster_setup.init, "Change")
_add_group(
    "member",
    "Add, move, promote, demote or remove members.",
    "Change",
    {
        "add": member.add,
        "set-address": member.set_address,
        "promote": member.promote,
        "demote": member.demote,
        "remove": member.remove,
    },
)
_add_group(
    "runtime-config",
    "Switch elections, heartbeats or pre-vote on and off.",
    "Change",
    {"get": cluster_setup.runtime_config_get, "set": cluster_setup.runtime_config_set},
)

_add(app, "compact", etcd.compact, "Change")
_add(app, "defragment", etcd.defragment, "Change")
_add_group("alarm", "Clear the alarms of etcd.", "Change", {"clear": etcd.clear_alarms})

_add(app, "rejoin-node", rejoin.rejoin_node, "Runbooks")
_add(app, "replace-node", maintenance.replace_node, "Runbooks")
_add(app, "rolling-restart", maintenance.rolling_restart, "Runbooks")
_add(app, "drain", maintenance.drain, "Runbooks")
_add_group(
    "recover",
    "Recover a cluster that lost its majority.",
    "Runbooks",
    {"plan": recover.plan, "finish": recover.finish},
)
_add_group(
    "runbook",
    "List, check and run runbooks written as TOML files.",
    "Runbooks",
    {"list": runbooks.list_runbooks, "show": runbooks.show, "validate": runbooks.validate, "run": runbooks.run},
)
_add_group(
    "runs",
    "List, resume or undo runs of runbooks.",
    "Runbooks",
    {"list": runs.list_runs, "show": runs.show, "resume": runs.resume, "abort": runs.abort, "export": runs.export},
)

_add_group(
    "kv",
    "Read and write the bundled key-value store.",
    "Data",
    {"get": kv.get, "put": kv.put, "delete": kv.delete, "list": kv.list_keys},
)

_add_group(
    "backup",
    "Save, verify, read and restore backups.",
    "Data",
    {
        "save": backup.save,
        "verify": backup.verify,
        "list": backup.list_keys,
        "get": backup.get,
        "status": backup.status,
        "restore-keys": backup.restore_keys,
        "restore": backup_restore.restore,
    },
)

_add_group(
    "context",
    "Choose the cluster that raftctl works on.",
    "Set-up",
    {
        "list": context.list_contexts,
        "show": context.show,
        "use": context.use,
        "add": context.add,
        "refresh": context_refresh.refresh,
        "remove": context.remove,
    },
)
_add_group(
    "cert",
    "Create and show the certificates of a cluster.",
    "Set-up",
    {"ca": cert.ca, "node": cert.node, "client": cert.client, "show": cert.show},
)
_add(app, "token", token.token, "Set-up")
_add_group("config", "Show the configuration file.", "Set-up", {"path": context.show_path, "view": context.view})
_add_group(
    "dev", "Run a local cluster to experiment with.", "Set-up", {"up": dev.up, "status": dev.status, "down": dev.down}
)
app.command("help", cls=Command, rich_help_panel="Set-up", context_settings=_SETTINGS)(_help)
_add(app, "completion", completion.completion, "Set-up")
_add(app, "version", print_version, "Set-up")
