"""Reads and checks node.toml.

Everything is checked before a node starts. An unknown key is an error, because a setting must not
be silently ignored, and the message suggests the most similar key. Relative paths are relative to
the file. docs/configuration.md describes every setting.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Mapping
from contextlib import suppress
from ipaddress import ip_network
from pathlib import Path
from shlex import quote
from urllib.parse import urlsplit

import msgspec

from raft_engine.common.net.hosts import host_named, is_domain
from raft_engine.common.settings.class_setting import CLASS_SETTING, why_no_class_name
from raft_engine.common.settings.node_toml import parse_node_toml
from raft_engine.common.system.paths import exists, expand
from raft_engine.common.texts.quantities import unquoted
from raft_engine.common.texts.text import UnreadableTextError, read_text
from raft_engine.common.tls import default_domain, with_https
from raft_engine.config import Config, config_from_mapping, nearest
from raft_engine.errors import ConfigError
from raft_engine.management.protocol.access import (
    Security,
    TokensFile,
    allowed_hosts,
    host_name,
    load_tokens,
    why_tokens_exposed,
)
from raft_engine.management.protocol.proxies import Network
from raft_engine.server.file_hints import to_change_settings
from raft_engine.server.node_exposure import (
    RISK_ALARMS,
    Exposure,
    Waivers,
    Wording,
    alarms_of_accepted_risks,
    certificate_commands,
    exposure_of,
)
from raft_engine.server.node_settings import keys_of, table_with
from raft_engine.storage.directory.misplaced_data import holds_data
from raft_engine.transport.dual_stack import Ipv4, is_any_ipv6
from raft_engine.transport.tls_settings import TlsSettings
from raft_engine.types.ids import NodeId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.metrics import Alarm

TOKENS_EXPOSED = "tokens_exposed"
CLUSTER_NAME_CHARACTERS_MAX = 64
STATE_MACHINES = ("disk", "memory")
"""The kinds of state machine. The first kind is the default."""
SCRUB_INTERVAL_S = 24 * 3600
_SCRUB_INTERVAL_MAX_S = 365 * 24 * 3600
RESERVE_BYTES = 48 * 1024 * 1024
"""A third each for the next log segment, for the database's work on deletions, and for ttls and idempotency keys."""
RESERVE_BYTES_MIN = 32 * 1024 * 1024
SNAPSHOTS_TO_KEEP_MAX = 1000
"""A larger number is probably a typing error."""
NODE_ID_MAX = 2**63 - 1
"""Ids are transmitted as unsigned 64-bit numbers, and displayed by programs with signed
integers."""


class TokensSettingError(ConfigError):
    """The setting that names the tokens file cannot be used. The message quotes its value, which may be a token by mistake."""


class NodeConfig(msgspec.Struct, frozen=True):
    """The checked settings of one node."""

    cluster: str
    node_id: NodeId
    data_dir: Path
    listen_management: str
    """Empty if the node has no management endpoint of its own, which only `open_raft` allows."""
    listen_raft: str
    advertise: NodeAddress
    bootstrap: dict[NodeId, NodeAddress] | None
    raft: Config
    state_machine: str
    """`disk` or `memory`: where the key-value store keeps its data."""
    snapshots_to_keep: int
    security: Security
    alarms: tuple[Alarm, ...]
    tls: TlsSettings | None = None
    tokens_file: Path | None = None
    scrub_interval_s: int = SCRUB_INTERVAL_S
    forward_writes: bool = True
    dual_stack: bool | None = None
    """Whether a port on `[::]` also accepts IPv4. With None, it does so if it is protected."""
    served_class: str | None = None
    """`Shared` or `MODULE:CLASS`, if the file selects a class instead of the key-value store."""
    reserve_bytes: int = RESERVE_BYTES
    waivers: Waivers = msgspec.field(default_factory=Waivers)
    """The risks that node.toml accepts."""

    @property
    def exposure(self) -> Exposure:
        """What processes outside the cluster can do with this node."""
        return exposure_of(self.listen_management, self.listen_raft, self.tls, has_tokens=bool(self.security.tokens))

    @property
    def raft_ipv4(self) -> Ipv4:
        """What the raft port does about IPv4, if it listens on `[::]`."""
        return self._ipv4(is_protected=self.exposure.is_encrypted)

    @property
    def management_ipv4(self) -> Ipv4:
        """What the management endpoint does about IPv4, if it listens on `[::]`."""
        exposure = self.exposure
        return self._ipv4(is_protected=exposure.is_encrypted and exposure.has_tokens)

    def _ipv4(self, *, is_protected: bool) -> Ipv4:
        """Decide for one port. A firewall may guard only IPv6, so an unprotected port never accepts IPv4 unasked."""
        if self.dual_stack is not None:
            return Ipv4.REQUIRED if self.dual_stack else Ipv4.OFF
        # The node's other port may have the same number on IPv4.
        shares_number = self.listen_management.rpartition(":")[2] == self.listen_raft.rpartition(":")[2]
        return Ipv4.IF_FREE if is_protected and not shares_number else Ipv4.OFF


