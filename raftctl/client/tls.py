"""TLS of requests: the CAs that raftctl trusts, its own certificate, and why a handshake failed.

Source: docs/security.md (errors).
"""

from __future__ import annotations

import contextlib
import re
import ssl
import time
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from raft_engine.common.certificates import Certificate, read_certificate
from raft_engine.common.net.hosts import is_ip_address, is_loopback
from raft_engine.common.tls import Credentials, Explanation, TlsFileError, client_context, explain, read_credentials
from raftctl.advice import NO_ADVICE, Advice, Command
from raftctl.client.connections import Transport
from raftctl.client.http_types import Tls
from raftctl.client.transport import Attempt, NoReplyError, NotSentError, cause_of, load_httpx
from raftctl.cluster.pods import CREDENTIALS, pod_at
from raftctl.config.endpoint_url import host_and_port
from raftctl.config.reading import as_config_error
from raftctl.credentials.renewal import folder_of, in_folder, renewing
from raftctl.errors import CtlError

_PROBE_TIMEOUT_S: Final = 2.0
"""The timeout of a second connection, which only fetches the certificate of a node that is not trusted."""


class NamedCertificate(NamedTuple):
    """A certificate, with the file that holds it and the name that a warning gives it."""

    name: str
    file: Path
    certificate: Certificate


class LoadedTls(NamedTuple):
    context: ssl.SSLContext
    credentials: Credentials


def load_tls(files: Tls) -> LoadedTls:
    """Return the TLS context that verifies nodes, together with the contents of the files.

    The context trusts only the CAs in `cacert` if given, otherwise the system's CAs.

    Raises:
        CtlError: `config` if a TLS file cannot be used.
    """
    with as_config_error():
        credentials = read_credentials(files.cert, files.key, files.cacert)
        return LoadedTls(client_context(credentials), credentials)


def certificates_due_for_renewal(files: Tls, in_use: Collection[str] = ()) -> list[NamedCertificate]:
    """Return the certificates that are due for renewal.

    Args:
        in_use: The subjects of the CAs that vouch for the nodes. If `cacert` has none of these CAs, the CA in
            that file that expires last is checked.

    Raises:
        CtlError: `config` if a TLS file cannot be used.
    """
    with as_config_error():
        credentials = read_credentials(files.cert, files.key, files.cacert)
    now = time.time()
    candidates: list[NamedCertificate] = []
    if files.cert is not None:
        chain = credentials.path(now)
        candidates.append(NamedCertificate(f"{files.cert}", files.cert, chain.own))
        candidates += [
            NamedCertificate(f"{chain.name_of(one)} in {files.cert}", files.cert, one) for one in chain.intermediates
        ]
    if files.cacert is not None:
        has_several = len(credentials.authorities) > 1
        for authority in _authorities_to_check(credentials.authorities, in_use):
            name = f"the CA {authority.subject} in {files.cacert}" if has_several else f"{files.cacert}"
            candidates.append(NamedCertificate(name, files.cacert, authority))
    return [one for one in candidates if one.certificate.renewal_due < now]


def _authorities_to_check(authorities: Sequence[Certificate], in_use: Collection[str]) -> list[Certificate]:
    """Return the CA that expires last for each subject in use. If none is in use, return the last to expire of all."""
    by_expiry = sorted(authorities, key=lambda one: one.not_after)
    last_by_subject = {one.subject: one for one in by_expiry if one.subject in in_use}
    if last_by_subject:
        return list(last_by_subject.values())
    return by_expiry[-1:]


class DistrustError(CtlError):
    """An endpoint is unreachable because the client does not accept its certificate."""


def explained(
    error: NotSentError | NoReplyError, url: str, files: Tls, loaded: Credentials | None = None
) -> CtlError | None:
    """Return what a failed request means if TLS is the reason, else None.

    With TLS 1.3 a node checks the client's certificate after the client has sent its request.
    A node that refuses the certificate has not read the request.

    Args:
        loaded: The contents of the files. With it, this function does no I/O, and so omits the node's certificate.
    """
    cause = cause_of(error)
    address = host_and_port(url)
    if not isinstance(cause, ssl.SSLError) or address is None:
        return None
    host, port = address
    node_certificate = None
    if loaded is None and isinstance(cause, ssl.SSLCertVerificationError):
        with contextlib.suppress(NotSentError):
            node_certificate = presented(url, files, _PROBE_TIMEOUT_S)
    credentials = None
    with contextlib.suppress(TlsFileError):  # the files were readable before, so they are being replaced
        credentials = loaded or read_credentials(files.cert, files.key, files.cacert)
    origin = f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}"
    why = explain(cause, origin, own=credentials, host=host, theirs=node_certificate)

    if why.is_refusal:
        return CtlError("certificate_refused", why.detail, hint=why.hint)
    if isinstance(error, NoReplyError):
        return None  # the request may have arrived, which the code `unreachable` would deny
    renewal = NO_ADVICE if node_certificate is None else _renewal(why, node_certificate, host, files)
    kind = DistrustError if isinstance(cause, ssl.SSLCertVerificationError) else CtlError
    return kind("unreachable", why.detail, hint=renewal or why.hint)


