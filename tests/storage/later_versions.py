"""Headers as a later release would write them: with a higher version, and a checksum that matches."""

from __future__ import annotations

import zlib
from pathlib import Path


def later_segment(data: bytes, version: int) -> bytes:
    covered = _with_version(data, version)[:56]
    return covered + _crc(covered) + data[60:]


def later_snapshot(data: bytes, version: int) -> bytes:
    """A backup has the same header."""
    return _checksummed(_with_version(data, version), crc_at=16)


def later_slots(data: bytes, version: int) -> bytes:
    return b"".join(_checksummed(_with_version(data[at : at + 4096], version), crc_at=24) for at in (0, 4096))


def later_identity(data: bytes, version: int) -> bytes:
    start, key, rest = data.partition(b'"format":')
    return start + key + b"%d" % version + rest[1:]


def rewrite(file: Path, later, version: int) -> None:
    file.write_bytes(later(file.read_bytes(), version))


def _with_version(data: bytes, version: int) -> bytes:
    return data[:8] + bytes([version]) + data[9:]


def _checksummed(data: bytes, crc_at: int) -> bytes:
    length = int.from_bytes(data[12:16], "little")
    before, after = data[:crc_at], data[crc_at + 4 :]
    return before + _crc(before + after[:length]) + after


def _crc(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(4, "little")