def load_node_config(path: Path) -> NodeConfig:
    """Return the settings in the file.

    Raises:
        ConfigError: The file cannot be read, or a setting is unknown, missing, of the wrong type or
            dangerous.
    """
    try:
        document = parse_node_toml(read_text(path), str(path))
        is_world_writable = bool(path.stat().st_mode & stat.S_IWOTH)
    except FileNotFoundError as error:
        raise ConfigError(f"{path} does not exist") from error
    except IsADirectoryError as error:
        raise ConfigError(f"{path} is a directory; name the file in it, such as {path / 'node.toml'}") from error
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}") from error
    except UnreadableTextError as error:
        raise ConfigError(f"{error}; {error.hint}" if error.hint else str(error)) from error
    try:
        config = parse_node_config(document, _directory_as_typed(path), path.resolve().parent)
    except ConfigError as error:
        raise type(error)(f"{path}: {error}") from error
    if is_world_writable:
        alarm = Alarm("settings_exposed", f"other users can write {path}", f"chmod o-w {quote(str(path))}")
        config = msgspec.structs.replace(config, alarms=(*config.alarms, alarm))
    return config


def parse_node_config(document: Mapping[str, object], base: Path, target: Path | None = None) -> NodeConfig:
    """Return the settings of a parsed file that is in the directory `base`.

    Args:
        target: If the file is a link, the directory of its target.

    Raises:
        ConfigError: A setting is unknown, missing, of the wrong type or dangerous.
    """
    _refuse_unknown_keys(document, "", [*keys_of(""), "raft"])
    cluster = _cluster_name(_need(document, "cluster", str))
    node_id = _node_id(_need(document, "node_id", int), "node_id")
    directory = _directory_name(_need(document, "data_dir", str))
    legacy_base = target or base  # 0.1.0 resolved relative paths against the directory of the link's target
    data_dir, data_dir_alarms = _data_dir(directory, base, legacy_base, cluster, node_id)
    listen = _table(document, "listen")
    listen_management = check_host_port(_need(listen, "listen.management", str), "listen.management")
    listen_raft = check_host_port(_need(listen, "listen.raft", str), "listen.raft")
    tls = read_tls(document, base, cluster)
    advertise = _advertise(document, listen_management, listen_raft, tls)
    security_table = _table(document, "security")
    tokens_file = _token_path(security_table, base, legacy_base)
    hosts = _optional(security_table, "security.allowed_hosts", list) or []
    proxies = _optional(security_table, "security.trusted_proxies", list) or []
    security, tokens_alarms = read_security(
        listen_management, advertise.management, hosts, proxies, tokens_file, tls, section="security."
    )
    config = NodeConfig(
        cluster=cluster,
        node_id=node_id,
        data_dir=data_dir,
        listen_management=listen_management,
        listen_raft=listen_raft,
        advertise=advertise,
        bootstrap=_bootstrap(document, node_id),
        raft=_raft(document),
        state_machine=_state_machine(document),
        served_class=_served_class(document),
        snapshots_to_keep=_snapshots_to_keep(document),
        scrub_interval_s=_scrub_interval_s(document),
        reserve_bytes=_reserve_bytes(document),
        forward_writes=_optional(_table(document, "kv"), "kv.forward_writes", bool) is not False,
        security=security,
        alarms=(*data_dir_alarms, *tokens_alarms),
        tls=tls,
        tokens_file=tokens_file,
        dual_stack=_optional(listen, "listen.dual_stack", bool),
    )
    check_dual_stack(config, "listen.dual_stack")
    waivers = Waivers(
        plaintext=_optional(security_table, "security.insecure_allow_plaintext", bool) or False,
        anyone=_optional(security_table, "security.insecure_allow_anyone", bool) or False,
    )
    return with_alarms_of_risks(msgspec.structs.replace(config, waivers=waivers))


