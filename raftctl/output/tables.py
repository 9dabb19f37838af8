"""Formats tables. A pipe gets aligned plain text. On a terminal, Rich colours the table and fits it to the width.

In a pipe nothing is cut off.
"""

from __future__ import annotations

import enum
import io
import re
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from operator import itemgetter
from typing import Final, NamedTuple, cast

lazy from rich.console import Console
lazy from rich.table import Table as RichTable
lazy from rich.text import Text

from raftctl.output.folding import folded, pieces
from raftctl.text import listed, printable


class Tone(enum.StrEnum):
    """The meaning of a colour. The text must be clear without the colour."""

    PLAIN = ""
    GOOD = "green"
    WARN = "yellow"
    BAD = "red"
    STRONG = "bold"
    DIM = "dim"


class Cell(NamedTuple):
    text: str
    tone: Tone = Tone.PLAIN


class Column(NamedTuple):
    """A column, and how the column behaves on a narrow terminal.

    Attributes:
        right: Whether the cells are aligned to the right.
        spare: How readily the column is left out. With 0, it is always shown. Of the other columns, the one
            with the highest value is left out first.
        below: Whether the cells move to lines below the table if the table is too wide.
        least: The smallest width.
    """

    title: str
    right: bool = False
    spare: int = 0
    below: bool = False
    least: int = 0


class Table(NamedTuple):
    """A table. Each of the `rows` has one cell per column."""

    columns: Sequence[Column]
    rows: Sequence[Sequence[Cell | str]]


_RICH_ROWS_MAX: Final = 200
"""A longer table that fits the terminal is printed as plain text, because Rich would take a minute for 100,000 keys."""
_LIST_COLUMNS_MAX: Final = 3
"""Rows with so few cells are folded as lines, not turned into paragraphs."""
_ANY_WIDTH: Final = 1 << 30
"""The width that is passed to Rich. The cells are already folded, so Rich must not break or cut them."""
_ANSI: Final = {Tone.GOOD: "32", Tone.WARN: "33", Tone.BAD: "31", Tone.STRONG: "1", Tone.DIM: "2"}


def paint(text: str, tone: Tone, *, color: bool) -> str:
    """Return `text` in the colour of `tone`, if `color` is set."""
    code = _ANSI.get(tone)
    return f"\x1b[{code}m{text}\x1b[0m" if color and code else text


def harmless(text: str, *, color: bool) -> str:
    """Return text with its control characters visible, except for line ends, tabs, and the colours of `paint` if wanted."""
    kept = "|".join([r"\r?\n|\t", *(rf"\x1b\[{code}m" for code in ("0", *_ANSI.values()) if color)])
    parts = re.split(f"({kept})", text)
    return "".join(part if at % 2 else printable(part) for at, part in enumerate(parts))


def plain(table: Table) -> str:
    """Return the table as aligned text, two spaces between columns, nothing cut off."""
    texts_by_column = [
        cell_texts([column.title, *map(itemgetter(at), table.rows)]) for at, column in enumerate(table.columns)
    ]
    cell_formats = []
    for column, texts in zip(table.columns, texts_by_column, strict=True):
        width = max(column.least, *map(len, texts))
        cell_formats.append(f"%{width}s" if column.right else f"%-{width}s")
    line_format = "  ".join(cell_formats)
    # A table may have millions of rows, so no Python code runs for each row. Each line is `line_format % row`.
    lines = map(line_format.__mod__, zip(*texts_by_column, strict=True))
    return "\n".join(map(str.rstrip, lines))


def cell_texts(cells: Sequence[Cell | str]) -> Sequence[str]:
    """Return the cells as printable text. There may be millions of cells, most of which need no change."""
    texts = cast("Sequence[str]", cells)
    with suppress(TypeError):  # `join` fails if any cell is a `Cell`
        if "".join(texts).isprintable():
            return texts
    return list(map(_text, cells))