def _renewal(why: Explanation, certificate: Certificate, host: str, files: Tls) -> Advice:
    """Return what to do about a node's certificate that has expired or lacks the host. For other failures the
    advice is empty.
    """
    node = _node_id_in(certificate)
    if node is None:
        return NO_ADVICE
    folder = folder_of(files.cacert)
    if certificate.not_after < time.time():
        if pod_at(f"https://{host}"):
            renew = Advice("renew it on your computer", renewing(f"node-{node}", folder))
            return Advice(renew, f"then write it to the Kubernetes secret ({CREDENTIALS})", "or correct the clock")
        return Advice("renew it", renewing(f"node-{node}", folder), "or correct the clock")
    if why.reason == "wrong_name":
        is_name = not is_ip_address(host) and not is_loopback(host)
        return Advice(
            Advice(
                f"check that DNS resolves {host} to the right machine, because node {node} answers there" if is_name else ""
            ),
            Advice("use a host name that the certificate lists"),
            f"if node {node} has moved to {host}",
            in_folder(Command("cert node", f"{node}={host}", renew=True), folder),
            Advice("if you have done that, and the node is a service", in_folder(Command("cluster apply"), folder)),
            Advice(f"any other node needs a copy of node-{node}.crt and node-{node}.key"),
        )
    return NO_ADVICE


def _node_id_in(certificate: Certificate) -> str | None:
    """Return the id N of a node whose certificate has a first host name that begins with `node-N.`, or else None."""
    if not certificate.hosts:
        return None
    match = re.match(r"node-(\d+)\.", certificate.hosts[0])
    return None if match is None else match[1]


def inspect(url: str, files: Tls, within_s: float) -> tuple[Certificate, str | None]:
    """Return the certificate that a server presents, and why the certificate is not trusted. No request is sent.

    Raises:
        CtlError: `config` if a TLS file cannot be used; `unreachable` if the server cannot be reached.
    """
    context = load_tls(files).context
    # The first handshake fetches the certificate without verifying it, and the second one verifies it.
    try:
        certificate = presented(url, files, within_s)
    except NotSentError as error:
        tls_error = explained(error, url, files)
        is_closed_without_reason = isinstance(cause_of(error), ssl.SSLEOFError | ConnectionError)
        if tls_error is None or is_closed_without_reason:
            raise CtlError("unreachable", f"{url}: {error}", hint="the server may not use TLS") from error
        raise tls_error from error
    return certificate, _why_distrusted(url, files, context, within_s)


def _why_distrusted(url: str, files: Tls, context: ssl.SSLContext, within_s: float) -> str | None:
    """Return why a handshake that verifies the server fails, or None if it succeeds."""
    try:
        _fetch_certificate(url, files, context, within_s)
    except NotSentError as error:
        tls_error = explained(error, url, files)
        return tls_error.message if tls_error is not None else str(error)
    return None


def _fetch_certificate(url: str, files: Tls, context: ssl.SSLContext, within_s: float) -> bytes:
    load_httpx()
    return Transport().fetch_certificate(Attempt("GET", url, tls=context, timeout_s=within_s, is_direct=files.direct))


def presented(url: str, files: Tls, within_s: float) -> Certificate:
    """Return the certificate that a server presents, without trusting it.

    Raises:
        NotSentError: No connection was made.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    if files.cert is not None:
        # With TLS 1.2, a server may end the handshake with a client that has no certificate.
        with contextlib.suppress(OSError):
            context.load_cert_chain(files.cert, files.key, password="")
    der = _fetch_certificate(url, files, context, within_s)
    try:
        return read_certificate(der)
    except ValueError as error:
        raise NotSentError(str(error)) from error