def with_alarms_of_risks(config: NodeConfig) -> NodeConfig:
    """Return the settings of a node.toml with the alarms that the rule for who may listen gives for their ports.

    Raises:
        ConfigError: A risk is not accepted.
    """
    other_alarms = [alarm for alarm in config.alarms if alarm.code not in RISK_ALARMS]
    risk_alarms = alarms_of_accepted_risks(config.exposure, config.waivers, _wording_of_risks(config))
    return msgspec.structs.replace(config, alarms=(*other_alarms, *risk_alarms))


def settings_by_name(config: NodeConfig) -> dict[str, object]:
    """Return the settings by their full names in node.toml, as values for JSON. For keys and
    tokens, only the paths are included.
    """
    sections = {"advertise": config.advertise, "tls": config.tls, "raft": config.raft}
    settings = {
        "cluster": config.cluster,
        "node_id": config.node_id,
        "data_dir": config.data_dir,
        "listen.management": config.listen_management,
        "listen.raft": config.listen_raft,
        "listen.dual_stack": config.dual_stack,
        "storage.snapshots_to_keep": config.snapshots_to_keep,
        "storage.scrub_interval_s": config.scrub_interval_s,
        "state_machine.kind": config.state_machine,
        CLASS_SETTING: config.served_class,
        "kv.forward_writes": config.forward_writes,
        "kv.reserve_bytes": config.reserve_bytes,
        "security.tokens": config.tokens_file,
        "security.allowed_hosts": config.security.hosts,
        "security.trusted_proxies": config.security.trusted_proxies,
    }
    for section, values in sections.items():
        if values is not None:
            settings |= {f"{section}.{name}": value for name, value in msgspec.structs.asdict(values).items()}
    return {name: msgspec.to_builtins(value, enc_hook=str, order="deterministic") for name, value in settings.items()}


def why_not_reached(config: NodeConfig) -> str:
    """Return why clients may not reach this node, or "" if no reason is known. Behind a proxy, the
    settings may still be right.
    """
    parts = urlsplit(config.advertise.management)
    listens_on = config.listen_management.rpartition(":")[2]
    default_port = "443" if parts.scheme == "https" else "80"
    if parts.port is not None or listens_on == default_port:
        return ""
    return (
        f"advertise.management = {config.advertise.management!r} has no port, so clients are sent to {default_port}, "
        f"but the node listens on {listens_on}. Unless a proxy is in between, add :{listens_on}"
    )


def check_dual_stack(config: NodeConfig, name: str) -> None:
    """Check that the setting `name` has an effect, if it asks for both address families.

    Raises:
        ConfigError: No port listens on `[::]`.
    """
    addresses = (config.listen_management, config.listen_raft)
    if config.dual_stack and not any(is_any_ipv6(host_name(address)) for address in addresses):
        raise ConfigError(f"{name} applies only to a port that listens on [::]; listen on [::]:PORT, or remove {name}")


def check_address(address: NodeAddress, where: str) -> NodeAddress:
    """Return `address` after checking that other nodes can connect to it.

    Raises:
        ConfigError: The address is invalid or a wildcard. The message names the setting `where`.
    """
    check_host_port(address.raft, f"{where}.raft")
    check_management_url(address.management, f"{where}.management")
    _check_connectable(host_name(address.raft), f"{where}.raft")
    return address


def check_management_url(url: str, where: str) -> None:
    """Check that clients can connect to `url`.

    Raises:
        ConfigError: The URL is invalid or a wildcard. The message names the setting `where`.
    """
    _check_url(url, where)
    _check_connectable(host_name(urlsplit(url).netloc), where)


def _check_connectable(host: str, where: str) -> None:
    if host in {"0.0.0.0", "::"}:  # noqa: S104 (that is what is refused)
        raise ConfigError(f"{where} is {host}, to which other nodes cannot connect; use an address of this machine")


# -- sections --------------------------------------------------------------------------------------


