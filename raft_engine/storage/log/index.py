"""The index of a full segment, which a start reads instead of the records.

    head      magic, version, a reserved field, length of the summary, CRC-32 of all that and of the summary
    summary   msgpack, see `SegmentIndex`
    table     where each record begins: little-endian, 4 bytes each; its CRC-32 is in the summary

An index is stored beside its segment, and written when the next segment has begun. An index is
derived data: it is never synced, its errors are not fatal, and it can be rebuilt from the records.

An index is used only if the segment's header, size and last entry, and the next segment's salt, match
the files. A *salt* is a random number in a segment's header, so after a truncation and new writes the index
no longer matches. When a record is read, its own checksum decides; `content_crc` shows whether any byte of
the segment has changed.

The summary is what etcd and LevelDB rebuild at each start, and the table is a dense form of Kafka's
offset index.
"""

from __future__ import annotations

import logging
import struct
import sys
import zlib
from array import array
from pathlib import Path
from typing import Final

import msgspec

from raft_engine.storage.files import Files, open_file
from raft_engine.storage.interface import LogRun
from raft_engine.storage.log.format import SEGMENT_HEADER_BYTES, Scan, SegmentHeader
from raft_engine.types.entry import HEADER_BYTES
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import StoredMembership
from raft_engine.types.unreadable import UNREADABLE

INDEX_VERSION: Final = 1
INDEX_SUFFIX: Final = ".idx"
_MAGIC: Final = b"RAFTSIDX"
_HEAD: Final = struct.Struct("<8sHHII")
_CRC_BYTES: Final = 4
_OFFSET_BYTES: Final = 4
_READ_BYTES: Final = 1024 * 1024
UNKNOWN_CRC: Final = -1
"""A placeholder for the checksum of the content while a thread computes that checksum. The
placeholder is never written to disk.
"""
_FIRST_READ_BYTES: Final = 4096
"""The size of the first read of an index. Nearly every summary is shorter, and the disk reads a
whole page anyway.
"""

_logger = logging.getLogger("raft_engine.storage")


class SegmentIndex(msgspec.Struct, frozen=True):
    """The summary of a full segment.

    No record lies after the byte `end`. `next_salt` is the salt of the next segment. `content_crc`
    is the CRC-32 of the bytes before `end`, or `UNKNOWN_CRC`.
    """

    header: SegmentHeader
    last: LogId
    end: int
    next_salt: int
    table_crc: int
    content_crc: int
    runs: tuple[LogRun, ...] = ()
    memberships: tuple[StoredMembership, ...] = ()

    @property
    def count(self) -> int:
        """Return the number of records."""
        return self.last.index - self.header.first_index + 1

    def describes(self, header: SegmentHeader, size: int, following: SegmentHeader) -> bool:
        """Return whether this is the index of a segment of `size` bytes that is followed by
        `following`.
        """
        return (
            self.header == header
            and SEGMENT_HEADER_BYTES + self.count * HEADER_BYTES <= self.end <= size
            and self.last == following.previous
            and self.next_salt == following.salt
        )


def index_path(segment: Path) -> Path:
    return segment.with_suffix(INDEX_SUFFIX)


def make_index(header: SegmentHeader, scan: Scan, next_salt: int, content_crc: int) -> SegmentIndex:
    """Return the index of a segment with the records in `scan`. `next_salt` is the salt of the next segment."""
    return SegmentIndex(
        header=header,
        last=scan.last,
        end=scan.end,
        next_salt=next_salt,
        table_crc=zlib.crc32(_to_bytes(scan.offsets)),
        content_crc=content_crc,
        runs=tuple(scan.runs),
        memberships=tuple(scan.memberships),
    )


def encode_index(index: SegmentIndex, offsets: array[int]) -> bytes:
    summary = msgspec.msgpack.encode(index)
    covered = _HEAD.pack(_MAGIC, INDEX_VERSION, 0, len(summary), 0)[:-_CRC_BYTES]
    crc = zlib.crc32(summary, zlib.crc32(covered))
    return covered + crc.to_bytes(_CRC_BYTES, "little") + summary + _to_bytes(offsets)


