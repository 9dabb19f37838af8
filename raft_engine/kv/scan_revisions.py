"""Learns at which revisions a thread's scans have read the store, so that a page can name its own."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

_noted: Final[ContextVar[set[int | None] | None]] = ContextVar("scan_revisions", default=None)


@contextmanager
def collecting() -> Iterator[set[int | None]]:
    """Yield a set that gets the revision of each scan in the block, or None for a scan that could not tell."""
    revisions: set[int | None] = set()
    before = _noted.set(revisions)
    try:
        yield revisions
    finally:
        _noted.reset(before)


def are_collected() -> bool:
    return _noted.get() is not None


def note(revision: int | None) -> None:
    """Report that a scan sees exactly the entries up to this revision."""
    if (revisions := _noted.get()) is not None:
        revisions.add(revision)
