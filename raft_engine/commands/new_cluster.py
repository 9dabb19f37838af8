"""`raft-engine new-cluster`: starts a new cluster from a backup, or from a surviving node after the
loss of a majority.

Run it on each machine while the node is stopped. On one machine it creates the state and the first
voter, and on the other machines it creates an empty node that only this cluster can add. Old data
is moved aside, never removed. The new path of the old data is the only output on stdout, for
scripts.

Exactly one of three options says what the node becomes:

- `--from`: the first voter, with the data of a backup.
- `--plan`: the first voter with its own data if the recovery plan has chosen it, and otherwise an empty node.
- `--join`: an empty node.

Described in docs/disaster.md.
"""

# ruff: noqa: T201 (a program prints)

from __future__ import annotations

import argparse
import re
import sys
from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from raft_engine.commands.audit import note_change
from raft_engine.commands.exit_codes import DAMAGED, DONE
from raft_engine.commands.messages import say, say_left_out
from raft_engine.commands.options import add_flag, add_option
from raft_engine.commands.path_arguments import file_or_pipe, written_path
from raft_engine.commands.serve import add_class, add_config
from raft_engine.commands.wipe import report_unconfirmed, said_yes
from raft_engine.common.recovery_plan import RecoveryPlan
from raft_engine.common.settings.deployment import command_line, here
from raft_engine.common.settings.service_layout import SERVICE
from raft_engine.errors import WouldLose
from raft_engine.kv.disk.offline_store import KEY_VALUE_STATE
from raft_engine.lifecycle.joining import members_of, refuse_second_cluster
from raft_engine.lifecycle.new_cluster import (
    Locked,
    Site,
    begin_with_backup,
    check_plan,
    follow_plan,
    has_followed,
    has_joined,
    join,
    load_plan,
    locked,
    opened,
)
from raft_engine.server.certificate_watch import load_or_refuse
from raft_engine.server.node_config import NodeConfig, load_node_config
from raft_engine.service.served_class import check_same_class, chosen_class, state_kind_named
from raft_engine.storage.backup_format import LeftOut
from raft_engine.storage.directory.new_cluster import StateKind
from raft_engine.storage.identity import Identity
from raft_engine.transport.credentials import NodeTls
from raft_engine.types.log_id import entry_text
from raft_engine.types.membership import Membership

SUMMARY: Final = "Start a new cluster from a stopped node, or prepare the node to join one. Old data is kept."
_CLUSTER_ID: Final = re.compile(r"[0-9a-f]{32}")


class _Replaced(NamedTuple):
    """The result of replacing a node's data. `old_data_name` is empty if there was no old data."""

    old_data_name: str
    has_left_keys_out: bool = False


def add_options(command: argparse.ArgumentParser) -> None:
    add_config(command)
    what = command.add_mutually_exclusive_group(required=True)
    add_option(what, "--from FILE", "start from this backup (- reads standard input)", dest="backup", type=file_or_pipe)
    text = "carry out this plan, which raftctl recover plan wrote (- reads standard input)"
    add_option(what, "--plan FILE", text, type=written_path)
    add_option(what, "--join CLUSTER_ID", "move the old data aside, and wait to be added to the cluster with this id")
    add_class(command)
    add_flag(
        command, "--replace", "with --from: stop the old cluster's nodes if they return (by default both clusters may run)"
    )
    add_option(command, "--confirm CLUSTER", "the cluster's name, to confirm without a terminal if there is old data")


def check_usage(options: argparse.Namespace) -> str | None:
    """Return what is wrong with the options, if anything."""
    if options.join is not None and not _CLUSTER_ID.fullmatch(options.join):
        return "--join needs the cluster id (32 hex digits), which new-cluster printed on the first node and raftctl status -o json shows"
    if options.replace and options.backup is None:
        return "--replace can be used only with --from (a plan always replaces the old cluster)"
    return None