def _advertise(
    document: Mapping[str, object], listen_management: str, listen_raft: str, tls: TlsSettings | None
) -> NodeAddress:
    table = _table(document, "advertise")
    requires_tls = tls is not None and tls.mode == "require"
    management = _optional(table, "advertise.management", str)
    if not management:
        scheme = "https://" if requires_tls else "http://"
        management = scheme + _listen_as_advertised(listen_management, "management", scheme)
    elif requires_tls:
        management = with_https(management)
    raft = _optional(table, "advertise.raft", str) or _listen_as_advertised(listen_raft, "raft", "")
    return check_address(NodeAddress(raft, management.rstrip("/")), "advertise")


def _listen_as_advertised(listen: str, key: str, scheme: str) -> str:
    """Return the listen address as the advertised address, if other nodes can connect to it."""
    if host_name(listen) in {"0.0.0.0", "::"}:  # noqa: S104 (that is what is refused)
        example = f"{scheme}THIS-HOST:{listen.rpartition(':')[2]}"
        raise ConfigError(
            f'listen.{key} means every address of this machine; name the address that other nodes should use: [advertise] {key} = "{example}"'
        )
    return listen


def _bootstrap(document: Mapping[str, object], node_id: NodeId) -> dict[NodeId, NodeAddress] | None:
    if "bootstrap" not in document:
        return None
    listed = _need(_table(document, "bootstrap"), "bootstrap.members", dict)
    members: dict[NodeId, NodeAddress] = {}
    for key in listed:
        where = f"bootstrap.members.{key}"
        if not key.isdecimal():
            raise ConfigError(f"{where}: a member is named by its node_id, a positive integer")
        table = _as_table(listed[key], where)
        _refuse_unknown_keys(table, f"{where}.", keys_of("bootstrap.members.ID"))
        raft = _need(table, f"{where}.raft", str)
        management = _need(table, f"{where}.management", str).rstrip("/")
        address = check_address(NodeAddress(raft, management), where)
        members[_node_id(int(key), where)] = address
    if node_id not in members:
        raise ConfigError(f"bootstrap.members does not name this node ({node_id})")
    return members


def _state_machine(document: Mapping[str, object]) -> str:
    table = _table(document, "state_machine")
    kind = _optional(table, "state_machine.kind", str) or STATE_MACHINES[0]
    if kind not in STATE_MACHINES:
        meant = "" if why_no_class_name(kind) else f"; to serve a class, set {CLASS_SETTING}"
        raise ConfigError(f"state_machine.kind must be {' or '.join(STATE_MACHINES)}, not {kind!r}{meant}")
    return kind


def _served_class(document: Mapping[str, object]) -> str | None:
    name = _optional(_table(document, "state_machine"), CLASS_SETTING, str)
    if name is not None and (why := why_no_class_name(name)):
        raise ConfigError(f"{CLASS_SETTING} {why}")
    return name


def _reserve_bytes(document: Mapping[str, object]) -> int:
    size = _optional(_table(document, "kv"), "kv.reserve_bytes", int)
    if size is None:
        return RESERVE_BYTES
    if size != 0 and not RESERVE_BYTES_MIN <= size < 2**60:
        raise ConfigError(
            f"kv.reserve_bytes must be 0 (no reserve), or from {RESERVE_BYTES_MIN} (32 MiB) to 1 EiB, not {size}"
        )
    return size


def _scrub_interval_s(document: Mapping[str, object]) -> int:
    interval_s = _optional(_table(document, "storage"), "storage.scrub_interval_s", int)
    return SCRUB_INTERVAL_S if interval_s is None else check_scrub_interval(interval_s, "storage.scrub_interval_s")


def check_scrub_interval(interval_s: int, name: str) -> int:
    """Return the value of the setting `name`.

    Raises:
        ConfigError: The value is out of range.
    """
    if not 0 <= interval_s <= _SCRUB_INTERVAL_MAX_S:
        raise ConfigError(f"{name} must be 0 (never) to {_SCRUB_INTERVAL_MAX_S} (a year), not {interval_s}")
    return interval_s


def _snapshots_to_keep(document: Mapping[str, object]) -> int:
    table = _table(document, "storage")
    keep = _optional(table, "storage.snapshots_to_keep", int)
    if keep is None:
        return 1
    if not 1 <= keep <= SNAPSHOTS_TO_KEEP_MAX:
        raise ConfigError(f"storage.snapshots_to_keep must be 1 to {SNAPSHOTS_TO_KEEP_MAX}, not {keep}")
    return keep


