"""Keys in blocks, the unit in which snapshots, digests and backups hold them.

A block is a u32 length and the msgpack array `[1, [[key, value, revision], …]]`. Where it ends
depends only on its rows, so equal states have equal blocks.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

import msgspec

BLOCK_BYTES: Final = 256 * 1024
"""A block ends with the row that reaches this."""
BLOCK_ROWS_MAX: Final = 1000
"""Limits how long the thread that makes a block blocks others, even if the rows are short."""
ROW_BYTES: Final = 16
"""What a row counts towards `BLOCK_BYTES` beside its key and value."""
PAGE_BYTES: Final = 4 * 1024 * 1024
"""A page of a list ends with the row or the block that reaches this."""
KEYS_TAG: Final = 1
LENGTH: Final = struct.Struct("<I")

Row = tuple[bytes, bytes, int]
"""A key, its value and its revision."""

_encode = msgspec.msgpack.Encoder().encode


class Block(NamedTuple):
    """An encoded block, with the number of its rows and its last key."""

    data: bytes
    row_count: int
    last_key: bytes

    @property
    def rows_data(self) -> memoryview:
        """The encoded rows, without the header of their array: one byte up to 15 rows, else three."""
        return memoryview(self.data)[LENGTH.size + 2 + (1 if self.row_count < 16 else 3) :]


def framed(content: object) -> bytes:
    """Return `content` in msgpack, after its length."""
    body = _encode(content)
    return LENGTH.pack(len(body)) + body


def pack_blocks(rows: Iterable[Row]) -> Iterator[Block]:
    """Yield `rows` in blocks."""
    packed: list[Row] = []
    size = 0
    for row in rows:
        packed.append(row)
        size += ROW_BYTES + len(row[0]) + len(row[1])
        if size >= BLOCK_BYTES or len(packed) == BLOCK_ROWS_MAX:
            yield Block(framed((KEYS_TAG, packed)), len(packed), row[0])
            packed, size = [], 0
    if packed:
        yield Block(framed((KEYS_TAG, packed)), len(packed), packed[-1][0])
