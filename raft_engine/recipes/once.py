"""Writes the commands of one process so that each is carried out once, although it is repeated
until its result arrives.

The commands are the numbered writes of a session (api/session.py). A member of an earlier
version cannot apply these, so there is a session only when every member has reported that it knows
them. Until then a command is written once, and its outcome may remain unknown.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from raft_engine.api.exactly_once import RESULTS_MAX
from raft_engine.api.pending_write import not_taken
from raft_engine.api.session import Session
from raft_engine.errors import ForwardToLeader, OutcomeUnknown, Overloaded, SessionExpired, WaitTimeout
from raft_engine.service.handle import ServiceRaft
from raft_engine.types.outcomes import Refusal, RefusalCode

WITHIN_S: Final = 10.0
"""How long a command is repeated."""
REPORTS_S: Final = 1.0
"""How long the first command waits for the reports of all members, which arrive when a new cluster
has just elected its leader."""


class OnceWriter:
    """Used on the engine's event loop."""

    def __init__(self, is_known: Callable[[ServiceRaft], bool]) -> None:
        """
        Args:
            is_known: returns whether every member knows sessions.
        """
        self._is_known = is_known
        self._session: Session | None = None
        self._opening = asyncio.Lock()
        self._free_space_hint = asyncio.Semaphore(RESULTS_MAX // 2)
        self._has_waited = False

    async def write(self, raft: ServiceRaft, data: bytes) -> object:
        """Write a command and return its result.

        Raises: ForwardToLeader, Overloaded, Rejected: it was not carried out. OutcomeUnknown: it
        may have been. Fatal.
        """
        now = asyncio.get_running_loop().time
        deadline = now() + WITHIN_S
        while True:
            session = self._session or await self._opened(raft)
            if session is None:
                return (await raft.client_write(data, forward=True, timeout_s=WITHIN_S)).result
            try:
                async with self._free_space_hint:
                    left_s = deadline - now()
                    if left_s <= 0:
                        raise Overloaded(not_taken(WITHIN_S))
                    return (await session.write(data, timeout_s=left_s)).result
            except SessionExpired:
                # Nothing was done: many others have opened sessions while this one was unused.
                if self._session is session:
                    self._session = None

    async def _opened(self, raft: ServiceRaft) -> Session | None:
        """Return the session of this process, or None if some member does not know sessions."""
        async with self._opening:
            if self._session is None and await self._are_possible(raft):
                try:
                    self._session = await raft.session(timeout_s=WITHIN_S)
                except OutcomeUnknown as error:  # of the session, not of the command
                    detail = f"{error.refusal.detail.partition(';')[0]}; the command was not carried out"
                    raise ForwardToLeader(Refusal(RefusalCode.NO_LEADER, detail)) from error
            return self._session

    async def _are_possible(self, raft: ServiceRaft) -> bool:
        if not self._is_known(raft) and not self._has_waited:
            self._has_waited = True
            try:
                await raft.wait(REPORTS_S).metrics(lambda _: self._is_known(raft), "the reports of all members")
            except WaitTimeout:
                return False
        return self._is_known(raft)