def read_tls(document: Mapping[str, object], base: Path, cluster: str) -> TlsSettings | None:
    """Return the section [tls] of a document; None if there is no such section."""
    if "tls" not in document:
        return None
    table = _table(document, "tls")
    cert = setting_path(_need(table, "tls.cert", str), "tls.cert", base)
    key = setting_path(_need(table, "tls.key", str), "tls.key", base)
    ca = setting_path(_need(table, "tls.ca", str), "tls.ca", base)
    mode = _optional(table, "tls.mode", str) or "require"
    if mode not in {"require", "allow"}:
        raise ConfigError(f"tls.mode must be 'require' or 'allow', not {mode!r}")
    domain = _tls_domain(table, cluster)
    refuse = [_fingerprint(item) for item in _optional(table, "tls.refuse", list) or []]
    accept_expired = _optional(table, "tls.accept_expired", bool) or False
    return TlsSettings(
        cert=cert,
        key=key,
        ca=ca,
        domain=domain,
        mode="allow" if mode == "allow" else "require",
        refuse=frozenset(refuse),
        accept_expired=accept_expired,
    )


def _tls_domain(table: Mapping[str, object], cluster: str) -> str:
    """Return `tls.domain` in lower case. By default, it is the cluster's name."""
    domain = _optional(table, "tls.domain", str)
    if domain is None:
        domain = default_domain(cluster)
        if not domain:
            raise ConfigError(f"tls.domain is missing, as the cluster's name {cluster!r} cannot be a DNS name")
    if not is_domain(domain):
        raise ConfigError(f"tls.domain must be a DNS name, not {domain!r}")
    return domain.lower()


def _fingerprint(written: object) -> str:
    """Return a fingerprint as `sha256:` and 64 hex digits.

    The output of `openssl x509 -fingerprint` is accepted too: `sha256 Fingerprint=AB:CD:…`.
    """
    without_label = str(written).lower().replace("sha256 fingerprint=", "").removeprefix("sha256:")
    digits = without_label.replace(":", "").strip()
    if not re.fullmatch("[0-9a-f]{64}", digits):
        raise ConfigError(f"tls.refuse: {written!r} is not sha256: and 64 hex digits; raftctl cert show FILE prints it")
    return f"sha256:{digits}"


def read_security(
    listen: str,
    url: str,
    hosts: list[object],
    proxies: list[object],
    tokens_file: Path | None,
    tls: TlsSettings | None,
    *,
    section: str,
) -> tuple[Security, tuple[Alarm, ...]]:
    """Return who may use the management endpoint, and the alarms about the tokens file.

    Args:
        listen: The address on which the endpoint listens.
        url: The advertised URL of the endpoint.
        section: The prefix of a setting's name in error messages.

    Raises:
        ConfigError: A host, a proxy or the tokens file is invalid.
    """
    if not all(isinstance(host, str) for host in hosts):
        raise ConfigError(f"{section}allowed_hosts must be a list of strings")
    try:
        allowed = allowed_hosts(listen, url, [host_named(str(host)) for host in hosts])
    except ValueError as error:
        raise ConfigError(f"{section}allowed_hosts: {error}") from error
    try:
        in_file, alarms = (TokensFile(), ()) if tokens_file is None else read_tokens(tokens_file)
    except ConfigError as error:
        raise TokensSettingError(f"{section}tokens: {error}") from error
    trusted_proxies = tuple(_proxy_network(proxy, section) for proxy in proxies)
    return Security(allowed, in_file.tokens, tls, trusted_proxies, in_file.notes), alarms


def _proxy_network(written: object, section: str) -> Network:
    with suppress(ValueError):
        return ip_network(str(written).strip(), strict=False)
    raise ConfigError(f'{section}trusted_proxies: {written!r} is not an IP address or a network, such as "10.0.0.0/24"')


def _wording_of_risks(config: NodeConfig) -> Wording:
    commands = certificate_commands(config.cluster, config.bootstrap or {config.node_id: config.advertise})
    use_tls = f"run {commands}, and set [tls] (docs/security.md) in every node.toml"
    require_tls = 'set tls.mode = "require" in every node.toml'
    use_tokens = "run `raftctl token create admin NAME`, and set security.tokens to the tokens file in every node.toml"
    return Wording(
        management=f"listen.management ({config.listen_management})",
        raft=f"listen.raft ({config.listen_raft})",
        use_tls=to_change_settings(use_tls),
        require_tls=to_change_settings(require_tls),
        use_tokens=to_change_settings(use_tokens),
        waiver="security.insecure_allow_{} = true",
    )


