"""`--timeout`: one deadline for all requests of a command, and the default of each command.

The client checks every request against the deadline. The session creates the deadline when it is first needed,
so the clock starts with the first request. It is paused while the user answers a question.

A runbook is planned within the deadline, and then runs without a deadline. Its steps have limits of
their own, so a rollback is always possible.
"""

from __future__ import annotations

import functools
import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

TIMEOUT_S: Final = 30.0
"""Default of `--timeout`: a hundred election timeouts of the default engine."""
STARTED_WITHIN_S: Final = 30.0
"""How long nodes that were started a moment ago may take to answer, and to elect a leader."""
TRANSIENT_S: Final = 3.0
"""How long it may take until every node knows of a change."""
_TOO_LITTLE_S: Final = 0.01
"""Less time than this is not worth another pause and another try."""
_LAST_ATTEMPT_S: Final = 0.25
_TO_ANSWER_S: Final = 5.0
"""The default time limit of one request."""
_USUAL_MEANING: Final = "Give up after this time"
_MEANING_ATTRIBUTE: Final = "raftctl_takes"
"""The attribute in which `timeout_means` marks the function of a command."""


def last_attempt_s(timeout_s: float) -> float:
    """Return the time that is kept for the last attempt. With less, a clear refusal would turn into an unknown outcome."""
    return min(_LAST_ATTEMPT_S, timeout_s / 10)


