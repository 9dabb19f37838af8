"""Runs a function after all of Python's exit handlers, and before those of the C library."""

from __future__ import annotations

import atexit
from collections.abc import Callable


def call_after_exit_handlers(function: Callable[[], None]) -> None:
    """Call a function when the process exits, after all `atexit` handlers, in whichever order they were registered."""
    atexit.register(_LastExitHandler(function))


class _LastExitHandler:
    """`atexit` has no priorities, but it drops its handlers only when all have run, and before the interpreter is torn down."""

    def __init__(self, function: Callable[[], None]) -> None:
        self._function = function
        self._is_exiting = False
        """A forked child may drop the handlers of its parent without running them."""

    def __call__(self) -> None:
        self._is_exiting = True

    def __del__(self) -> None:
        if self._is_exiting:
            self._function()
