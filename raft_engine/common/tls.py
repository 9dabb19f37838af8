"""TLS for both programs: reads certificates and keys, makes contexts, and explains errors.

A *chain* is what a certificate file holds: a certificate and its intermediates. A *trust path* leads from
such a certificate to a trusted CA. In the arguments, `own` is this side's credentials, `other` is the other
side's name for messages, and `theirs` is the other side's certificate.

Source: RFC 8446; RFC 6125; docs/security.md.
"""

from __future__ import annotations

import contextlib
import pwd
import re
import ssl
import stat
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from raft_engine.common.certificate_path import CertificatePath, path_in_use
from raft_engine.common.certificates import Certificate, has_signed, read_certificates, utc
from raft_engine.common.net.hosts import is_domain
from raft_engine.common.pem import is_readable_by_openssl, why_no_certificate, why_no_key
from raft_engine.common.texts.text import UnreadableTextError

FILE_BYTES_MAX: Final = 1024 * 1024
"""The CA bundle of a whole system needs a quarter of this size."""
NO_CHECK_TIME: Final = 0x200000
"""OpenSSL's X509_V_FLAG_NO_CHECK_TIME: dates are ignored, but the chain and the names are still checked."""
_OF_ANOTHER_KEY: Final = frozenset({"KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH", "NO_CERTIFICATE_ASSIGNED"})
"""OpenSSL's errors for a key that does not belong to the certificate. The last one means a key of
another kind, such as EC instead of RSA.
"""


class TlsFileError(UnreadableTextError):
    """A certificate or key cannot be used. `str()` names the file and the problem, `hint` the
    remedy.
    """


class Credentials(msgspec.Struct, frozen=True):
    """The certificate, key and CA files, and the certificates in them. If `ca` is None, the
    system's CAs are used.
    """

    cert: Path | None = None
    key: Path | None = None
    ca: Path | None = None
    chain: tuple[Certificate, ...] = ()
    """This side's certificate, followed by its intermediates."""
    authorities: tuple[Certificate, ...] = ()
    irregular: frozenset[Path] = frozenset()
    """The files that OpenSSL cannot read as they are, because of their order, encoding or line ends.
    OpenSSL is given the parsed certificates instead.
    """

    def path(self, now: float) -> CertificatePath:
        """Return the trust path of this side's certificate at the time `now`."""
        return path_in_use(self.chain, self.authorities, now)


class Explanation(msgspec.Struct, frozen=True):
    """Why a handshake failed."""

    reason: str
    """A label for metrics: expired, not_yet_valid, wrong_name, unknown_authority, wrong_purpose,
    refused_certificate (listed in tls.refuse), no_certificate, plaintext or other.
    """
    detail: str
    hint: str = ""
    is_refusal: bool = False
    """True if the other side refuses this side, and False if this side refuses the other."""


# -- names -----------------------------------------------------------------------------------------


def default_domain(cluster: str) -> str:
    """Return the domain for the nodes of a cluster: its name, or "" if that cannot be a DNS
    name.
    """
    return cluster.lower() if is_domain(cluster) else ""


def with_https(url: str) -> str:
    """Return an http URL with its scheme changed to https. Return any other URL unchanged."""
    return f"https{url[4:]}" if url[:5].lower() == "http:" else url


def node_name(node_id: int, domain: str) -> str:
    """Return the DNS name that the certificate of a node has."""
    return f"node-{node_id}.{domain.lower()}"


def node_ids(certificate: Certificate, domain: str) -> frozenset[int]:
    """Return the nodes of this domain that a certificate names. Wildcards and common names do not
    count.
    """
    exact = re.compile(rf"node-([1-9][0-9]{{0,18}})\.{re.escape(domain.lower())}")
    return frozenset(int(found[1]) for host in certificate.hosts if (found := exact.fullmatch(host)))


# -- files -----------------------------------------------------------------------------------------


class _CertificateFile(NamedTuple):
    """The certificates of a file, and whether OpenSSL can use the file as it is."""

    certificates: tuple[Certificate, ...]
    is_regular: bool


_NO_FILE: Final = _CertificateFile((), is_regular=True)


