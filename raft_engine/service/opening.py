"""Opens an engine for an application in one call, with data directory and TCP transport. The call
also forms the cluster.
"""

from __future__ import annotations

import asyncio
import functools
import logging
from collections.abc import Collection, Mapping
from itertools import takewhile
from pathlib import Path

from raft_engine.common.system.threads import in_daemon_thread
from raft_engine.config import Config
from raft_engine.errors import Damaged, Fatal, StorageFailed, WrongDirectory
from raft_engine.lifecycle.retries import STAY_HINT, StateMachineFullError, is_disk_full, stays_on_full_disk
from raft_engine.server.node import Node
from raft_engine.server.node_config import SCRUB_INTERVAL_S, NodeConfig
from raft_engine.server.node_exposure import Waivers
from raft_engine.service.addresses import add_management_addresses, differing_addresses
from raft_engine.service.engine_thread import EngineThread
from raft_engine.service.handle import ServiceRaft
from raft_engine.service.host import ApplicationHost
from raft_engine.service.settings import Arguments, node_config_of
from raft_engine.service.state_machine import MachineSource, is_object
from raft_engine.storage.recovery_hints import NEW_INCARNATION_HINT, SERVE_STOPPED, for_node, with_hint
from raft_engine.types.hints import Hint, steps_of
from raft_engine.types.ids import NodeId
from raft_engine.types.membership import NodeAddress

logger = logging.getLogger("raft_engine.node")

SILENT_S = 3.0
"""How long the first start waits before it logs which members are missing. Members that start
together need less time.
"""
LOOK_S = 0.1
"""How often a start on a full disk checks whether a retry or a purge has started the engine."""


async def open_raft(
    directory: str | Path,
    *,
    node_id: int,
    members: Mapping[int, str | NodeAddress],
    state_machine: MachineSource,
    cluster: str = "raft",
    config: Config | None = None,
    listen: str | None = None,
    dual_stack: bool | None = None,
    management: str | None = None,
    tls: Mapping[str, object] | None = None,
    tokens: str | Path | None = None,
    allowed_hosts: Collection[str] = (),
    trusted_proxies: Collection[str] = (),
    insecure_allow_plaintext: bool = False,
    insecure_allow_anyone: bool = False,
    wait_s: float | None = None,
    scrub_interval_s: int = SCRUB_INTERVAL_S,
) -> ServiceRaft:
    """Open or create a data directory, and start a node on it.

    Every initial member of a cluster calls this with the same `members`.

    On a full disk, the call raises `StorageFailed`. With `RAFT_ENGINE_STAY_ON_FULL_DISK=1` in the environment, it
    waits for space instead, and `raftctl purge-log` can free the log through `management`.

    Args:
        directory: The node's data directory.
        node_id: The id of this node.
        members: The initial members, including this node. Each is a raft address `host:port`, or a
            `Member` that also has the URL of its management endpoint. They are used only to form
            the cluster.
        state_machine: An object, which is called on the current event loop. Or a class or function
            that creates the object, in which case the engine runs in its own thread. If the class
            or function takes an argument, it gets a directory for the state, which a wipe removes.
        cluster: The name of the cluster, the same on every node.
        config: The engine's settings. The default is `Config()`.
        listen: The `host:port` on which the node listens for the other members, such as
            `"0.0.0.0:7101"`. With None, the node listens on its own address in `members`.
        dual_stack: Whether a port on `[::]` also accepts IPv4. With None, it does so only if it
            requires TLS and credentials.
        management: The `host:port` on which the node listens for raftctl. With None, raftctl can
            use only `management_app`.
        tls: The settings of `[tls]` in node.toml, such as `{"cert": …, "key": …, "ca": …}`. All
            members and the management endpoint then use TLS. Changed files take effect without a
            restart. A port that is not on loopback needs TLS.
        tokens: The file with the tokens for the management endpoint. It is read again when it
            changes. An endpoint that is mounted, or is not on loopback, needs tokens.
        allowed_hosts: Further host names by which clients call the management endpoint.
        trusted_proxies: The addresses or networks of proxies whose `X-Forwarded-For` header names
            the client.
        insecure_allow_plaintext: Listen without TLS on addresses other than loopback. The node raises
            the alarm `insecure_plaintext`.
        insecure_allow_anyone: Without `tokens`, give every client all permissions at an endpoint that is
            mounted, or is not on loopback. The node raises the alarm `insecure_anyone`.
        wait_s: How long the first start waits for the other members. None waits until all of them
            run. In either case, the cluster forms as soon as all members run.
        scrub_interval_s: The longest time between two comparisons of this node's state with the
            states of the other nodes. 0 switches the comparisons off.

    Returns:
        The running node. Its `shutdown` closes everything.

    Raises:
        ValueError: This node is not among the members.
        ConfigError: An argument is invalid or unsafe; the message names it.
        StorageError: The directory is in use, belongs to another node, or is corrupt. The message
            says what to do.
        TransportError: The node cannot listen on its address.
        Fatal: The engine failed while it started.
    """
    given = Arguments(
        directory=directory,
        node_id=node_id,
        members=members,
        cluster=cluster,
        config=config,
        listen=listen,
        dual_stack=dual_stack,
        management=management,
        tls=tls,
        tokens=tokens,
        allowed_hosts=allowed_hosts,
        trusted_proxies=trusted_proxies,
        waivers=Waivers(plaintext=insecure_allow_plaintext, anyone=insecure_allow_anyone),
        scrub_interval_s=scrub_interval_s,
    )
    if is_object(state_machine):
        return await open_here(given, state_machine, wait_s)
    thread = EngineThread()
    try:
        raft = await thread.run(lambda: open_here(given, state_machine, wait_s))
    except BaseException:
        await in_daemon_thread(thread.stop, "raft-stop")
        raise
    raft.thread = thread
    return raft


