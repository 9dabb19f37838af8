"""Prints the help of a command without loading Typer.

The pages are generated from the Typer declarations. They are laid out for a terminal of `COLUMNS`;
Typer lays them out again for a narrower one.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Final

from raftctl.output.render import terminal_columns

COLUMNS: Final = 80
_ASKS: Final = frozenset({"--help", "-h"})


def page(arguments: Sequence[str]) -> str | None:
    """Return what a command line prints that asks for help; None: only Typer can tell."""
    by_command = arguments[:1] == ["help"]
    if not by_command and arguments and arguments[-1] not in _ASKS:
        return None
    words = list(arguments[1:] if by_command else arguments[:-1])
    if terminal_columns(sys.stdout) < COLUMNS:
        return None
    from raftctl.cli.help_pages import PAGES, TOPIC_PAGES

    path = " ".join(words)
    if path.split() != words:
        return None
    return PAGES.get(path) or (TOPIC_PAGES.get(path) if by_command else None)