def read_credentials(cert: Path | None, key: Path | None, ca: Path | None) -> Credentials:
    """Read and check the files.

    The key may be in the certificate's file, and the certificate may stand anywhere among its
    intermediates.

    Raises:
        TlsFileError: A file cannot be read or holds something else, or the key is encrypted.
    """
    if cert is None and key is not None:
        raise TlsFileError(f"{key} is a key without a certificate", "also name the certificate file")
    chain = _NO_FILE
    if cert is not None:
        as_stored = _read_certificate_file(cert)
        key = key or cert
        _check_key(key)
        chain = _with_leaf_first(as_stored)
    authorities = _NO_FILE if ca is None else _read_certificate_file(ca)
    irregular: set[Path] = set()
    if cert is not None and not chain.is_regular:
        irregular.add(cert)
    if ca is not None and not authorities.is_regular:
        irregular.add(ca)
    return Credentials(cert, key, ca, chain.certificates, authorities.certificates, frozenset(irregular))


def _check_key(key: Path) -> None:
    if problem := why_no_key(key, _content(key)):
        why, hint = problem
        raise TlsFileError(f"{key} {why}", hint)


def _with_leaf_first(file: _CertificateFile) -> _CertificateFile:
    """Return a chain with this side's own certificate first. That is the *leaf*, which has signed no other in the chain."""
    chain = file.certificates
    leaves = [one for one in chain if not _has_signed_another(one, chain)]
    if not leaves or leaves[0] == chain[0]:
        return file
    issuers = [one for one in chain if one not in leaves]
    return _CertificateFile((*leaves, *issuers), is_regular=False)


def _has_signed_another(one: Certificate, chain: tuple[Certificate, ...]) -> bool:
    return any(other != one and has_signed(one, other) for other in chain)


def why_exposed(key: Path) -> str:
    """Return why a key is not secret, or "" if it is.

    Only the owner may read a key. If root owns the key, as in Kubernetes, its group may read it
    too.
    """
    found = key.stat()
    allowed = stat.S_IRWXU | (stat.S_IRGRP if found.st_uid == 0 else 0)
    excess = stat.S_IMODE(found.st_mode) & ~allowed
    return f"other users can read or change {key} ({_owner_and_mode(key)})" if excess else ""


def _read_certificate_file(path: Path) -> _CertificateFile:
    data = _content(path)
    try:
        found = read_certificates(data)
    except ValueError as error:
        raise TlsFileError(f"{path} cannot be used: {error}", "copy the file again, or create a new one") from error
    if not found:
        why, hint = why_no_certificate(path, data)
        raise TlsFileError(f"{path} {why}", hint)
    return _CertificateFile(found, is_regular=is_readable_by_openssl(data))


