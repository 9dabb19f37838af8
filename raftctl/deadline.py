"""`--timeout`: one deadline for all requests of a command, and the default of each command.

The client checks every request against the deadline. It starts with the first request and is paused
while the user answers a question. A runbook is planned within it and then runs without one: its
steps have limits of their own, so a rollback is always possible.
"""

from __future__ import annotations

import functools
import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple, TypeVar

F = TypeVar("F", bound=Callable[..., None])

TIMEOUT_S: Final = 30.0
"""Default of `--timeout`: a hundred election timeouts of the default engine."""
STARTED_WITHIN_S: Final = 30.0
"""How long nodes that were started a moment ago may take to answer, and to elect a leader."""
TRANSIENT_S: Final = 3.0
"""How long it may take until every node knows of a change."""
_TOO_LITTLE_S: Final = 0.01
"""A request to a node on the same machine takes less."""
_TO_ANSWER_S: Final = 5.0
"""As long as one request may take by default."""
_IN_ALL: Final = "Give up after this time"
_NAME: Final = "raftctl_takes"


class Deadline:
    """The point in time after which no request is sent.

    Args:
        seconds: from now; 0: there is no deadline, and everything is tried once.
    """

    def __init__(self, seconds: float) -> None:
        self._ends_at = math.inf
        self.begin(seconds)

    def restart(self) -> None:
        """Start over: what comes next has the whole time again."""
        self._ends_at = time.monotonic() + self.seconds if self._repeats else math.inf

    def begin(self, seconds: float, option: str = "--timeout") -> None:
        """Set the deadline. `option`: the option that sets it, for messages."""
        self.seconds = seconds
        self.option = option
        self._repeats = seconds > 0
        self.restart()

    def lift(self) -> None:
        """Remove the deadline."""
        self._repeats = False
        self._ends_at = math.inf

    @property
    def left_s(self) -> float:
        """Not below zero; infinite without a deadline."""
        return max(0.0, self._ends_at - time.monotonic())

    @property
    def is_over(self) -> bool:
        return self.left_s <= 0.0

    def again(self, every_s: float = 0.1) -> bool:
        """Wait a moment; return whether there is time for another try."""
        left_s = self.left_s
        if not self._repeats or left_s <= _TOO_LITTLE_S:
            return False
        time.sleep(min(every_s, left_s / 2))
        return True

    def within(self, most_s: float) -> Deadline:
        """Return the deadline of a wait that this one may shorten; its `seconds` are those to announce."""
        return Deadline(min(most_s, self.seconds, math.ceil(min(most_s, self.left_s))))

    def server_wait_s(self, most_s: float, *, is_needed: bool = False) -> float:
        """How long a node may hold back its reply (`?wait=`) so that the reply still arrives in
        time; 0: it must not.

        Args:
            is_needed: The request has no result without a wait. The one try of `--timeout 0` then
                gets `most_s`.
        """
        if self.seconds <= 0.0:
            return most_s * is_needed
        return min(most_s, max(self.left_s / 2, self.left_s - _TO_ANSWER_S))

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Stop the clock, for example while the user answers a question."""
        begun = time.monotonic()
        try:
            yield
        finally:
            self._ends_at += time.monotonic() - begun


def poll(seconds: float, every_s: float = 0.1) -> Callable[[], bool]:
    """Return a function that waits a moment and returns whether there is time for another try."""
    return functools.partial(Deadline(seconds).again, every_s)


class TimeoutMeaning(NamedTuple):
    """What `--timeout` means for a command. `seconds` None: nothing."""

    seconds: float | None = TIMEOUT_S
    what: str = _IN_ALL

    @property
    def help(self) -> str:
        """For `--help` of the command."""
        return (
            "Has no effect here."
            if self.seconds is None
            else f"{self.what} (default {_shown(self.seconds)}; with 0, try once)."
        )


def timeout_means(seconds: float | None, what: str = _IN_ALL) -> Callable[[F], F]:
    """Decorate the function of a command for which `--timeout` is not simply a limit of
    `TIMEOUT_S`.

    Args:
        seconds: the default; None: the command sends no request, or runs until it is stopped.
        what: what the limit applies to.
    """

    def declare(function: F) -> F:
        function.__dict__[_NAME] = TimeoutMeaning(seconds, what)
        return function

    return declare


def timeout_meaning_of(function: Callable[..., None]) -> TimeoutMeaning:
    """Return what `timeout_means` declared."""
    found: TimeoutMeaning = function.__dict__.get(_NAME, TimeoutMeaning())
    return found


def _shown(seconds: float) -> str:
    return f"{seconds / 60:g}m" if seconds >= 60 else f"{seconds:g}s"
