"""Changes the file of a store's database, as a disk would (`flip`) or as a bug would, with valid page checksums."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from unittest import mock

import apsw

from raft_engine.kv.sqlite import connections

PAGE_BYTES = 4096


def execute(path: Path, statement: str, *values: object) -> None:
    with closing(apsw.Connection(str(path), vfs=connections.base_vfs())) as connection:
        connection.set_busy_timeout(60_000)
        connection.execute(statement, values)


def flip(path: Path, offset: int, mask: int = 1) -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        (byte,) = file.read(1)
        file.seek(offset)
        file.write(bytes([byte ^ mask]))


def alter(path: Path, offset: int, data: bytes) -> None:
    """Overwrite bytes within one page, and correct its checksum if it has one."""
    content = bytearray(path.read_bytes())
    content[offset : offset + len(data)] = data
    if content[20] == 8:
        begin, first, second = offset - offset % PAGE_BYTES, 0, 0
        for even, odd in struct.iter_unpack("<II", content[begin : begin + PAGE_BYTES - 8]):
            first = (first + even + second) % 2**32
            second = (second + odd + first) % 2**32
        struct.pack_into("<II", content, begin + PAGE_BYTES - 8, first, second)
    with path.open("r+b") as file:
        file.write(content)


def free_pages(data: bytes) -> list[int]:
    """Return the offsets of the first page of the list of free pages (its trunk), and of the pages that it names."""
    trunk = (int.from_bytes(data[32:36]) - 1) * PAGE_BYTES
    if not 0 < trunk <= len(data) - PAGE_BYTES:
        return []
    _next, count, *numbers = struct.unpack_from(f">{PAGE_BYTES // 4}I", data, trunk)
    return [trunk, *((number - 1) * PAGE_BYTES for number in numbers[:count])]


@contextmanager
def without_checksums() -> Iterator[None]:
    """Behave as if APSW lacked the checksum VFS, so that new databases have format 1."""
    with mock.patch.object(connections, "has_checksums", return_value=False):
        yield
