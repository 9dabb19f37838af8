"""Releases a resource if the code that was to take it over fails."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def on_error[**P](clean_up: Callable[P, object], *args: P.args, **kwargs: P.kwargs) -> Iterator[None]:
    """Call `clean_up` if the block raises any exception, even `KeyboardInterrupt`, and raise that exception again."""
    try:
        yield
    except BaseException:
        clean_up(*args, **kwargs)
        raise
