"""The parts of an X.509 certificate that messages and alarms need: names, dates and purposes.

OpenSSL decides whether a certificate is trusted. This module only describes a certificate, even one
that OpenSSL has refused. `cryptography` does the parsing, and is imported on first use because most
commands never need it.
"""

from __future__ import annotations

import calendar
import functools
import hashlib
import ipaddress
import re
import time
import warnings
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final, cast

import msgspec
lazy from cryptography import x509
lazy from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
lazy from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePublicKey
lazy from cryptography.hazmat.primitives.serialization import Encoding

from raft_engine.common.pem import BEGIN

_NAME_PARTS: Final = frozenset({"CN", "O", "OU"})
_PURPOSE_NAMES: Final = {"1.3.6.1.5.5.7.3.1": "serverAuth", "1.3.6.1.5.5.7.3.2": "clientAuth", "2.5.29.37.0": "any"}

_RENEWED_BEFORE_S: Final = 30 * 86400
_UTC: Final = "%Y-%m-%dT%H:%M:%SZ"


class Certificate(msgspec.Struct, frozen=True):
    """A certificate as people see it. Times are seconds since 1970."""

    subject: str
    issuer: str
    hosts: tuple[str, ...]
    """The DNS names, in lower case."""
    addresses: tuple[str, ...]
    not_before: float
    not_after: float
    purposes: tuple[str, ...]
    """`serverAuth`, `clientAuth` or both. Empty means that the use is not limited."""
    is_authority: bool
    fingerprint: str
    """`sha256:` and 64 hex digits."""
    der: bytes = b""

    @property
    def names(self) -> tuple[str, ...]:
        return (*self.hosts, *self.addresses)

    @property
    def renewal_due(self) -> float:
        return renewal_due(self.not_before, self.not_after)

    def is_valid_at(self, now: float) -> bool:
        return self.not_before <= now < self.not_after

    def covers(self, host: str) -> bool:
        """Return whether clients accept the certificate for a host. As in OpenSSL, a wildcard
        stands for one label, and needs two labels after it.
        """
        try:
            return str(ipaddress.ip_address(host)) in self.addresses
        except ValueError:
            parent = host.lower().partition(".")[2]
            return host.lower() in self.hosts or ("." in parent and f"*.{parent}" in self.hosts)

    def serves(self, purpose: str) -> bool:
        """Return whether the certificate may be used as `serverAuth` or `clientAuth`."""
        return not self.purposes or purpose in self.purposes or "any" in self.purposes


def renewal_due(not_before: float, not_after: float) -> float:
    """Return when a certificate should be renewed: after three quarters of its lifetime, or 30 days
    before it expires if that is later.
    """
    return not_after - min((not_after - not_before) / 4, _RENEWED_BEFORE_S)


def read_certificates(pem: bytes) -> tuple[Certificate, ...]:
    """Return the certificates of a PEM file.

    Raises:
        ValueError: One of the certificates is damaged.
    """
    if BEGIN not in pem:
        return ()
    try:
        with _any_serial_number():
            found = x509.load_pem_x509_certificates(pem)
    except (ValueError, x509.InvalidVersion) as error:
        raise ValueError("a certificate in it is damaged or cut off") from error
    if len(found) < pem.count(BEGIN):
        raise ValueError("a certificate in it is cut off")
    return tuple(read_certificate(one.public_bytes(Encoding.DER)) for one in found)


def read_certificate(der: bytes) -> Certificate:
    """Return the description of one certificate.

    Raises:
        ValueError: The certificate is damaged.
    """
    try:
        return _described(_parsed(der), der)
    except (
        ValueError,
        TypeError,
        KeyError,
        x509.InvalidVersion,
        x509.DuplicateExtension,
        x509.UnsupportedGeneralNameType,
    ) as error:
        raise ValueError(f"the certificate is damaged, or not encoded as RFC 5280 requires ({error})") from error


