"""Inspect the state machine's directory of a node, and the commands in its Raft log. Writes nothing, and
works while the node runs.

`storage/inspect/report.py` inspects the rest of the data directory.
"""

from __future__ import annotations

import base64
import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from raft_engine.common.system.paths import exists
from raft_engine.errors import ConfigError, StorageError, StorageFailed
from raft_engine.kv.commands import ABSENT, CHECK, DELETE, PUT, BadCommand, WireOperation, decode_command
from raft_engine.kv.disk.disk_store import newest_file
from raft_engine.kv.sqlite.connections import uri_of
from raft_engine.kv.sqlite.database import Pinned
from raft_engine.kv.sqlite.wal_owner import require_own_log
from raft_engine.kv.sqlite.write_ahead_log import HEADER_BYTES
from raft_engine.storage.files import Files, open_file
from raft_engine.storage.inspect.report import log_id_report

Report = dict[str, Any]
_OPERATIONS: Final = {PUT: "put", DELETE: "delete", CHECK: "check"}


def describe_state_machine(
    directory: Path, progress: Callable[[int, int], None] | None = None
) -> tuple[Report | None, list[Report]]:
    """Return a description of `sm/`, and the problems found there. The description is None if there
    are no files, as with a store in memory.

    Args:
        progress: called from time to time with the number of verified keys and of all keys.
    """
    path = newest_file(directory)
    if path is None:
        return None, []
    report: Report = {"file": path.name, "size_bytes": path.stat().st_size}
    try:
        with opened_view(path) as view:
            report |= {"applied": log_id_report(view.last_applied), "cluster_id": view.meta.cluster_id}
            report_of_rows = _verify_and_count(view, progress or (lambda *_: None))
            return report | report_of_rows, []
    except StorageError as error:
        problem = {"path": error.path, "offset": error.offset, "message": error.message}
    except (StorageFailed, OSError) as error:
        problem = {"path": str(path), "offset": None, "message": f"cannot be read: {error}"}
    # The row with the applied entry has its own checksum, which may match even on a damaged page.
    with suppress(StorageError, StorageFailed, OSError), opened_view(path, verify=False) as view:
        report["applied"] = log_id_report(view.last_applied)
    return report, [problem]


def describe_command(data: bytes) -> Report | None:
    """Return the command in an entry's data as JSON values, or None if the data is not a command of
    the key-value store.
    """
    command = decode_command(data)
    if isinstance(command, BadCommand):
        return None
    return {
        "idempotency_key": None if command.idempotency_key is None else base64.b64encode(command.idempotency_key).decode(),
        "operations": [_operation(operation) for operation in command.operations],
    }


def _operation(operation: WireOperation) -> Report:
    """Describe an operation: its key as escaped text, and the condition on that key."""
    report: Report = {
        "op": _OPERATIONS[operation.kind],
        "key": operation.key.decode("utf-8", "backslashreplace"),
        "key_base64": base64.b64encode(operation.key).decode(),
    }
    if operation.kind == PUT:
        report |= {"value_bytes": len(operation.value), "value_base64": base64.b64encode(operation.value).decode()}
    return report | {"condition": _condition(operation.condition)}


def _condition(condition: int | None) -> str | None:
    if condition is None:
        return None
    return "absent" if condition == ABSENT else f"at revision {condition}"


@contextmanager
def opened_view(path: Path, *, verify: bool = True) -> Iterator[Pinned]:
    """Yield a view of a database, without changing any file.

    Args:
        verify: False ignores the checksums of pages, so that the intact rows of a damaged page can be read.

    Raises:
        StorageError: The database is damaged, or a later version wrote it.
        StorageFailed, OSError: The disk failed.
        ConfigError: A temporary copy is needed, and does not fit.
    """
    files = Files()
    with (
        open_file(files, path, write=False) as descriptor,
        _readable(path) as uri,
        closing(Pinned(path, uri, verify=verify)) as view,
    ):
        require_own_log(view.connection, files, descriptor, path)
        yield view


def _verify_and_count(view: Pinned, progress: Callable[[int, int], None]) -> Report:
    """Read every row, which verifies it, check the structure of the file, and return the counts."""
    meta = view.meta
    for _block in view.blocks():
        progress(view.read_count, meta.key_count)
    remembered = sum(1 for _ in view.remembered())
    view.check_structure()
    progress(meta.key_count, meta.key_count)
    return {"keys": meta.key_count, "data_bytes": meta.data_bytes, "idempotency_keys": remembered}


@contextmanager
def _readable(path: Path) -> Iterator[str]:
    """Yield a URI that reads the database without changing any file.

    A write-ahead log is read in place and not moved into the file. SQLite can do this only if the
    log's index (`-shm`) exists, as with a running node or after a crash. If the directory was
    copied without that index, a temporary copy is read instead. SQLite opens the log for writing if
    it has permission, and sets the log's owner if it runs as root, but writes nothing.

    If a crash left only the header of a log, SQLite reports SQLITE_PROTOCOL after ten seconds, so
    such an empty log is skipped.
    """
    wal = path.with_name(f"{path.name}-wal")
    index = path.with_name(f"{path.name}-shm")
    if not exists(wal) or wal.stat().st_size == HEADER_BYTES:
        yield uri_of(path, "mode=ro&immutable=1")
    elif exists(index):
        yield uri_of(path, "mode=ro&readonly_shm=1")
    else:
        with tempfile.TemporaryDirectory(prefix="raft-inspect-") as directory:
            if shutil.disk_usage(directory).free < path.stat().st_size + wal.stat().st_size:
                why = f"{index} is missing, so the database must be copied, but {tempfile.gettempdir()} is too small"
                raise ConfigError(f"{why}; hint: set TMPDIR to a directory with more space")
            for each in (path, wal):
                shutil.copy(each, directory)
            yield uri_of(Path(directory) / path.name)
