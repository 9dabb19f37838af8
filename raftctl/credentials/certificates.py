"""Makes certificates.

A node uses one certificate as client and as server of connections between nodes, and for its management
endpoint. Keys are on the curve P-256.
Source: RFC 5280, 4.2 (extensions); docs/security.md (names).
"""

from __future__ import annotations

import datetime as dt
import ipaddress
from collections.abc import Sequence
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

_BACKDATING: Final = dt.timedelta(hours=1)
"""Certificates are backdated by this time, because the clocks of other machines may be behind."""
_COMMON_NAME_MAX: Final = 64
"""The length limit of a common name, in characters (RFC 5280, appendix A.1)."""
_DAMAGED: Final = "the certificate of the CA is damaged"


class Pair(NamedTuple):
    """A certificate and its key, both as PEM."""

    certificate: bytes
    key: bytes


class UnusableError(ValueError):
    """A CA cannot sign; the text says why."""


class EncryptedKeyError(UnusableError):
    """The key of the CA has a passphrase."""


class ExpiredError(UnusableError):
    """The certificate of the CA has expired."""


def new_authority(domain: str, days: int) -> Pair:
    """Return a CA for the nodes and clients of one domain. The domain is the CA's subject alternative name.

    The common name ends with a part of the key identifier, because a domain may have had several CAs.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    key_identifier = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
    suffix = f" CA {key_identifier.digest.hex()[:8]}"
    name = _name(domain[: _COMMON_NAME_MAX - len(suffix)] + suffix)
    builder = _builder(name, name, key.public_key(), _after(days))
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
    builder = builder.add_extension(_key_usage(signs_certificates=True), critical=True)
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(domain)]), critical=False)
    builder = builder.add_extension(x509.AuthorityKeyIdentifier(key_identifier.digest, None, None), critical=False)
    return _pair(builder.sign(key, hashes.SHA256()), key)


def new_certificate(authority: Pair, names: Sequence[str], *, serves: bool, days: int) -> Pair:
    """Return a certificate that the CA has signed. The certificate never expires later than the CA.

    Args:
        names: The host names and addresses. The first name is the common name.
        serves: Whether the certificate is for a node, which is a server as well as a client.

    Raises:
        UnusableError: The CA cannot sign.
    """
    issuer, issuer_key = _signer(authority)
    key = ec.generate_private_key(ec.SECP256R1())
    not_after = min(_after(days), issuer.not_valid_after_utc)
    builder = _builder(_name(names[0][:_COMMON_NAME_MAX]), issuer.subject, key.public_key(), not_after)
    builder = builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
    builder = builder.add_extension(_key_usage(signs_certificates=False), critical=True)
    purposes = [ExtendedKeyUsageOID.SERVER_AUTH] if serves else []
    purposes.append(ExtendedKeyUsageOID.CLIENT_AUTH)
    builder = builder.add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
    builder = builder.add_extension(x509.SubjectAlternativeName([_general_name(name) for name in names]), critical=False)
    of_issuer = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(_key_identifier(issuer))
    return _pair(builder.add_extension(of_issuer, critical=False).sign(issuer_key, hashes.SHA256()), key)


def _signer(authority: Pair) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey]:
    """Return the certificate and the key that sign; the file may hold earlier CAs, too."""
    try:
        key = serialization.load_pem_private_key(authority.key, password=None)
    except TypeError as error:
        raise EncryptedKeyError("the key is encrypted") from error
    except (ValueError, UnsupportedAlgorithm) as error:
        raise UnusableError("the file holds no key") from error
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise UnusableError("the key is not an elliptic-curve key")
    try:
        latest = x509.load_pem_x509_certificates(authority.certificate)[0]
        certified_key = latest.public_key()
    except (ValueError, UnsupportedAlgorithm, x509.InvalidVersion) as error:
        raise UnusableError(_DAMAGED) from error
    if certified_key != key.public_key():
        raise UnusableError("the key belongs to another certificate")
    if latest.not_valid_after_utc <= _now():
        raise ExpiredError(f"the CA expired on {latest.not_valid_after_utc:%Y-%m-%d}")
    return latest, key


def _key_identifier(issuer: x509.Certificate) -> x509.SubjectKeyIdentifier:
    """Return the identifier of a CA's key, which every CA must have (RFC 5280, 4.2.1.2)."""
    try:
        return issuer.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    except x509.ExtensionNotFound as error:
        raise UnusableError("the certificate of the CA has no Subject Key Identifier") from error
    except (ValueError, x509.DuplicateExtension) as error:
        raise UnusableError(_DAMAGED) from error


def _builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey, not_after: dt.datetime
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(_now() - _BACKDATING)
        .not_valid_after(not_after)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def _pair(certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> Pair:
    encoding = serialization.Encoding.PEM
    form = serialization.PrivateFormat.PKCS8
    return Pair(certificate.public_bytes(encoding), key.private_bytes(encoding, form, serialization.NoEncryption()))


def _general_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)


def _name(common: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common)])


def _after(days: int) -> dt.datetime:
    """Return the time after some days, but no later than the year 9999, which is the last that a certificate can name."""
    now = _now()
    return now + dt.timedelta(days=min(days, (dt.date.max - now.date()).days - 1))


def _now() -> dt.datetime:
    return dt.datetime.now(dt.UTC)
