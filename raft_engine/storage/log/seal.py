"""Seals: small records between the batches of a segment that show which data is valid.

A seal states how many bytes of its file were durable when it was written. A seal is written before
every batch and after every sync. The seal after a sync is overwritten by the seal of the next
batch. A seal's checksum covers the seal's position and the segment's random salt, so client data
cannot imitate a seal.

A segment is either a new file, filled with zeros, or a reused one. In a new file, only zeros or an
incomplete write can follow the last record. A reused file may contain older entries there, so its
seals differ in two ways:

- A seal also has the length of its batch, and a checksum over the salt and the checksums of the batch's
  records. So older data in the gaps of an incomplete write is not mistaken for a part of the batch, and
  data without a seal before it counts as never written.
- The first four bytes of a seal, its `magic`, are derived from the salt. So the seals of the file's
  earlier use are ignored.

The recycled write-ahead logs of PostgreSQL (xlog.c) and RocksDB (recyclable record types) face the same
problem. Salting each record instead would make the bytes on disk differ from those on the wire.

The last seal may share its sector with the last records, so corruption of that whole sector destroys
both. The file `log/marks` then still says what was durable when it
was last written. That happens at each new segment, purge, truncation and stop. The loss of later entries
looks like an interrupted write, but the leader notices that the node's log has become shorter.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Final, NamedTuple
from zlib import crc32

from raft_engine.types.entry import HEADER_BYTES

_SHORT: Final = struct.Struct("<IIQ")  # magic, crc, durable
_SHORT_COVERED: Final = struct.Struct("<QQ")  # what the crc covers: offset, durable
_BATCH: Final = struct.Struct("<IIQII")  # magic, crc, durable, batch_bytes, batch_crc
_BATCH_COVERED: Final = struct.Struct("<QQII")  # what the crc covers: offset, durable, batch_bytes, batch_crc
SEAL_BYTES: Final = _SHORT.size
BATCH_SEAL_BYTES: Final = _BATCH.size
SHORT_MAGIC: Final = 0xB5E1A55E
LEAST_MAGIC: Final = 0x80000000
"""The smallest magic of a seal. No record is that long, so a magic cannot be mistaken for the length
of a record.
"""


class Seal(NamedTuple):
    """One seal. The bytes before `durable` were durable. `batch_bytes` of records follow the seal,
    and `batch_crc` covers the checksums of those records.
    """

    durable: int
    batch_bytes: int
    batch_crc: int


class LaterSeals(NamedTuple):
    """What all seals after a position say together. `durable` has the same meaning as in a seal,
    and `written` is the end of the last seal's batch.
    """

    durable: int
    written: int


class Seals:
    """Encodes and finds the seals of one segment. `covers_batches` selects the longer seals of a reused file."""

    def __init__(self, salt: int, *, covers_batches: bool) -> None:
        self.covers_batches = covers_batches
        self.size = BATCH_SEAL_BYTES if covers_batches else SEAL_BYTES
        # Only the low 32 bits seed the CRC. The rest identify the log, and Python warns about a larger seed.
        self._salt = salt & 0xFFFFFFFF
        self.magic = (LEAST_MAGIC | self._salt) if covers_batches else SHORT_MAGIC

    def encode(self, offset: int, durable: int, batch_bytes: int = 0, checksums: bytes = b"") -> bytes:
        """Return the seal for position `offset`, which states that bytes before `durable` were
        durable.

        Args:
            batch_bytes: length of the records that follow. Used only if `covers_batches`.
            checksums: the checksums of these records, one after the other. Used only if
                `covers_batches`.
        """
        if not self.covers_batches:
            return _SHORT.pack(self.magic, crc32(_SHORT_COVERED.pack(offset, durable), self._salt), durable)
        batch_crc = crc32(checksums, self._salt)
        crc = crc32(_BATCH_COVERED.pack(offset, durable, batch_bytes, batch_crc), self._salt)
        return _BATCH.pack(self.magic, crc, durable, batch_bytes, batch_crc)

    def at(self, data: bytes, offset: int) -> Seal | None:
        """Return the seal at `offset`, or None if there is no valid seal."""
        if offset + self.size > len(data):
            return None
        if self.covers_batches:
            magic, crc, durable, batch_bytes, batch_crc = _BATCH.unpack_from(data, offset)
            covered = _BATCH_COVERED.pack(offset, durable, batch_bytes, batch_crc)
        else:
            magic, crc, durable = _SHORT.unpack_from(data, offset)
            covered = _SHORT_COVERED.pack(offset, durable)
            batch_bytes = batch_crc = 0
        if magic != self.magic or crc != crc32(covered, self._salt):
            return None
        return Seal(durable, batch_bytes, batch_crc)

    def is_whole(self, data: bytes, since: int, seal: Seal) -> bool:
        """Return whether the records at `since` are the records that the seal covers. Each record's
        own checksum shows whether that record is valid.
        """
        checksums = checksums_in(data, since, since + seal.batch_bytes)
        return checksums is not None and crc32(checksums, self._salt) == seal.batch_crc

    def after(self, data: bytes, since: int) -> LaterSeals:
        """Return the combined result of all seals at or after `since`."""
        durable = 0
        written = since
        magic = self.magic.to_bytes(4, "little")
        at = data.find(magic, since)
        while at >= 0:
            seal = self.at(data, at)
            if seal is not None:
                durable = max(durable, seal.durable)
                written = at + self.size + seal.batch_bytes
            at = data.find(magic, at + 1)
        return LaterSeals(durable, written)


def checksums_of(records: Sequence[bytes]) -> bytes:
    """Return the checksums of records, one after the other. A record begins with its length and its
    checksum, of four bytes each.
    """
    return b"".join([record[4:8] for record in records])


def checksums_in(data: bytes, since: int, until: int) -> bytes | None:
    """Return the checksums of the records between two positions, or None if the range does not
    consist of complete records.
    """
    found: list[bytes] = []
    if until > len(data):
        return None
    while since < until:
        length = int.from_bytes(data[since : since + 4], "little")
        if not HEADER_BYTES <= length <= until - since:
            return None
        found.append(data[since + 4 : since + 8])
        since += length
    return b"".join(found)
