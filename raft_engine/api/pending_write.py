"""A write in progress, which can be awaited until it is committed and until it is applied.

Committed means durable on a quorum: the write will be applied on every node, whatever fails now.
Applied means that the state machine's result is known. Waiting is optional. Source: openraft
`client_write` with a two-shot responder, `client_write_ff`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from raft_engine.errors import RaftError
from raft_engine.types.log_id import LogId
from raft_engine.types.metrics import RaftMetrics
from raft_engine.types.outcomes import CommitOutcome, Outcome, Refusal, RefusalCode, WriteOutcome


class PendingWrite:
    """A write in progress, returned by `Raft.write`.

    Both methods may be called repeatedly, in any order and by several callers.
    """

    def __init__(
        self,
        committed: asyncio.Future[Outcome],
        applied: asyncio.Future[Outcome],
        *,
        as_error: Callable[[Refusal], RaftError],
        cause: Callable[[], str] = lambda: "",
    ) -> None:
        self._committed = committed
        self._applied = applied
        self._as_error = as_error
        self._cause = cause

    async def committed(self, *, timeout_s: float | None = 10) -> LogId:
        """Wait until the write is durable on a quorum, after which no failure can undo it.

        Args:
            timeout_s: How long to wait; None waits without limit.

        Returns:
            The id of the entry.

        Raises:
            OutcomeUnknown: The write may still be committed. After a timeout it can be awaited
                again.
            Refused: Nothing was written, for one of the reasons of `Raft.client_write`.
            Fatal: The engine has stopped. The write may still be committed.
        """
        outcome = await self._answer(self._committed, timeout_s)
        assert isinstance(outcome, CommitOutcome), outcome
        return outcome.log_id

    async def applied(self, *, timeout_s: float | None = 10) -> WriteOutcome:
        """Wait until the write is applied on this node.

        Args:
            timeout_s: How long to wait; None waits without limit.

        Returns:
            The entry's id and the state machine's result.

        Raises:
            RaftError: The same errors as from `committed`.
        """
        outcome = await self._answer(self._applied, timeout_s)
        assert isinstance(outcome, WriteOutcome), outcome
        return outcome

    async def _answer(self, future: asyncio.Future[Outcome], timeout_s: float | None) -> Outcome:
        try:
            async with asyncio.timeout(timeout_s):
                outcome = await asyncio.shield(future)
        except TimeoutError:
            outcome = timed_out(timeout_s, self._cause())
        if isinstance(outcome, Refusal):
            raise self._as_error(outcome)
        return outcome


def not_taken(timeout_s: float | None) -> Refusal:
    """Return the refusal of a write that timed out before it was appended."""
    detail = f"the write could not be appended within {timeout_s or 0:g} s; nothing was accepted"
    return Refusal(RefusalCode.OVERLOADED, detail, hint="try again later")


def timed_out(timeout_s: float | None, cause: str = "") -> Refusal:
    """Return the refusal of a request that timed out before its answer came.

    Args:
        cause: A result of `missing_quorum`.
    """
    within = f" within {round(timeout_s, 2):g} s" if timeout_s is not None else ""
    because = f": {cause}" if cause else ""
    detail = f"no result{within}{because}; the request may still take effect"
    return Refusal(RefusalCode.TIMED_OUT, detail, hint="check the current state before you retry")


def missing_quorum(metrics: RaftMetrics) -> str:
    """Return why nothing can be committed at present, or an empty string if no reason is known."""
    voters = ", ".join(map(str, metrics.membership.membership.voter_ids()))
    if any(alarm.code == "no_quorum" for alarm in metrics.alarms):
        return f"node {metrics.me.node_id} leads, but no quorum of the voters {voters} answers it"
    if metrics.leader is None and voters:
        return f"there is no leader, and electing one needs a quorum of the voters {voters}"
    return ""
