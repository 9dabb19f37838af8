"""The audit log on disk: lines of JSON in `audit.jsonl`, and the older ones in `audit.jsonl.1` to
`.7`.

The audit log is not part of a node's data, so a wipe or a new cluster leaves it in place. Lines are
not synced, so the last lines may be missing after a power failure.
Described in docs/internals/formats.md.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final, cast

from raft_engine.storage.disk_calls import RecordedFiles
from raft_engine.storage.files import Files, open_file

FILE_NAME: Final = "audit.jsonl"
FILE_BYTES: Final = 16 * 1024 * 1024
FILES_KEPT: Final = 8
"""The number of files that are kept, including the current file."""
_READ_BYTES: Final = 256 * 1024
_NAME: Final = re.compile(rf"{re.escape(FILE_NAME)}(\.[1-9])?")


def is_audit_file(name: str) -> bool:
    return _NAME.fullmatch(name) is not None


class AuditFile:
    """Appends lines in one data directory, which the process has locked."""

    def __init__(self, directory: Path, files: Files | None = None, file_bytes: int = FILE_BYTES) -> None:
        self._path = directory / FILE_NAME
        self._files = cast("Files", RecordedFiles(files or Files(), self._path))
        self._file_bytes = file_bytes

    def append(self, line: bytes) -> None:
        """Add a line, which needs no newline at its end.

        Raises:
            OSError: A system call failed.
        """
        with open_file(self._files, self._path, create=True) as file:
            size = self._files.size(file)
            if size == 0 or size + len(line) < self._file_bytes:
                # A full disk may have cut off the previous line.
                if size > 0 and self._files.pread(file, 1, size - 1) != b"\n":
                    line = b"\n" + line
                self._files.pwrite(file, line + b"\n", size)
                return
        self._rotate()
        with open_file(self._files, self._path, create=True) as file:
            self._files.pwrite(file, line + b"\n", 0)

    def newest_first(self) -> Iterator[bytes]:
        """Yield the lines of all files, backwards.

        Raises:
            OSError: A system call failed.
        """
        for path in filter(self._files.exists, map(self._numbered, range(FILES_KEPT))):
            with open_file(self._files, path, write=False) as file:
                yield from self._lines_backwards(file)

    def _lines_backwards(self, file: int) -> Iterator[bytes]:
        """Yield the lines of an open file that are not empty, reading it in blocks from its end."""
        partial_line = b""
        for end in range(self._files.size(file), 0, -_READ_BYTES):
            start = max(0, end - _READ_BYTES)
            block = self._files.pread(file, end - start, start)
            lines = (block + partial_line).split(b"\n")
            if start > 0:
                partial_line = lines.pop(0)  # it may begin in the block that is read next
            yield from filter(None, reversed(lines))

    def _rotate(self) -> None:
        """Rename each file to the next number. The oldest file is replaced."""
        for number in range(FILES_KEPT - 1, 0, -1):
            newer = self._numbered(number - 1)
            if self._files.exists(newer):
                self._files.rename(newer, self._numbered(number))

    def _numbered(self, number: int) -> Path:
        return self._path.with_name(f"{FILE_NAME}.{number}") if number else self._path
