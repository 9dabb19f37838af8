"""Keys and values as lines of JSON, the format of `kv export` and `kv import`.

A line has `key` or `key_base64`, and `value` or `value_base64`. Tabs before the closing brace mark the first
and the last line of an export, so that a truncated export can be detected. The first line has one tab, the last
line has two, and the only line of an export has three. To any JSON parser the tabs are white space, so other
programs see only the keys.

A file is read to its end before any of it is used. SQLite sorts the lines in a temporary file, so the
input may be a pipe, and may be larger than memory. The format is described in docs/internals/formats.md.

Files without the tabs, such as the output of `jq`, are read as they are. `kv import` reads lines in any
order, in UTF-8, and skips empty ones. If a line has both the base64 and the text form of a
field, the two must agree.
The lines of `kv list -o jsonl` are accepted too, and their `revision` is
ignored. Those that have `"expiring": true` or `ttl_ms` are skipped, and those with `"expiring": null` are counted, because
their key may have a ttl. Any other field is an error, and so is a key with two different values.
A line has at most 8,388,608 characters. `foreign_exports.py` reads the files of Consul and etcd.
"""

from __future__ import annotations

import io
import re
import sqlite3
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import contextmanager
from itertools import chain, takewhile
from typing import BinaryIO, Final, NamedTuple

import msgspec

from raftctl.actions.keys.foreign_exports import CONSUL, ETCD, HEAD_CHARACTERS, ForeignExport, read_export, source_of
from raftctl.actions.keys.key_changes import no_room
from raftctl.advice import FILE, Advice, Command, Hint
from raftctl.errors import CtlError, usage
from raftctl.keys.values import KEY_BYTES_MAX, VALUE_BYTES_MAX

LINE_CHARACTERS_MAX: Final = 8 * VALUE_BYTES_MAX
"""JSON may take six characters for a byte."""
_FIRST: Final = 0b01
_LAST: Final = 0b10
"""The number of tabs in a line is a bit mask of these two marks, so the only line of an export has three tabs."""
_ENDING_CHARACTERS: Final = 16
"""How much of the end of a line is searched for the tabs, so that a long line is not copied."""
_FORM: Final = Advice(
    'each line must be one object, such as {"key": "a", "value": "text"}',
    "for data in base64, name the fields key_base64 and value_base64",
    "to convert an array of texts: jq -c '.[]' FILE",
    "an array for Consul is read as base64 if it has flags: jq 'map(.flags //= 0)' FILE",
)
_INDENTED_DOCUMENT: Final = re.compile(r'\{\n\s*"schema": "raftctl/')
_NOT_UTF_8: Final = re.compile(r"[\x00\udc80-\udcff]")
"""Matches an invalid byte, or a zero byte as in UTF-16."""
_FOREIGN_FIELD: Final = re.compile(r'"(flags|header|create_revision|mod_revision)"\s*:')
_UNCONVERTED: Final = f"import the output of {CONSUL} or {ETCD} as it is, so that its base64 is decoded"
"""The hint for a line that was taken from such a file. Whether its value is still in base64 cannot be known."""


class _Line(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True, gc=False):
    """One line of input.

    A field may come in both forms and `revision` is ignored, so that the output of `kv list -o jsonl` can
    be imported too. That output has each item in `data`, next to the fields of the JSON document.
    """

    key: str | None = None
    key_base64: bytes | None = None
    value: str | None = None
    value_base64: bytes | None = None
    revision: int | str | None = None
    expiring: bool | None = False
    ttl_ms: int | None = None
    ttl_left_ms: int | None = None
    holder: dict[str, str | int] | None = None
    data: _Line | None = None
    schema: str = ""
    kind: str = ""
    context: str | None = None
    observed_at: str = ""
    warnings: tuple[str, ...] = ()


class Completeness(msgspec.Struct):
    """What the lines of a file say about the exports in it. Files may have been joined or sorted.

    Attributes:
        keys: The number of lines with a key.
        begun: The number of lines that begin an export.
        ended: The number of lines that end an export.
        expiring: The number of lines that were skipped, because their key had a ttl.
        unknown_ttl: The number of lines from a listing that could not tell whether their key had a ttl.
        flagged: As in `ForeignExport`.
        gap: As in `ForeignExport`.
    """

    keys: int = 0
    begun: int = 0
    ended: int = 0
    expiring: int = 0
    unknown_ttl: int = 0
    flagged: int = 0
    gap: str = ""

    @property
    def is_cut(self) -> bool:
        return self.begun > self.ended


class _Place(NamedTuple):
    """How an error names a place: by the file, and by the number of a `line` or an `entry`."""

    file: str
    unit: str


_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder(_Line).decode


