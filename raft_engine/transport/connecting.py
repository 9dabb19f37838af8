"""Connects to another node, with TLS if this node uses it.

Callers first `locate` the node, and then `connect` to it. Each stage has its own time, so that a slow name server is
not mistaken for a node that does not answer.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from typing import NamedTuple

from raft_engine.common.certificates import Certificate
from raft_engine.common.net.awaited_sockets import first_to_connect
from raft_engine.common.net.lookups import awaited_addresses_of
from raft_engine.common.system.tasks import settle
from raft_engine.common.tls import Explanation, explain, node_name
from raft_engine.errors import TransportError
from raft_engine.transport.connection import Connection, split_address
from raft_engine.transport.credentials import LoadedTls, NodeTls
from raft_engine.transport.tls import TlsLayer
from raft_engine.types.hints import Hint, run
from raft_engine.types.ids import NodeId


class NoTlsError(TransportError):
    """The other side does not use TLS."""


class DistrustError(TransportError):
    """This node does not accept the certificate of the other side."""


class Target(NamedTuple):
    """A node's address as host:port, and where it leads.

    Attributes:
        timeout_s: The time that the caller allows for connecting, within which every IP address must be tried.
    """

    address: str
    ips: list[str]
    port: int
    timeout_s: float


async def locate(address: str, timeout_s: float, lookup_s: float | None = None) -> Target:
    """Return the target for a connection that may take `timeout_s`.

    Args:
        lookup_s: How long to wait for a name that has no known address. The default is `timeout_s`.

    Raises:
        OSError: The name cannot be resolved, or its first look-up is slow.
        TransportError: The address is not of the form host:port.
    """
    host, port = split_address(address)
    ips = await awaited_addresses_of(host, timeout_s if lookup_s is None else lookup_s)
    return Target(address, ips, port, timeout_s)


async def connect(
    make: Callable[[], Connection],
    target: Target,
    tls: NodeTls,
    node_id: NodeId | None = None,
    *,
    in_plaintext_too: bool = True,
) -> Connection:
    """Return a connection to the node at `target`. The caller limits the time.

    Args:
        node_id: The node that the certificate must name. None accepts any node of the cluster.
        in_plaintext_too: Connect in plaintext if the other side does not use TLS and the settings
            allow that.

    Raises:
        OSError: The node cannot be reached.
        NoTlsError, DistrustError, TransportError: The handshake failed.
    """
    loaded = tls.loaded
    if loaded is not None:
        try:
            return await _connect_with_tls(make, target, tls, loaded, node_id)
        except NoTlsError:
            if loaded.settings.mode != "allow" or not in_plaintext_too:
                raise
    return await _open(make, target)


async def _open[P: asyncio.BaseProtocol](make: Callable[[], P], target: Target) -> P:
    """Connect to the first IP address of the target that accepts."""
    loop = asyncio.get_running_loop()
    if len(target.ips) == 1:
        _, protocol = await loop.create_connection(make, target.ips[0], target.port)
    else:
        _, protocol = await loop.create_connection(
            make, sock=await first_to_connect(target.ips, target.port, target.timeout_s)
        )
    return protocol


async def _connect_with_tls(
    make: Callable[[], Connection], target: Target, tls: NodeTls, loaded: LoadedTls, node_id: NodeId | None
) -> Connection:
    """Connect, and wait for the handshake. `tls.cannot_connect` records the reason for a failure.

    The TLS layer reports through three callbacks. The first two end the wait, with the connection or with an
    error. The third is for later errors: in TLS 1.3, this node learns only after its handshake that it is refused.
    """
    loop = asyncio.get_running_loop()
    address = target.address
    # An error is passed as the future's result. A future with an exception would form a reference
    # cycle through the traceback.
    opened: asyncio.Future[Connection | Exception] = loop.create_future()

    def admit(layer: TlsLayer) -> Connection:
        """Check the other side's certificate. The layer passes a refusal on to `on_handshake_failed`."""
        if not tls.trusts(loaded.peers_out):  # no `DistrustError`, since the next attempt may accept the certificate
            raise TransportError(f"a CA was removed during the handshake with {address}")
        certificate = layer.certificate
        if why := _why_refused(tls, certificate, address, node_id):
            tls.cannot_connect(node_id, why)
            raise DistrustError(why.detail)
        if certificate is not None:
            tls.met(certificate, node_id)
        connection = make()
        settle(opened, connection)
        return connection

    def on_handshake_failed(error: Exception) -> None:
        settle(opened, error)

    def describe_error_after_handshake(error: Exception) -> TransportError:
        why = explain(error, address, own=loaded.own)
        tls.cannot_connect(node_id, why)
        return TransportError(why.detail)

    layer = TlsLayer(
        loaded.peers_out,
        make=admit,
        failed=on_handshake_failed,
        host=None if node_id is None else node_name(node_id, loaded.settings.domain),
        describe=describe_error_after_handshake,
    )
    await _open(lambda: layer, target)
    try:
        outcome = await opened
    except asyncio.CancelledError:
        layer.abort()
        raise
    if isinstance(outcome, Connection):
        return outcome
    raise await _explain_and_record(outcome, target, tls, loaded, node_id, has_answered=layer.has_received)


