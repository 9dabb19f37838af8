"""The table of keys and bytes by prefix, which `kv usage` prints, and `doctor` on etcd."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftctl.cluster.key_usage import KeyUsage, PrefixUsage
from raftctl.output.tables import Column, Table
from raftctl.text import human_bytes, printable

USAGE_COLUMNS: Final = (Column("PREFIX"), Column("KEYS", right=True), Column("SIZE", right=True))
_PREFIXES: Final = 15
"""How many prefixes get a row of their own without `-o wide`, so that the table fits on a screen."""


def usage_table(usage: KeyUsage, *, wide: bool) -> Table:
    """Return the table for the bundled store, which ends with the total."""
    rows = prefix_rows(usage.prefixes, len(usage.prefixes) if wide else _PREFIXES)
    if usage.other.keys:
        rows.append(usage_row("other keys", [usage.other]))
    return Table(USAGE_COLUMNS, [*rows, usage_row("in total", [*usage.prefixes, usage.other])])


def prefix_rows(prefixes: Sequence[PrefixUsage], shown_count: int) -> list[list[str]]:
    """Return a row for each of the first prefixes, and one that sums up the others."""
    rows = [usage_row(printable(one.prefix), [one]) for one in prefixes[:shown_count]]
    if hidden := prefixes[shown_count:]:
        rows.append(usage_row(f"{len(hidden):,} more (-o wide lists them)", hidden))
    return rows


def usage_row(name: str, prefixes: Sequence[PrefixUsage]) -> list[str]:
    """Return the row with the sum of some prefixes."""
    keys = f"{sum(one.keys for one in prefixes):,}"
    if prefixes[0].size_bytes is None:
        return [name, keys, "-"]
    size = human_bytes(sum(one.size_bytes or 0 for one in prefixes))
    return [name, keys, size if all(one.exact for one in prefixes) else f"about {size}"]