class Deadline:
    """The point in time after which no request is sent.

    With a limit, requests are repeated until it is reached. Without one (`--timeout 0`, or after `lift`), nothing
    expires and nothing is repeated: `is_over` and `again` are both always false.

    Args:
        seconds: The time from now. With 0 there is no deadline, and everything is tried once.
        is_default: The operator did not choose the time, so it may be extended.
        limits_replies: The reply to the last try must arrive before the deadline too, so `again` keeps time for it.
    """

    def __init__(self, seconds: float, *, is_default: bool = False, limits_replies: bool = False) -> None:
        self._limits_replies = limits_replies
        self._ends_at = math.inf
        self.begin(seconds)
        self.is_default = is_default

    def restart(self) -> None:
        """Restart the clock, so that the next operation has the whole time again."""
        self._ends_at = time.monotonic() + self.seconds if self._has_limit else math.inf

    def begin(self, seconds: float, option: str = "--timeout") -> None:
        """Set a new limit, and start the clock. `option` names the option that sets the limit, for messages."""
        self.seconds = seconds
        self.option = option
        self.is_default = False
        self._has_limit = seconds > 0
        self.restart()

    def extend_if_default(self, seconds: float) -> None:
        """Give back time in which the command made progress, unless the operator chose the deadline."""
        if self.is_default:
            self._ends_at += seconds

    def restart_if_default(self) -> None:
        """Restart the clock after the command has made progress, unless the operator chose the deadline."""
        if self.is_default:
            self.restart()

    def lift(self) -> None:
        """Remove the limit. `seconds` keeps its value, which still bounds `within`."""
        self._has_limit = False
        self._ends_at = math.inf

    @property
    def left_s(self) -> float:
        """The remaining time in seconds. The value is never negative, and is infinite without a deadline."""
        return max(0.0, self._ends_at - time.monotonic())

    @property
    def is_over(self) -> bool:
        return self.left_s <= 0.0

    @property
    def is_nearly_over(self) -> bool:
        """Whether the time that is left is too short for another try."""
        return self._spare_s <= _TOO_LITTLE_S

    @property
    def _spare_s(self) -> float:
        return self.left_s - (last_attempt_s(self.seconds) if self._limits_replies else 0.0)

    def again(self, every_s: float = 0.1) -> bool:
        """Wait a moment; return whether there is time for another try."""
        spare_s = self._spare_s
        if not self._has_limit or spare_s <= _TOO_LITTLE_S:
            return False
        time.sleep(min(every_s, spare_s))
        return True

    def within(self, most_s: float) -> Deadline:
        """Return a deadline for a wait of at most `most_s`, shortened to the time that this deadline has left.

        The time that is left is rounded up to whole seconds, because messages show the `seconds` of the result.
        """
        limit_s = min(most_s, self.seconds)  # with `--timeout 0` this is 0, so the wait also gets a single try
        left_s = self.left_s
        if left_s < limit_s:
            limit_s = min(limit_s, math.ceil(left_s))
        return Deadline(limit_s)

    def server_wait_s(self, most_s: float, *, is_needed: bool = False) -> float:
        """Return how long a node may hold back its reply (`?wait=`) so that the reply still arrives in time.

        0 means that the node must reply at once.

        Args:
            is_needed: Whether the request is useless without a wait. With `--timeout 0`, its single try may
                then wait for `most_s`.
        """
        if self.seconds <= 0.0:
            return most_s if is_needed else 0.0
        # Leave `_TO_ANSWER_S` for the reply, but wait for at least half of the time that is left.
        affordable_s = max(self.left_s / 2, self.left_s - _TO_ANSWER_S)
        return min(most_s, affordable_s)

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Stop the clock, for example while the user answers a question."""
        begun = time.monotonic()
        try:
            yield
        finally:
            self._ends_at += time.monotonic() - begun

    @contextmanager
    def aside(self, seconds: float) -> Iterator[None]:
        """Give a block a limit of its own. Its time does not count toward the deadline."""
        with self.paused():
            ends_at, self._ends_at = self._ends_at, time.monotonic() + seconds
            try:
                yield
            finally:
                self._ends_at = ends_at


def poll(seconds: float, every_s: float = 0.1) -> Callable[[], bool]:
    """Return a function that waits a moment and returns whether there is time for another try."""
    return functools.partial(Deadline(seconds).again, every_s)


class TimeoutMeaning(NamedTuple):
    """What `--timeout` means for a command. If `seconds` is None, the option has no effect."""

    seconds: float | None = TIMEOUT_S
    what: str = _USUAL_MEANING
    is_extended: bool = False

    @property
    def _default(self) -> str:
        shown = _shown(self.seconds or 0.0)
        return f"{shown}, extended by visible progress" if self.is_extended else shown

    @property
    def help(self) -> str:
        """The description of `--timeout` in the command's `--help`."""
        if self.seconds is None:
            return "Has no effect here."
        return f"{self.what} (default {self._default}; with 0, try once)."

    @property
    def difference(self) -> str:
        """How the option differs from its common description, or an empty string."""
        if self.seconds is None or self == TimeoutMeaning():
            return ""
        default = f"Default: {self._default}."
        return default if self.what == _USUAL_MEANING else f"{self.what}. {default}"


def timeout_means[F: Callable[..., None]](
    seconds: float | None, what: str = _USUAL_MEANING, *, is_extended: bool = False
) -> Callable[[F], F]:
    """Decorate the function of a command for which `--timeout` is not simply a limit of
    `TIMEOUT_S`.

    Args:
        seconds: The default limit, or None if the command sends no request or runs until it is stopped.
        what: What the limit applies to.
        is_extended: The default limit begins anew whenever the work gets closer to its end.
    """

    def declare(function: F) -> F:
        function.__dict__[_MEANING_ATTRIBUTE] = TimeoutMeaning(seconds, what, is_extended)
        return function

    return declare


def timeout_meaning_of(function: Callable[..., None]) -> TimeoutMeaning:
    """Return what `timeout_means` declared."""
    found: TimeoutMeaning = function.__dict__.get(_MEANING_ATTRIBUTE, TimeoutMeaning())
    return found


def _shown(seconds: float) -> str:
    if seconds == math.inf:
        return "unlimited"
    return f"{seconds / 60:g}m" if seconds >= 60 else f"{seconds:g}s"
