"""Warnings of the code that reads and writes raftctl's own files, which has no access to the output."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

_SHOW: Final[ContextVar[Callable[[str], None] | None]] = ContextVar("show", default=None)


@contextmanager
def warnings_to(show: Callable[[str], None]) -> Iterator[None]:
    """Pass each distinct warning of the block to `show`."""
    shown: set[str] = set()

    def once(text: str) -> None:
        if text not in shown:
            shown.add(text)
            show(text)

    token = _SHOW.set(once)
    try:
        yield
    finally:
        _SHOW.reset(token)


def warn(text: str) -> None:
    """Show a warning, if a command is running."""
    if (show := _SHOW.get()) is not None:
        show(text)
