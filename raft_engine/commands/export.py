"""The content of a data directory as lines of JSON, which other programs can read and verify.

    {"line": "head", "format": 1, …}             identity, hard state, and where the log begins and ends
    {"line": "snapshot", …}                      the newest snapshot, with its content:
    {"line": "item", …}                            a key, its value and revision, or
    {"line": "idempotency_key", …}                 a command that must not be repeated, or
    {"line": "chunk", …}                           bytes of another state machine's snapshot
    {"line": "entry", …}                         an entry in the log
    {"line": "end", "complete": true, …}         the number of lines, and the SHA-256 of all lines before this one

Check the file with `head -n -1 FILE | sha256sum`. Data after a damaged place cannot be exported:
`complete` is false then.

For a point, the content of the database is exported.
"""

from __future__ import annotations

import base64
import hashlib
import json
from collections.abc import Iterable, Iterator
from itertools import chain
from pathlib import Path
from typing import Any, BinaryIO, Final, NamedTuple

import msgspec

from raft_engine.build import __version__
from raft_engine.commands.entries import entry_head
from raft_engine.common.system.paths import exists
from raft_engine.errors import StorageError, StorageFailed
from raft_engine.kv.disk.disk_store import newest_file
from raft_engine.kv.disk.inspection import opened_view
from raft_engine.kv.stream import KeyBlock, RememberedBlock, decode_blocks, encode_state
from raft_engine.storage.consistency_check import older_than_point
from raft_engine.storage.directory.data_dir import STATE_MACHINE_DIRECTORY
from raft_engine.storage.log_reading import entries_in, newest_snapshot
from raft_engine.storage.snapshot_files import SNAPSHOT_DIRECTORY, received_path
from raft_engine.types.log_id import LogId
from raft_engine.types.snapshot import SnapshotMeta

FORMAT: Final = 1
Line = dict[str, Any]


class Exported(NamedTuple):
    """The result of an export: the lines of each kind, and a sentence for each thing that is
    `missing`.
    """

    missing: list[str]
    counts: dict[str, int]
    sha256: str


def export(path: Path, report: Line, stream: BinaryIO) -> Exported:
    """Write the lines for the directory that `report` describes.

    Raises:
        OSError: The stream cannot be written.
    """
    digest = hashlib.sha256()
    counts = {"item": 0, "idempotency_key": 0, "chunk": 0, "entry": 0}
    missing: list[str] = []
    for line in chain([_head(report)], _guarded(_snapshot(path), missing), _guarded(_entries(path), missing)):
        encoded = _encode(line)
        digest.update(encoded)
        stream.write(encoded)
        if line["line"] in counts:
            counts[line["line"]] += 1
    end = {"line": "end", "complete": not missing, "missing": missing, "counts": counts, "sha256": digest.hexdigest()}
    stream.write(_encode(end))
    stream.flush()
    return Exported(missing, counts, digest.hexdigest())


def _guarded(lines: Iterator[Line], missing: list[str]) -> Iterator[Line]:
    """Yield lines up to the first damaged place, and add a description of the damage to `missing`."""
    try:
        yield from lines
    except StorageError as error:
        missing.append(f"{error.message} ({error.path})")
    except StorageFailed as error:
        missing.append(str(error))
    except FileNotFoundError as error:
        missing.append(f"{error.filename} does not exist")


def _head(report: Line) -> Line:
    log = report["log"] or {}
    return {
        "line": "head",
        "format": FORMAT,
        "program": f"raft-engine {__version__}",
        "identity": report["identity"],
        "hard_state": report["hard_state"],
        "purged": log.get("purged"),
        "last": log.get("last"),
    }


def _snapshot(path: Path) -> Iterator[Line]:
    found = newest_snapshot(path)
    if found is None:
        return
    meta, chunks = found
    if meta.is_point:
        yield from _database(path, meta)
        return
    yield _snapshot_line(meta, meta.last_log_id)
    blocks = decode_blocks(chunks, meta.last_log_id)
    try:
        first = next(blocks, None)
    except StorageError as error:
        is_file_damaged = error.offset is not None
        if is_file_damaged:
            raise
        # The file is intact, but does not have the key-value store's format. Decoding has used up its first chunks,
        # so read it again as bytes.
        _, chunks = newest_snapshot(path) or (meta, iter(()))
        yield from ({"line": "chunk", "data_base64": _base64(chunk)} for chunk in chunks)
        return
    if first is not None:
        yield from _items(chain([first], blocks))


def _database(path: Path, point: SnapshotMeta) -> Iterator[Line]:
    """Yield the content of the key-value store's database, for a snapshot that is a point.

    A point has no data of its own, and only says that the database has applied an entry. The database may have
    applied later entries too.
    """
    received = received_path(path / SNAPSHOT_DIRECTORY, point)
    file = received if exists(received) else newest_file(path / STATE_MACHINE_DIRECTORY)
    if file is None:
        message = "the data is in the files of an application's state machine, which only that application can read"
        raise StorageError(message, path=str(path / STATE_MACHINE_DIRECTORY))
    with opened_view(file) as view:
        if view.last_applied < point.last_log_id:
            raise older_than_point(view.last_applied, point.last_log_id, path)
        yield _snapshot_line(point, view.last_applied)
        yield from _items(decode_blocks(encode_state(view), view.last_applied))


def _snapshot_line(meta: SnapshotMeta, last_log_id: LogId) -> Line:
    return {
        "line": "snapshot",
        "snapshot_id": meta.snapshot_id,
        "last_log_id": msgspec.structs.asdict(last_log_id),
        "membership": str(meta.membership.membership),
    }


def _items(blocks: Iterable[KeyBlock | RememberedBlock]) -> Iterator[Line]:
    for block in blocks:
        if isinstance(block, KeyBlock):
            for key, value, revision in block.rows:
                yield {"line": "item", "key_base64": _base64(key), "value_base64": _base64(value), "revision": revision}
        else:
            for known in block.rows:
                yield {"line": "idempotency_key", "key_base64": _base64(known.key), "fingerprint": known.fingerprint.hex()}


def _entries(path: Path) -> Iterator[Line]:
    for entry in entries_in(path):
        yield {"line": "entry", **entry_head(entry), "data_base64": _base64(entry.data)}


def _base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _encode(line: Line) -> bytes:
    return json.dumps(line, separators=(",", ":")).encode() + b"\n"
