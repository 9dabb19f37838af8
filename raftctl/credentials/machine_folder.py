"""The addresses and the node.toml of one machine of `raftctl cluster new`."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final, NamedTuple

import tomlkit

from raft_engine.common.installer.settings import PER_NODE, TUNING, parse_settings, with_settings
from raft_engine.common.net.hosts import is_loopback
from raft_engine.common.settings.class_setting import CLASS_SETTING
from raft_engine.common.settings.node_toml import as_plain_toml, marked_as_inherited, parse_node_toml
from raft_engine.common.texts.text import read_text
from raftctl.advice import Advice
from raftctl.config.endpoint_url import MANAGEMENT_PORT, machine_host
from raftctl.errors import CtlError, usage

SETTINGS_FILE: Final = "node.toml"
_RAFT_BELOW: Final = 2000
"""By default, the raft port is this much below the management port, unless that would be a privileged port."""
_UNPRIVILEGED: Final = 1024
_TYPED: Final = re.compile(
    r"""
    (?: (?P<id> [0-9]{1,18} ) = )?
    (?P<host>
        \[ [^\]]+ \]        # an IPv6 address in brackets
      | [^:/=]+             # a name or an IPv4 address
      | [^/=]* :: [^/=]*    # a shortened IPv6 address
      | (?: \w+ : ){7} \w+  # a full IPv6 address
    )
    (?: : (?P<port> [0-9]{1,5} ) (?: : (?P<raft_port> [0-9]{1,5} ) )? )?
    """,
    re.VERBOSE,
)
"""Matches `[ID=]HOST[:PORT[:RAFT-PORT]]`."""


class Machine(NamedTuple):
    """The machine of one node. `node_id` is 0 until an id is chosen. In `host`, an IPv6 address is in brackets."""

    node_id: int
    host: str
    management_port: int
    raft_port: int

    @property
    def management(self) -> str:
        return f"{self.host}:{self.management_port}"

    @property
    def raft(self) -> str:
        return f"{self.host}:{self.raft_port}"

    @property
    def url(self) -> str:
        return f"https://{self.management}"

    @property
    def host_port(self) -> tuple[str, int]:
        """The host without brackets and the management port, as `host_and_port` returns them."""
        return self.host.strip("[]"), self.management_port

    @property
    def short(self) -> str:
        """The machine as commands name it. The port is included only if it is not the default port."""
        return self.host_port[0] if self.management_port == MANAGEMENT_PORT else self.management

    @property
    def full(self) -> str:
        """The machine as `cluster new` takes it, without the id."""
        has_default_raft_port = parse_machine(self.short).raft_port == self.raft_port
        return self.short if has_default_raft_port else f"{self.management}:{self.raft_port}"

    @property
    def is_local(self) -> bool:
        return is_loopback(self.host.strip("[]"))


def parse_machine(text: str) -> Machine:
    """Return the parts of `[ID=]HOST[:PORT[:RAFT-PORT]]`.

    Raises:
        CtlError: `usage` if the text does not have that form.
    """
    found = _TYPED.fullmatch(text.strip().removeprefix("https://").rstrip("/"))
    if found is not None:
        node_id, host, typed_port, typed_raft_port = found.groups()
        port = int(typed_port or MANAGEMENT_PORT)
        raft_port = int(typed_raft_port) if typed_raft_port else _default_raft_port(port)
        is_id_valid = node_id is None or int(node_id) > 0
        if is_id_valid and 0 < port < 65536 and 0 < raft_port < 65536:
            return Machine(int(node_id or 0), machine_host(host, "HOST"), port, raft_port)
    ports = "for other ports: HOST:9102 or HOST:9102:7102"
    hint = Advice("write 10.0.0.1, n1.example.com or [fd00::1]", ports, "for another id: 7=HOST")
    raise usage(f"{text!r} does not name a machine", hint)


def _default_raft_port(management_port: int) -> int:
    port = management_port - _RAFT_BELOW
    return port if port >= _UNPRIVILEGED else MANAGEMENT_PORT - _RAFT_BELOW


def settings_of(cluster: str, machine: Machine, *, advertises: bool = False) -> str:
    """Return the text of node.toml. Its paths are relative, so that the directory can be moved.

    A node whose machine is named by a host name listens on all addresses, and advertises that name. With
    `advertises`, a node with an IPv4 address does the same.
    """
    listen = machine
    advertise = ""
    is_ipv6 = ":" in machine.host
    # A node must not listen on its name, because on its own machine that often resolves to a loopback address.
    if not _is_address(machine.host) or (advertises and not is_ipv6):
        listen = machine._replace(host="0.0.0.0")  # noqa: S104 (TLS is required)
        advertise = f'\n[advertise]\nraft = "{machine.raft}"\nmanagement = "{machine.url}"\n'
    return (
        "# Start it with: raft-engine serve --config node.toml\n"
        f'cluster = "{cluster}"\nnode_id = {machine.node_id}\ndata_dir = "data"\n\n'
        f'[listen]\nraft = "{listen.raft}"\nmanagement = "{listen.management}"\n{advertise}\n'
        f'[tls]\ncert = "node-{machine.node_id}.crt"\nkey = "node-{machine.node_id}.key"\nca = "ca.crt"\n\n'
        '[security]\ntokens = "tokens"\n'
    )


def machine_in(folder: Path) -> Machine | None:
    """Return the machine that a directory's node.toml describes; None if that cannot be read."""
    try:
        settings = parse_node_toml(read_text(folder / SETTINGS_FILE))
        addresses = settings["listen"] | settings.get("advertise", {})
        machine = parse_machine(f"{settings['node_id']}={addresses['management'].removeprefix('https://')}")
        return machine._replace(raft_port=int(addresses["raft"].rpartition(":")[2]))
    except OSError, ValueError, LookupError, TypeError, AttributeError, CtlError:
        return None


def with_addresses(toml_text: str, machine: Machine) -> str:
    """Return the text of a node.toml with the addresses of `machine`. Comments and other settings stay."""
    document: Any = tomlkit.parse(as_plain_toml(toml_text))
    # Only the addresses of this fresh file are used, so the cluster's name does not matter.
    fresh_text = settings_of(cluster="", machine=machine, advertises="advertise" in document)
    wanted = parse_node_toml(fresh_text)
    for table in ("listen", "advertise"):
        if table in wanted:
            document.setdefault(table, tomlkit.table()).update(wanted[table])
        else:
            document.pop(table, None)
    return tomlkit.dumps(document)


def with_tuning(toml_text: str, others: Iterable[Path]) -> str:
    """Return the text of a node.toml with the tuning settings and the class of the other machines' directories.

    If those differ, the value from the most recently modified file is used.
    """
    values = parse_settings(toml_text)
    oldest_first = sorted((folder / SETTINGS_FILE for folder in others if machine_in(folder)), key=os.path.getmtime)
    for path in oldest_first:
        theirs = parse_settings(read_text(path))
        shared = [name for name in theirs if name.startswith((*TUNING, CLASS_SETTING)) and name not in PER_NODE]
        values |= {name: theirs[name] for name in shared}
    return marked_as_inherited(with_settings(toml_text, values))


def _is_address(host: str) -> bool:
    """Return whether the host is an IPv6 address in brackets, an IPv4 address, or `localhost`."""
    return re.fullmatch(r"\[.*|[0-9.]+|localhost", host) is not None