def read_tokens(path: Path) -> tuple[TokensFile, tuple[Alarm, ...]]:
    """Return the tokens in a file, and an alarm if other users can read or change the file.

    Raises:
        ConfigError: The file cannot be read, or is invalid.
    """
    in_file = load_tokens(path)
    try:
        exposed = why_tokens_exposed(path)
    except OSError as error:  # the file was removed in between
        raise ConfigError(f"{path} cannot be read: {error}") from error
    hint = f"make the node's user the owner of the file, then run: chmod 600 {quote(str(path))}"
    alarms = (Alarm(TOKENS_EXPOSED, exposed, hint),) if exposed else ()
    return in_file, alarms


# -- values ----------------------------------------------------------------------------------------


_TOP_LEVEL_KEYS = ("cluster", "node_id", "data_dir")
"""Settings that belong above the first section."""


def _refuse_unknown_keys(table: Mapping[str, object], prefix: str, known: list[str]) -> None:
    """Refuse a key that is not among `known`. `prefix` is the table's name with a dot, or "" at the top level."""
    for key, value in table.items():
        if key in known:
            continue
        if isinstance(value, dict) and not prefix:  # an unknown section
            _check_has_no_top_level_key(key, value)
        _check_not_misplaced(prefix, key)
        raise ConfigError(f"{prefix}{key} is not a setting{nearest(key, known)}")


def _check_has_no_top_level_key(section: str, table: Mapping[str, object]) -> None:
    """Refuse an unknown section whose header stands above a top-level setting, and so has captured it."""
    for key in _TOP_LEVEL_KEYS:
        if key in table:
            raise ConfigError(f"{key} is in [{section}]; move it above the first [section], and remove that line")


def _check_not_misplaced(prefix: str, key: str) -> None:
    """Refuse a setting of another table, which is the usual result of appending a line to the file."""
    if table := table_with(key):
        raise ConfigError(f"{prefix}{key} is not a setting; write {key} below a line [{table}]")


def _raft(document: Mapping[str, object]) -> Config:
    values = _as_table(document.get("raft", {}), "raft")  # `config_from_mapping` refuses unknown keys
    kinds = {field.name: field.type for field in msgspec.structs.fields(Config)}
    for key in values.keys() - kinds.keys():
        _check_not_misplaced("raft.", key)
    # A quoted number or boolean is converted to the declared type of the setting.
    converted = {key: unquoted(value, kinds.get(key, object)) for key, value in values.items()}
    return config_from_mapping(converted)


def _table(document: Mapping[str, object], name: str) -> Mapping[str, object]:
    """Return the section `name` after checking its keys. A missing section is empty."""
    table = _as_table(document.get(name, {}), name)
    _refuse_unknown_keys(table, f"{name}.", keys_of(name))
    return table


def _as_table(value: object, where: str) -> Mapping[str, object]:
    if not isinstance(value, dict):
        raise ConfigError(f"{where} must be a table")
    return value


def _optional[T](table: Mapping[str, object], setting: str, kind: type[T]) -> T | None:
    """Return the setting with the full name `setting`, or None if it is absent."""
    _, _, key = setting.rpartition(".")
    value = unquoted(table.get(key), kind)
    if value is None:
        return None
    is_bool_for_int = kind is int and isinstance(value, bool)  # in Python, a bool is an int
    if not isinstance(value, kind) or is_bool_for_int:
        raise ConfigError(f"{setting} must be {_KINDS[kind]}, not {value!r}")
    return value


def _need[T](table: Mapping[str, object], setting: str, kind: type[T]) -> T:
    """Return the required setting with the full name `setting`."""
    value = _optional(table, setting, kind)
    if value is not None:
        return value
    # TOML puts a top-level setting into a section if it is written below that section's header.
    for section, content in table.items():
        if isinstance(content, dict) and setting in content:
            raise ConfigError(f"{setting} is in [{section}]; move it above the first [section]")
    raise ConfigError(f"{setting} is missing")


