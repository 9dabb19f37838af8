"""drain, rolling-restart, replace-node: runbooks that take one node away at a time. member start
brings back an engine that was left stopped.
"""

from __future__ import annotations

from typing import Annotated, Final

from raftctl.actions import triggers
from raftctl.actions.action import plan_for
from raftctl.actions.etcd import members as etcd_members
from raftctl.actions.perform import perform
from raftctl.advice import COMMAND
from raftctl.commands.completers import complete_nodes
from raftctl.commands.member_addresses import advising_installation, ask_member
from raftctl.commands.options import NodeArgument, option
from raftctl.config.node_drivers import chosen_driver
from raftctl.config.settings import Engine
from raftctl.deadline import TIMEOUT_S, timeout_means
from raftctl.errors import usage
from raftctl.runbook.builtin.drain import Drain, DrainParams
from raftctl.runbook.builtin.replace_node import ReplaceNode, ReplaceParams
from raftctl.runbook.builtin.rolling_patch import PatchParams, RollingPatch
from raftctl.runbook.builtin.rolling_restart import RestartParams, RollingRestart, restart_order
from raftctl.runbook.drivers.selection import driver_name
from raftctl.runbook.etcd.driver import member_driver
from raftctl.runbook.etcd.replace import EtcdReplace, EtcdReplaceParams
from raftctl.runbook.etcd.restart import EtcdPatch, EtcdRestart
from raftctl.runbook.lock import current_run
from raftctl.runbook.outcome import reporting
from raftctl.runbook.runner import start
from raftctl.session import Session
from raftctl.text import listed, node_list

_CATCH_UP_S: Final = 900.0
_RESTART_S: Final = 120.0
"""The time limit for one node to start, replay its log and follow the leader."""
_PATCH_S: Final = 900.0
"""The same limit for a node whose machine is patched, and the limit for its command and for its reboot."""


@timeout_means(TIMEOUT_S, "Time limit for planning")
def drain(
    session: Session,
    node: NodeArgument,
    undo: Annotated[bool, option("--undo", "Allow the node to become leader again.")] = False,
) -> None:
    """Move leadership off a node, and keep it from campaigning.

    On etcd, drain only moves leadership: the member can be elected again.
    """
    if session.settings.engine is Engine.ETCD:
        perform(session, [etcd_members.drain(session, session.observe_with_leader(), node)])
        session.output.note(f"etcd can elect node {node} again at any time, so stop it soon")
        return
    start(session, Drain(DrainParams(node=node, undo=undo)))


def start_engine(session: Session, node: NodeArgument) -> None:
    """Start the stopped engine inside a node's running process."""
    observed = session.observe(full_timeout_for=[node])
    perform(session, [plan_for(observed, lambda now: triggers.start_engine(session, now, node, current_run(session, now)))])


@timeout_means(_RESTART_S, "How long to wait for each node to come back")
def rolling_restart(
    session: Session,
    only: Annotated[
        list[str] | None, option("--only NODE", "Only this node; repeatable.", autocompletion=complete_nodes)
    ] = None,
    driver: Annotated[
        str | None,
        option(
            "--driver DRIVER",
            "How to restart each node. The driver http restarts only the engine, which reads node.toml again. "
            "The drivers ssh, local, command and manual restart the process, "
            "as an upgrade requires. Default: from the context, else http (manual on etcd).",
        ),
    ] = None,
    reboot: Annotated[
        bool, option("--reboot", "Reboot each machine with the driver ssh; --timeout then defaults to 15m.")
    ] = False,
    while_stopped: Annotated[
        str | None,
        option(
            "--while-stopped COMMAND",
            "Run this shell command as root on each machine while its node is stopped, before any reboot. It needs the "
            "driver ssh, and is ended after --timeout, which then defaults to 15m.",
        ),
    ] = None,
) -> None:
    """Restart all nodes one at a time, the leader last.

    The next node is restarted once the previous one is back. Changes to node.toml are applied. For
    upgrades, see --driver.
    """
    with reporting(session):
        nodes = [session.node_id(text) for text in only or []]
        is_etcd = session.settings.engine is Engine.ETCD
        if while_stopped is not None and while_stopped.strip() in {"", COMMAND}:
            raise usage("--while-stopped needs the text of a command", "type it in quotes; the cluster does not store it")
        patches = reboot or while_stopped is not None
        if patches and driver not in {None, "ssh"}:
            hint = "use --driver ssh, or work on each machine by hand with only --driver manual"
            raise usage(f"{'--reboot' if reboot else '--while-stopped'} needs the driver ssh", hint)
        order = restart_order(session.observe(), nodes)
        if patches and driver is None:
            _check_ssh_may_replace(session, order, has_command=while_stopped is not None)
        drivers = {node: _restart_driver(session, node, "ssh" if patches else driver) for node in order}
        if patches:
            limit_s = session.settings.timeout_s(_PATCH_S)
            patch = PatchParams(
                only=nodes, drivers=drivers, timeout_s=limit_s, reboot=reboot, while_stopped=while_stopped or ""
            )
            start(session, EtcdPatch(patch) if is_etcd else RollingPatch(patch))
        else:
            params = RestartParams(only=nodes, drivers=drivers, timeout_s=session.timeout_s)
            start(session, EtcdRestart(params) if is_etcd else RollingRestart(params))


def _check_ssh_may_replace(session: Session, nodes: list[int], *, has_command: bool) -> None:
    """Refuse to use ssh for a node to which the context gives another driver. A mere reboot of raft_engine only warns."""
    context = session.settings.context
    others = {node: name for node in nodes if context and (name := chosen_driver(context, node)) not in {"", "ssh"}}
    if not others:
        return
    option_name = "--while-stopped" if has_command else "--reboot"
    names = listed(sorted(set(others.values())))
    conflict = f"{option_name} needs the driver ssh, but the context has {names} for {node_list(sorted(others))}"
    if has_command or session.settings.engine is Engine.ETCD:
        raise usage(conflict, "add --driver ssh if raftctl can log in there, or work by hand with only --driver manual")
    session.output.warn(f"{conflict}; this run uses ssh", "to omit this warning, add --driver ssh")


def _restart_driver(session: Session, node: int, typed_driver: str | None) -> str:
    if session.settings.engine is Engine.ETCD:
        return member_driver(session, node, typed_driver, wipes=False)
    return driver_name(session, node, typed_driver)


@timeout_means(_CATCH_UP_S, "How long to wait for the new node to catch up", is_extended=True)
def replace_node(
    session: Session,
    old: NodeArgument,
    new: Annotated[str, option("--with URL", "Management URL of the new node, or ID=RAFT,URL.")],
) -> None:
    """Replace a voter, dead or alive, with a new node.

    On etcd, use --with NAME=PEER-URL. raftctl then asks you to start the new member.
    """
    if session.settings.engine is Engine.ETCD:
        on_etcd = EtcdReplaceParams(old=old, new=new, timeout_s=session.timeout_s, has_timeout=session.has_timeout)
        start(session, EtcdReplace(on_etcd))
        return
    with reporting(session), advising_installation(session):
        node, address = ask_member(session, new)
    params = ReplaceParams(old=old, new=node, address=address, timeout_s=session.timeout_s, has_timeout=session.has_timeout)
    start(session, ReplaceNode(params))
