"""Reads the parts of an X.509 certificate that messages and alarms need: names, dates, purposes.

OpenSSL decides whether a certificate is trusted. This module only describes it, also when OpenSSL
has refused it. Python's `ssl` describes verified certificates only, and never their purposes.
Source: RFC 5280 4.1; ITU-T X.690 8.1.
"""

from __future__ import annotations

import binascii
import calendar
import hashlib
import ipaddress
import re
import time
from collections.abc import Iterator
from typing import Final

import msgspec

_PEM: Final = re.compile(rb"-----BEGIN CERTIFICATE-----(.*?)-----END CERTIFICATE-----", re.DOTALL)
_VERSION: Final = 0xA0
_EXTENSIONS: Final = 0xA3
_UTC_TIME: Final = 0x17
_DNS_NAME: Final = 0x82
_IP_ADDRESS: Final = 0x87
_TEXT_OF_NAMES: Final = {b"\x55\x04\x03": "CN", b"\x55\x04\x0a": "O", b"\x55\x04\x0b": "OU"}
_ALTERNATIVE_NAMES: Final = b"\x55\x1d\x11"
_PURPOSES: Final = b"\x55\x1d\x25"
_CONSTRAINTS: Final = b"\x55\x1d\x13"
_PURPOSE_NAMES: Final = {
    b"\x2b\x06\x01\x05\x05\x07\x03\x01": "serverAuth",
    b"\x2b\x06\x01\x05\x05\x07\x03\x02": "clientAuth",
    b"\x55\x1d\x25\x00": "any",
}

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
    """`serverAuth`, `clientAuth`; empty: not limited."""
    is_authority: bool
    fingerprint: str
    """`sha256:` and 64 hex digits."""

    @property
    def names(self) -> tuple[str, ...]:
        return (*self.hosts, *self.addresses)

    @property
    def renewal_due(self) -> float:
        return renewal_due(self.not_before, self.not_after)

    def serves(self, purpose: str) -> bool:
        """Return whether the certificate may be used as `serverAuth` or `clientAuth`."""
        return not self.purposes or purpose in self.purposes or "any" in self.purposes


def renewal_due(not_before: float, not_after: float) -> float:
    """Return when a certificate should be renewed: before the last quarter of its validity, or its
    last 30 days if that is later.
    """
    return not_after - min((not_after - not_before) / 4, _RENEWED_BEFORE_S)


def read_certificates(pem: bytes) -> tuple[Certificate, ...]:
    """Return the certificates of a PEM file.

    Raises: ValueError: one of them is damaged.
    """
    found = []
    for match in _PEM.finditer(pem):
        try:
            found.append(read_certificate(binascii.a2b_base64(match[1])))
        except binascii.Error as error:
            raise ValueError(f"certificate {len(found) + 1} in it is damaged: {error}") from error
    return tuple(found)


def read_certificate(der: bytes) -> Certificate:
    """Return the description of one certificate.

    Raises: ValueError: it is damaged.
    """
    try:
        return _read(der)
    except (IndexError, KeyError, OverflowError) as error:
        raise ValueError("the certificate is damaged") from error


def utc(seconds: float) -> str:
    """Return a time as RFC 3339 in UTC."""
    return time.strftime(_UTC, time.gmtime(seconds))


def seconds(time_utc: str) -> float:
    """Return what `utc` wrote as seconds since 1970. Raises: ValueError."""
    return float(calendar.timegm(time.strptime(time_utc, _UTC)))


def _read(der: bytes) -> Certificate:
    signed = list(_inside(der))
    fields = list(_items(signed[0][1]))
    if fields[0][0] == _VERSION:
        del fields[0]
    _, _, (_, issuer), (_, validity), (_, subject), *rest = fields
    starts, ends = (_time(kind, value) for kind, value in _items(validity))
    extensions = dict(_extensions(rest))
    hosts, addresses = _alternative_names(extensions.get(_ALTERNATIVE_NAMES, b""))
    purposes = [_PURPOSE_NAMES.get(value, "other") for _, value in _inside(extensions.get(_PURPOSES, b""))]
    constraints = list(_inside(extensions.get(_CONSTRAINTS, b"")))
    return Certificate(
        subject=_name(subject),
        issuer=_name(issuer),
        hosts=tuple(hosts),
        addresses=tuple(addresses),
        not_before=starts,
        not_after=ends,
        purposes=tuple(purposes),
        is_authority=bool(constraints) and constraints[0] == (0x01, b"\xff"),
        fingerprint=f"sha256:{hashlib.sha256(der).hexdigest()}",
    )


def _items(data: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield tag and content of each item. Raises: ValueError: one ends after `data`."""
    at = 0
    while at < len(data):
        tag, length, at = data[at], data[at + 1], at + 2
        if length >= 0x80:
            count = length & 0x7F
            length, at = int.from_bytes(data[at : at + count], "big"), at + count
        if at + length > len(data):
            raise ValueError("the certificate is damaged: it is too short")
        yield tag, data[at : at + length]
        at += length


def _inside(value: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the items of the one sequence in `value`, or nothing if it is empty."""
    for _, content in _items(value):
        yield from _items(content)


def _extensions(fields: list[tuple[int, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    for tag, content in fields:
        if tag == _EXTENSIONS:
            for _, extension in _inside(content):
                parts = list(_items(extension))
                yield parts[0][1], parts[-1][1]


def _alternative_names(value: bytes) -> tuple[list[str], list[str]]:
    hosts, addresses = [], []
    for tag, content in _inside(value):
        if tag == _DNS_NAME:
            hosts.append(content.decode("ascii", "backslashreplace").lower())
        elif tag == _IP_ADDRESS:
            addresses.append(str(ipaddress.ip_address(content)))
    return hosts, addresses


def _name(value: bytes) -> str:
    """Return a distinguished name in the order of RFC 4514, without parts that have no short
    name.
    """
    parts = []
    for _, relative in _items(value):
        for _, pair in _items(relative):
            (_, kind), (_, text) = _items(pair)
            if kind in _TEXT_OF_NAMES:
                parts.append(f"{_TEXT_OF_NAMES[kind]}={_printable(text)}")
    return ",".join(reversed(parts))


def _printable(text: bytes) -> str:
    decoded = text.decode("utf-8", "backslashreplace")
    return decoded if decoded.isprintable() else ascii(decoded)[1:-1]


def _time(kind: int, value: bytes) -> float:
    text = value.decode("ascii", "replace")
    if kind == _UTC_TIME:
        text = ("19" if text[:2] >= "50" else "20") + text
    return calendar.timegm(time.strptime(text, "%Y%m%d%H%M%SZ"))