def encode_line(key: bytes, value: bytes, *, first: bool = False, last: bool = False) -> bytes:
    """Return the line of a key, with its line feed."""
    key_text, key_bytes = _text_or_bytes(key)
    value_text, value_bytes = _text_or_bytes(value)
    line = _encode(_Line(key=key_text, key_base64=key_bytes, value=value_text, value_base64=value_bytes))
    if not first and not last:
        return line + b"\n"
    tabs = (_FIRST if first else 0) | (_LAST if last else 0)
    return line.removesuffix(b"}") + b"\t" * tabs + b"}\n"


class ExportWriter:
    """Writes the lines of an export. The latest key is held back, because only `finish` knows which key is the last."""

    def __init__(self, write: Callable[[bytes], None]) -> None:
        self._write = write
        self._held: list[tuple[bytes, bytes]] = []
        """At most one key, with its value."""
        self.count = 0
        """The number of lines that were written."""

    def add(self, items: Iterable[tuple[bytes, bytes]]) -> None:
        unwritten = [*self._held, *items]
        ready = unwritten[:-1]
        self._held = unwritten[-1:]
        lines = [encode_line(key, value, first=position == 0) for position, (key, value) in enumerate(ready, self.count)]
        self._write(b"".join(lines))
        self.count += len(ready)

    def finish(self) -> None:
        if not self._held:
            return
        key, value = self._held[0]
        self.count += 1
        self._write(encode_line(key, value, first=self.count == 1, last=True))


def _text_or_bytes(data: bytes) -> tuple[str | None, bytes | None]:
    """Return the data as (text, None), or as (None, bytes) if it is not UTF-8 or has a NUL byte."""
    try:
        return (None, data) if b"\0" in data else (data.decode(), None)
    except UnicodeDecodeError:
        return None, data


class SortedLines:
    """The keys and values of a valid file, which can be read in order any number of times."""

    def __init__(self, database: sqlite3.Connection) -> None:
        self._database = database

    def __iter__(self) -> Iterator[tuple[bytes, bytes]]:
        return self._database.execute("SELECT key, value FROM lines ORDER BY key")

    def only_keys(self) -> Iterator[bytes]:
        return (key for (key,) in self._database.execute("SELECT key FROM lines ORDER BY key"))

    def common_prefix(self) -> bytes:
        first, last = self._database.execute("SELECT min(key), max(key) FROM lines").fetchone()
        pairs = zip(first or b"", last or b"", strict=False)
        return bytes(byte for byte, _ in takewhile(lambda pair: pair[0] == pair[1], pairs))


@contextmanager
def read_sorted(stream: BinaryIO, name: str, seen: Completeness | None = None) -> Iterator[SortedLines]:
    """Check a whole file, and then yield its keys and values.

    Args:
        seen: Receives the counts of the file's lines.

    Raises:
        CtlError: `usage` with the first invalid line; `target_failed` if there is no temporary space.
    """
    database = sqlite3.connect("")
    lines = _lines(stream, name)
    seen = seen or Completeness()
    try:
        database.execute("CREATE TABLE lines(key BLOB PRIMARY KEY, number INTEGER, value BLOB)")
        head = _head(lines)
        if _INDENTED_DOCUMENT.match("".join(head)):
            hint = Advice("to import a listing, save it with", Command("kv list", o="jsonl"))
            raise usage(f"{name} is one document of raftctl, not a line for each key; nothing was written", hint)
        if source := source_of("".join(head)):
            place = _Place(name, "entry")
            items = _items_of_export(read_export(source, chain(head, lines), name), place, seen)
        else:
            place = _Place(name, "line")
            items = _items_of_lines(chain(head, lines), place, seen)
        for key, number, value in items:
            is_new = database.execute("INSERT OR IGNORE INTO lines VALUES (?, ?, ?)", (key, number, value)).rowcount
            if not is_new:
                _check_repeated_key(database, key, value, place, number)
        yield SortedLines(database)
    except sqlite3.OperationalError as error:
        raise no_room(error) from error
    finally:
        lines.close()
        database.close()


def _head(lines: Iterator[str]) -> list[str]:
    """Take the first lines, from which the format of a file is recognised."""
    head: list[str] = []
    size = 0
    while size < HEAD_CHARACTERS and (line := next(lines, "")):
        head.append(line)
        size += len(line)
    return head


def _items_of_export(export: ForeignExport, place: _Place, seen: Completeness) -> Iterator[tuple[bytes, int, bytes]]:
    """Yield the key, the number and the value of each entry that is to be imported."""
    seen.keys = len(export.entries)
    seen.flagged = export.flagged
    seen.gap = export.gap
    for number, (key, value, is_expiring) in enumerate(export.entries, 1):
        if is_expiring:
            seen.expiring += 1
            continue
        _check_sizes(key, value, place, number)
        yield key, number, value


