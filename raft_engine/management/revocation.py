"""Terminates requests in progress when their client loses access: streams, downloads and long
waits.

This applies to every route, without the handler's help. A read is cancelled. A change is never
interrupted: it continues, and its client gets `outcome_unknown` instead of the result.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Coroutine
from typing import Any, Final

import msgspec

from raft_engine.management.context import Context
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.request_response import DEFAULT_WAIT_S, Scope, Send
from raft_engine.management.request_state import STATE_KEY, RequestState, state_of
from raft_engine.types.outcomes import RefusalCode

CHECK_INTERVAL_S: Final = 0.5
CHANGE_GRACE_S: Final = DEFAULT_WAIT_S
"""A change that takes no longer than this gets its result."""


class OpenRequests:
    """The requests whose reply has not begun, or is a stream.

    Two fields of a request's state say what became of it when its client lost access. A read is
    cancelled, and `revoked` says why. A change continues, and `refusal_task` replies in
    place of its handler.

    Args:
        refuse: Sends a problem as the reply to a request.
    """

    def __init__(self, context: Context, refuse: Callable[[Scope, Send, ProblemError], Coroutine[Any, Any, None]]) -> None:
        self._context = context
        self._refuse = refuse
        self._open: dict[int, tuple[Scope, Send, asyncio.Task[Any] | None, float]] = {}
        """The scope, the `send`, the task and the start time of each request, by the `id` of its scope."""
        self._timer: asyncio.TimerHandle | None = None

    def add(self, scope: Scope, send: Send) -> None:
        """Watch the request that the current task handles."""
        loop = asyncio.get_running_loop()
        self._open[id(scope)] = (scope, send, asyncio.current_task(loop), loop.time())
        if self._timer is None:
            self._timer = loop.call_later(CHECK_INTERVAL_S, self._check)

    def discard(self, scope: Scope) -> None:
        self._open.pop(id(scope), None)

    def _check(self) -> None:
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(CHECK_INTERVAL_S, self._check) if self._open else None
        security = self._context.node.security
        now = time.time()
        for scope, send, task, begun in list(self._open.values()):
            state: RequestState = scope[STATE_KEY]
            if state.checked_under is security and not _may_have_lapsed(state, now):  # thousands of polls may wait
                continue
            may_cancel = _changes_nothing(scope)
            grace_s = CHECK_INTERVAL_S if may_cancel else CHANGE_GRACE_S
            if task is None or loop.time() - begun < grace_s:
                continue
            problem = self._context.why_revoked(scope)
            if problem is None:
                state.checked_under = security
                continue
            self.discard(scope)
            if may_cancel:
                state.revoked = problem
                task.cancel()
            else:
                self._answer_outcome_unknown(scope, send, problem)

    def _answer_outcome_unknown(self, scope: Scope, send: Send, problem: ProblemError) -> None:
        """Reply to the client of a change in place of the handler, which continues."""
        state = state_of(scope)
        detail = f"the client lost access while the request waited: {problem.detail}; the request may still take effect"
        unknown = ProblemError(RefusalCode.OUTCOME_UNKNOWN.value, detail, hint="read before you retry")
        # Sending a reply also writes it to the audit log, as the result of `state.change`. The log needs the handler's
        # real result instead, so the refusal is sent with a copy of the state that has no change.
        without_change = {**scope, STATE_KEY: msgspec.structs.replace(state, change=None)}
        state.refusal_task = asyncio.get_running_loop().create_task(self._refuse(without_change, send, unknown))


def _may_have_lapsed(state: RequestState, now: float) -> bool:
    """Return whether a request may have lost its access although the access rules are the same."""
    has_expired = state.certificate is not None and state.certificate.not_after < now
    return has_expired or (state.trust is not None and state.trust.has_ended)


def _changes_nothing(scope: Scope) -> bool:
    """Return whether the request is a read, only sends its stream, or still waits for its body."""
    state = state_of(scope)
    arriving = state.arriving
    is_read = scope["method"] in {"GET", "HEAD"} or state.is_read
    waits_for_body = arriving is not None and arriving.has_begun and not arriving.is_complete
    return is_read or state.stream is not None or waits_for_body
