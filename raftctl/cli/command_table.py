"""All commands, in the order of the help. A new command gets a line here."""

from __future__ import annotations

import enum
from typing import Final, NamedTuple


class Listed(enum.Enum):
    """How a command appears in the help of its group. All commands work, complete, and are in the
    reference. `raftctl --help` has at most 36 lines.
    """

    WITH_SUMMARY = enum.auto()
    BY_NAME = enum.auto()
    ON_ETCD = enum.auto()
    NEVER = enum.auto()
    """Another command does the same."""


class Entry(NamedTuple):
    """A command, or a group of commands.

    Args:
        function: `module.function` in `raftctl.commands`; empty for a mere group.
        summary: the line in the list of commands. Groups need it, and so do top-level commands, so
            that `raftctl --help` imports none; for them it repeats the first line of the docstring.
        listed: how the help of its group shows it.
        default: the command of a group that is meant if the next word names none.
    """

    function: str = ""
    summary: str = ""
    listed: Listed = Listed.WITH_SUMMARY
    default: str = ""


_MAIN: Final = {
    "trigger": Entry(summary="Start an election, a snapshot or a transfer of leadership."),
    "trigger elect": Entry("trigger.elect"),
    "trigger heartbeat": Entry("trigger.heartbeat"),
    "trigger snapshot": Entry("trigger.snapshot"),
    "trigger purge-log": Entry("trigger.purge_log"),
    "trigger transfer-leader": Entry("trigger.transfer_leader"),
    "trigger allow-next-revert": Entry("trigger.allow_next_revert"),
    "purge-log": Entry("trigger.purge_log", "Delete log entries that a snapshot covers."),
    "rejoin-node": Entry("rejoin.rejoin_node", "Wipe a node's data and rebuild it from the other nodes."),
    "elect": Entry("trigger.elect", "Make a node start an election.", listed=Listed.NEVER),
    "heartbeat": Entry("trigger.heartbeat", "Make the leader send a heartbeat to every member.", listed=Listed.NEVER),
    "snapshot": Entry("trigger.snapshot", "Build a snapshot of everything applied so far.", listed=Listed.NEVER),
    "snapshot list": Entry("snapshots.list_snapshots"),
    "snapshot save": Entry("etcd.save_snapshot", listed=Listed.ON_ETCD),
    "transfer-leader": Entry("trigger.transfer_leader", "Transfer leadership to another voter.", listed=Listed.NEVER),
    "allow-next-revert": Entry("trigger.allow_next_revert", "Let a node that lost data rejoin, once.", listed=Listed.NEVER),
}
_OBSERVE: Final = {
    "status": Entry("status.status", "Show every node, its log position and its problems."),
    "nodes": Entry("status.nodes", "List the nodes and their addresses.", listed=Listed.NEVER),
    "health": Entry("status.health", "Check the health of the cluster."),
    "doctor": Entry("doctor.doctor", "Find problems, and print the command that fixes each."),
    "top": Entry("top.top", "Show write rate, lag and events, refreshed continuously."),
    "watch": Entry("watch.watch", "Show events as they happen.", listed=Listed.BY_NAME),
    "history": Entry("history.history", "List elections, changes of members and operators' actions.", listed=Listed.BY_NAME),
    "support-bundle": Entry(
        "support_bundle.support_bundle",
        "Collect status, doctor, history, settings and metrics in an archive.",
        listed=Listed.BY_NAME,
    ),
    "verify": Entry(summary="Check that all nodes hold the same data.", listed=Listed.BY_NAME),
    "verify digest": Entry("verify.digest"),
    "explain": Entry(summary="Show what an action would do, without doing it.", listed=Listed.BY_NAME),
    "explain elect": Entry("explain.elect"),
    "explain heartbeat": Entry("explain.heartbeat"),
    "explain snapshot": Entry("explain.snapshot"),
    "explain purge-log": Entry("explain.purge_log"),
    "explain transfer-leader": Entry("explain.transfer_leader"),
    "explain allow-next-revert": Entry("explain.allow_next_revert"),
    "explain rejoin-node": Entry("explain.rejoin_node"),
    "explain replace-node": Entry("explain.replace_node"),
    "explain rolling-restart": Entry("explain.rolling_restart"),
    "explain drain": Entry("explain.drain"),
    "explain member": Entry(summary="Membership changes."),
    "explain member add": Entry("explain.add"),
    "explain member promote": Entry("explain.promote"),
    "explain member demote": Entry("explain.demote"),
    "explain member remove": Entry("explain.remove"),
}
_OPERATE: Final = {
    "member": Entry(summary="List, add, move, promote, demote or remove members."),
    "member list": Entry("status.nodes"),
    "member add": Entry("member.add"),
    "member set-address": Entry("member.set_address"),
    "member promote": Entry("member.promote"),
    "member demote": Entry("member.demote"),
    "member remove": Entry("member.remove"),
    "replace-node": Entry("maintenance.replace_node", "Replace a voter, dead or alive, with a new node."),
    "rolling-restart": Entry("maintenance.rolling_restart", "Restart all nodes one at a time, the leader last."),
    "drain": Entry("maintenance.drain", "Move leadership off a node, and keep it from campaigning."),
    "kv": Entry(summary="Read and write the bundled key-value store."),
    "kv get": Entry("kv.get"),
    "kv put": Entry("kv.put"),
    "kv delete": Entry("kv_bulk.delete"),
    "kv list": Entry("kv.list_keys"),
    "kv export": Entry("kv_bulk.export"),
    "kv import": Entry("kv_bulk.import_keys"),
    "backup": Entry(summary="Save, verify, read and restore backups."),
    "backup save": Entry("backup.save"),
    "backup verify": Entry("backup.verify"),
    "backup list": Entry("backup.list_keys"),
    "backup get": Entry("backup.get"),
    "backup status": Entry("backup.status"),
    "backup restore-keys": Entry("backup_restore_keys.restore_keys"),
    "backup restore": Entry("backup_restore.restore"),
    "recover": Entry(summary="Recover a cluster that lost its majority."),
    "recover plan": Entry("recover.plan"),
    "recover finish": Entry("recover.finish"),
    "runs": Entry(summary="List, resume or undo runs of runbooks."),
    "runs list": Entry("runs.list_runs"),
    "runs show": Entry("runs.show"),
    "runs resume": Entry("runs.resume"),
    "runs abort": Entry("runs.abort"),
    "runs export": Entry("runs.export"),
    "runbook": Entry(summary="List, check and run runbooks written as TOML files.", listed=Listed.BY_NAME),
    "runbook list": Entry("runbooks.list_runbooks"),
    "runbook show": Entry("runbooks.show"),
    "runbook validate": Entry("runbooks.validate"),
    "runbook run": Entry("runbooks.run"),
    "retired": Entry(summary="List or delete the old data that wipes have left on the nodes.", listed=Listed.BY_NAME),
    "retired list": Entry("retired.list_retired"),
    "retired remove": Entry("retired.remove"),
    "runtime-config": Entry(summary="Switch elections, heartbeats or pre-vote on and off.", listed=Listed.BY_NAME),
    "runtime-config get": Entry("cluster_setup.runtime_config_get"),
    "runtime-config set": Entry("cluster_setup.runtime_config_set"),
    "compact": Entry("etcd.compact", "Delete the history of etcd's keys before a revision.", listed=Listed.ON_ETCD),
    "defragment": Entry("etcd.defragment", "Shrink etcd's database files member by member.", listed=Listed.ON_ETCD),
    "alarm": Entry(summary="Clear the alarms of etcd.", listed=Listed.ON_ETCD),
    "alarm clear": Entry("etcd.clear_alarms"),
}
_SET_UP: Final = {
    "dev": Entry(summary="Run a local cluster to experiment with."),
    "dev up": Entry("dev.up"),
    "dev status": Entry("dev.status"),
    "dev down": Entry("dev.down"),
    "cluster": Entry(summary="Write the files for the machines of a secure cluster."),
    "cluster new": Entry("cluster_new.new"),
    "init": Entry("cluster_setup.init", "Form a new cluster from its first members."),
    "context": Entry(summary="Choose the cluster that raftctl works on."),
    "context list": Entry("context.list_contexts"),
    "context show": Entry("context.show"),
    "context use": Entry("context.use"),
    "context add": Entry("context.add"),
    "context refresh": Entry("context_refresh.refresh"),
    "context remove": Entry("context.remove"),
    "cert": Entry(summary="Create and show the certificates of a cluster.", listed=Listed.BY_NAME),
    "cert ca": Entry("cert.ca"),
    "cert node": Entry("cert.node"),
    "cert client": Entry("cert.client"),
    "cert show": Entry("cert.show"),
    "token": Entry(summary="Create, list and revoke tokens.", listed=Listed.BY_NAME, default="create"),
    "token create": Entry("token.create"),
    "token list": Entry("token.list_tokens"),
    "token revoke": Entry("token.revoke"),
    "config": Entry(summary="Show the configuration file.", listed=Listed.NEVER),
    "config path": Entry("context.show_path"),
    "config view": Entry("context.view"),
    "completion": Entry("completion.completion", "Print the completion script of a shell.", listed=Listed.BY_NAME),
    "version": Entry("version.version", "Print the version of raftctl.", listed=Listed.BY_NAME),
    "help": Entry(summary="Show help for a command, or the common options.", listed=Listed.BY_NAME),
}

PANELS: Final = {"Main": _MAIN, "Observe": _OBSERVE, "Operate": _OPERATE, "Set-up": _SET_UP}
"""The headings of `raftctl --help`, and the commands under each."""
COMMANDS: Final = {path: entry for panel in PANELS.values() for path, entry in panel.items()}
"""Every command and group, by the words that follow `raftctl`."""


def subcommands(path: str) -> list[str]:
    """Return the paths of the commands in a group; those of the top level for an empty path."""
    return [one for one in COMMANDS if one.rpartition(" ")[0] == path]


def panel_of(path: str) -> str | None:
    """Return the heading of a top-level command."""
    return next((title for title, panel in PANELS.items() if path in panel and " " not in path), None)
