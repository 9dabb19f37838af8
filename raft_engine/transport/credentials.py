"""The TLS settings of a node, and the contexts that are built from them.

Before new contexts are used, they perform a handshake with each other in memory. That finds every
reason for which peers would refuse this node: a CA that did not issue the certificate, a missing
purpose, or another node's name.
"""

from __future__ import annotations

import ssl
from collections import Counter
from collections.abc import Callable, Container
from typing import Final
from weakref import WeakSet

import msgspec

from raft_engine.common.certificates import Certificate
from raft_engine.common.tls import (
    NO_CHECK_TIME,
    Credentials,
    Explanation,
    TlsFileError,
    client_context,
    explain,
    node_ids,
    node_name,
    read_credentials,
    server_context,
    why_exposed,
    with_https,
)
from raft_engine.transport.tls_port import PlaintextError, PortTls
from raft_engine.transport.tls_settings import TlsSettings
from raft_engine.types.ids import NodeId
from raft_engine.types.membership import NodeAddress

_FLIGHTS_MAX: Final = 6
"""No handshake needs this many flights of messages."""


class LoadedTls(msgspec.Struct, frozen=True, eq=False):
    """TLS settings whose files were read and checked.

    Attributes:
        own: This node's certificate, key and CAs.
        peers_in: The context for connections from other nodes.
        peers_out: The context for connections to other nodes.
        clients_in: The context of the management endpoint.
    """

    settings: TlsSettings
    own: Credentials
    peers_in: ssl.SSLContext
    peers_out: ssl.SSLContext
    clients_in: ssl.SSLContext


def load_tls(settings: TlsSettings, node_id: NodeId) -> LoadedTls:
    """Read and check the files.

    An expired certificate is not an error, because the node must start in order to report the
    expiry.

    Raises:
        TlsFileError: A file cannot be used, or peers would refuse the certificate.
    """
    own = read_credentials(settings.cert, settings.key, settings.ca)
    if exposed := why_exposed(settings.key):
        raise TlsFileError(exposed, f"chmod 600 {settings.key}")
    # Both contexts begin without the check of dates, so that an expired certificate passes the trial handshake.
    peers_in = server_context(own, clients=ssl.CERT_REQUIRED, least=ssl.TLSVersion.TLSv1_3, accept_expired=True)
    peers_out = client_context(own, checks_host=False, least=ssl.TLSVersion.TLSv1_3, accept_expired=True)
    if error := _trial_handshake_error(peers_in, peers_out):
        why = explain(error, str(settings.cert), own=own, theirs=own.chain[0])
        raise TlsFileError(f"other nodes would refuse this node's certificate: {why.detail}", why.hint)
    _check_ca_file(own, settings)
    _check_names_node(own.chain[0], node_id, settings)
    if not settings.accept_expired:
        for context in (peers_in, peers_out):
            context.verify_flags &= ~NO_CHECK_TIME  # switches the check of dates on
    clients_in = server_context(own, clients=ssl.CERT_OPTIONAL, accept_expired=settings.accept_expired)
    return LoadedTls(settings, own, peers_in, peers_out, clients_in)


def _check_ca_file(own: Credentials, settings: TlsSettings) -> None:
    """Raise `TlsFileError` if the CA file holds only the node's certificate, unless that is self-signed."""
    certificate = own.chain[0]
    trusts_only_itself = own.authorities == own.chain[:1]
    is_self_signed = certificate.issuer == certificate.subject
    if trusts_only_itself and not is_self_signed:
        raise TlsFileError(
            f"{settings.ca} holds the certificate of this node instead of a CA",
            "set tls.ca to the CA's file, such as ca.crt",
        )


def _check_names_node(certificate: Certificate, node_id: NodeId, settings: TlsSettings) -> None:
    """Raise `TlsFileError` if the certificate lacks the DNS name of the node."""
    if node_id not in node_ids(certificate, settings.domain):
        wanted = node_name(node_id, settings.domain)
        raise TlsFileError(
            f"{settings.cert} does not name {wanted}, only {', '.join(certificate.names) or 'nothing'}",
            f"create a certificate with the DNS name {wanted}, or correct tls.domain",
        )