def run(options: argparse.Namespace) -> int:
    """Carry out `raft-engine new-cluster` and return its exit code.

    Raises:
        StorageError: The data cannot be read or used.
        StorageFailed: The disk failed.
        ConfigError: The settings cannot be used.
    """
    config = load_node_config(options.config)
    site = Site(config.data_dir, config.cluster, config.node_id, config.advertise)
    plan = None if options.plan is None else load_plan(options.plan)
    choice = chosen_class(config, options.state_machine)
    kind = KEY_VALUE_STATE if choice is None else state_kind_named(*choice)
    # Locking also completes an earlier command that was interrupted. That may leave nothing to do.
    with locked(site, joins=options.join or "") as directory:
        identity = directory.identity
        if identity is not None and _is_done(options, plan, identity, was_interrupted=directory.was_interrupted):
            _report_done(options, site, directory, identity.cluster_id)
            return DONE
        if directory.was_interrupted:
            say(f"completed an interrupted command first (data that it moved aside: {directory.retired or 'none'})")

        # Check a plan or a join first, so that it is refused before the operator is asked. The change comes last.
        replace_data: Callable[[], _Replaced]
        if plan is not None:
            check_plan(site, plan, identity)
            if choice is not None and site.node_id == plan.chosen:
                check_same_class(site.directory, choice)
            replace_data = partial(_follow, site, kind, plan, identity)
        elif options.join is not None:
            members = members_of(options.join, site.directory, identity, _tls_of(config))
            _check_id_is_free(site, options.join, members)
            replace_data = partial(_join_and_advise, site, options.join, members)
        else:
            replace_data = partial(_restore, site, kind, options.backup, identity, config, replaces=options.replace)

        if not _ask_to_move_aside(options, site, identity):
            return report_unconfirmed(options)
        replaced = replace_data()
        _audit(options, site, replaced.old_data_name)
    _print_old_data_path(site, replaced.old_data_name)
    if here().is_service:
        say(f"to start the node: sudo systemctl start {SERVICE}")
    if replaced.has_left_keys_out:
        say("another node may have these keys intact: see docs/disaster.md#every-copy-is-damaged")
        return DAMAGED
    return DONE


def _tls_of(config: NodeConfig) -> NodeTls:
    return NodeTls(load_or_refuse(config.tls, config.node_id))


def _is_done(options: argparse.Namespace, plan: RecoveryPlan | None, identity: Identity, *, was_interrupted: bool) -> bool:
    """Return whether the directory is already as the command would leave it, so that a repetition moves nothing aside."""
    if plan is not None:
        return has_followed(plan, identity)
    if options.join is not None:
        has_data_of_cluster = has_joined(options.join, identity)
        was_just_prepared_for_it = was_interrupted and identity.cluster_id == options.join
        return has_data_of_cluster or was_just_prepared_for_it
    return False  # a backup is restored again each time, because the data may have changed


def _ask_to_move_aside(options: argparse.Namespace, site: Site, identity: Identity | None) -> bool:
    """Return whether the node has nothing to lose, or the operator agrees."""
    if identity is None or not identity.has_promised:
        return True
    what = f"moves all data of node {identity.node_id} aside, including its vote, and makes the node part of another cluster"
    return said_yes(options, site.cluster, what)


def _report_done(options: argparse.Namespace, site: Site, directory: Locked, cluster_id: str) -> None:
    state = f"node {site.node_id} is part of cluster {cluster_id}"
    if directory.was_interrupted:
        _audit(options, site, directory.retired)
        say(f"completed the interrupted command: {state}; start it")
        _print_old_data_path(site, directory.retired)
    else:
        old_data = f"; its old data is in {directory.retired}" if directory.retired else ""
        say(f"{state} already; nothing was changed{old_data}")


def _audit(options: argparse.Namespace, site: Site, old_data_name: str) -> None:
    asked = {"plan": str(options.plan or ""), "join": options.join, "from": options.backup}
    note_change(site.directory, site.node_id, "new-cluster", **asked, retired=old_data_name)


