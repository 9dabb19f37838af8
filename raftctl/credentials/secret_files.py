"""Writes keys, certificates and tokens. Several files are written together, and no file is ever left incomplete.

All files are written under temporary names first, so that a full disk leaves the old files in place.
An existing file is kept unless the caller asks to replace it. A replaced file keeps its owner, group and mode,
and a link to it stays a link.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from raft_engine.common.system.atomic_file import NotDurableError, atomic_file
from raftctl import signals
from raftctl.advice import Hint
from raftctl.config.locking import inherit, write_synced
from raftctl.config.writable import check_writable
from raftctl.errors import CtlError
from raftctl.text import listed

SECRET: Final = 0o600
PUBLIC: Final = 0o644


class NewFile(NamedTuple):
    path: Path
    contents: bytes
    mode: int = SECRET


def check_absent(paths: Sequence[Path], hint: Hint) -> None:
    """Check that none of the files exists.

    Raises:
        CtlError: `refused` if any file exists. The message names those files.
    """
    existing = [path for path in paths if os.path.lexists(path)]
    if existing:
        verb = "exists" if len(existing) == 1 else "exist"
        message = f"{listed(existing)} {verb}; nothing was written"
        raise CtlError("refused", message, hint=hint)


def write(
    files: Sequence[NewFile],
    *,
    replaces: bool = False,
    hint: Hint = "",
    first: Sequence[Callable[[], None]] = (),
    dry_run: bool = False,
) -> None:
    """Write the files. Missing directories are created so that only this user can access them.

    Args:
        hint: The hint for the error if a file exists.
        first: Functions that are called once all temporary files are written. If a function fails, no file is
            written.
        dry_run: Whether to make only the checks. `first` is called then too, and must write nothing itself.

    Raises:
        CtlError: `refused` if a file exists; `target_failed` if a file cannot be written.
    """
    if not replaces:
        check_absent([file.path for file in files], hint)
    targets = _distinct_targets(files)
    try:
        if dry_run:
            _rehearse(targets, first, replaces=replaces)
        else:
            _write_together(targets, first, replaces=replaces)
    except FileExistsError as error:
        raise CtlError("refused", f"{error.filename2 or error.filename} exists; it was kept", hint=hint) from error
    except OSError as error:
        message = f"{error.filename or targets[0].path} cannot be written: {error.strerror}"
        raise CtlError("target_failed", message, hint="make it writable, or choose another location") from error


def _distinct_targets(files: Sequence[NewFile]) -> list[NewFile]:
    """Return the files with their links followed. If several paths lead to one file, the last of them counts."""
    targets = [file._replace(path=_behind_symlink(file.path)) for file in files]
    by_real_path = {(os.path.realpath(file.path.parent), file.path.name): file for file in targets}
    return list(by_real_path.values())


def _rehearse(files: Sequence[NewFile], first: Sequence[Callable[[], None]], *, replaces: bool) -> None:
    """Check that every file could be written, then call `first`."""
    for file in files:
        check_writable(file.path, replaces=replaces, makes_directories=True)
    for call in first:
        call()


def _write_together(files: Sequence[NewFile], first: Sequence[Callable[[], None]], *, replaces: bool) -> None:
    """Write every file under a temporary name, then call `first`, then give the files their names.

    Signals are deferred once the temporary files are written, so that Ctrl-C cannot leave only some of the files
    replaced.
    """
    new_directories = {file.path.parent for file in files if not os.path.lexists(file.path.parent)}
    failed_syncs: list[NotDurableError] = []

    @contextlib.contextmanager
    def draft_of(file: NewFile) -> Iterator[BinaryIO]:
        try:
            with atomic_file(file.path, file.mode, replaces=replaces, inherit=inherit) as draft:
                yield draft
        except NotDurableError as error:  # this file is in place, so the others must follow it
            failed_syncs.append(error)

    try:
        with contextlib.ExitStack() as drafts:
            for file in reversed(files):  # the stack names the last draft first
                file.path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
                write_synced(drafts.enter_context(draft_of(file)), file.contents)
            with signals.deferred():
                for call in first:
                    call()
                drafts.close()
        if failed_syncs:
            raise failed_syncs[0]
    finally:
        for directory in new_directories:
            with contextlib.suppress(OSError):
                directory.rmdir()  # removes the directory only if a failure left it empty


def _behind_symlink(path: Path) -> Path:
    """Return the file that a symbolic link leads to.

    Another user's link is followed only to that user's own files, so that the link cannot make root overwrite
    other files.
    """
    with contextlib.suppress(OSError):
        if not path.is_symlink():
            return path
        link_owner = path.lstat().st_uid
        target_owner = path.stat().st_uid
        if link_owner in {0, os.geteuid(), target_owner}:
            return path.resolve()
    return path