def _directory_as_typed(path: Path) -> Path:
    """Return the directory of a file without resolving links, not even those in the shell's working
    directory.
    """
    shell = Path(os.environ.get("PWD", ""))
    with suppress(OSError):
        if shell.is_absolute() and shell.samefile(Path.cwd()):
            return (shell / path).parent
    return path.absolute().parent


def _data_dir(written: str, base: Path, legacy_base: Path, cluster: str, node_id: NodeId) -> tuple[Path, tuple[Alarm, ...]]:
    """Return the data directory, and an alarm if it is not where the setting says.

    A relative path is relative to `base`, the directory of the settings file. If that file is a link, version 0.1.0
    used `legacy_base`, the directory of the link's target. If the node's data is only there, the node still uses it.
    """
    path = setting_path(written, "data_dir", base)
    legacy_path = setting_path(written, "data_dir", legacy_base)
    if os.path.realpath(path) == os.path.realpath(legacy_path):
        return path, ()
    if not holds_data(legacy_path, cluster, node_id):
        return path, ()
    if holds_data(path, cluster, node_id):
        raise ConfigError(
            f"data_dir: both {path} and {legacy_path} hold data of this node; name the right one by its full path"
        )
    detail = (
        f"the settings file is a link and data_dir is relative: {path} is empty, "
        f"so the node uses {legacy_path}, which holds its data"
    )
    hint = to_change_settings(f'set data_dir = "{legacy_path}" in its node.toml')
    return legacy_path, (Alarm("data_dir_of_link", detail, hint, node_id),)


def _token_path(table: Mapping[str, object], base: Path, legacy_base: Path) -> Path | None:
    """Return the path of the tokens file. As in `_data_dir`, a file that exists only relative to `legacy_base` is used."""
    try:
        written = _optional(table, "security.tokens", str)
        if written is None:
            return None
        path = setting_path(written, "security.tokens", base)
        legacy_path = setting_path(written, "security.tokens", legacy_base)
    except ConfigError as error:
        raise TokensSettingError(str(error)) from error
    return legacy_path if exists(legacy_path) and not exists(path) else path


def setting_path(written: str, where: str, base: Path) -> Path:
    """Return the path in the setting `where`, relative to `base`."""
    try:
        return expand(written, base)
    except ValueError as error:
        raise ConfigError(f"{where}: {error}") from error


_KINDS: dict[type, str] = {str: "a string", int: "an integer", bool: "true or false", list: "a list", dict: "a table"}


def _cluster_name(name: str) -> str:
    if not 1 <= len(name) <= CLUSTER_NAME_CHARACTERS_MAX or not name.isprintable() or name != name.strip():
        raise ConfigError(f"cluster must be 1 to {CLUSTER_NAME_CHARACTERS_MAX} printable characters, not {name!r}")
    return name


def _directory_name(name: str) -> str:
    if not name or "\0" in name:
        raise ConfigError(f"data_dir must name a directory that only this node uses, not {name!r}")
    return name


def _node_id(value: int, where: str) -> NodeId:
    if not 1 <= value <= NODE_ID_MAX:
        raise ConfigError(f"{where}: a node_id is a positive integer, not {value}")
    return NodeId(value)


def check_host_port(value: str, where: str) -> str:
    """Return `value` if it is host:port. `where` names the setting in the error."""
    host, _, port = value.rpartition(":")
    lacks_brackets = ":" in host and not host.startswith("[")
    is_host = bool(host) and "/" not in host and not lacks_brackets
    if not (is_host and _is_port(port)):
        raise ConfigError(f"{where} must be host:port (an IPv6 host in brackets), not {value!r}")
    return value


def _is_port(text: str) -> bool:
    return text.isdecimal() and int(text) <= 65535


def _check_url(value: str, where: str) -> None:
    if not _is_http_url(value) or any(character in value for character in " ?#@"):
        raise ConfigError(f"{where} must be a URL such as http://127.0.0.1:9101, not {value!r}")


def _is_http_url(value: str) -> bool:
    """Return whether a text is an http or https URL with a host, and with a usable port if it names one."""
    try:
        parts = urlsplit(value)
        return parts.scheme in {"http", "https"} and bool(parts.hostname) and parts.port != 0
    except ValueError:  # `parts.port` raises it too, for a port that is not a number in range
        return False
