"""Writes and reads on any node: waits for a leader, and forwards writes to it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from raft_engine.api.engine_view import check_in_service, outline_of
from raft_engine.api.pending_write import timed_out
from raft_engine.api.raft import Raft
from raft_engine.errors import (
    ForwardToLeader,
    NotAdmitted,
    OutcomeUnknown,
    Overloaded,
    RaftError,
    Rejected,
    Stopped,
    TransportError,
    refused,
)
from raft_engine.service.local_results import UNKNOWN, LocalResults
from raft_engine.transport.credentials import NodeTls
from raft_engine.transport.forwarding import ForwardedReply, ForwardingConnection
from raft_engine.types.metrics import Outline, RaftMetrics
from raft_engine.types.outcomes import Refusal, RefusalCode, WriteOutcome

RETRY_S = 0.05
"""The time between two attempts, a fraction of an election timeout. A change of leader ends the
wait early.
"""
ANNOUNCE_S = 0.002
"""A leader reports a commit after this time, unless its next write carries the news. Otherwise a
caller that waits at a follower would wake only with the next heartbeat.
"""
_NOT_DONE = frozenset({RefusalCode.NOT_LEADER, RefusalCode.NO_LEADER, RefusalCode.NO_QUORUM, RefusalCode.OVERLOADED})


class _Attempt:
    """The state of a write across its attempts.

    Attributes:
        is_sent: Whether a leader may have accepted the write.
        is_checked: Whether the data has been checked. A leader checks it when it submits the write.
        trouble: Why the last attempt failed.
    """

    is_sent = is_checked = False
    trouble: RaftError | None = None


@dataclass(eq=False, repr=False)
class Forwarder:
    """Forwards the writes of one node. It is used on that node's event loop."""

    raft: Raft
    cluster: Callable[[], tuple[str, str]]
    """Returns the name and id of the cluster."""
    results: LocalResults
    tls: NodeTls
    is_closed: Callable[[], bool]
    no_leader: Callable[[str], RaftError]
    is_being_admitted: Callable[[], Awaitable[bool]]

    def __post_init__(self) -> None:
        self._connection: ForwardingConnection | None = None
        self._connecting = asyncio.Lock()
        self._announcing: asyncio.TimerHandle | None = None

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()

    async def write(self, data: bytes, timeout_s: float | None) -> WriteOutcome:
        """Return when `data` is durable on a quorum and applied on this node.

        Raises:
            ForwardToLeader, Overloaded, Rejected: The write was not applied.
            OutcomeUnknown: The write may have been applied.
            Fatal: The engine has stopped.
        """
        attempt = _Attempt()
        try:
            async with asyncio.timeout(timeout_s):
                return await self._write(data, attempt)
        except TimeoutError as error:
            cause = self.raft.why_not_committed()
            if attempt.is_sent:
                raise OutcomeUnknown(timed_out(timeout_s, cause)) from error
            if isinstance(attempt.trouble, Overloaded):
                raise attempt.trouble from error
            if isinstance(attempt.trouble, TransportError):
                cause = cause or str(attempt.trouble)
            because = f": {cause}" if cause else ""
            raise self.no_leader(f"no leader accepted the write in time{because}; the write was not applied") from error

    async def _write(self, data: bytes, attempt: _Attempt) -> WriteOutcome:
        while True:
            try:
                seen = outline_of(self.raft)
                if seen.leader == self.raft.node_id:
                    attempt.is_sent = True
                    return await self._write_here(data)
                if not attempt.is_checked:
                    self.raft._check_data(data)  # noqa: SLF001 (not for applications)
                    attempt.is_checked = True
                if seen.leader is None:  # submit nothing, so that a timeout leaves no doubt
                    self.raft._check_running()  # noqa: SLF001 (not for applications)
                    raise self.no_leader("no leader is known")
                check_in_service(seen)  # the result would come from this node's state machine
                return await self._pass_on(_address_of_leader(seen), data, attempt)
            except (ForwardToLeader, Overloaded, TransportError, Stopped) as error:
                attempt.is_sent, attempt.trouble = False, error
                if await self._is_final(error):
                    raise
            await self.raft.wait_change(self.raft.version, RETRY_S)

    async def _is_final(self, error: RaftError, deadline: float | None = None) -> bool:
        """Return whether another attempt would fail too, until an operator acts."""
        if not isinstance(error, NotAdmitted):
            return isinstance(error, Stopped) and self.is_closed()
        try:
            async with asyncio.timeout_at(deadline):
                return not await self.is_being_admitted()
        except TimeoutError:
            return True

    async def _write_here(self, data: bytes) -> WriteOutcome:
        if self._announcing is not None:
            self._announcing.cancel()
            self._announcing = None
        outcome = await Raft.client_write(self.raft, data, timeout_s=None)
        self._announcing = self._announcing or asyncio.get_running_loop().call_later(ANNOUNCE_S, self._announce)
        return outcome

    def _announce(self) -> None:
        self._announcing = None
        self.raft._loop.announce_commit()  # noqa: SLF001 (not for applications)

    async def _pass_on(self, address: str, data: bytes, attempt: _Attempt) -> WriteOutcome:
        """Forward a write to the leader.

        Raises:
            TransportError, ForwardToLeader, Overloaded: The write was not applied.
        """
        connection = await self._connected(address)
        attempt.is_sent = True
        number = self.results.begin(outline_of(self.raft).applied.index)
        try:
            reply = await connection.write(data)
            if reply.log_id is None:
                raise _error(reply)
            result = await self.results.of(reply.log_id.index)
        finally:
            self.results.end(number)
        if result is UNKNOWN:
            detail = (
                f"the write is committed as {reply.log_id}, but this node installed a snapshot and does not know its result"
            )
            raise OutcomeUnknown(Refusal(RefusalCode.OUTCOME_UNKNOWN, detail))
        if why := outline_of(self.raft).out_of_service:
            raise OutcomeUnknown(
                Refusal(RefusalCode.OUTCOME_UNKNOWN, f"the write is committed as {reply.log_id}, but {why}")
            )
        return WriteOutcome(reply.log_id, result)

    async def _connected(self, address: str) -> ForwardingConnection:
        async with self._connecting:
            known = self._connection
            if known is not None and known.is_open and known.address == address:
                if known.is_up_to_date:
                    return known
                known.retire()
            else:
                self.close()
            self._connection = None
            connection = ForwardingConnection(address, self.tls)
            await connection.open(*self.cluster())
            self._connection = connection
            return connection

    async def until_readable(self, timeout_s: float) -> None:
        """Return when a read on this node is linearizable.

        Raises:
            Refused: No quorum confirmed the read in time.
            Fatal: The engine has stopped.
        """
        now = asyncio.get_running_loop().time
        deadline = now() + timeout_s
        while True:
            try:
                await self.raft.read_index(timeout_s=max(0.0, deadline - now()))
            except (ForwardToLeader, Overloaded, Stopped) as error:
                if now() + RETRY_S >= deadline or await self._is_final(error, deadline):
                    raise
            else:
                return
            await self.raft.wait_change(self.raft.version, RETRY_S)


def _address_of_leader(seen: Outline | RaftMetrics) -> str:
    """Return the leader's raft address.

    Raises:
        ForwardToLeader: This node was wiped, and does not know the address yet.
    """
    assert seen.leader is not None, "the caller looked"
    leader = seen.membership.membership.nodes.get(seen.leader)
    if leader is None:
        detail = f"node {seen.leader} leads, and this node does not know its address yet"
        raise ForwardToLeader(Refusal(RefusalCode.NO_LEADER, detail, seen.leader))
    return leader.raft


def _error(reply: ForwardedReply) -> RaftError:
    code = reply.code or RefusalCode.OUTCOME_UNKNOWN
    if code is RefusalCode.TARGET_REFUSED:
        return Rejected(reply.detail)
    if code not in _NOT_DONE:
        code = RefusalCode.OUTCOME_UNKNOWN
    return refused(Refusal(code, reply.detail, reply.leader))