async def open_here(given: Arguments, state_machine: MachineSource, wait_s: float | None) -> ServiceRaft:
    """Implement `open_raft` with the engine on the current event loop."""
    node_config = node_config_of(given)
    members = node_config.bootstrap or {}
    host = ApplicationHost(state_machine, allows_anyone=given.waivers.anyone)
    node = await _open_node(node_config, host)
    try:
        if not node.member.engine_starts:
            await _wait_for_engine(node)
            await host.check_start()
        await _wait_for_cluster(node, members, wait_s)
        _refuse_if_data_is_elsewhere(host, node_config.data_dir)
    except BaseException:
        await node.close()
        raise
    raft = host.handle
    for alarm in differing_addresses(raft.metrics(), members):
        logger.warning("%s (hint: %s)", alarm.detail, alarm.hint)
    if any(address.management for address in members.values()):
        secured = {member: node.tls.secured(address) for member, address in members.items()}
        add_addresses = functools.partial(add_management_addresses, raft, secured)
        raft.on_leader_change(add_addresses, lambda _term: None)  # there is nothing to do when leadership ends
    return raft


async def _open_node(config: NodeConfig, host: ApplicationHost) -> Node:
    """Open the node. If its directory is damaged, give advice that an application can follow.

    The usual advice may be to run `serve` with the engine stopped, which an application cannot do. The steps
    from the first command on are then replaced by the advice to start a new incarnation.
    """
    try:
        return await Node.open(config, host, stays_on_full_disk=stays_on_full_disk())
    except StorageFailed as error:
        # The caller gets the exception of its own state machine, as after any other failure to create it.
        raised = (error.__cause__ or error) if isinstance(error, StateMachineFullError) else error
        if is_disk_full(error) and not stays_on_full_disk():
            raised.add_note(STAY_HINT)
        raise raised from raised.__cause__
    except Damaged as error:
        steps = steps_of(error.hint)
        suggests_serve_stopped = any(step.command == tuple(SERVE_STOPPED.split()) for step in steps)
        if not suggests_serve_stopped:
            raise
        before_first_command = takewhile(lambda step: not step.command, steps)
        hint = Hint(*before_first_command, NEW_INCARNATION_HINT)
        raise with_hint(error, for_node(hint, config.node_id)) from error


async def _wait_for_engine(node: Node) -> None:
    """Wait for the first engine, without which there is no handle. Raise the failure that ends the attempts."""
    member = node.member
    hint = "if the disk is full, free space or run raftctl purge-log --upto snapshot --all"
    if not node.config.listen_management:
        hint += ", for which open_raft needs the argument management"
    logger.warning("open_raft waits until the engine can start (hint: %s)", hint)
    while not member.engine_starts:
        if member.error is not None and member.final_failure():
            raise member.error
        for alarm in member.alarms:
            if alarm.code == "cannot_start":
                raise Fatal(alarm.detail)
        await asyncio.sleep(LOOK_S)


def _refuse_if_data_is_elsewhere(host: ApplicationHost, data_dir: Path) -> None:
    """Raise `WrongDirectory` if the node is excluded from its cluster with the code `data_elsewhere`."""
    exclusion = host.exclusion()
    if exclusion is not None and exclusion.code == "data_elsewhere":
        raise WrongDirectory(exclusion.detail, path=str(data_dir), hint=exclusion.hint)


async def _wait_for_cluster(node: Node, members: Mapping[NodeId, NodeAddress], wait_s: float | None) -> None:
    """Return when the cluster is formed, or after `wait_s`. Log a warning if the first, silent wait is not enough."""
    settled = asyncio.ensure_future(node.member.forming.settled())
    try:
        if wait_s == 0:
            return
        silent_s = SILENT_S if wait_s is None else min(SILENT_S, wait_s)
        done, _ = await asyncio.wait([settled], timeout=silent_s)
        if done:
            return
        logger.warning(
            "open_raft waits until all initial members run: %s (hint: with wait_s=0 it returns at once)",
            ", ".join(f"{node_id} at {address.raft}" for node_id, address in members.items()),
        )
        remaining_s = None if wait_s is None else max(0.0, wait_s - SILENT_S)
        await asyncio.wait([settled], timeout=remaining_s)
    finally:
        settled.cancel()
