"""Reads backup files, without a cluster: every checksum and every row, in constant memory.

The decoders are the engine's own, so that both programs agree about what is damaged. They are
loaded by `raftctl backup` only.
Source: docs/internals/formats.md (a backup).
"""

from __future__ import annotations

import base64
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO, NamedTuple, Protocol

from raft_engine.common.history_keys import is_history
from raft_engine.common.system.paths import is_directory, is_pipe
from raft_engine.errors import NewerFormat, StorageError
from raft_engine.kv.stream import STATE_MACHINE, KeyBlock, decode_blocks
from raft_engine.storage.backup_format import BackupDescription, BackupReader, LeftOut
from raftctl.config.paths import path_of
from raftctl.config.reading import as_argument_error
from raftctl.errors import CtlError, usage
from raftctl.text import counted, human_bytes, printable


class Row(NamedTuple):
    """One key of the bundled store."""

    key: bytes
    value: bytes
    revision: int


class Summary(NamedTuple):
    """A backup that was read to its end. `keys` is None if the backup is of a custom state machine."""

    about: BackupDescription
    keys: int | None
    size_bytes: int
    sha256: str

    @property
    def text(self) -> str:
        """The summary in one line.

        Example: `entry 18204, 1,204 keys, 96.2 MiB, holds every write acknowledged before 2026-12-18
        14:00:07Z`.
        """
        about = self.about
        keys = f"state of {printable(about.state_machine)}" if self.keys is None else counted(self.keys, "key")
        to_the_second = printable(about.taken_at).replace("T", " ").split(".")[0]
        taken_at = to_the_second.rstrip("Z") + "Z"
        if about.current:
            coverage = f"holds every write acknowledged before {taken_at}"
        else:
            coverage = f"taken {taken_at}, may lack recent writes"
        may_have_uncommitted = about.committed not in {None, about.last_log_id}
        if may_have_uncommitted:
            coverage += ", and may hold writes that were never committed"
        if about.left_out is not None:
            coverage += f", and lacks {counted(about.left_out.count, 'damaged key')}"
        if about.program == "etcd":
            return f"revision {about.last_log_id.index}, {human_bytes(self.size_bytes)}, {coverage}"
        return f"entry {about.last_log_id.index}, {keys}, {human_bytes(self.size_bytes)}, {coverage}"

    @property
    def data(self) -> dict[str, Any]:
        """The summary as data for `-o json`."""
        about = self.about
        last = about.last_log_id
        return {
            "cluster": about.cluster,
            "cluster_id": about.cluster_id,
            "node": about.node_id,
            "taken_at": about.taken_at,
            "current": about.current,
            "last_log_id": {"term": last.term, "node_id": last.node_id, "index": last.index},
            "state_machine": about.state_machine,
            "keys": self.keys,
            "size_bytes": self.size_bytes,
            "sha256": self.sha256,
            **({} if about.left_out is None else {"left_out": _left_out(about.left_out)}),
        }


def _left_out(left_out: LeftOut) -> dict[str, Any]:
    return {
        "count": left_out.count,
        "keys": [key.decode("utf-8", "replace") for key in left_out.keys],
        "keys_base64": [base64.b64encode(key).decode() for key in left_out.keys],
    }


class Readable(Protocol):
    """A binary file, or an object that is read like one."""

    def read(self, count: int, /) -> bytes: ...


class BackupFile:
    """One backup, read from start to end.

    Raises:
        CtlError: `damaged` if the backup is damaged; `newer_format` if this version cannot read its format.
    """

    def __init__(self, stream: Readable, name: str) -> None:
        self._name = name
        with damage_named(name):
            self._reader = BackupReader(stream.read, name)
        self.about = self._reader.description
        self._keys: int | None = 0 if self.has_keys else None

    @property
    def has_keys(self) -> bool:
        return self.about.state_machine == STATE_MACHINE

    def require_keys(self) -> None:
        """Check that the backup holds keys.

        Raises:
            CtlError: `not_supported` if the backup is of a custom state machine.
        """
        if not self.has_keys:
            message = f"{self._name} holds the state of {self.about.state_machine}, not of the bundled key-value store"
            hint = "only the application that wrote this backup can read its contents"
            raise CtlError("not_supported", message, hint=hint)

    def rows(self) -> Iterator[Row]:
        """Yield every key in order. The keys are known to be intact only after the last one."""
        for block in self._key_blocks():
            yield from map(Row._make, block.rows)

    def _key_blocks(self) -> Iterator[KeyBlock]:
        with damage_named(self._name):
            for block in decode_blocks(self._reader.chunks(), self._reader.snapshot.last_log_id):
                if isinstance(block, KeyBlock):
                    self._keys = (self._keys or 0) + sum(not is_history(row[0]) for row in block.rows)
                    yield block

    def read_to_the_end(self) -> Summary:
        """Check everything that was not read yet."""
        with damage_named(self._name):
            rest = self._key_blocks() if self.has_keys else self._reader.chunks()
            for _ in rest:
                pass
        return self.summary

    @property
    def summary(self) -> Summary:
        """The summary, which is complete after the last row was read."""
        return Summary(self.about, self._keys, self._reader.size_bytes, self._reader.sha256)


@contextmanager
def damage_named(name: str) -> Iterator[None]:
    """Turn the errors of the decoders into a `CtlError` that names the file."""
    try:
        yield
    except NewerFormat as error:
        hint = "use the version that wrote this backup, or a later one"
        raise CtlError("newer_format", f"{name}: {error.message}", hint=hint) from error
    except StorageError as error:
        raise CtlError("damaged", _damage_text(name, error), hint=error.hint or "use another backup") from error
    except OSError as error:
        raise CtlError("damaged", f"{name} cannot be read: {error.strerror}", hint="use another backup") from error


def _damage_text(name: str, error: StorageError) -> str:
    if error.message == "not a backup":
        return f"{name} is not a backup"
    text = f"{name} is damaged: {error.message}"
    if error.offset is None:
        return text
    if error.path == name:
        return f"{text} (byte {error.offset})"
    return f"{text} (byte {error.offset} of its snapshot)"


def require_file(path: Path) -> None:
    """Refuse a pipe for a command that reads a backup more than once.

    Raises:
        CtlError: `usage` if the path is a pipe.
    """
    if is_pipe(path):
        message = f"restore reads the backup more than once, so it needs a file, and {path} is a pipe"
        raise usage(message, "save the input to a file first, and pass that file")


@contextmanager
def opened(path: Path) -> Iterator[tuple[BinaryIO, str]]:
    """Open a file, or standard input for `-`. Yield the stream and its name for messages.

    Raises:
        CtlError: The file is missing, is a directory or cannot be read.
    """
    if str(path) == "-":
        if sys.stdin.isatty():
            raise usage("cannot read the file from a terminal (- means standard input)", "name a file, or add < FILE")
        yield sys.stdin.buffer, "standard input"
        return
    path = path_of(str(path), "FILE", code="usage")
    if is_directory(path):
        raise usage(f"{path} is a directory; name one of its files")
    with as_argument_error(path):
        stream = path.open("rb")
    with stream:
        yield stream, str(path)