def key_type(certificate: Certificate) -> str:
    """Return the type of a certificate's key, such as `RSA`, `P-256` or `Ed25519`."""
    try:
        key = _parsed(certificate.der).public_key()
    except UnsupportedAlgorithm, ValueError:
        return "unknown"
    if isinstance(key, EllipticCurvePublicKey):
        return re.sub(r"^secp(\d+)r1$", r"P-\1", key.curve.name)
    return type(key).__name__.removesuffix("PublicKey")


def has_signed(issuer: Certificate, certificate: Certificate) -> bool:
    """Return whether the key of `issuer` has signed `certificate`."""
    return issuer.subject == certificate.issuer and _has_signed(issuer.der, certificate.der)


@functools.lru_cache(maxsize=256)
def _has_signed(issuer: bytes, certificate: bytes) -> bool:
    """Check a signature. If it cannot be checked here but OpenSSL may accept it, equal names count instead.

    The result is cached, because every status request and every scrape needs it.
    """
    signer = _parsed(issuer)
    signed = _parsed(certificate)
    try:
        signed.verify_directly_issued_by(signer)
    except InvalidSignature:
        return False
    except ValueError:
        # Either the key is of another kind, or the two names are encoded differently. OpenSSL accepts only the latter.
        has_equal_names = signer.subject == signed.issuer
        return has_equal_names and signer.subject.public_bytes() != signed.issuer.public_bytes()
    except UnsupportedAlgorithm, TypeError:  # OpenSSL knows more algorithms
        return signer.subject == signed.issuer
    return True


def utc(seconds: float) -> str:
    """Return a time as RFC 3339 in UTC."""
    return time.strftime(_UTC, time.gmtime(seconds))


def seconds(time_utc: str) -> float:
    """Convert a result of `utc` to seconds since 1970.

    Raises:
        ValueError: The text is not such a time.
    """
    return float(calendar.timegm(time.strptime(time_utc, _UTC)))


def _parsed(der: bytes) -> x509.Certificate:
    with _any_serial_number():
        return x509.load_der_x509_certificate(der)


@contextmanager
def _any_serial_number() -> Iterator[None]:
    """Ignore the warning about the serial number 0, which some public CAs have, and which users cannot change."""
    # The filter is added and removed by hand, because `catch_warnings` would undo what another thread does to the filters.
    # An item of `warnings.filters` is (action, message, category, module, line).
    ignored = ("ignore", re.compile("Parsed a (negative )?serial number"), Warning, re.compile(__name__), 0)
    filters = cast("list[object]", warnings.filters)
    filters.insert(0, ignored)
    try:
        yield
    finally:
        with suppress(ValueError):  # the filters were reset
            filters.remove(ignored)


def _described(certificate: x509.Certificate, der: bytes) -> Certificate:
    hosts = []
    addresses = []
    purposes = []
    is_authority = False
    for extension in certificate.extensions:
        match extension.value:
            case x509.SubjectAlternativeName() as alternatives:
                hosts = alternatives.get_values_for_type(x509.DNSName)
                addresses = alternatives.get_values_for_type(x509.IPAddress)
            case x509.ExtendedKeyUsage() as usages:
                purposes = [_PURPOSE_NAMES.get(usage.dotted_string, "other") for usage in usages]
            case x509.BasicConstraints() as constraints:
                is_authority = constraints.ca
            case _:
                pass
    return Certificate(
        subject=_name(certificate.subject),
        issuer=_name(certificate.issuer),
        hosts=tuple(_printable(host).lower() for host in hosts),
        addresses=tuple(map(str, addresses)),
        not_before=certificate.not_valid_before_utc.timestamp(),
        not_after=certificate.not_valid_after_utc.timestamp(),
        purposes=tuple(purposes),
        is_authority=is_authority,
        fingerprint=f"sha256:{hashlib.sha256(der).hexdigest()}",
        der=der,
    )


def _name(name: x509.Name) -> str:
    """Return the common name, unit and organisation, in the order of RFC 4514."""
    parts = [part for part in name if part.rfc4514_attribute_name in _NAME_PARTS]
    return ",".join(f"{part.rfc4514_attribute_name}={_printable(str(part.value))}" for part in reversed(parts))


def _printable(text: str) -> str:
    return text if text.isprintable() else ascii(text)[1:-1]