def _items_of_lines(lines: Iterable[str], place: _Place, seen: Completeness) -> Iterator[tuple[bytes, int, bytes]]:
    """Yield the key, the number and the value of each line that is to be imported."""
    for number, text in enumerate(lines, 1):
        if text.isspace():
            continue
        line = _decoded(text, place, number)
        _count_line(seen, text)
        key, value = _key_and_value(line, place, number)
        _check_forms_agree(line, place, number)
        if line.expiring or line.ttl_ms is not None:
            seen.expiring += 1
            continue
        if line.expiring is None:
            seen.unknown_ttl += 1
        yield key, number, value


def _check_forms_agree(line: _Line, place: _Place, number: int) -> None:
    """Refuse a line with a text that `kv list` would not print beside its base64 form."""
    if line.key is not None and line.key_base64 is not None and line.key != line.key_base64.decode("utf-8", "replace"):
        raise _wrong(place, number, "key and key_base64 differ", "to import an edited key, remove its key_base64")
    if line.value is not None and line.value_base64 is not None and line.value.encode() != line.value_base64:
        raise _wrong(place, number, "value and value_base64 differ", "to import an edited value, remove its value_base64")


def _check_repeated_key(database: sqlite3.Connection, key: bytes, value: bytes, place: _Place, number: int) -> None:
    """Refuse the line `number` if an earlier line has its key with another value."""
    first_number, first_value = database.execute("SELECT number, value FROM lines WHERE key = ?", (key,)).fetchone()
    if first_value != value:
        raise _wrong(
            place, number, f"{place.unit} {first_number} has the same key with a different value", "remove one of them"
        )


def _lines(stream: BinaryIO, name: str) -> Generator[str]:
    """Yield the lines. Bytes that are not UTF-8 become lone surrogates."""
    try:
        text = io.TextIOWrapper(stream, "utf-8-sig", "surrogateescape")
        try:
            while line := text.readline(LINE_CHARACTERS_MAX + 1):
                yield line
        finally:
            text.detach()  # otherwise the wrapper would close standard input
    except OSError as error:
        raise usage(f"{name} cannot be read: {error}") from error


def _decoded(text: str, place: _Place, number: int) -> _Line:
    """Return the fields of the line `number`."""
    if len(text) > LINE_CHARACTERS_MAX:
        raise _wrong(place, number, f"the line has more than {LINE_CHARACTERS_MAX:,} characters")
    if _NOT_UTF_8.search(text):
        hint = Advice("unpack the file, or save it as UTF-8", "for a backup", Command("backup restore-keys", FILE))
        raise _wrong(place, number, "the line is not UTF-8", hint)
    try:
        line = _decode(text.removeprefix("\ufeff"))  # in joined files, any line may have a byte order mark
    except (msgspec.MsgspecError, RecursionError) as error:
        raise _wrong(place, number, str(error), _UNCONVERTED if _FOREIGN_FIELD.search(text) else _FORM) from error
    return line.data or line


def _key_and_value(line: _Line, place: _Place, number: int) -> tuple[bytes, bytes]:
    """Return the key and the value of a line, if it has both and they are within the limits."""
    key = _bytes_of(line.key_base64, line.key)
    value = _bytes_of(line.value_base64, line.value)
    if key is None or value is None:
        raise _wrong(place, number, "the line needs key or key_base64, and value or value_base64")
    _check_sizes(key, value, place, number)
    return key, value


def _check_sizes(key: bytes, value: bytes, place: _Place, number: int) -> None:
    if not 1 <= len(key) <= KEY_BYTES_MAX or len(value) > VALUE_BYTES_MAX:
        limits = f"a key may have 1 to {KEY_BYTES_MAX:,} bytes, and a value at most {VALUE_BYTES_MAX:,} bytes"
        raise _wrong(place, number, f"the key has {len(key):,} bytes, and the value has {len(value):,} bytes", limits)


def _count_line(seen: Completeness, text: str) -> None:
    """Count a line in `seen`, together with the marks that the tabs before its closing brace stand for."""
    seen.keys += 1
    ending = text[-_ENDING_CHARACTERS:].rstrip()
    if not ending.endswith("\t}"):
        return
    before_brace = ending.removesuffix("}")
    tabs = len(before_brace) - len(before_brace.rstrip("\t"))
    if tabs & _FIRST:
        seen.begun += 1
    if tabs & _LAST:
        seen.ended += 1


def _bytes_of(decoded_base64: bytes | None, text: str | None) -> bytes | None:
    if decoded_base64 is not None:
        return decoded_base64
    return None if text is None else text.encode()


def _wrong(place: _Place, number: int, why: str, hint: Hint = _FORM) -> CtlError:
    return usage(f"{place.file}, {place.unit} {number}: {why[:200]}; nothing was written", hint)
