"""Reads the files that people write, with the readers of `raft_engine.common`."""

from __future__ import annotations

import contextlib
import errno
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from raft_engine.common.texts import text as common
from raft_engine.common.texts.quantities import human_bytes
from raftctl.advice import Hint
from raftctl.errors import CtlError, usage

STANDARD_INPUT: Final = "-"
"""The file name that means standard input."""
BYTES_MAX: Final = 4 * 1024 * 1024
"""The size limit of a file, which is enough for a configuration with thousands of contexts."""


def read_bytes(path: Path | str, limit: int = BYTES_MAX) -> bytes:
    """Return the contents of a file; `-` is standard input.

    Raises:
        OSError: The file cannot be read, or has more than `limit` bytes. Bytes beyond the limit are not read.
    """
    with contextlib.nullcontext(sys.stdin.buffer) if str(path) == STANDARD_INPUT else Path(path).open("rb") as file:
        data = file.read(limit + 1)
    if len(data) > limit:
        raise OSError(errno.EFBIG, f"it is larger than the limit of {human_bytes(limit)}", str(path))
    return data


def read_text(path: Path | str) -> str:
    """Return the text of a file, or of standard input for `-`.

    Raises:
        FileNotFoundError: There is no such file.
        CtlError: `config` if the file cannot be read.
    """
    try:
        data = read_bytes(path)
    except FileNotFoundError:
        raise
    except OSError as error:
        raise CtlError("config", f"{path} cannot be read: {error.strerror}") from error
    return decoded(data, str(path))


def decoded(data: bytes, name: str) -> str:
    """Return the text of a file named `name`.

    Raises:
        CtlError: `config` if the data cannot be decoded. The message names the line and the character.
    """
    with as_config_error():
        return common.decode(data, name)


def parse_toml(text: str, name: str) -> dict[str, Any]:
    """Return a TOML document.

    Raises:
        CtlError: `config` if the text is not valid TOML. The message names the line.
    """
    with as_config_error():
        return common.parse_toml(text, name)


@contextlib.contextmanager
def as_config_error() -> Iterator[None]:
    """Turn the errors of the shared readers into `CtlError`.

    Raises:
        CtlError: `config` if a reader of `raft_engine.common` cannot use a file.
    """
    try:
        yield
    except common.UnreadableTextError as error:
        raise CtlError("config", str(error), hint=error.hint) from error


@contextlib.contextmanager
def as_argument_error(name: Path | str, if_missing: Hint = "") -> Iterator[None]:
    """Turn the failure to read a file that the command line names into a `CtlError`."""
    try:
        yield
    except FileNotFoundError as error:
        raise CtlError("not_found_here", f"there is no file {name}", hint=if_missing) from error
    except OSError as error:
        raise usage(f"{name} cannot be read: {error.strerror}") from error
