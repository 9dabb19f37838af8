"""Folds text to the width of a terminal. Nothing else inserts line ends into output.

A word, a path, a quoted string, a run of options or the command of a step is never broken. If such a piece is
wider than the terminal, it gets a line of its own, which the terminal wraps and still copies as one line.
"""

from __future__ import annotations

import os
import re
from typing import Final

_SINGLE_QUOTED: Final = r"\$?'[^']*'"
_DOUBLE_QUOTED: Final = r'"[^"]*"'
_WORD: Final = rf"""(?x:
    \S*?                                       # what precedes a quoted string, such as `--name=`
    (?<![\w'"])                                # a quote after a letter is an apostrophe, and opens no string
    (?: {_SINGLE_QUOTED} | {_DOUBLE_QUOTED} )
    \S*                                        # what follows it, such as a comma
  | \S+                                        # any other word
)"""
"""Matches a word. A quoted string counts as a part of one word, even if it contains spaces."""
_OPTION: Final = r"--[a-z]\S*(?<![,;:.)])"
"""Matches a long option that does not end a clause, so that the next word may be its value."""
_HEAD: Final = r"""(?x) [ ]* (?:
    \d+ \. [ ]                  # `1. `
  | \[ \d+ / \d+ \] [ ]         # `[2/5] `
  | \S+ (?: [ ] \S+ )? [ ][ ]+  # a label of one or two words, padded like a column
  | (?: fix | Note ) : [ ]
)"""
"""Matches a number or a label at the start of a line. Continuation lines are aligned with the end of the match."""
_COLOUR: Final = r"\x1b\[\d+m"


class Verbatim(str):
    """A line that comes from a file, or is to be copied into a file. Such a line is never folded."""

    __slots__ = ()


def folded(text: str, width: int, indent: str | None = None) -> str:
    """Return `text` with each of its lines folded to `width`.

    Args:
        text: Printable lines, which may be coloured.
        width: The number of columns.
        indent: The indent of continuation lines. By default they are aligned after the number or label of the
            first line.
    """
    if isinstance(text, Verbatim):
        return text
    return "\n".join(_folded_line(line, width, indent) for line in text.split("\n"))


def folded_step(words: str, command: str, width: int, indent: str) -> str:
    """Return a step of advice: the words folded, and after them the command, which is never broken.

    `words` ends with any spaces that precede the command, as in `"hint: to start one: "`. It may be only an indent.
    """
    if _width(words + command) <= width:
        return words + command
    text = words.rstrip()
    gap = words[len(text) :]
    folded_text = _folded_line(text, width, indent)
    if not command:
        return folded_text
    is_only_indent = not text
    # Without a space before it, the command stays attached to words that needed no folding, even past `width`.
    is_attached = not gap and folded_text == text
    last_line = folded_text.rpartition("\n")[2]
    fits_on_last_line = _width(f"{last_line} {command}") <= width
    if is_only_indent or is_attached or fits_on_last_line:
        return folded_text + gap + command
    return f"{folded_text}\n{_indent_that_fits(indent, len(command), width)}{command}"


def _indent_that_fits(indent: str, piece_width: int, width: int) -> str:
    """Return as much of `indent` as leaves room on the line for a piece that cannot be broken."""
    return indent[: max(0, width - piece_width)]


def _folded_line(line: str, width: int, indent: str | None) -> str:
    if _width(line) <= width:
        return line
    if indent is None:
        indent = _default_indent(line)
    lines: list[str] = []
    for piece in pieces(_with_tilde(line, width)):
        if not lines:
            lines.append(piece)
        elif _width(lines[-1] + piece) <= width:
            lines[-1] += piece
        else:
            word = piece.lstrip()
            lines.append(_indent_that_fits(indent, _width(word), width) + word)
    return "\n".join(lines)


def _default_indent(line: str) -> str:
    """Return the indent that aligns with the end of a line's number or label, or else its own indent and two more."""
    head = re.match(_HEAD, re.sub(_COLOUR, "", line))
    if head:
        return " " * head.end()
    own_indent = len(line) - len(line.lstrip())
    return " " * (own_indent + 2)


def _with_tilde(line: str, width: int) -> str:
    """Shorten the paths below the home directory that are wider than the terminal."""
    path = rf"(?<!\S){re.escape(os.environ.get('HOME', '~'))}(/\S+)"
    return re.sub(path, lambda match: f"~{match[1]}" if len(match[0]) > width else match[0], line)


def pieces(line: str) -> list[str]:
    """Return the parts of a line that must not be broken, each with the spaces before it.

    A part is a word, or a run of options with their values. Punctuation ends a run. With `|` between the parts:

        add| --node 3 --yes,| or| --all
    """
    parts: list[str] = []
    previous_word = ""
    for match in re.finditer(rf"\s*({_WORD})", line):
        word = re.sub(_COLOUR, "", match[1])
        is_in_run_of_options = bool(previous_word) and parts[-1].lstrip().startswith("--")
        follows_punctuation = previous_word.endswith((",", ";", ":", ".", ")"))
        extends_run_of_options = is_in_run_of_options and word.startswith("--") and not follows_punctuation
        is_option_value = re.fullmatch(_OPTION, previous_word) is not None
        if extends_run_of_options or is_option_value:
            parts[-1] += match[0]
        else:
            parts.append(match[0])
        previous_word = word
    return parts


def _width(text: str) -> int:
    return len(re.sub(_COLOUR, "", text))
