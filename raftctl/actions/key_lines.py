"""Keys and values as lines of JSON, the format of `kv export` and `kv import`.

A line has `key` or `key_base64`, and `value` or `value_base64`. A file is read to its end before
any of it is used. SQLite sorts it in a temporary file, so it may be a pipe, and larger than memory.
Described in docs/formats.md.
"""

from __future__ import annotations

import io
import sqlite3
from collections.abc import Generator, Iterator
from typing import BinaryIO, Final, cast

import msgspec

from raft_engine.common.text import encoding_of
from raftctl.actions.key_changes import no_room
from raftctl.errors import CtlError, usage

KEY_BYTES_MAX: Final = 1024
VALUE_BYTES_MAX: Final = 1024 * 1024
LINE_CHARACTERS_MAX: Final = 8 * VALUE_BYTES_MAX
"""JSON may take six characters for a byte."""
_FORM: Final = """each line is one object, as {"key": "a", "value": "text"}; for an array: jq -c '.[]' FILE"""


class _Line(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True, gc=False):
    """Base64 takes precedence and `revision` is ignored, so that the items of a list can be read."""

    key: str | None = None
    key_base64: bytes | None = None
    value: str | None = None
    value_base64: bytes | None = None
    revision: int | None = None


_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder(_Line).decode


def encode_line(key: bytes, value: bytes) -> bytes:
    """Return the line of a key, with its line feed."""
    return _encode(_Line(*_text_or_bytes(key), *_text_or_bytes(value))) + b"\n"


def _text_or_bytes(data: bytes) -> tuple[str | None, bytes | None]:
    try:
        return (None, data) if b"\0" in data else (data.decode(), None)
    except UnicodeDecodeError:
        return None, data


def read_sorted(stream: BinaryIO, name: str) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys and values of a file in order, once all of it is known to be valid.

    Raises:
        CtlError: `usage` names the first wrong line; `target_failed`: there is no temporary space.
    """
    database, lines = sqlite3.connect(""), _lines(stream, name)
    try:
        database.execute("CREATE TABLE lines(key BLOB PRIMARY KEY, number INTEGER, value BLOB)")
        for number, text in enumerate(lines, 1):
            if text.isspace():
                continue
            key, value = _parsed(text, name, number)
            if not database.execute("INSERT OR IGNORE INTO lines VALUES (?, ?, ?)", (key, number, value)).rowcount:
                first, other = database.execute("SELECT number, value FROM lines WHERE key = ?", (key,)).fetchone()
                if other != value:
                    raise _wrong(name, number, f"line {first} has the same key with another value", "remove one of them")
        yield from database.execute("SELECT key, value FROM lines ORDER BY key")
    except sqlite3.OperationalError as error:
        raise no_room(error) from error
    finally:
        lines.close()
        database.close()


def _lines(stream: BinaryIO, name: str) -> Generator[str, None, None]:
    """Yield the lines in whichever encoding they were saved; invalid bytes become lone surrogates."""
    try:
        encoding, mark_bytes = encoding_of(cast("io.BufferedReader", stream).peek(4))
        stream.read(mark_bytes)
        text = io.TextIOWrapper(stream, encoding, "surrogateescape")
        try:
            while line := text.readline(LINE_CHARACTERS_MAX + 1):
                yield line
        finally:
            text.detach()  # it would close standard input
    except (OSError, UnicodeError) as error:
        raise usage(f"{name} cannot be read: {error}") from error


def _parsed(text: str, name: str, number: int) -> tuple[bytes, bytes]:
    if len(text) > LINE_CHARACTERS_MAX:
        raise _wrong(name, number, f"it has more than {LINE_CHARACTERS_MAX:,} characters")
    try:
        line = _decode(text.removeprefix("\ufeff"))  # files may have been joined
    except UnicodeError as error:
        hint = "unpack the file, or save it as UTF-8; for a backup: raftctl backup restore-keys"
        raise _wrong(name, number, "it is not UTF-8", hint) from error
    except (msgspec.MsgspecError, RecursionError) as error:
        raise _wrong(name, number, str(error)) from error
    key = line.key.encode() if line.key_base64 is None and line.key is not None else line.key_base64
    value = line.value.encode() if line.value_base64 is None and line.value is not None else line.value_base64
    if key is None or value is None:
        raise _wrong(name, number, "it needs key or key_base64, and value or value_base64")
    if not 1 <= len(key) <= KEY_BYTES_MAX or len(value) > VALUE_BYTES_MAX:
        limits = f"a key has 1 to {KEY_BYTES_MAX:,} bytes, a value at most {VALUE_BYTES_MAX:,}"
        raise _wrong(name, number, f"the key has {len(key):,} bytes, the value {len(value):,}", limits)
    return key, value


def _wrong(name: str, number: int, why: str, hint: str = _FORM) -> CtlError:
    return usage(f"{name}, line {number}: {why[:200]}; nothing was written", hint)
