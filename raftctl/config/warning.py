"""Warnings of the code that reads and writes raftctl's own files, which has no access to the output."""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

_SHOW: Final[ContextVar[Callable[..., None] | None]] = ContextVar("show", default=None)


@contextmanager
def warnings_to(show: Callable[..., None]) -> Iterator[None]:
    """Pass each distinct warning of the block to `show`."""
    token = _SHOW.set(functools.cache(show))
    try:
        yield
    finally:
        _SHOW.reset(token)


def warn(*lines: str) -> None:
    """Show a warning, if a command is running."""
    if (show := _SHOW.get()) is not None:
        show(*lines)