def _trial_handshake_error(server: ssl.SSLContext, client: ssl.SSLContext) -> ssl.SSLError | None:
    """Perform a handshake between two contexts in memory. Return why it fails, or None."""
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    sides = [
        client.wrap_bio(to_client, to_server),
        server.wrap_bio(to_server, to_client, server_side=True),
    ]
    for _ in range(_FLIGHTS_MAX):
        for side in sides:
            try:
                side.do_handshake()
            except ssl.SSLWantReadError:
                continue
            except ssl.SSLError as error:
                return error
    return None


class NodeTls:
    """The settings that a node uses now, and what its handshakes have shown.

    The settings can change while connections are open, but OpenSSL checks the CA only in a handshake. So this
    class remembers what was verified since a CA was last removed: the certificates of peers, and the contexts of
    the handshakes. `why_distrusted` and `accepts_client` use that to decide which connections may stay.
    """

    def __init__(self, loaded: LoadedTls | None = None) -> None:
        self.loaded = loaded
        """None if the node does not use TLS."""
        self.has_endpoint = True
        """False if an application serves the management endpoint, with or without its own TLS."""
        self.refused: Counter[tuple[str, str]] = Counter()
        """Failed handshakes by port (`raft`, `management`) and reason."""
        self.peers: dict[NodeId, Certificate] = {}
        """The certificate that each node has shown last."""
        self.failures: dict[NodeId, Explanation] = {}
        """Why the last connection to each node failed, if the certificates or TLS are the
        reason.
        """
        self.on_change: Callable[[], None] = lambda: None
        """Called after the settings have changed, to update the connections between nodes."""
        self.on_change_for_clients: Callable[[], None] = lambda: None
        """Called after the settings have changed, to update the connections of clients."""
        self.on_peer: Callable[[NodeId], None] = lambda _node_id: None
        """Called when a node has connected with TLS."""
        self.links: Callable[[], dict[NodeId, bool]] = dict
        """Returns, for each connected member, whether the connection uses TLS."""
        self.decommissioned: Callable[[], frozenset[NodeId]] = frozenset
        """Returns the nodes whose certificates may not connect to this node at present."""
        self.decommissioned_by: set[NodeId] = set()
        """The nodes whose last answer was that this node is decommissioned."""
        self._trusted_fingerprints: set[str] = set()
        """The fingerprints of certificates that were verified against CAs which are all still trusted."""
        self._trusted_contexts = WeakSet[ssl.SSLContext]()
        """The contexts whose CAs are all still trusted."""
        self._trusted_authorities: set[str] = set()
        """The fingerprints of the latest CAs. They are kept while TLS is off, because connections stay open too."""
        if loaded is not None:
            self._trust(loaded)

    def use(self, loaded: LoadedTls | None) -> None:
        """Use other settings for new connections."""
        self.loaded = loaded
        if loaded is not None:
            self._trust(loaded)
        self.on_change()
        self.on_change_for_clients()

    def _trust(self, loaded: LoadedTls) -> None:
        """Trust the CAs of `loaded`, and no others."""
        authorities = {authority.fingerprint for authority in loaded.own.authorities}
        if not self._trusted_authorities.issubset(authorities):
            # Any earlier verification may have relied on the removed CA.
            self._trusted_fingerprints.clear()
            self._trusted_contexts.clear()
        self._trusted_authorities = authorities
        self._trusted_contexts.update((loaded.peers_in, loaded.peers_out, loaded.clients_in))

    def trusts(self, context: ssl.SSLContext) -> bool:
        """Return whether a handshake with `context` counts. A CA may have been removed since the handshake began."""
        return context in self._trusted_contexts

    def has_name(self, host: str) -> bool:
        """Return whether this node's certificate is valid for a host."""
        return self.loaded is not None and self.loaded.own.chain[0].covers(host)

    def met(self, certificate: Certificate, node_id: NodeId | None) -> None:
        """Record the certificate of a process that has just connected with a context that this node `trusts`."""
        self._trusted_fingerprints.add(certificate.fingerprint)
        if node_id is not None:
            self.peers[node_id] = certificate
            self.on_peer(node_id)

    def certificates_of(self, members: Container[NodeId]) -> dict[NodeId, Certificate]:
        """Return the certificates that members have shown, by id. A removed node may still connect."""
        return {node_id: certificate for node_id, certificate in sorted(self.peers.items()) if node_id in members}

    def cannot_connect(self, node_id: NodeId | None, why: Explanation) -> Explanation:
        """Record why a connection to a node failed, and return that reason."""
        if node_id is not None:
            self.failures[node_id] = why
        return why

    def accepts_client(self, context: ssl.SSLContext | None, *, has_certificate: bool) -> bool:
        """Return whether a client's open connection may continue under the current settings.

        Args:
            context: The context of the connection's handshake, or None for plaintext.
        """
        if context is None:
            return self._allows_plaintext
        if self.loaded is None or not has_certificate:
            return True  # there are no CAs to check against, or there is no certificate to check
        return self.trusts(context)

    def of_peers(self) -> PortTls | None:
        """Return the TLS settings of the port for other nodes."""
        return None if self.loaded is None else PortTls(self.loaded.peers_in, self._allows_plaintext)

    def of_clients(self) -> PortTls | None:
        """Return the TLS settings of the management endpoint's port."""
        return None if self.loaded is None else PortTls(self.loaded.clients_in, self._allows_plaintext)

    @property
    def _allows_plaintext(self) -> bool:
        return self.loaded is None or self.loaded.settings.mode == "allow"

    def secured(self, address: NodeAddress) -> NodeAddress:
        """Return the address of a member as this node stores it and names it to clients.

        If the endpoint requires TLS, the URL uses https. With http, a client would send its token
        before it is refused.
        """
        if self._allows_plaintext or not self.has_endpoint:
            return address
        return NodeAddress(address.raft, with_https(address.management))

    def count_refused(self, port: str, error: Exception, other: str) -> Explanation | None:
        """Count a failed handshake at a port, and return the reason. Return None if the other side
        only closed the connection.

        Args:
            other: What the explanation calls the other side.
        """
        if isinstance(error, ConnectionError):
            return None
        own = None if self.loaded is None else self.loaded.own
        if isinstance(error, PlaintextError):
            hint = "enable TLS on that node too, or also accept plaintext with tls.mode"
            why = Explanation("plaintext", f"{other} does not use TLS", hint)
        else:
            why = explain(error, other, own=own)
        self.refused[port, why.reason] += 1
        return why

    def why_distrusted(self, certificate: Certificate | None, node_id: NodeId | None) -> str:
        """Return why an open connection must end under the present settings, or ""."""
        if certificate is not None and self.loaded is not None and certificate.fingerprint not in self._trusted_fingerprints:
            return "the CA of its certificate is not accepted any more"
        return self.why_no_peer(certificate, node_id) or self.why_decommissioned(certificate, node_id)

    def why_decommissioned(self, certificate: Certificate | None, node_id: NodeId | None) -> str:
        """Return why a node that has passed `why_no_peer` may not connect, or "". This node may still dial it."""
        if certificate is None or self.loaded is None:
            return ""
        ids = node_ids(certificate, self.loaded.settings.domain) if node_id is None else {node_id}
        return "its certificate is that of a decommissioned node" if ids <= self.decommissioned() else ""

    def note_answer(self, node_id: NodeId, *, is_decommissioned: bool) -> None:
        """Record whether a node has refused this node as decommissioned."""
        if is_decommissioned:
            self.decommissioned_by.add(node_id)
        else:
            self.decommissioned_by.discard(node_id)

    def why_no_peer(self, certificate: Certificate | None, node_id: NodeId | None) -> str:
        """Return why a certificate does not belong to the node `node_id`, or "" if it does.

        If `node_id` is None, any node of the cluster is accepted. A connection in plaintext has no
        certificate.
        """
        if self.loaded is None:
            return ""
        settings = self.loaded.settings
        if certificate is None:
            return "" if self._allows_plaintext else "it does not use TLS"
        if certificate.fingerprint in settings.refuse:
            return "its certificate is listed in tls.refuse"
        named_ids = node_ids(certificate, settings.domain)
        if node_id is None:
            is_named = bool(named_ids)
            wanted = f"node-ID.{settings.domain}"
        else:
            is_named = node_id in named_ids
            wanted = node_name(node_id, settings.domain)
        if is_named:
            return ""
        return f"its certificate does not name {wanted}, only {', '.join(certificate.names) or 'nothing'}"
