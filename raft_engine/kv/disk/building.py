"""Build a new database from a snapshot while the current one stays in use.

Source: sqlite.org/pragma.html (`journal_mode`, `synchronous`): an unfinished file is discarded
after a crash, so it needs neither a journal nor syncs.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final
from zlib import crc32

from raft_engine.common.system.durable import WRITE_BEHIND_BYTES
from raft_engine.common.system.pacer import paced
from raft_engine.kv.sqlite.connections import ERRORS, connect, raise_translated
from raft_engine.kv.sqlite.database import WRITER_CACHE_KIB
from raft_engine.kv.sqlite.tables import (
    Field,
    Meta,
    Numbered,
    create_tables,
    insert,
    new_format,
    size_of,
    write_meta,
    write_remembered,
)
from raft_engine.kv.stream import Head, KeyBlock, decode_stream
from raft_engine.kv.views import Remembered
from raft_engine.storage.files import FILE_MODE, Files, open_file
from raft_engine.types.log_id import LogId

_ROWS_PER_INSERT: Final = 200


def build_database(path: Path, chunks: Iterable[bytes], last_log_id: LogId, files: Files) -> int:
    """Build a database from a snapshot, and return the size of its keys and values. The file is durable, but not yet renamed.

    Raises:
        Damaged: The stored data is corrupt.
        NewerFormat: A later version wrote the data.
        StorageFailed: The disk failed.
        OSError: A system call failed.
    """
    try:
        with open_file(files, path, create=True) as descriptor, closing(Builder(path)) as builder:
            synced = 0
            for block in paced(decode_stream(chunks, last_log_id)):
                if isinstance(block, Head):
                    builder.has_long_window = block.has_long_window
                elif isinstance(block, KeyBlock):
                    builder.add_items(block.rows)
                else:
                    builder.add_remembered(block.rows)
                if builder.data_bytes - synced >= WRITE_BEHIND_BYTES:
                    files.write_behind(descriptor)
                    synced = builder.data_bytes
            builder.finish(last_log_id)
            files.fsync(descriptor)
    except ERRORS as error:
        raise_translated(error, "restoring the state machine", path)
    return builder.data_bytes


class Builder:
    """Fills a new database file row by row. The file is valid only after `finish`. The methods may
    raise one of `ERRORS`.

    Attributes:
        key_count: The number of keys so far.
        data_bytes: The size of keys and values so far.
        has_long_window: What `finish` records as `Meta.has_long_window`.
    """

    def __init__(self, path: Path) -> None:
        self.key_count = 0
        self.data_bytes = 0
        self.has_long_window = False
        self._remembered_count = 0
        descriptor = os.open(path, os.O_CREAT | os.O_TRUNC | os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW, FILE_MODE)
        os.close(descriptor)
        self._connection = connect(path, WRITER_CACHE_KIB)
        self._connection.pragma("journal_mode", "OFF")
        self._connection.pragma("synchronous", "OFF")
        create_tables(self._connection)

    def add_items(self, rows: Sequence[tuple[bytes, bytes, int]]) -> None:
        """Add rows with new keys."""
        for start in range(0, len(rows), _ROWS_PER_INSERT):
            # Fill the fields column by column, so that no Python code runs for each row.
            keys, values, revisions = zip(*rows[start : start + _ROWS_PER_INSERT], strict=True)
            fields: list[Field] = [0] * (4 * len(keys))
            fields[0::4] = keys
            fields[1::4] = values
            fields[2::4] = revisions
            key_crcs = map(crc32, keys, revisions, strict=False)  # `crc32` uses only the low 32 bits of its start value
            fields[3::4] = map(crc32, values, key_crcs, strict=False)  # the same as `item_crc`
            self._connection.execute(insert(len(keys)), fields)
            self.data_bytes += sum(map(len, keys)) + sum(map(len, values))
        self.key_count += len(rows)

    def has(self, key: bytes) -> bool:
        return size_of(self._connection, [key])[0] > 0

    def add_remembered(self, rows: Sequence[Remembered]) -> None:
        numbered = [Numbered(number, known) for number, known in enumerate(rows, self._remembered_count)]
        write_remembered(self._connection, numbered)
        self._remembered_count += len(rows)

    def finish(self, applied: LogId) -> None:
        meta = Meta(
            applied=applied,
            key_count=self.key_count,
            data_bytes=self.data_bytes,
            window_to=self._remembered_count,
            format=new_format(),
            has_long_window=self.has_long_window,
        )
        write_meta(self._connection, meta)
        self._connection.execute("COMMIT")  # `create_tables` began the transaction
        self._connection.close()

    def close(self) -> None:
        self._connection.close()
