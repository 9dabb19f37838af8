"""Makes authorities and certificates for tests, also ones that must be refused."""

from __future__ import annotations

import datetime as dt
import ipaddress
import ssl
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

DAY = dt.timedelta(days=1)
BOTH = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)
CLIENT = (ExtendedKeyUsageOID.CLIENT_AUTH,)
SERVER = (ExtendedKeyUsageOID.SERVER_AUTH,)


def trusting(ca: Path | str) -> ssl.SSLContext:
    """Return a client's context. Python's default would refuse an `Authority`, which has no key identifiers."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(ca)
    return context


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def _alternative(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)


class Authority:
    """An authority whose files are in `folder`: `ca.crt`, and for each certificate NAME.crt and
    NAME.key.
    """

    def __init__(
        self, folder: Path, name: str = "test authority", *, issuer=None, key_of=None, begins=-DAY, ends=3650 * DAY
    ) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        self.folder = folder
        self.name = _name(name)
        self.key = key_of.key if key_of else ec.generate_private_key(ec.SECP256R1())
        signer = issuer or self
        self.certificate = (
            self._builder(self.name, signer.name, self.key, begins, ends)
            .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
            .sign(signer.key, hashes.SHA256())
        )
        self.file = folder / "ca.crt"
        self.file.write_bytes(self.pem)

    @property
    def pem(self) -> bytes:
        return self.certificate.public_bytes(serialization.Encoding.PEM)

    @staticmethod
    def _builder(subject, issuer, key, begins, ends):
        now = dt.datetime.now(dt.UTC)
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(issuer)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now + begins)
            .not_valid_after(now + ends)
        )

    def issue(
        self, file: str, *names: str, purposes=BOTH, begins=-DAY, ends=365 * DAY, password: bytes | None = None, key=None
    ) -> tuple[Path, Path]:
        """Write a certificate with these names, and its key; return both paths."""
        key = key or ec.generate_private_key(ec.SECP256R1())
        builder = (
            self._builder(_name(file), self.name, key, begins, ends)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
        )
        if names:
            builder = builder.add_extension(
                x509.SubjectAlternativeName([_alternative(name) for name in names]), critical=False
            )
        certificate = builder.sign(self.key, hashes.SHA256())
        cert_file, key_file = self.folder / f"{file}.crt", self.folder / f"{file}.key"
        key_file.touch(0o600)
        encryption = serialization.BestAvailableEncryption(password) if password else serialization.NoEncryption()
        key_file.write_bytes(key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption))
        cert_file.write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
        return cert_file, key_file

    def node(self, node_id: int, domain: str = "demo", *names: str, **how) -> tuple[Path, Path]:
        """Write the certificate of a node on this machine."""
        return self.issue(f"node-{node_id}", f"node-{node_id}.{domain}", "localhost", "127.0.0.1", *names, **how)

    def client(self, name: str, domain: str = "demo", **how) -> tuple[Path, Path]:
        return self.issue(f"client-{name}", f"client-{name}.{domain}", purposes=CLIENT, **how)
