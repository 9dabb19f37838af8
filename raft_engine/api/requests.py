"""Submits a request to the engine, awaits its outcome from any event loop, and raises the exception
for a refusal.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from raft_engine.api.pending_write import missing_quorum, not_taken, timed_out
from raft_engine.core.events import Event
from raft_engine.errors import RaftError, refused
from raft_engine.runtime.fatal_error import outcome_error
from raft_engine.runtime.loop import EngineLoop
from raft_engine.runtime.tickets import Done, resolve
from raft_engine.types.ids import Ticket
from raft_engine.types.outcomes import Outcome, Refusal, RefusalCode

ANSWER_GRACE_S = 1.0
"""The core times out a wait on its own ticks. In case ticks are disabled, the runtime times it out
this much later.
"""


class Requests:
    """Sends requests to the loop of a running engine."""

    def __init__(self, loop: EngineLoop) -> None:
        self._loop: EngineLoop = loop
        self._home = loop.home
        """The asyncio event loop and the thread on which the engine runs."""

    def why_not_committed(self) -> str:
        """Return why no write can be committed at present, or "" if no reason is known."""
        return missing_quorum(self._loop.watch.current())

    async def _ask(
        self, event: Callable[[Ticket], Event], wait_s: float, as_error: Callable[[Refusal], RaftError]
    ) -> Outcome:
        """Return the outcome of a request, or raise the exception for its refusal."""
        return await self._wait_for(lambda done: self._loop.request(event, done), wait_s, as_error)

    async def _wait_for(
        self, submit: Callable[[Done], Ticket], wait_s: float, as_error: Callable[[Refusal], RaftError]
    ) -> Outcome:
        """Call `submit` with a callback on the engine's loop, and return the outcome that the callback gets."""
        if not self._home.is_current:
            return await self._home.run(lambda: self._wait_for(submit, wait_s, as_error))
        self._check_running()
        answer: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
        ticket = submit(resolve(answer))
        timeout_s = wait_s + ANSWER_GRACE_S
        try:
            self._home.deadlines.begin(answer, timeout_s)  # makes `answer` raise TimeoutError after that time
            outcome = await answer
        except TimeoutError:
            outcome = self._give_up(ticket, timeout_s)
        finally:
            self._home.deadlines.end(answer, timeout_s)
            self._loop.tickets.drop(ticket)
        if isinstance(outcome, Refusal):
            raise self._error(outcome, as_error)
        return outcome

    def _give_up(self, ticket: Ticket, timeout_s: float | None) -> Refusal:
        """Withdraw a request that has timed out, and return its outcome."""
        return not_taken(timeout_s) if self._loop.withdraw(ticket) else timed_out(timeout_s, self.why_not_committed())

    def _error(self, refusal: Refusal, as_error: Callable[[Refusal], RaftError]) -> RaftError:
        """Return the engine's fatal error if that has caused the refusal, or else `as_error(refusal)`."""
        return outcome_error(refusal, self._loop.fatal) or as_error(refusal)

    def _check_running(self) -> None:
        if self._loop.is_over:
            raise self._stopped()

    def _stopped(self) -> RaftError:
        return self._error(Refusal(RefusalCode.SHUTTING_DOWN, "the engine is stopped"), refused)
