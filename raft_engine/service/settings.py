"""Turns the arguments of `open_raft` into the settings of a node, with the checks that node.toml gets."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Final

import msgspec

from raft_engine.config import Config
from raft_engine.errors import ConfigError
from raft_engine.management.protocol.access import host_name
from raft_engine.server.node_config import (
    SCRUB_INTERVAL_S,
    NodeConfig,
    check_dual_stack,
    check_host_port,
    check_management_url,
    check_scrub_interval,
    read_security,
    read_tls,
    setting_path,
)
from raft_engine.server.node_exposure import Waivers, Wording, alarms_of_accepted_risks, certificate_commands
from raft_engine.transport.tls_settings import TlsSettings
from raft_engine.types.ids import NodeId
from raft_engine.types.membership import NodeAddress

USE_TOKENS: Final = 'run `raftctl token create admin NAME`, and pass tokens="certs/tokens"'


class Arguments(msgspec.Struct, frozen=True, kw_only=True):
    """The arguments of `open_raft` that describe the node. See `open_raft` for their meaning."""

    directory: str | Path
    node_id: int
    members: Mapping[int, str | NodeAddress]
    cluster: str
    config: Config | None
    management: str | None
    tls: Mapping[str, object] | None
    tokens: str | Path | None
    allowed_hosts: Collection[str]
    trusted_proxies: Collection[str]
    waivers: Waivers
    scrub_interval_s: int = SCRUB_INTERVAL_S
    listen: str | None = None
    dual_stack: bool | None = None


def node_config_of(given: Arguments) -> NodeConfig:
    """Return the checked settings.

    Raises:
        TypeError: `listen`, `dual_stack` or a waiver has the wrong type.
        ValueError: This node is not among the members.
        ConfigError: An argument is invalid or unsafe.
    """
    if not isinstance(given.listen, str | None):
        raise TypeError(f'listen must be a string such as "0.0.0.0:7101", not {given.listen!r}')
    if not isinstance(given.dual_stack, bool | None):  # a true value such as "no" would open the port to IPv4
        raise TypeError(f"dual_stack must be True, False or None, not {given.dual_stack!r}")
    for risk, waiver in msgspec.structs.asdict(given.waivers).items():
        if waiver not in (True, False, None):  # a true value such as "no" would accept the risk
            raise TypeError(f"insecure_allow_{risk} must be True or False, not {waiver!r}")
    if given.node_id not in given.members:
        raise ValueError(f"node {given.node_id} is not among the members {sorted(given.members)}")
    node_id = NodeId(given.node_id)
    base = Path.cwd()
    members = {
        NodeId(member): address if isinstance(address, NodeAddress) else NodeAddress(address)
        for member, address in given.members.items()
    }
    listen = check_host_port(given.management, "management") if given.management else ""
    tls = _tls_settings(given, base)
    advertised = _with_management_url(members[node_id], listen, tls)
    members[node_id] = advertised
    if advertised.management:
        check_management_url(advertised.management, "members.management")
    tokens_file = None if given.tokens is None else setting_path(str(given.tokens), "tokens", base)
    # `section` is empty, because the messages name arguments instead of settings in a section of node.toml.
    security, alarms = read_security(
        listen, advertised.management, list(given.allowed_hosts), list(given.trusted_proxies), tokens_file, tls, section=""
    )
    config = NodeConfig(
        cluster=given.cluster,
        node_id=node_id,
        data_dir=Path(given.directory),
        listen_management=listen,
        listen_raft=check_host_port(given.listen, "listen") if given.listen else advertised.raft,
        advertise=advertised,
        bootstrap=members,
        raft=given.config or Config(),
        state_machine="disk",  # this setting only chooses the kind of the bundled key-value store
        snapshots_to_keep=1,
        scrub_interval_s=check_scrub_interval(given.scrub_interval_s, "scrub_interval_s"),
        security=security,
        alarms=alarms,
        tls=tls,
        tokens_file=tokens_file,
        dual_stack=given.dual_stack,
    )
    check_dual_stack(config, "dual_stack")
    risk_alarms = alarms_of_accepted_risks(config.exposure, given.waivers, _wording_of_risks(config, members))
    return msgspec.structs.replace(config, alarms=(*alarms, *risk_alarms))


def _tls_settings(given: Arguments, base: Path) -> TlsSettings | None:
    """Read the argument `tls` as if it were the table `[tls]` of node.toml, in which paths are strings."""
    if given.tls is None:
        return None
    if not isinstance(given.tls, Mapping):
        raise ConfigError(f'tls must be like {{"cert": …, "key": …, "ca": …}}, not a {type(given.tls).__name__}')
    table = {name: str(value) if isinstance(value, Path) else value for name, value in given.tls.items()}
    return read_tls({"tls": table}, base, given.cluster)


def _with_management_url(address: NodeAddress, listen: str, tls: TlsSettings | None) -> NodeAddress:
    """Return this node's address. If it lacks a management URL, derive one from the `host:port` of the endpoint."""
    if not listen or address.management:
        return address
    if host_name(listen) in {"0.0.0.0", "::"}:  # noqa: S104 (a wildcard names no host that clients could call)
        return address
    scheme = "https" if tls is not None and tls.mode == "require" else "http"
    return NodeAddress(address.raft, f"{scheme}://{listen}")


def _wording_of_risks(config: NodeConfig, members: Mapping[NodeId, NodeAddress]) -> Wording:
    stem = f"certs/node-{config.node_id}"
    files = {"cert": f"{stem}.crt", "key": f"{stem}.key", "ca": "certs/ca.crt"}
    return Wording(
        management=f"management={config.listen_management!r}",
        raft=f"the raft port ({config.listen_raft})",
        use_tls=f"run {certificate_commands(config.cluster, members)}, and pass tls={files}",
        require_tls='pass "mode": "require" in tls= on every node',
        use_tokens=USE_TOKENS,
        waiver="insecure_allow_{}=True",
    )