def _why_refused(tls: NodeTls, certificate: Certificate | None, address: str, node_id: NodeId | None) -> Explanation | None:
    """Return why a verified certificate does not belong to the wanted node, or None if it does."""
    why = tls.why_no_peer(certificate, node_id)
    if not why:
        return None
    refused = tls.loaded.settings.refuse if tls.loaded is not None else ()
    if certificate is not None and certificate.fingerprint in refused:
        reason = "refused_certificate"
        hint: str = Hint(
            run("renew it", "raftctl cert node", node_id, "--renew"), "or use the tool that issued the certificate"
        )
    else:
        reason = "wrong_name"
        hint = f"set tls.cert and tls.key on that node to the certificate and key of node {node_id}"
    return Explanation(reason, f"{address} is refused: {why}", hint)


async def _explain_and_record(
    error: Exception,
    target: Target,
    tls: NodeTls,
    loaded: LoadedTls,
    node_id: NodeId | None,
    *,
    has_answered: bool,
) -> TransportError:
    """Return the error of a failed TLS handshake in words for an operator, and record its reason if one is known."""
    if isinstance(error, TransportError):
        return error
    address = target.address
    if isinstance(error, ssl.SSLCertVerificationError):
        theirs = await _fetch_certificate(target)
        why = explain(error, address, own=loaded.own, theirs=theirs)
        tls.cannot_connect(node_id, why)
        return DistrustError(_text(why))
    if not has_answered:
        return NoTlsError(f"{address} closed the connection at the first byte of TLS; it may not have TLS enabled")
    why = explain(error, address, own=loaded.own)
    tls.cannot_connect(node_id, why)
    if why.reason == "plaintext":
        return NoTlsError(_text(why))
    return TransportError(_text(why))


def _text(why: Explanation) -> str:
    return f"{why.detail}; {why.hint}" if why.hint else why.detail


class _SeenError(Exception):
    """Ends a handshake that was only made to see a certificate."""


async def _fetch_certificate(target: Target) -> Certificate | None:
    """Fetch the certificate of the process at `target` without trusting it.

    The error message needs the certificate, and OpenSSL does not report a certificate that it has
    refused.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    loop = asyncio.get_running_loop()
    seen: asyncio.Future[Certificate | None] = loop.create_future()

    def take_certificate(layer: TlsLayer) -> Connection:
        settle(seen, layer.certificate)
        raise _SeenError

    layer = TlsLayer(context, make=take_certificate, failed=lambda _error: settle(seen, None))
    try:
        await _open(lambda: layer, target)
    except OSError:
        return None
    try:
        return await seen
    finally:
        if seen.cancelled():
            layer.abort()
