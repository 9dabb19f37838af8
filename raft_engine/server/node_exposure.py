"""The rule for who may listen: a port that is not on loopback needs TLS, and a management endpoint there needs tokens.

node.toml and `open_raft` both call `alarms_of_accepted_risks`. They differ only in their `Wording`.
"""

from __future__ import annotations

import shlex
from collections.abc import Mapping
from typing import Final

import msgspec

from raft_engine.common.net.hosts import is_ip_address, is_loopback
from raft_engine.common.tls import default_domain
from raft_engine.errors import ConfigError
from raft_engine.management.protocol.access import host_name
from raft_engine.transport.tls_settings import TlsSettings
from raft_engine.types.ids import NodeId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.metrics import Alarm

RISK_ALARMS: Final = frozenset({"insecure_plaintext", "insecure_anyone"})


class Waivers(msgspec.Struct, frozen=True, kw_only=True):
    """The risks that `insecure_allow_plaintext` and `insecure_allow_anyone` accept. Neither implies the other."""

    plaintext: bool = False
    anyone: bool = False


class Wording(msgspec.Struct, frozen=True, kw_only=True):
    """How messages name the ports and the remedies, in node.toml or in the arguments of `open_raft`.

    Attributes:
        management: The management endpoint, with its address.
        raft: The raft port, with its address.
        use_tls: How to give a node without TLS its certificates.
        require_tls: How to refuse plaintext on a node that has certificates.
        use_tokens: How to give a node its tokens file.
        waiver: The setting that accepts a risk, with `{}` for `plaintext` or `anyone`.
    """

    management: str
    raft: str
    use_tls: str
    require_tls: str
    use_tokens: str
    waiver: str


class Exposure(msgspec.Struct, frozen=True):
    """Which ports other machines reach, and what protects them.

    Attributes:
        management: Whether other machines reach the management endpoint.
        raft: Whether other machines reach the raft port.
        tls: The TLS settings, if there are any.
        has_tokens: Whether clients need a token or a certificate.
        is_certain: Whether all such ports listen on IP addresses. A host name counts as reachable, because its address
            may change, but it may resolve to loopback at present.
    """

    management: bool
    raft: bool
    tls: TlsSettings | None
    has_tokens: bool
    is_certain: bool

    @property
    def is_encrypted(self) -> bool:
        """Whether both ports refuse connections without TLS."""
        return self.tls is not None and self.tls.mode == "require"

    @property
    def plaintext_management(self) -> bool:
        """Whether other machines can use the management endpoint without encryption."""
        return self.management and not self.is_encrypted

    @property
    def plaintext_raft(self) -> bool:
        """Whether other machines can act as a member, because the raft port asks for no certificate."""
        return self.raft and not self.is_encrypted

    @property
    def admits_anyone(self) -> bool:
        """Whether every client on another machine is an admin."""
        return self.management and not self.has_tokens


def exposure_of(listen_management: str, listen_raft: str, tls: TlsSettings | None, *, has_tokens: bool) -> Exposure:
    """Return the exposure of a node. `listen_management` is empty if the node has no endpoint."""
    management = bool(listen_management) and not is_loopback(host_name(listen_management))
    raft = not is_loopback(host_name(listen_raft))
    hosts = [host_name(address) for address in (listen_management, listen_raft) if address]
    is_certain = all(is_ip_address(host) or is_loopback(host) for host in hosts)
    return Exposure(management, raft, tls, has_tokens, is_certain)


def alarms_of_accepted_risks(exposure: Exposure, waivers: Waivers, wording: Wording) -> list[Alarm]:
    """Return an alarm for each risk that the node takes.

    Raises:
        ConfigError: A risk is not accepted. The message names all such risks, so that one change can mend them.
    """
    alarms: list[Alarm] = []
    refusals: list[str] = []
    if exposure.plaintext_management or exposure.plaintext_raft:
        alarms.append(_plaintext_alarm(exposure, wording))
        if not waivers.plaintext:
            refusals.append(_refusal(alarms[-1], wording.waiver.format("plaintext")))
    if exposure.admits_anyone:
        alarms.append(anyone_alarm(wording.management, wording.use_tokens))
        if not waivers.anyone:
            refusals.append(_refusal(alarms[-1], wording.waiver.format("anyone")))
    if refusals:
        raise ConfigError(". Also, ".join(refusals))
    return alarms


def certificate_commands(cluster: str, members: Mapping[NodeId, NodeAddress]) -> str:
    """Return the two commands that make the certificates of these members, for the text `Wording.use_tls`."""
    nodes = shlex.join(f"{node_id}={address.raft.rpartition(':')[0]}" for node_id, address in members.items())
    return f"`raftctl cert ca --domain {default_domain(cluster) or 'DOMAIN'}` and `raftctl cert node {nodes}`"


def anyone_alarm(endpoint: str, use_tokens: str) -> Alarm:
    """Return the alarm about a management endpoint that admits every client."""
    return Alarm("insecure_anyone", f"every client that reaches {endpoint} has all permissions", use_tokens)


def _plaintext_alarm(exposure: Exposure, wording: Wording) -> Alarm:
    ports = []
    if exposure.plaintext_management:
        ports.append(wording.management)
    if exposure.plaintext_raft:
        ports.append(wording.raft)
    reach = "can be reached" if exposure.is_certain else "may be reachable"
    detail = f"{' and '.join(ports)} {reach} from other machines, without encryption"
    if exposure.plaintext_raft:
        detail += "; a process that reaches the raft port can read and change all data, whatever the tokens are"
    return Alarm("insecure_plaintext", detail, wording.use_tls if exposure.tls is None else wording.require_tls)


def _refusal(risk: Alarm, waiver: str) -> str:
    return f"{risk.detail}; {risk.hint}; or listen on 127.0.0.1, or accept the risk with {waiver}"
