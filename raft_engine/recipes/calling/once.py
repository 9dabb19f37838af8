"""Writes the commands of one process exactly once, although each is retried until its result
arrives.

Each command is a numbered write of a session (api/session.py).
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Awaitable, Callable
from typing import Final

from raft_engine.api.call_style import Style
from raft_engine.api.pending_write import not_taken
from raft_engine.api.session import Session
from raft_engine.errors import ForwardToLeader, OutcomeUnknown, Overloaded, SessionExpired
from raft_engine.recipes.calling.waiting import Place
from raft_engine.types.outcomes import Refusal, RefusalCode

WITHIN_S: Final = 10.0
"""How long a command is retried."""


class SessionWriter:
    """The session of a member or a client. It is opened when needed, and again when it has expired."""

    def __init__(self, style: Style, cause: Callable[[], str] = lambda: "") -> None:
        """Create the writer without opening a session.

        Args:
            cause: Returns why the cluster does not answer, or an empty string, for error messages.
        """
        self._style = style
        self._cause = cause
        self._session: Session | None = None

    async def write(
        self, open_session: Callable[[float], Awaitable[Session]], data: bytes, deadline: float, within_s: float
    ) -> object:
        """Write a command and return its result.

        Args:
            open_session: Opens a session within the given number of seconds.
            deadline: When to stop waiting, on the style's clock.
            within_s: The time from the call until `deadline`, for error messages.

        Raises:
            ForwardToLeader, Overloaded, Rejected: The command was not carried out.
            OutcomeUnknown: The command may have been carried out.
            Fatal: The engine has stopped.
        """
        while True:
            session = self._session or await self._opened(open_session, deadline)
            left_s = deadline - self._style.now()
            if left_s <= 0:
                raise Overloaded(not_taken(within_s))
            try:
                return (await session.write(data, timeout_s=left_s)).result
            except SessionExpired:
                # Nothing was written. The session was dropped while it was unused, to make room for
                # newer sessions.
                if self._session is session:
                    self._session = None

    async def _opened(self, open_session: Callable[[float], Awaitable[Session]], deadline: float) -> Session:
        """Open the session. Concurrent callers take turns, so only the first one opens it."""
        with Place(self, self._style) as place:
            await place.until_first(math.inf)  # no timeout is needed, because the callers in front have earlier deadlines
            left_s = deadline - self._style.now()
            if self._session is not None:
                return self._session
            if left_s > 0:
                with contextlib.suppress(OutcomeUnknown):
                    session = await open_session(left_s)
                    self._session = session
                    return session
            # Even if the opening of the session is in doubt, the command itself was not carried out.
            cause = self._cause() or "no leader accepted the write in time"
            raise ForwardToLeader(Refusal(RefusalCode.NO_LEADER, f"{cause}; the command was not carried out"))