def _content(path: Path) -> bytes:
    """Return a file's bytes. OpenSSL's errors do not name the file, so each file is read here first."""
    try:
        with path.open("rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        why = f"{path} cannot be read: {error.strerror}"
        if permissions := _owner_and_mode(path):
            why += f" ({permissions})"
        raise TlsFileError(why, "correct the path, or its owner and mode") from error
    if len(data) > FILE_BYTES_MAX:
        raise TlsFileError(
            f"{path} has more than {FILE_BYTES_MAX // 1024} KiB", "check the path, because this is probably the wrong file"
        )
    return data


def _owner_and_mode(path: Path) -> str:
    try:
        found = path.stat()
    except OSError:
        return ""
    try:
        owner = pwd.getpwuid(found.st_uid).pw_name
    except KeyError:
        owner = str(found.st_uid)
    return f"owner {owner}, mode {stat.S_IMODE(found.st_mode):04o}"


# -- contexts --------------------------------------------------------------------------------------


def server_context(
    own: Credentials,
    *,
    clients: ssl.VerifyMode,
    least: ssl.TLSVersion = ssl.TLSVersion.TLSv1_2,
    accept_expired: bool = False,
) -> ssl.SSLContext:
    """Return the context of a listening port.

    Args:
        clients: Whether a client's certificate is required, optional or not requested.
        accept_expired: Accept certificates regardless of their dates.

    Raises:
        TlsFileError: The files cannot be used.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    # A resumed session is not verified again (RFC 8446 2.2). TLS 1.2 can still resume one by its
    # id.
    context.num_tickets = 0
    context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_RENEGOTIATION
    context.verify_mode = clients
    _prepare(context, own, least, accept_expired=accept_expired)
    return context


def client_context(
    own: Credentials,
    *,
    checks_host: bool = True,
    least: ssl.TLSVersion = ssl.TLSVersion.TLSv1_2,
    accept_expired: bool = False,
) -> ssl.SSLContext:
    """Return the context of outgoing connections.

    Args:
        checks_host: Whether OpenSSL compares the host name with the certificate. Otherwise the
            caller must do that.

    Raises:
        TlsFileError: The files cannot be used.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = checks_host
    context.hostname_checks_common_name = False
    if own.ca is None:
        context.load_default_certs()
    _prepare(context, own, least, accept_expired=accept_expired)
    return context


def _prepare(context: ssl.SSLContext, own: Credentials, least: ssl.TLSVersion, *, accept_expired: bool) -> None:
    """Load the files. `ssl.create_default_context` is not used, because it refuses CAs without key identifiers."""
    context.minimum_version = least
    # An intermediate CA in `ca` is sufficient, as it is for curl.
    context.verify_flags |= ssl.VerifyFlags.VERIFY_X509_PARTIAL_CHAIN
    if accept_expired:
        context.verify_flags |= NO_CHECK_TIME
    _load_authorities(context, own)
    _load_certificate_and_key(context, own)


def _load_authorities(context: ssl.SSLContext, own: Credentials) -> None:
    if own.ca is None:
        return
    try:
        if own.ca in own.irregular:
            context.load_verify_locations(cadata=b"".join(one.der for one in own.authorities))
        else:
            context.load_verify_locations(own.ca)
    except OSError as error:
        raise TlsFileError(
            f"{own.ca} cannot be used: {_error_text(error)}", "it must hold certificates in PEM form"
        ) from error


def _load_certificate_and_key(context: ssl.SSLContext, own: Credentials) -> None:
    if own.cert is None:
        return
    try:
        with _regular_chain(own, own.cert) as chain_file:
            # Without a password OpenSSL would ask on the terminal.
            context.load_cert_chain(chain_file, own.key, password=lambda: "")
    except OSError as error:
        if is_about_another_key(error):
            raise TlsFileError(
                f"{own.key} is not the key of {own.cert}", "use the key that was created with this certificate"
            ) from error
        files = f"{own.cert} with {own.key}" if own.key != own.cert else str(own.cert)
        raise TlsFileError(f"{files} cannot be used: {_error_text(error)}", "create a new certificate and key") from error


@contextlib.contextmanager
def _regular_chain(own: Credentials, cert: Path) -> Iterator[Path]:
    """Yield a file with the chain in the form that OpenSSL reads, because `ssl` cannot load a chain
    from memory.

    Raises:
        TlsFileError: The temporary file cannot be written.
    """
    if cert not in own.irregular:
        yield cert
        return
    with contextlib.ExitStack() as stack:
        try:
            copy = stack.enter_context(tempfile.NamedTemporaryFile("w", encoding="ascii"))
            copy.writelines(ssl.DER_cert_to_PEM_cert(one.der) for one in own.chain)
            copy.flush()
        except OSError as error:
            raise TlsFileError(
                f"{cert} has an unusual order or line end, and a corrected copy cannot be written: {_error_text(error)}",
                "set TMPDIR, or put the certificate before its intermediates, each -----BEGIN on a new line",
            ) from error
        yield Path(copy.name)


def is_about_another_key(error: OSError) -> bool:
    """Return whether a certificate could not be loaded because the key belongs to another certificate."""
    return _error_text(error) in _OF_ANOTHER_KEY


def _error_text(error: OSError) -> str:
    """Return OpenSSL's name for an error, such as KEY_VALUES_MISMATCH, or else the text of the error."""
    return str(getattr(error, "reason", None) or error.strerror or error)


# -- errors ----------------------------------------------------------------------------------------

_REASON_BY_VERIFY_CODE: Final = {
    9: "not_yet_valid",
    10: "expired",
    2: "unknown_authority",
    18: "unknown_authority",
    19: "unknown_authority",
    20: "unknown_authority",
    21: "unknown_authority",
    26: "wrong_purpose",
    62: "wrong_name",
    64: "wrong_name",
}
"""The reason for each of OpenSSL's X509_V_ERR numbers, with which this side refuses a certificate."""
_REASON_BY_ALERT: Final = {
    "ALERT_CERTIFICATE_EXPIRED": "expired",
    "ALERT_BAD_CERTIFICATE": "not_yet_valid",  # a client also sends this alert for a name that the certificate lacks
    "ALERT_UNKNOWN_CA": "unknown_authority",
    "ALERT_UNSUPPORTED_CERTIFICATE": "wrong_purpose",
    "ALERT_CERTIFICATE_REQUIRED": "no_certificate",
}
"""The reason for each alert with which the other side refuses this side. The keys are the ends of OpenSSL's
error names, because the beginnings depend on OpenSSL's version.
"""
_NO_TLS: Final = frozenset({"WRONG_VERSION_NUMBER", "HTTP_REQUEST", "RECORD_LAYER_FAILURE"})


class _DateFault(NamedTuple):
    """One of the two ways in which a certificate can be outside its period of validity.

    Attributes:
        wording: Says what is wrong, without a date.
        dated_wording: Says what is wrong with a given certificate, and since or until when.
        suspect_in: Picks the certificate of a path that is the likeliest to have this fault.
    """

    wording: str
    dated_wording: Callable[[Certificate], str]
    suspect_in: Callable[[CertificatePath], Certificate]


_EXPIRED: Final = _DateFault(
    wording="expired",
    dated_wording=lambda certificate: f"expired on {utc(certificate.not_after)}",
    suspect_in=lambda path: path.first_to_end,
)
_NOT_YET_VALID: Final = _DateFault(
    wording="is not valid yet",
    dated_wording=lambda certificate: f"is not valid before {utc(certificate.not_before)}",
    suspect_in=lambda path: path.last_to_begin,
)


def explain(
    error: Exception, other: str, *, own: Credentials | None = None, host: str = "", theirs: Certificate | None = None
) -> Explanation:
    """Return why a handshake with `other` failed, with the facts that decide it.

    Args:
        host: The name by which the other side was called.
        theirs: The other side's certificate, if it is known.
    """
    now = time.time()
    if isinstance(error, ssl.SSLCertVerificationError):
        reason = _REASON_BY_VERIFY_CODE.get(error.verify_code, "other")
        return _explain_refusal_by_this_side(reason, error.verify_message, other, own or Credentials(), host, theirs, now)
    openssl_name = str(getattr(error, "reason", None) or "")
    for alert, reason in _REASON_BY_ALERT.items():
        if openssl_name.endswith(alert):
            return _explain_refusal_by_other_side(reason, other, own or Credentials(), now)
    if openssl_name == "PEER_DID_NOT_RETURN_A_CERTIFICATE":
        return Explanation(
            "no_certificate", f"{other} sent no certificate", "give the node a certificate in its tls settings"
        )
    if openssl_name in _NO_TLS:
        return Explanation("plaintext", f"{other} does not use TLS", "use http://, or enable TLS on that node")
    if openssl_name == "UNSUPPORTED_PROTOCOL":
        return Explanation("other", f"{other} speaks only versions of TLS that are too old", "upgrade its TLS library")
    detail = openssl_name.lower().replace("_", " ") or str(error) or type(error).__name__
    return Explanation("other", f"{other}: {detail}")


def _explain_refusal_by_this_side(
    reason: str, message: str, other: str, own: Credentials, host: str, theirs: Certificate | None, now: float
) -> Explanation:
    """Explain why this side refuses the certificate of `other`."""
    match reason:
        case "expired":
            detail = _describe_date_fault(_EXPIRED, other, own, theirs, now)
            return Explanation(reason, detail, "renew the certificate, or correct the clock")
        case "not_yet_valid":
            detail = _describe_date_fault(_NOT_YET_VALID, other, own, theirs, now)
            return Explanation(reason, detail, "correct the clock that is wrong")
        case "wrong_name":
            detail = f"the certificate of {other} does not name {host or 'it'}"
            if theirs:
                detail += f", only {', '.join(theirs.names) or 'nothing'}"
            return Explanation(reason, detail, "use a name that the certificate has, or create a certificate with this name")
        case "unknown_authority":
            if theirs:
                origin = f"{theirs.issuer or 'an unnamed CA'}, which is not known here"
            else:
                origin = "a CA that is not known here"
            detail = f"the certificate of {other} is from {origin} ({_trusted_authorities(own)})"
            ca_file = own.ca or "a file, and pass it with --cacert FILE"
            return Explanation(reason, detail, f"add that CA to {ca_file}")
        case "wrong_purpose":
            detail = f"the certificate of {other} is not made for this use (wrong extended key usage)"
            if theirs:
                detail += f"; it has {', '.join(theirs.purposes)}"
            return Explanation(
                reason, detail, "a node's certificate needs serverAuth and clientAuth, and a client's needs clientAuth"
            )
        case _:
            return Explanation("other", f"the certificate of {other} is refused: {message}")


def _describe_date_fault(fault: _DateFault, other: str, own: Credentials, theirs: Certificate | None, now: float) -> str:
    """Say which certificate on the path of `other` has the fault.

    `ssl` does not reveal the intermediates that `other` has sent. They are often the same as this
    side's, so the path is built with this side's intermediates.
    """
    if theirs is None:
        return f"the certificate of {other}, or one that vouches for it, {fault.wording}; {_clock(now)}"
    own_intermediates = own.chain[1:]
    trust_path = path_in_use((theirs, *own_intermediates), own.authorities, now)
    suspect = fault.suspect_in(trust_path)
    if suspect.is_valid_at(now):  # then the fault is in an intermediate that only `other` has
        first_unknown = trust_path.certificates[-1].issuer
        suspects = f"the intermediate certificate {first_unknown} that it sends, or one above that,"
        return f"the certificate of {other} is valid, but {suspects} {fault.wording}; {_clock(now)}"
    when = fault.dated_wording(suspect)
    where = f" (in {own.ca})" if suspect is trust_path.authority else ""
    return f"{trust_path.name_of(suspect)} of {other}{where} {when}; {_clock(now)}"


def _clock(now: float) -> str:
    return f"this machine's clock says {utc(now)}"


def _explain_refusal_by_other_side(reason: str, other: str, credentials: Credentials, now: float) -> Explanation:
    """Explain why `other` refuses the certificate of this side.

    If `credentials` have no certificate, the explanation leaves out the dates, the names and the issuer.
    """
    trust_path = credentials.path(now) if credentials.chain else None
    clock = _clock(now)
    subject = f"the certificate {credentials.cert}" if credentials.cert else "this certificate"
    match reason:
        case "expired":
            expiry = _describe_expiry(trust_path) if trust_path else ""
            detail = f"{other} refuses {subject} as expired{expiry}; {clock}"
            hint = "renew it, or correct the clock of that node"
        case "not_yet_valid":  # a client sends the same alert for a name that the certificate lacks
            names_and_dates = _describe_names_and_dates(trust_path) if trust_path else ""
            detail = f"{other} refuses {subject}{names_and_dates}; {clock}"
            hint = "check that the other side expects one of these names, and compare the clocks of both machines"
        case "unknown_authority":
            issuer = f" ({trust_path.own.issuer})" if trust_path else ""
            detail = f"{other} does not know the CA{issuer} of {subject}"
            hint = "use a certificate from the CA of that cluster, or add this CA to tls.ca on that node"
        case "wrong_purpose":
            purposes = f"; it has {', '.join(trust_path.own.purposes)}" if trust_path else ""
            detail = f"{other} refuses {subject}, which is not made for clients{purposes}"
            hint = "create a certificate with clientAuth"
        case _:
            detail = f"{other} accepts only clients with a certificate"
            hint = "pass a certificate: --cert FILE --key FILE"
    return Explanation(reason, detail, hint, is_refusal=True)


def _describe_expiry(trust_path: CertificatePath) -> str:
    """Return the clause that says when a certificate expires. It names the CA or intermediate if that expires first."""
    first_to_end = trust_path.first_to_end
    valid_until = f", valid until {utc(first_to_end.not_after)}"
    if first_to_end is trust_path.own:
        return valid_until
    return f"{valid_until}, when {trust_path.name_of(first_to_end)} expires"


def _describe_names_and_dates(trust_path: CertificatePath) -> str:
    """Return the clause with the names of a certificate, and the period in which its whole path is valid."""
    names = ", ".join(trust_path.own.names) or "no name"
    return (
        f", for {names}, valid from {utc(trust_path.last_to_begin.not_before)} to {utc(trust_path.first_to_end.not_after)}"
    )


def _trusted_authorities(own: Credentials) -> str:
    if own.ca is None:
        return "the system's CAs are trusted"
    return f"{own.ca} has {', '.join(authority.subject or authority.fingerprint for authority in own.authorities)}"
