"""Encodes and decodes the records of many entries, as `entry.py` does for one.

Every write passes through these loops, so this module is compiled. `entry.py` is not compiled,
because applications use its classes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final
from zlib import crc32

from raft_engine.types.entry import (
    COVERED,
    FRONT,
    HEADER,
    HEADER_BYTES,
    KIND_MAX,
    RECORD_BYTES_MAX,
    RECORD_VERSION,
    Entry,
    decode_record,
)
from raft_engine.types.ids import LogIndex, NodeId, Term

_pack_covered: Final = COVERED.pack
_pack_front: Final = FRONT.pack
_unpack_header: Final = HEADER.unpack_from
_CRC_FROM: Final = FRONT.size


def make_entries(term: Term, node_id: NodeId, first: int, kind: int, datas: Sequence[bytes]) -> tuple[Entry, ...]:
    """Return consecutive entries from index `first`, with their records."""
    kind = int(kind)
    entries: list[Entry] = []
    for data in datas:
        index = LogIndex(first + len(entries))
        covered = _pack_covered(RECORD_VERSION, kind, 0, term, node_id, index)
        front = _pack_front(HEADER_BYTES + len(data), crc32(data, crc32(covered)))
        entries.append(Entry(term, node_id, index, kind, front + covered + data))
    return tuple(entries)


def decode_records(buffer: bytes | memoryview) -> list[Entry]:
    """Return the entries of consecutive records. For a bad record, `decode_record` reports the
    reason.

    Raises:
        RecordError: A record is damaged, or bytes are left over.
    """
    entries: list[Entry] = []
    whole = bytes(buffer)
    view = memoryview(whole)
    offset = 0
    end = len(whole)
    while offset < end:
        # The checks of `decode_record` are repeated here, because mypyc compiles this module, so they run faster.
        if offset + HEADER_BYTES <= end:
            header: tuple[int, int, int, int, int, Term, NodeId, LogIndex] = _unpack_header(whole, offset)
            length, crc, version, kind, _reserved, term, node_id, index = header
            stop = offset + length
            if (
                HEADER_BYTES <= length <= RECORD_BYTES_MAX
                and stop <= end
                and crc32(view[offset + _CRC_FROM : stop]) == crc
                and version == RECORD_VERSION
                and kind <= KIND_MAX
            ):
                entries.append(Entry(term, node_id, index, kind, whole[offset:stop]))
                offset = stop
                continue
        # The checks above have failed. `decode_record` has the last word, and raises an error that says what is wrong.
        entry = decode_record(whole, offset)
        entries.append(entry)
        offset += len(entry.record)
    return entries