def widened(table: Table) -> list[Column]:
    """Return the columns for the next page of a list, each at least as wide as in this table.

    The last column ends the line, so it is not widened.
    """
    columns = list(table.columns)
    for at, column in enumerate(table.columns[:-1]):
        texts = cell_texts([row[at] for row in table.rows])
        widest = max(map(len, texts), default=0)
        columns[at] = column._replace(least=max(column.least, widest))
    return columns


def is_drawn_as_records(table: Table, width: int) -> bool:
    """Return whether a table without spare columns becomes paragraphs at this width, and so has no line of titles."""
    return len(table.columns) > _LIST_COLUMNS_MAX and not _fits(table, width) and _folded_widths(table, width) is None


def drawn(table: Table, width: int, *, color: bool) -> str:
    """Return the table for a terminal of this width.

    A table that is too wide is narrowed in steps, and each step is taken only if the table is still too wide:

    1. The columns that are marked `below` move to lines below the table.
    2. Spare columns are left out.
    3. Long cells are folded within their columns.
    4. The grid is given up (`_as_list` or `_as_records`).
    """
    fits = _fits(table, width)
    can_lose_columns = any(column.below or column.spare for column in table.columns)
    if fits or not can_lose_columns:
        return _with_every_column(table, width, fits=fits, color=color)
    below = [at for at, column in enumerate(table.columns) if column.below]
    left_out = _columns_to_leave_out(table, width, below)
    rest = _without(table, below + left_out)
    lines = [_with_every_column(rest, width, fits=_fits(rest, width), color=color)]
    if left_out:
        titles = listed([table.columns[at].title for at in sorted(left_out)])
        lines.append(folded(f"(columns left out: {titles}; to see them, widen the terminal or pipe to cat)", width))
    lines += _lines_below(table, below, width, color=color)
    return "\n".join(lines)


def _with_every_column(table: Table, width: int, *, fits: bool, color: bool) -> str:
    """Return the table in the best form that the width allows. `fits` says whether it fits without folding."""
    if fits and len(table.rows) > _RICH_ROWS_MAX:
        return plain(table)
    widths = _folded_widths(table, width)
    if widths is not None:
        return _by_rich(table, widths, color=color)
    if len(table.columns) > _LIST_COLUMNS_MAX:
        return _as_records(table, width)
    return _as_list(table, width)


def _columns_to_leave_out(table: Table, width: int, below: list[int]) -> list[int]:
    """Return as many of the spare columns as must go, besides those `below`, for the table to fit.

    Columns are given by their positions. If the table never fits, all spare columns are returned.
    """
    spare = [at for at, column in enumerate(table.columns) if column.spare and not column.below]
    left_out: list[int] = []
    for at in sorted(spare, key=lambda at: -table.columns[at].spare):
        if _fits(_without(table, below + left_out), width):
            break
        left_out.append(at)
    return left_out


def _lines_below(table: Table, below: Sequence[int], width: int, *, color: bool) -> Iterator[str]:
    """Yield the cells of the columns `below` as lines such as `node 3: drained`."""
    for row in table.rows:
        for at in below:
            if text := _text(row[at]).strip():
                line = folded(f"{table.columns[0].title.lower()} {_text(row[0])}: {text}", width)
                yield paint(line, _tone(row[at]), color=color)


def _fits(table: Table, width: int) -> bool:
    return max(map(len, plain(table).splitlines()), default=0) <= width


class _WidthRange(NamedTuple):
    """The widths between which a column can be folded.

    Attributes:
        narrowest: The least width that the column allows, and that breaks neither its title nor a piece of a cell.
        unfolded: The width at which nothing is folded.
    """

    narrowest: int
    unfolded: int


def _width_range(column: Column, cells: Sequence[str]) -> _WidthRange:
    texts = [column.title, *cells]
    piece_widths = [len(piece.lstrip()) for text in texts for piece in pieces(text)]
    return _WidthRange(narrowest=max(column.least, len(column.title), *piece_widths), unfolded=max(map(len, texts)))


