"""Opens an engine for an application in one call, with data directory and TCP transport. The call
also forms the cluster.
"""

from __future__ import annotations

import asyncio
import functools
import logging
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

import msgspec

from raft_engine.common.tls import default_domain
from raft_engine.config import Config
from raft_engine.errors import ConfigError
from raft_engine.management.access import host_name, is_loopback
from raft_engine.node_config import NodeConfig, check_address, parse_node_config
from raft_engine.server.certificate_watch import load_in_thread
from raft_engine.service.addresses import add_management_addresses, log_differing_addresses
from raft_engine.service.engine_thread import EngineThread
from raft_engine.service.handle import ServiceRaft
from raft_engine.service.node import ServiceNode
from raft_engine.service.state_machine import MachineSource, is_object
from raft_engine.types.ids import NodeId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.metrics import Alarm

logger = logging.getLogger("raft_engine.node")


async def open_raft(
    directory: str | Path,
    *,
    node_id: int,
    members: Mapping[int, str | NodeAddress],
    state_machine: MachineSource,
    cluster: str = "raft",
    config: Config | None = None,
    management: str | None = None,
    tls: Mapping[str, object] | None = None,
    tokens: str | Path | None = None,
    allowed_hosts: Collection[str] = (),
    trusted_proxies: Collection[str] = (),
    insecure_allow_plaintext: bool = False,
    wait_s: float | None = None,
) -> ServiceRaft:
    """Open or create a data directory, and start a node on it.

    Every first member of a cluster calls this with the same `members`.

    Args:
        directory: The node's data directory.
        node_id: The id of this node.
        members: The first members, including this node: for each, its raft address `host:port`, or
            a `Member` that also has the URL of its management endpoint. They count only when the
            cluster is formed.
        state_machine: An object, which is called on the current event loop; or a class or function
            that creates one, and then the engine runs in its own thread. If it takes an argument,
            it gets a directory for the state, which a wipe removes.
        cluster: The name of the cluster, the same on every node.
        config: The engine's settings; by default `Config()`.
        management: The `host:port` on which the node listens for raftctl. With None, raftctl can
            use only `management_app`.
        tls: The settings of [tls] in node.toml, such as `{"cert": …, "key": …, "ca": …}`. All
            members and the management endpoint then speak TLS. New files are used without a
            restart.
        tokens: The file with the tokens for the management endpoint. It is read again when it
            changes.
        allowed_hosts: Further host names by which clients call the management endpoint.
        trusted_proxies: Addresses or networks of proxies whose X-Forwarded-For names the client.
        insecure_allow_plaintext: Let other machines use the management endpoint without encryption.
        wait_s: How long the first start waits for the other members; None waits until all of them
            run. The cluster forms in any case as soon as they do.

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
    options: dict[str, Any] = {
        "node_id": node_id,
        "members": members,
        "state_machine": state_machine,
        "cluster": cluster,
        "config": config,
        "management": management,
        "tls": tls,
        "tokens": tokens,
        "allowed_hosts": allowed_hosts,
        "trusted_proxies": trusted_proxies,
        "insecure_allow_plaintext": insecure_allow_plaintext,
        "wait_s": wait_s,
    }
    if is_object(state_machine):
        return await open_here(directory, **options)
    thread = EngineThread()
    try:
        raft = await thread.run(lambda: open_here(directory, **options))
    except BaseException:
        await asyncio.to_thread(thread.stop)
        raise
    raft.thread = thread
    return raft


async def open_here(
    directory: str | Path,
    *,
    node_id: int,
    members: Mapping[int, str | NodeAddress],
    state_machine: MachineSource,
    cluster: str = "raft",
    config: Config | None = None,
    management: str | None = None,
    tls: Mapping[str, object] | None = None,
    tokens: str | Path | None = None,
    allowed_hosts: Collection[str] = (),
    trusted_proxies: Collection[str] = (),
    insecure_allow_plaintext: bool = False,
    wait_s: float | None = None,
) -> ServiceRaft:
    """As `open_raft`, with the engine on the current event loop."""
    if node_id not in members:
        raise ValueError(f"node {node_id} is not among the members {sorted(members)}")
    addresses = {
        NodeId(member): address if isinstance(address, NodeAddress) else NodeAddress(address)
        for member, address in members.items()
    }
    own = addresses[NodeId(node_id)]
    if management is not None and not own.management and host_name(management) not in {"0.0.0.0", "::"}:  # noqa: S104 (left out)
        scheme = "http" if tls is None or tls.get("mode", "require") != "require" else "https"
        own = addresses[NodeId(node_id)] = NodeAddress(own.raft, f"{scheme}://{management}")
    found = _endpoint_settings(
        own, cluster, management, tls, tokens, allowed_hosts, trusted_proxies, insecure_allow_plaintext
    )
    settings = msgspec.structs.replace(
        found,
        cluster=cluster,
        node_id=NodeId(node_id),
        data_dir=Path(directory),
        listen_raft=own.raft,
        advertise=own,
        bootstrap=addresses,
        raft=config or Config(),
        alarms=_alarms_of_raft_port(own.raft, found),
    )
    for alarm in settings.alarms:  # without an endpoint, only the log shows them
        logger.warning("%s (hint: %s)", alarm.detail, alarm.hint)
    loaded_tls = await load_in_thread(settings.tls, settings.node_id)
    node = ServiceNode(settings, state_machine, is_open=insecure_allow_plaintext, loaded_tls=loaded_tls)
    raft = node.raft_handle
    try:
        await node.start(management)
        await node.form_cluster(wait_s)
    except BaseException:
        await node.close()
        raise
    log_differing_addresses(raft.metrics(), addresses)
    if any(address.management for address in addresses.values()):
        secured = {member: node.tls.secured(address) for member, address in addresses.items()}
        raft.on_leader_change(functools.partial(add_management_addresses, raft, secured), _nothing)
    return raft


def _nothing(_term: int) -> None:
    """Do nothing at the end of the term."""


def _alarms_of_raft_port(address: str, settings: NodeConfig) -> tuple[Alarm, ...]:
    """Return the alarm for a program whose raft address other machines reach without TLS."""
    if is_loopback(host_name(address)) or (settings.tls is not None and settings.tls.mode == "require"):
        return ()
    detail = f"every process that reaches {address} can read and change all data: there is no TLS between the members"
    return (Alarm("insecure_plaintext", detail, "open the engine with tls=…, or use a network that only members reach"),)


def _endpoint_settings(
    own: NodeAddress,
    cluster: str,
    management: str | None,
    tls: Mapping[str, object] | None,
    tokens: str | Path | None,
    allowed_hosts: Collection[str],
    trusted_proxies: Collection[str],
    insecure_allow_plaintext: bool,
) -> NodeConfig:
    """Return settings for the management endpoint, checked like those of node.toml. All other
    values are placeholders.

    Raises: ConfigError.
    """
    listen = management or "127.0.0.1:0"
    security: dict[str, object] = {
        "allowed_hosts": list(allowed_hosts),
        "trusted_proxies": list(trusted_proxies),
        "insecure_allow_plaintext": insecure_allow_plaintext,
        "insecure_allow_anyone": insecure_allow_plaintext,
    }
    if tokens is not None:
        security["tokens"] = str(tokens)
    advertised = {"management": own.management or "http://127.0.0.1:1", "raft": "127.0.0.1:1"}
    if own.management:
        check_address(NodeAddress("127.0.0.1:1", own.management), "members")
    document: dict[str, object] = {
        "cluster": "service",
        "node_id": 1,
        "data_dir": "data",
        "listen": {"management": listen, "raft": "127.0.0.1:1"},
        "advertise": advertised,
        "security": security,
    }
    if tls is not None:
        written = {name: str(value) if isinstance(value, Path) else value for name, value in tls.items()}
        document["tls"] = {"domain": default_domain(cluster)} | written
    try:
        return parse_node_config(document, Path.cwd())
    except ConfigError as error:
        detail = str(error)
        if "insecure_allow_plaintext" in detail:
            detail = (
                f"management={listen!r} can be reached from other machines, without encryption; "
                "pass tls=…, listen on 127.0.0.1, or accept that with insecure_allow_plaintext=True"
            )
        elif "insecure_allow_anyone" in detail:
            detail = f"every client that reaches management={listen!r} has all permissions; pass tokens=FILE"
        for setting in ("listen.management", "security.tokens", "security.allowed_hosts", "security.trusted_proxies"):
            detail = detail.replace(setting, setting.partition(".")[2])
        raise ConfigError(detail) from error