def write_index(files: Files, segment: Path, index: SegmentIndex, offsets: array[int]) -> None:
    """Write the index beside its segment. A failure only makes a later start slower."""
    path = index_path(segment)
    data = encode_index(index, offsets)
    try:
        with open_file(files, path, create=True) as descriptor:
            files.cut(descriptor, 0)
            files.pwrite(descriptor, data, 0)
    except OSError as error:
        _logger.warning("no index was written for %s, so the next start reads the segment instead: %s", segment, error)


def read_index(files: Files, segment: Path, size: int) -> SegmentIndex | None:
    """Return the summary beside a segment of `size` bytes, or None if there is no valid summary."""
    data = _read(files, segment, 0, _FIRST_READ_BYTES)
    summary_bytes = _summary_bytes(data)
    # The length is not verified yet. Its limit keeps a damaged length from causing a huge read.
    if summary_bytes is None or summary_bytes > size:
        return None
    missing = _HEAD.size + summary_bytes - len(data)
    if missing > 0:
        data += _read(files, segment, len(data), missing)
    return _decode_summary(data, summary_bytes)


def read_table(files: Files, segment: Path, index: SegmentIndex) -> array[int] | None:
    """Return where each record begins, or None if the table beside the segment does not match `index`."""
    summary_bytes = _summary_bytes(_read(files, segment, 0, _HEAD.size))
    if summary_bytes is None:
        return None
    table = _read(files, segment, _HEAD.size + summary_bytes, index.count * _OFFSET_BYTES)
    if len(table) != index.count * _OFFSET_BYTES or zlib.crc32(table) != index.table_crc:
        return None
    return _from_bytes(table)


def content_crc(files: Files, descriptor: int, end: int) -> int:
    """Return the CRC-32 of a file's bytes before `end`. Other threads run during reading and
    computing.

    Raises:
        OSError: The disk fails.
    """
    crc = 0
    for offset in range(0, end, _READ_BYTES):
        crc = zlib.crc32(files.pread(descriptor, min(_READ_BYTES, end - offset), offset), crc)
    return crc


def _read(files: Files, segment: Path, offset: int, count: int) -> bytes:
    """Return bytes of the index beside a segment. The result is short or empty if the bytes do not
    exist or are unreadable.
    """
    try:
        with open_file(files, index_path(segment), write=False) as descriptor:
            return files.pread(descriptor, count, offset)
    except FileNotFoundError:
        return b""
    except OSError as error:
        _logger.warning("the index of %s cannot be read, so the segment is read instead: %s", segment, error)
        return b""


def _summary_bytes(data: bytes) -> int | None:
    """Return the length of the summary from an index's head, or None if the head is not recognised."""
    if len(data) < _HEAD.size:
        return None
    magic, version, _reserved, summary_bytes, _crc = _HEAD.unpack_from(data)
    return int(summary_bytes) if (magic, version) == (_MAGIC, INDEX_VERSION) else None


def _decode_summary(data: bytes, summary_bytes: int) -> SegmentIndex | None:
    summary = data[_HEAD.size : _HEAD.size + summary_bytes]
    crc = zlib.crc32(summary, zlib.crc32(data[: _HEAD.size - _CRC_BYTES]))
    if crc != _HEAD.unpack_from(data)[-1]:
        return None
    try:
        index = msgspec.msgpack.decode(summary, type=SegmentIndex)
    except UNREADABLE:
        return None
    return index if index.count >= 1 and index.content_crc != UNKNOWN_CRC else None


def _to_bytes(offsets: array[int]) -> bytes:
    if sys.byteorder == "big":
        offsets = offsets[:]
        offsets.byteswap()
    return offsets.tobytes()


def _from_bytes(table: bytes) -> array[int]:
    offsets = array("I")
    offsets.frombytes(table)
    if sys.byteorder == "big":
        offsets.byteswap()
    return offsets
