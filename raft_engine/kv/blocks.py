"""Keys in blocks, the unit in which snapshots, digests and backups hold them.

A block is a u32 length and the msgpack array `[1, [[key, value, revision], …]]`. The end of a block
depends only on its rows, so equal states have equal blocks.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

import msgspec

BLOCK_BYTES: Final = 256 * 1024
"""A block ends with the row that brings it to this size."""
BLOCK_ROWS_MAX: Final = 1000
"""The most rows in a block. This limits how long the thread that encodes a block delays other
threads, even if the rows are short.
"""
ROW_BYTES: Final = 16
"""The bytes that a row counts towards `BLOCK_BYTES` in addition to its key and value."""
PAGE_BYTES: Final = 4 * 1024 * 1024
"""A page of a key listing ends with the row or block that brings the page to this size."""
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


def framed(content: object) -> bytes:
    """Return `content` encoded as msgpack, preceded by its length."""
    body = _encode(content)
    return LENGTH.pack(len(body)) + body


def pack_blocks(rows: Iterable[Any]) -> Iterator[Block]:
    """Yield `rows` in blocks. Each is a `Row`, but compiled code would copy a tuple that is declared so."""
    packed: list[Any] = []
    size = 0
    for row in rows:
        packed.append(row)
        size += ROW_BYTES + len(row[0]) + len(row[1])
        if size >= BLOCK_BYTES or len(packed) == BLOCK_ROWS_MAX:
            yield Block(framed((KEYS_TAG, packed)), len(packed), row[0])
            packed = []
            size = 0
    if packed:
        yield Block(framed((KEYS_TAG, packed)), len(packed), packed[-1][0])
