"""Decides what processes outside the cluster can do with a node.

node.toml, `open_raft` and `raft-engine check-config` all call `exposure_of`. Each caller words the
result with its own names for the settings, and has its own way to accept a risk.
"""

from __future__ import annotations

import msgspec

from raft_engine.common.net.hosts import is_ip_address, is_loopback
from raft_engine.management.protocol.access import host_name
from raft_engine.transport.tls_settings import TlsSettings


class Exposure(msgspec.Struct, frozen=True):
    """Which ports other machines reach, and what protects them.

    Attributes:
        management: Whether other machines reach the management endpoint.
        raft: Whether other machines reach the raft port.
        tls: The TLS settings, if there are any.
        has_tokens: Whether clients need a token or a certificate.
    """

    management: bool
    raft: bool
    tls: TlsSettings | None
    has_tokens: bool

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
        """Whether every client on another machine is an admin, although the node has TLS and so looks protected."""
        return self.management and self.tls is not None and not self.has_tokens


def reach_in_words(*listen: str) -> str:
    """Return that other machines reach these exposed ports, as the text that follows their names.

    A host name counts as exposed, because its address may change. But it may resolve to loopback at present.
    """
    is_certain = all(is_ip_address(host_name(address)) for address in listen)
    return "can be reached from other machines" if is_certain else "may be reachable from other machines"


def exposure_of(listen_management: str, listen_raft: str, tls: TlsSettings | None, *, has_tokens: bool) -> Exposure:
    """Return the exposure of a node. `listen_management` is empty if the node has no endpoint."""
    management = bool(listen_management) and not is_loopback(host_name(listen_management))
    return Exposure(management, not is_loopback(host_name(listen_raft)), tls, has_tokens)
