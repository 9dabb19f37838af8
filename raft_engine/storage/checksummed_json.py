"""Small JSON files with a version and a checksum: `{"format": 1, "checksum": "…", NAME: VALUE}`.

The checksum is the CRC-32 of the value's bytes in the file.
"""

from __future__ import annotations

import functools
import zlib
from typing import Any

import msgspec

from raft_engine.errors import NewerFormat


def encode(name: str, value: object, version: int) -> bytes:
    """Return the content of a file that holds `value` under `name`."""
    encoded = msgspec.json.encode(value)
    return msgspec.json.encode(_envelope(name)(version, _checksum(encoded), msgspec.Raw(encoded)))


def decode[T](data: bytes, name: str, kind: type[T], *, newest: int, path: str) -> T | None:
    """Return the value under `name`, or None if its checksum does not match.

    Raises:
        NewerFormat: The version of the file is above `newest`.
        msgspec.DecodeError: The data does not have this format.
    """
    found = msgspec.json.decode(data, type=_envelope(name))
    if found.format > newest:
        raise NewerFormat(f"{name} format {found.format} is newer than this program knows ({newest})", path=path)
    encoded = bytes(getattr(found, name))
    return msgspec.json.decode(encoded, type=kind) if _checksum(encoded) == found.checksum else None


@functools.cache
def _envelope(name: str) -> Any:
    return msgspec.defstruct("Envelope", [("format", int), ("checksum", str), (name, msgspec.Raw)])


def _checksum(encoded: bytes) -> str:
    return f"{zlib.crc32(encoded):08x}"
