"""Lets a linearizable read wait out a change of leader.

The engine refuses a read that the former leader has not confirmed, and names the next leader. That refusal is of
no use to a client over HTTP: any node serves the read, and behind a balancer the client cannot choose the node. So the
endpoint repeats the read. That is safe, because a later read sees every write that the first one had to see.

A read that finds no leader in the first place is refused at once, so that its client can ask another node.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

from raft_engine.api.raft import CONFIRMED_WITHIN_S, Raft
from raft_engine.api.write_forwarder import RETRY_S
from raft_engine.common.system.tasks import settle
from raft_engine.errors import ForwardToLeader
from raft_engine.management.protocol.problems import ProblemError, refusal_problem
from raft_engine.store_access.forwarded_keys import needs_leader
from raft_engine.types.outcomes import Outcome, Refusal, RefusalCode


def is_interrupted(outcome: Outcome | None) -> bool:
    """Return whether a linearizable read was refused only because the leader changes."""
    return isinstance(outcome, Refusal) and outcome.code is RefusalCode.NOT_LEADER


def read_timed_out(timeout_s: float) -> ProblemError:
    return ProblemError(RefusalCode.TIMED_OUT.value, f"no leader confirmed the read within {timeout_s:g} s")


async def repeat_read(raft: Raft, left_s: float) -> Outcome | None:
    """Repeat an interrupted read until a leader answers it. Return the engine's answer, or None if the time ran out.

    Raises:
        Fatal: The engine has stopped.
    """
    now = asyncio.get_running_loop().time
    deadline = now() + left_s
    try:
        async with asyncio.timeout_at(deadline):
            while True:
                outcome = await _read(raft, max(0.0, deadline - now()))
                if not needs_leader(outcome):
                    return outcome
                await raft.wait_change(raft.version, RETRY_S)
    except TimeoutError:
        return None


async def _read(raft: Raft, wait_s: float) -> Outcome:
    answer: asyncio.Future[Outcome] = asyncio.get_running_loop().create_future()
    ticket = raft.submit_read(False, wait_s * 1000, partial(settle, answer))
    try:
        return await answer
    except asyncio.CancelledError:
        raft.forget(ticket)
        raise


async def repeat_backup[T](raft: Raft, create: Callable[[], Awaitable[T]]) -> T:
    """Return the backup that `create` makes. If the read with which it begins is interrupted, begin again.

    Raises:
        ProblemError: No leader confirmed the read.
        RaftError: An error of `create`.
    """
    now = asyncio.get_running_loop().time
    deadline = now() + CONFIRMED_WITHIN_S
    while True:
        try:
            return await create()
        except ForwardToLeader as error:
            if not is_interrupted(error.refusal):
                raise
        outcome = await repeat_read(raft, deadline - now())
        is_overdue = outcome is None or (isinstance(outcome, Refusal) and outcome.code is RefusalCode.TIMED_OUT)
        if is_overdue:  # raftctl keeps waiting for a quorum after `no_leader`, but gives up after `timed_out`
            detail = f"the leader changed, and no other confirmed the backup within {CONFIRMED_WITHIN_S:g} s"
            raise ProblemError(RefusalCode.NO_LEADER.value, detail)
        if isinstance(outcome, Refusal):
            raise refusal_problem(outcome)
