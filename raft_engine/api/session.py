"""A client whose writes are applied once. It numbers its writes, and retries each until it is
answered.

The application chooses how a write reaches the leader: `send` may be `raft.client_write` of this
process's node, or a call to the leader's process. A retry has the same data, so it may go to any
node. `Fatal` ends the retries, so a `send` that can reach several nodes should turn `Fatal` of one
node into `OutcomeUnknown`. Source: dissertation 6.3; api/exactly_once.py is the counterpart.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable

from raft_engine.api.call_style import AWAITED, Style
from raft_engine.api.exactly_once import OPEN, Expired, write_data
from raft_engine.api.pending_write import timed_out
from raft_engine.errors import Fatal, ForwardToLeader, OutcomeUnknown, Overloaded, RaftError, SessionExpired
from raft_engine.types.outcomes import Refusal, RefusalCode, WriteOutcome

RETRY_S = 0.05
"""The delay between two attempts: a fraction of an election."""
_LAST_ATTEMPT_S = 0.25
"""The time that is kept for a last attempt, however long a pause was asked for."""
ATTEMPT_S = 1.0
"""How long the first attempt waits for an answer. Each further attempt waits twice as long. A
leader that was suspended or cut off never answers, and its successor is elected within a second.
"""

Send = Callable[[bytes], Awaitable[WriteOutcome]]
SendWithin = Callable[[bytes, float], Awaitable[WriteOutcome]]
"""Sends data with a time limit in seconds. After a timeout, its exception says whether a leader may
have accepted the data.
"""


class Session:
    """A client whose writes are applied exactly once, created by `Session.open`.

    The state machine must be wrapped in `ExactlyOnce`. Writes may run concurrently, and are then
    applied in any order.

    Attributes:
        id: The session's id, which is the index of the entry that opened it.
    """

    def __init__(self, session: int, send: SendWithin, cause: Callable[[], str], style: Style = AWAITED) -> None:
        self.id = session
        self._send = send
        self._cause = cause
        self._style = style
        self._numbering = threading.Lock()
        self._last_serial = 0
        self._unanswered: set[int] = set()

    @classmethod
    async def open(cls, send: Send, *, timeout_s: float = 10) -> Session:
        """Open a session. If the answer is lost, an unused session remains until it is evicted.

        Args:
            send: A function that takes data to the leader, such as `raft.client_write`. A function
                that can reach several nodes should turn `Fatal` of one node into `OutcomeUnknown`.
            timeout_s: How long to keep retrying.

        Returns:
            The open session.

        Raises:
            Refused: No leader answered in time. It is safe to retry.
            Fatal: The engine has stopped.
        """

        async def send_within(data: bytes, limit_s: float) -> WriteOutcome:
            async with asyncio.timeout(limit_s):
                return await send(data)

        return await cls.open_within(send_within, timeout_s, lambda: "")

    @classmethod
    async def open_within(
        cls, send: SendWithin, timeout_s: float, cause: Callable[[], str], style: Style = AWAITED, scale: float = 1
    ) -> Session:
        """Open a session like `open`, with a `send` function that keeps its own time limit.

        Args:
            send: A function that takes data to the leader within the given number of seconds.
            timeout_s: How long to keep retrying.
            cause: A function that returns why no answer may come, for error messages.
            style: How the session waits; by default with asyncio.
            scale: The factor for the time limit of each attempt to open the session.

        Returns:
            The open session.
        """
        outcome, _ = await until_answered(send, OPEN, timeout_s, cause, style, scale)
        assert isinstance(outcome.result, int), f"the state machine is not an ExactlyOnce: {outcome.result!r}"
        return cls(outcome.result, send, cause, style)

    async def write(self, data: bytes, *, timeout_s: float = 10) -> WriteOutcome:
        """Apply a command exactly once, retrying while there is no leader or no answer.

        Args:
            data: The command for the wrapped state machine.
            timeout_s: How long to keep retrying.

        Returns:
            The entry's id and the state machine's result.

        Raises:
            SessionExpired: The session was evicted. The write was not applied; open a new session.
            ForwardToLeader: No leader was reached in time. The write was not applied.
            Overloaded: The leader stayed overloaded. The write was not applied.
            OutcomeUnknown: The write may have been applied. Read the state before you retry.
            Fatal: The engine has stopped.
        """
        with self._numbering:
            self._last_serial += 1
            serial = self._last_serial
            self._unanswered.add(serial)
            floor = min(self._unanswered)  # tells the state machine that no lower serial number is still awaited
        try:
            request = write_data(self.id, serial, floor, data)
            outcome, earlier_attempt_unknown = await until_answered(self._send, request, timeout_s, self._cause, self._style)
        finally:
            with self._numbering:
                self._unanswered.discard(serial)
        if not isinstance(outcome.result, Expired):
            return outcome
        detail = f"session {self.id} or its write {serial} is no longer known"
        if earlier_attempt_unknown:
            hint = "read the state, and retry in a new session if the write is missing"
            raise OutcomeUnknown(
                Refusal(RefusalCode.OUTCOME_UNKNOWN, f"{detail}; an earlier attempt may have been applied", hint=hint)
            )
        raise SessionExpired(f"{detail}; the write was not applied")


class AskedToPause(Exception):
    """The cause of an attempt's error, if a gateway wants this much time before the next attempt."""

    def __init__(self, pause_s: float) -> None:
        super().__init__(f"Retry-After asks to wait for {pause_s:g} s")
        self.pause_s = pause_s


async def until_answered[T](
    send: Callable[[bytes, float], Awaitable[T]],
    data: bytes,
    timeout_s: float,
    cause: Callable[[], str],
    style: Style,
    scale: float = 1,
) -> tuple[T, bool]:
    """Retry `send` until it is answered. Return the answer, and whether an earlier attempt may have
    been applied.

    A failed attempt is one of three kinds:

    - It has no answer, so it may have been applied. The next attempt waits twice as long.
    - It finds no leader, or an overloaded one, so it was not applied. It is repeated.
    - Any other error ends the retries.

    Once an attempt may have been applied, a later refusal cannot prove that the data was not. So the
    caller then gets `OutcomeUnknown` in place of every error but `Fatal`.

    Args:
        cause: Returns why no answer may come, for the error message.
        scale: The factor for the time limit of each attempt.
    """
    now = style.now
    deadline = now() + timeout_s
    attempt_s = ATTEMPT_S * scale
    unknown_outcome: OutcomeUnknown | None = None  # set once an attempt may have been applied
    while True:
        final_error: RaftError  # what to raise if no time is left for another attempt
        asked_s = 0.0
        try:
            answer = await send(data, min(deadline - now(), attempt_s))
        except (TimeoutError, OutcomeUnknown) as error:
            attempt_s *= 2
            if isinstance(error.__cause__, AskedToPause):
                asked_s = error.__cause__.pause_s
            # The error of a timeout must name the caller's whole time limit, not that of this attempt.
            if isinstance(error, TimeoutError) or error.code is RefusalCode.TIMED_OUT:
                unknown_outcome = OutcomeUnknown(timed_out(timeout_s, cause()))
            else:
                unknown_outcome = error
            final_error = unknown_outcome
        except (ForwardToLeader, Overloaded) as error:
            final_error = unknown_outcome or error
        except RaftError as error:
            if unknown_outcome is None or isinstance(error, Fatal):
                raise
            raise unknown_outcome from error
        else:
            return answer, unknown_outcome is not None
        if now() + RETRY_S >= deadline:
            raise final_error
        await style.sleep(max(RETRY_S, min(asked_s, deadline - now() - _LAST_ATTEMPT_S)))