def _print_old_data_path(site: Site, old_data_name: str) -> None:
    if old_data_name:
        print(site.directory / old_data_name)
        back = command_line("raft-engine restore --config node.toml --retired", old_data_name)
        say(f"the old data is kept; to go back: {back}")


def _restore(
    site: Site, kind: StateKind, backup: str, identity: Identity | None, config: NodeConfig, *, replaces: bool
) -> _Replaced:
    """Begin a cluster with a backup, and say what to do next."""
    check = partial(refuse_second_cluster, site, identity, tls=_tls_of(config))
    is_standard_input = backup == "-"
    with nullcontext(sys.stdin.buffer.read) if is_standard_input else opened(Path(backup)) as read_bytes:
        begun = begin_with_backup(site, kind, read_bytes, backup, identity, replaces=replaces, check=check)
    about = begun.description
    say(
        f"node {site.node_id} now holds the data of cluster {about.cluster!r} as of {entry_text(about.last_log_id)} ({about.taken_at})"
    )
    say_left_out(about.left_out)
    say(f"start the node: it will be the only voter of cluster {begun.cluster_id}")
    join_command = f"raft-engine new-cluster --config node.toml --join {begun.cluster_id}"
    if here().is_service:  # only a service has the same paths on the other machines as on this one
        join_command = command_line(join_command)
    say(f"on each other machine: {join_command}")
    return _Replaced(old_data_name=begun.retired)


def _follow(site: Site, kind: StateKind, plan: RecoveryPlan, identity: Identity | None) -> _Replaced:
    """Carry out a recovery plan, and list the damaged keys that it leaves out."""
    left_out: list[LeftOut] = []

    def report(damaged: LeftOut) -> None:
        say_left_out(damaged)  # list the keys before the data is replaced, because a repetition would not list them
        left_out.append(damaged)

    old_data_name = follow_plan(site, kind, plan, identity, report)
    if site.node_id == plan.chosen:
        survivor = plan.survivor(site.node_id)
        last_index = survivor.last.index if survivor is not None else "-"
        say(f"node {site.node_id} has kept its whole log, up to entry {last_index}")
        say(f"start the node: it will be the only voter of cluster {plan.new_cluster_id}")
        say("then run: raftctl recover finish")
    else:
        say(f"node {site.node_id} is empty, and waits to be added to cluster {plan.new_cluster_id}; start it")
    return _Replaced(old_data_name, has_left_keys_out=bool(left_out))


def _check_id_is_free(site: Site, cluster_id: str, members: Membership | None) -> None:
    """Check that this node's id is free in the cluster that it joins.

    Raises:
        WouldLose: Another node of the cluster has this id.
    """
    if members is None:
        return
    other = members.nodes.get(site.node_id)
    if other is None or other.raft == site.address.raft:
        return
    free = max(members.nodes) + 1
    raise WouldLose(
        f"cluster {cluster_id[:8]} has another node {site.node_id}, at {other.raft}; nothing was changed",
        path=str(site.directory),
        hint=f"set node_id = {free} in node.toml (that id is free), and repeat the command",
    )


def _join_and_advise(site: Site, cluster_id: str, members: Membership | None) -> _Replaced:
    """Empty the node for another cluster, and say how to add it. `members` is None if they are unknown."""
    old_data_name = join(site, cluster_id)
    node_id = site.node_id
    member = f"{node_id}={site.address.raft},{site.address.management}"
    add = f"raftctl member add {member} --voter"
    say(f"node {node_id} is empty, and waits to be added to cluster {cluster_id}")
    if members is None:
        say(f"start it; if raftctl nodes lists no node {node_id}: {add}")
        say(f"if it lists node {node_id} at {site.address.raft}: raftctl rejoin-node {node_id}")
        say(
            "if it lists that id at another address: stop this node, set a free node_id in node.toml, and repeat this command"
        )
    elif node_id in members.nodes:
        say(f"start it, then: raftctl rejoin-node {node_id}")
    else:
        say(f"start it, then: {add}; in a recovery, you may repeat raftctl recover finish instead")
    return _Replaced(old_data_name)
