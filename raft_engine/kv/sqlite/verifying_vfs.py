"""The VFS through which clients read while the write-ahead log has held-back frames.

Only a VFS learns which frames a read uses, and verifying all held-back frames after each read would take
far too long. But APSW keeps the GIL in every method that a VFS inherits, so an inherited read from a
slow disk would stop the whole process. This VFS therefore inherits no read. It calls `pread`, which
releases the GIL, on the descriptors that the database already has, and verifies each page itself.
"""

from __future__ import annotations

import os
from collections.abc import Callable

import apsw

from raft_engine.kv.sqlite.connections import base_vfs
from raft_engine.kv.sqlite.write_ahead_log import WriteAheadLog


class VerifyingVfs(apsw.VFS):
    """Verifies the pages and the held-back frames of one database. Its connections must not write.

    Args:
        descriptor: The open database file.
        has_checksums: Whether the pages of that file have checksums.

    Attributes:
        name: The name for `connect`. It is empty if the path is not UTF-8, because APSW cannot pass
            such a path to a VFS in Python.
    """

    def __init__(self, descriptor: int, log: WriteAheadLog, *, has_checksums: bool) -> None:
        name = f"raft-engine-{id(self)}"
        path = log.path.resolve()
        super().__init__(name, base_vfs())
        is_utf8 = bytes(path).decode("utf-8", "replace") == str(path)
        self.name = name if is_utf8 else ""
        self._descriptor = descriptor
        self._log = log
        self._has_checksums = has_checksums

    def xOpen(self, name: str | apsw.URIFilename | None, flags: list[int]) -> apsw.VFSFile:  # noqa: N802 (APSW's name)
        if flags[0] & apsw.SQLITE_OPEN_WAL:
            return _VerifyingFile(name, flags, self._log.descriptor, self._log.is_intact)
        execute = apsw.Connection(":memory:").cursor().execute

        def is_intact(page: bytes, _offset: int) -> bool:
            if not self._has_checksums:
                return True
            # `verify_checksum` is NULL for bytes that are not a whole page, so only an altered page gives a row.
            is_altered = execute("SELECT 1 WHERE NOT verify_checksum(?)", (page,)).get
            return not is_altered

        return _VerifyingFile(name, flags, self._descriptor, is_intact)


class _VerifyingFile(apsw.VFSFile):
    def __init__(
        self, name: str | apsw.URIFilename | None, flags: list[int], descriptor: int, is_intact: Callable[[bytes, int], bool]
    ) -> None:
        super().__init__(base_vfs(), name, flags)
        self._descriptor = descriptor
        self._is_intact = is_intact

    def xRead(self, amount: int, offset: int) -> bytes:  # noqa: N802 (APSW's name)
        data = os.pread(self._descriptor, amount, offset)
        if not self._is_intact(data, offset):
            raise apsw.exception_for(apsw.SQLITE_IOERR_DATA)
        return data
