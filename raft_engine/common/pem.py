"""Says what a file holds instead of a certificate or a key in PEM form, and how to convert it.

Source: RFC 7468.
"""

from __future__ import annotations

import codecs
import re
from pathlib import Path
from shlex import quote
from typing import Final, NamedTuple

BEGIN: Final = b"-----BEGIN CERTIFICATE-----"
_END: Final = b"-----END CERTIFICATE-----"
_READABLE_BY_OPENSSL: Final = re.compile(rb"^%b *\r?\n(?:[A-Za-z0-9+/=]+ *\r?\n)+%b *\r?$" % (BEGIN, _END), re.MULTILINE)
"""A certificate with the line breaks that OpenSSL needs, and without indentation."""
_KEY: Final = re.compile(rb"^-----BEGIN [A-Z0-9 ]*PRIVATE KEY-----\s*$", re.MULTILINE)
_BEGIN_IN_UTF_16: Final = "BEGIN".encode("utf-16-le")
_PKCS_12: Final = re.compile(rb"\x30(\x80|\x82..|\x83...)\x02\x01\x03", re.DOTALL)
"""The start of a PKCS#12 file: an ASN.1 sequence, its length, and the version 3."""
_PKCS_7: Final = re.compile(rb"\x30(\x80|\x82..|\x83...)\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x02", re.DOTALL)
"""The start of a binary PKCS#7 file: an ASN.1 sequence, its length, and the identifier of `signedData`."""
_BEGIN_IN_BASE64: Final = b"LS0tLS1CRUdJTi"
"""How `-----BEGIN ` starts in base64."""


class Defect(NamedTuple):
    """What is wrong with a file, as the rest of a sentence that begins with the file, and what to do about it."""

    problem: str
    remedy: str


def is_readable_by_openssl(data: bytes) -> bool:
    """Return whether OpenSSL, which is stricter about white space than `cryptography`, finds every certificate in a file."""
    text = data.removeprefix(codecs.BOM_UTF8)
    return len(_READABLE_BY_OPENSSL.findall(text)) == text.count(BEGIN)


def why_no_certificate(path: Path, data: bytes) -> Defect:
    """Return what a file without a certificate in PEM form holds, and the remedy."""
    file = quote(str(path))
    if b"BEGIN TRUSTED CERTIFICATE" in data:
        return Defect(
            "holds a TRUSTED CERTIFICATE, a form that only OpenSSL reads", f"convert it: openssl x509 -in {file} -out NEW"
        )
    if b"CERTIFICATE REQUEST-----" in data:
        return Defect("holds a certificate request", "use the certificate that the CA issued for this request")
    if b"BEGIN PKCS7" in data or _PKCS_7.match(data):
        form = " -inform der" if _PKCS_7.match(data) else ""
        return Defect("is a PKCS#7 file", f"convert it: openssl pkcs7{form} -in {file} -print_certs -out NEW")
    if b"PRIVATE KEY-----" in data:
        return Defect("holds a key and no certificate", "certificate and key may be swapped")
    if _PKCS_12.match(data):
        return Defect("is a PKCS#12 file", f"convert it: openssl pkcs12 -in {file} -nokeys -out NEW")
    return _why_not_pem(file, data, "x509") or Defect(
        "holds no certificate in PEM form", "give the path of the certificate file"
    )


def why_no_key(path: Path, data: bytes) -> Defect | None:
    """Return why OpenSSL finds no private key in a file, and the remedy. Return None if OpenSSL
    finds a key.
    """
    file = quote(str(path))
    if b"ENCRYPTED" in data:
        return Defect("is encrypted, and passphrases are not supported", f"openssl pkey -in {file} -out NEW")
    has_begin_line = _KEY.search(data.removeprefix(codecs.BOM_UTF8)) is not None
    runs_into_next_block = b"PRIVATE KEY----------" in data  # the five dashes of two markers, without a line break
    if has_begin_line and not runs_into_next_block:
        return None
    if b"PRIVATE KEY-----" in data:
        return Defect(
            "lacks a line break before or after its key",
            "put each -----BEGIN and -----END on a line of its own, not indented",
        )
    if _PKCS_12.match(data):
        return Defect("is a PKCS#12 file", f"convert it: openssl pkcs12 -in {file} -nocerts -nodes -out NEW")
    return _why_not_pem(file, data, "pkey") or Defect(
        "holds no private key in PEM form",
        "give the path of the certificate's private key",
    )


def _why_not_pem(file: str, data: bytes, command: str) -> Defect | None:
    """Return the problem and the remedy for a file that is not PEM. `command` is the subcommand of `openssl`."""
    if not data.strip():
        return Defect("is empty", "copy the file again")
    if _BEGIN_IN_UTF_16 in data:
        return Defect("is in UTF-16", f"save the file as UTF-8: iconv -f UTF-16 -t UTF-8 {file} > NEW")
    if data.lstrip().startswith(_BEGIN_IN_BASE64):
        return Defect(
            "is PEM that was encoded again in base64, as in a Kubernetes secret", f"decode it: base64 -d {file} > NEW"
        )
    if data.startswith(b"\x30") and not data.isascii():
        return Defect("is in DER form", f"convert it to PEM: openssl {command} -inform der -in {file} -out NEW")
    return None
