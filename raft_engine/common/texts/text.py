"""Reads text files in UTF-8, with or without a byte-order mark, and with any line ending.

For another encoding, the error names the position and the remedy. `printable` makes foreign text safe for
terminals and logs, and `parse_toml` explains the mistakes that come from pasting TOML.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any, Final

lazy import tomli

BYTES_MAX: Final = 1024 * 1024
"""The settings of a large cluster need a hundredth of this size. Parsing 100 MB would take half a minute."""
SAVE_AS_UTF_8: Final = "save the file as UTF-8"
_TYPOGRAPHIC: Final = {
    **dict.fromkeys("\u201c\u201d\u201e\u2018\u2019\u00ab\u00bb", "typographic quotes"),
    **dict.fromkeys("\u00a0\u202f", "a no-break space"),
    **dict.fromkeys("\u2013\u2014", "a dash for a hyphen"),
    "\u2212": "a minus sign for a hyphen",
    "\u200b": "an invisible space",
    "\ufeff": "a byte-order mark in the middle",
}
"""Characters that word processors and web pages substitute for plain ones."""

_DANGEROUS: Final = r"[\x00-\x1f\x7f-\x9f\u200e\u200f\u2028-\u202e\u2066-\u2069\ufeff\ud800-\udfff]"
"""Control characters, and marks that change the reading direction. The pattern is compiled on first
use, as that costs 1 % of a start of raftctl."""


class UnreadableTextError(ValueError):
    """A text cannot be read. The message gives the position and the problem, `hint` the remedy."""

    def __init__(self, message: str, hint: str) -> None:
        super().__init__(message)
        self.hint = hint


def decode(data: bytes, name: str) -> str:
    r"""Return the text of a file with \n as the only line ending.

    Args:
        name: The name of the file in messages.

    Raises:
        UnreadableTextError: The data is not text in UTF-8.
    """
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        place = _place_after(error.object[: error.start].decode())
        raise UnreadableTextError(
            f"{name}, {place}: byte 0x{error.object[error.start]:02x} is not UTF-8", SAVE_AS_UTF_8
        ) from error
    if "\0" in text:  # UTF-16 without a byte-order mark is valid UTF-8, but every other byte is zero
        place = _place_after(text.partition("\0")[0])
        raise UnreadableTextError(f"{name}, {place}: byte 0x00 is not text", SAVE_AS_UTF_8)
    return text.replace("\r\n", "\n").replace("\r", "\n")


def read_text(path: Path) -> str:
    """Read a file and return `decode` of its content.

    Raises:
        UnreadableTextError: The encoding is invalid, or the file is larger than `BYTES_MAX`.
        OSError: A system call failed.
    """
    with path.open("rb") as file:
        data = file.read(BYTES_MAX + 1)
    if len(data) > BYTES_MAX:
        raise UnreadableTextError(
            f"{path} has more than {BYTES_MAX // 1024} KiB", "check the path, because this is probably the wrong file"
        )
    return decode(data, str(path))


def parse_toml(text: str, name: str) -> dict[str, Any]:
    """Return a TOML document.

    Raises:
        UnreadableTextError: The text is not TOML. The message names the line, and any character
            that a word processor has substituted.
    """
    try:
        return tomli.loads(text)
    except tomli.TOMLDecodeError as error:
        lines = text.split("\n")
        complaint = _typographic(lines, getattr(error, "lineno", 0))
        fence = next((number for number, line in enumerate(lines, start=1) if line.lstrip().startswith("```")), 0)
        if fence:
            raise UnreadableTextError(f"{name} has a Markdown fence in line {fence}", "remove the lines with ```") from error
        if complaint:
            raise UnreadableTextError(f"{name} {complaint}", "write plain characters: \" ' - and a space") from error
        is_repeated = re.match("Cannot (declare|overwrite)", str(error)) is not None
        hint = "a table or key may appear only once, so merge it with the earlier one" if is_repeated else ""
        raise UnreadableTextError(f"{name} is not TOML: {error}", hint) from error
    except RecursionError as error:
        raise UnreadableTextError(f"{name} is not TOML: it is nested too deeply", "") from error


def printable(text: str) -> str:
    """Return `text` on one line, every control character visible."""
    return text if text.isprintable() else re.sub(_DANGEROUS, lambda match: _escaped(match[0]), text)


def printable_json(line: str) -> str:
    """Return a line of compact JSON with the same value, every control character escaped."""
    return line if line.isprintable() else re.sub(_DANGEROUS, lambda match: f"\\u{ord(match[0]):04x}", line)


def _escaped(character: str) -> str:
    code = ord(character)
    if 0xDC80 <= code <= 0xDCFF:  # a byte that is not UTF-8, as Python keeps it
        code -= 0xDC00
    return f"\\x{code:02x}" if code < 0x100 else f"\\u{code:04x}"


def _place_after(text: str) -> str:
    line = text.count("\n") + 1
    column = len(text) - text.rfind("\n")
    return f"line {line}, character {column}"


def _typographic(lines: list[str], error_line: int) -> str:
    """Return the end of a message that names a substituted character and its line, or "" if there is none.

    The line at which parsing failed is searched first. `error_line` is its number, or 0 if that is unknown.
    """
    numbers = list(range(1, len(lines) + 1))
    numbers.sort(key=lambda number: number != error_line)  # moves that line to the front
    for number in numbers:
        code = lines[number - 1].split("#", 1)[0]
        found = next((character for character in code if character in _TYPOGRAPHIC), None)
        if found is not None:
            return f"has {_TYPOGRAPHIC[found]} in line {number}: {found}"
    return ""
