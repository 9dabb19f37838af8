"""A log entry, encoded once when it is proposed and passed on as bytes.

The bytes on disk, on the wire and in memory are the same, including the checksum, so a flipped bit
is detected wherever it happened. Record, version 1, little-endian:

    offset size
    0      4    length of the whole record in bytes (header and data)
    4      4    CRC-32 of everything from offset 8 to the end
    8      1    version (1)
    9      1    kind (EntryKind)
    10     2    reserved, zero
    12     8    term
    20     8    node id of the proposing leader
    28     8    index
    36     …    data

The fields are openraft's `Entry` and etcd's `raftpb.Entry`.
"""

from __future__ import annotations

import enum
import struct
import zlib
from typing import Final

import msgspec

from raft_engine.types.ids import LogIndex, NodeId, Term
from raft_engine.types.log_id import LogId

RECORD_VERSION: Final = 1
HEADER: Final = struct.Struct("<IIBBHQQQ")
HEADER_BYTES: Final = HEADER.size
FRONT: Final = struct.Struct("<II")
"""The beginning of the header: the length and the checksum."""
COVERED: Final = struct.Struct("<BBHQQQ")
"""The rest of the header, which is the first part that the checksum covers."""
DATA_BYTES_MAX: Final = 64 * 1024 * 1024
"""The largest size of an entry's data; decoders reject more."""
RECORD_BYTES_MAX: Final = HEADER_BYTES + DATA_BYTES_MAX


class EntryKind(enum.IntEnum):
    """The kind of an entry, which defines the meaning of its data."""

    BLANK = 0
    """No content: a new leader's first entry, or a barrier. Data may hold a marker for the state
    machine."""
    NORMAL = 1
    """Application data."""
    MEMBERSHIP = 2
    """A change of the members; `decode_membership` reads its data."""


KIND_MAX: Final = int(EntryKind.MEMBERSHIP)


class RecordError(ValueError):
    """The bytes are not a complete, intact log record.

    Attributes:
        reason: What is wrong.
        offset: Where the record begins in the given bytes.
        torn: Whether the record is cut short or zeroed, as after an interrupted write.
    """

    def __init__(self, reason: str, offset: int, *, torn: bool) -> None:
        super().__init__(f"{reason} at offset {offset}")
        self.reason = reason
        self.offset = offset
        self.torn = torn


class Entry(msgspec.Struct, frozen=True, gc=False):
    """One entry of the log.

    Attributes:
        term: The term in which the entry was proposed.
        node_id: The leader that proposed the entry.
        index: The entry's position in the log, from 1.
        kind: An `EntryKind`. Only `NORMAL` entries carry the application's commands.
        record: The encoded entry with header and checksum, as stored and sent.
    """

    term: Term
    node_id: NodeId
    index: LogIndex
    kind: int
    record: bytes

    @property
    def log_id(self) -> LogId:
        """The id of the entry."""
        return LogId(self.term, self.node_id, self.index)

    @property
    def data(self) -> bytes:
        """The payload, which for a `NORMAL` entry is the command that was written."""
        return self.record[HEADER_BYTES:]

    def __str__(self) -> str:
        return f"T{self.term}-N{self.node_id}.{self.index}({EntryKind(self.kind).name.lower()}, {len(self.record)}B)"

    def __repr__(self) -> str:
        return self.__str__()


def make_entry(term: Term, node_id: NodeId, index: LogIndex, kind: int, data: bytes) -> Entry:
    """Return the entry with its record."""
    covered = COVERED.pack(RECORD_VERSION, kind, 0, term, node_id, index)
    front = FRONT.pack(HEADER_BYTES + len(data), zlib.crc32(data, zlib.crc32(covered)))
    return Entry(term, node_id, index, int(kind), front + covered + data)


def decode_record(buffer: bytes | memoryview, offset: int = 0) -> Entry:
    """Return the entry that a stored `Entry.record` encodes, after verifying its checksum.

    Args:
        buffer: Bytes that contain the record.
        offset: Where the record begins.

    Raises:
        RecordError: The record is incomplete, corrupt or of an unknown version.
    """
    available = len(buffer) - offset
    if available < HEADER_BYTES:
        raise RecordError("record header is cut short", offset, torn=True)
    length, crc, version, kind, _reserved, term, node_id, index = HEADER.unpack_from(buffer, offset)
    if not HEADER_BYTES <= length <= RECORD_BYTES_MAX:
        raise RecordError(f"impossible record length {length}", offset, torn=length == 0)
    if length > available:
        raise RecordError("record is cut short", offset, torn=True)
    record = bytes(buffer[offset : offset + length])
    if zlib.crc32(memoryview(record)[FRONT.size :]) != crc:
        raise RecordError("checksum does not match", offset, torn=False)
    if version != RECORD_VERSION:
        raise RecordError(f"record version {version} is not known to this program", offset, torn=False)
    if kind > KIND_MAX:
        raise RecordError(f"unknown entry kind {kind}", offset, torn=False)
    return Entry(Term(term), NodeId(node_id), LogIndex(index), kind, record)
