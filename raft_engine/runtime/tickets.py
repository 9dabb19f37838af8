"""Maps the tickets that the core answers to the callbacks of waiting callers.

A ticket refers to a plain callable, so a write costs one dictionary entry and no future. A caller
that stops waiting drops its ticket; an answer to an unknown ticket is ignored. When the engine
ends, every open ticket is answered.
openraft answers through oneshot channels.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from raft_engine.types.ids import Ticket
from raft_engine.types.log_id import LogId
from raft_engine.types.outcomes import Outcome, ReadOutcome, Refusal, RefusalCode, WriteOutcome

NO_TICKET: Final = Ticket(0)

logger = logging.getLogger(__name__)

WriteDone = Callable[[WriteOutcome | Refusal], None]
Done = Callable[[Outcome], None]


class Tickets:
    """The open tickets of one engine. Writes are kept separately, because the outcome of an
    unanswered write is unknown.
    """

    def __init__(self) -> None:
        self._last = 0
        self._writes: dict[Ticket, WriteDone] = {}
        self._others: dict[Ticket, Done] = {}

    def __len__(self) -> int:
        return len(self._writes) + len(self._others)

    @property
    def open_writes(self) -> int:
        """The number of writes that wait for their answers."""
        return len(self._writes)

    def open_write(self, done: WriteDone, count_max: int | None = None) -> Ticket:
        """Return a new ticket, or `NO_TICKET` if `count_max` tickets of all kinds are open."""
        if count_max is not None and len(self._writes) + len(self._others) >= count_max:
            return NO_TICKET
        self._last += 1
        ticket = Ticket(self._last)
        self._writes[ticket] = done
        return ticket

    def open(self, done: Done, count_max: int | None = None) -> Ticket:
        """Like `open_write`, for any other request."""
        if count_max is not None and len(self._writes) + len(self._others) >= count_max:
            return NO_TICKET
        self._last += 1
        ticket = Ticket(self._last)
        self._others[ticket] = done
        return ticket

    def drop(self, ticket: Ticket) -> None:
        """Drop a ticket: its answer will be ignored."""
        self._writes.pop(ticket, None)
        self._others.pop(ticket, None)

    def answer(self, ticket: Ticket, outcome: Outcome) -> None:
        other = self._others.pop(ticket, None)
        if other is not None:
            _call(other, outcome)
            return
        write = self._writes.pop(ticket, None)
        if write is not None:
            assert isinstance(outcome, WriteOutcome | Refusal), outcome
            _call(write, outcome)

    def answer_writes(self, writes: list[tuple[Ticket, LogId, object]]) -> None:
        """Answer applied writes. `_call` is inlined here and in `answer_reads`, to save a call for each request."""
        pop = self._writes.pop
        for ticket, log_id, result in writes:
            done = pop(ticket, None)
            if done is not None:
                try:
                    done(WriteOutcome(log_id, result))
                except Exception:
                    logger.exception("a caller's callback failed on %s", log_id)

    def answer_reads(self, tickets: list[Ticket], outcome: ReadOutcome | Refusal) -> None:
        pop = self._others.pop
        for ticket in tickets:
            done = pop(ticket, None)
            if done is not None:
                try:
                    done(outcome)
                except Exception:
                    logger.exception("a caller's callback failed on %s", outcome)

    def answer_all(self, reason: str) -> None:
        """Answer every ticket, as the engine has ended. A write gets `OUTCOME_UNKNOWN`, because other
        nodes may still commit it. Every other request gets `SHUTTING_DOWN`.
        """
        writes = self._writes
        self._writes = {}
        others = self._others
        self._others = {}
        unknown = Refusal(RefusalCode.OUTCOME_UNKNOWN, f"{reason}; the write may or may not be committed")
        for write in writes.values():
            _call(write, unknown)
        stopped = Refusal(RefusalCode.SHUTTING_DOWN, reason)
        for other in others.values():
            _call(other, stopped)


def resolve(future: asyncio.Future[Outcome]) -> Done:
    """Return a callable that sets its argument as the result of `future`, unless the future is
    cancelled.
    """

    def done(outcome: Outcome) -> None:
        if not future.done():
            future.set_result(outcome)

    return done


def _call[Answer](done: Callable[[Answer], None], outcome: Answer) -> None:
    """Call a callback and log its exception, which must not stop the engine."""
    try:
        done(outcome)
    except Exception:
        logger.exception("a caller's callback failed on %s", outcome)
