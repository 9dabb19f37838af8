"""Reports stored bytes that cannot be decoded as damage."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from raft_engine.errors import Damaged
from raft_engine.types.unreadable import UNREADABLE


@contextmanager
def decoding(what: str, *, path: str, offset: int | None = None, hint: str = "") -> Iterator[None]:
    """Turn the errors of a decoder into `Damaged`. `what` is the subject of the message, such as "the plan"."""
    try:
        yield
    except UNREADABLE as error:
        raise Damaged(f"{what} cannot be read: {error}", path=path, offset=offset, hint=hint) from error