def _folded_widths(table: Table, width: int) -> list[int] | None:
    """Return the width of each column, after narrowing the widest columns. Return None if the words do not fit.

    All columns share one limit, which is lowered until the table fits. No column gets less than its `narrowest`.
    """
    ranges = [_width_range(column, [_text(row[at]) for row in table.rows]) for at, column in enumerate(table.columns)]
    gaps = 2 * (len(ranges) - 1)
    for limit in range(width, 0, -1):
        widths = [max(one.narrowest, min(limit, one.unfolded)) for one in ranges]
        if sum(widths) + gaps <= width:
            return widths
    return None


def _as_records(table: Table, width: int) -> str:
    """Return a paragraph for each row, with a line for each cell."""
    title_width = max(len(column.title) for column in table.columns)
    records = []
    for row in table.rows:
        cells = zip(table.columns, map(_text, row), strict=True)
        records.append("\n".join(f"{column.title:<{title_width}}  {text}" for column, text in cells if text))
    return folded("\n\n".join(records), width)


def _as_list(table: Table, width: int) -> str:
    """Return the rows, with the last cell of each row folded below its column title.

    If another cell takes more than half of the width, its column is not widened. The row continues on the
    next line instead. For example:

        KEY  VALUE
        a    a long value that
             is folded
        a-key-that-is-very-long
             its value
    """
    titles = [column.title for column in table.columns]
    rows = [titles, *(list(map(_text, row)) for row in table.rows)]
    leading_widths = []
    for at, column in enumerate(table.columns[:-1]):
        sizes = [column.least, *(len(row[at]) for row in rows)]
        leading_widths.append(max((size for size in sizes if size <= width // 2), default=0))
    return "\n".join(line for row in rows for line in _lines_of_row(row, table.columns, leading_widths, width))


def _lines_of_row(row: Sequence[str], columns: Sequence[Column], leading_widths: Sequence[int], width: int) -> Iterator[str]:
    """Yield the lines of one row of `_as_list`. `leading_widths` has the widths of all columns but the last."""
    line = ""
    indent = ""  # reaches to where the next column begins
    for column, column_width, text in zip(columns[:-1], leading_widths, row, strict=False):
        aligned = text.rjust(column_width) if column.right else text.ljust(column_width)
        line += aligned + "  "
        indent += " " * (column_width + 2)
        if len(text) > column_width:  # the next cell begins a new line, below its own title
            yield folded(line.rstrip(), width, "  ")
            line = indent
    yield folded((line + row[-1]).rstrip(), width, indent)


def _by_rich(table: Table, widths: Sequence[int], *, color: bool) -> str:
    """Return the table as Rich draws it, with each cell folded to the width of its column."""
    rich_table = RichTable(box=None, pad_edge=False, padding=(0, 2, 0, 0), header_style="")
    for column in table.columns:
        title = Text.assemble((column.title, Tone.STRONG))
        rich_table.add_column(title, justify="right" if column.right else "left", no_wrap=True, min_width=column.least)
    for row in table.rows:
        rich_cells = []
        for cell, column_width in zip(row, widths, strict=True):
            text = folded(_text(cell), column_width, "")
            rich_cells.append(Text.assemble((text, _tone(cell))))
        rich_table.add_row(*rich_cells)
    buffer = io.StringIO()
    colors: Final = "standard" if color else None
    console = Console(file=buffer, width=_ANY_WIDTH, height=1, force_terminal=color, no_color=not color, color_system=colors)
    console.print(rich_table)
    return "\n".join(line.rstrip() for line in buffer.getvalue().removesuffix("\n").split("\n"))


def _without(table: Table, gone: Collection[int]) -> Table:
    kept = [at for at in range(len(table.columns)) if at not in gone]
    return Table([table.columns[at] for at in kept], [[row[at] for at in kept] for row in table.rows])


def _tone(cell: Cell | str) -> Tone:
    return cell.tone if isinstance(cell, Cell) else Tone.PLAIN


def _text(cell: Cell | str) -> str:
    return printable(cell.text if isinstance(cell, Cell) else cell)
