"""Writes on any node: waits for a leader, and passes each write on to it.

A write is sent again only after an answer that says that it was not appended, so it is never applied
twice. The receiving node appends the write or refuses it, and never passes it on.

`write` sets the time limit, and `_write` makes the attempts. An attempt ends in the subclass's `_write_here`
if this node leads. Otherwise it goes through the subclass's `_pass_on` to `_send`. In all methods, `seen` is this
node's latest knowledge of the leader and the membership.
"""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Final

from raft_engine.api.engine_view import outline_of
from raft_engine.api.pending_write import timed_out
from raft_engine.api.raft import Raft
from raft_engine.errors import (
    ForwardToLeader,
    OutcomeUnknown,
    Overloaded,
    RaftError,
    Rejected,
    Stopped,
    TransportError,
    refused,
)
from raft_engine.transport.address_book import AddressBook
from raft_engine.transport.credentials import NodeTls
from raft_engine.transport.forwarding import NO_SPACE_RESULT, ForwardedReply, ForwardingConnection
from raft_engine.types.log_id import LogId
from raft_engine.types.metrics import Outline, RaftMetrics
from raft_engine.types.outcomes import Refusal, RefusalCode, WriteOutcome

RETRY_S = 0.05
"""The time between two attempts, a fraction of an election timeout. A change of leader ends the
wait early.
"""
WATCH_S: Final = 0.25
"""How often the leader is checked while writes wait for its answer."""
FORMER_LEADER_S = 2.0
"""How long a former leader has to answer the writes that it was sent. After a transfer of leadership,
it knows their outcomes at once."""
_NOT_APPENDED: Final = frozenset(
    {RefusalCode.NOT_LEADER, RefusalCode.NO_LEADER, RefusalCode.NO_QUORUM, RefusalCode.OVERLOADED}
)
"""The refusals of a leader that prove that it has not appended the write."""


class Attempt:
    """The state of a write across its attempts.

    The time limit may cancel the write at any `await`. `write` then chooses its error from this state.

    Attributes:
        may_be_appended: Whether a leader may have appended the write to its log. It is set just before the
            write is handed over, and cleared by a refusal.
        is_checked: Whether this node has checked the data before forwarding it, which is needed only once.
        trouble: Why the last attempt failed.
    """

    may_be_appended = is_checked = False
    trouble: RaftError | None = None


class WriteForwarder(ABC):
    """Forwards the writes of one node. It is used on that node's event loop.

    A subclass decides where a write's result comes from, and which refusals are worth another attempt.
    """

    def __init__(
        self,
        raft: Raft,
        cluster: Callable[[], tuple[str, str]],
        tls: NodeTls,
        addresses: AddressBook,
        no_leader: Callable[[str], RaftError],
    ) -> None:
        """Create the forwarder.

        Args:
            cluster: Returns the name and id of the cluster.
            no_leader: Returns the error, with a given detail, for a write that found no leader. If it is a
                `ForwardToLeader`, `_is_final` decides on another attempt, as after a leader's refusal.
        """
        self.raft = raft
        self._cluster = cluster
        self._tls = tls
        self._addresses = addresses
        self._no_leader = no_leader
        self._connection: ForwardingConnection | None = None
        self._leader_check: asyncio.TimerHandle | None = None
        """The timer for the next `_check_leader`."""

    @abstractmethod
    async def _write_here(self, data: bytes) -> WriteOutcome:
        """Write on this node, which leads."""

    @abstractmethod
    async def _pass_on(self, seen: Outline | RaftMetrics, data: bytes, attempt: Attempt) -> WriteOutcome:
        """Write on the leader with `_send`, and find the result."""

    @abstractmethod
    async def _is_final(self, error: RaftError) -> bool:
        """Return whether the caller gets this refusal at once, instead of another attempt."""

    def close(self) -> None:
        if self._leader_check is not None:
            self._leader_check.cancel()
        if self._connection is not None:
            self._connection.close()
        self._leader_check = self._connection = None

    async def write(self, data: bytes, timeout_s: float | None) -> WriteOutcome:
        """Return when `data` is durable on a quorum, and its result is known.

        Raises:
            ForwardToLeader, Overloaded, Rejected: The write was not applied.
            OutcomeUnknown: The write may have been applied.
            Fatal: The engine has stopped.
        """
        attempt = Attempt()
        try:
            async with asyncio.timeout(timeout_s):
                return await self._write(data, attempt)
        except TimeoutError as error:
            cause = self.raft.why_not_committed()
            if attempt.may_be_appended:
                raise OutcomeUnknown(timed_out(timeout_s, cause)) from error
            if isinstance(attempt.trouble, Overloaded):
                raise attempt.trouble from error
            if isinstance(attempt.trouble, TransportError):
                cause = cause or str(attempt.trouble)
            because = f": {cause}" if cause else ""
            raise self._no_leader(f"no leader accepted the write in time{because}; the write was not applied") from error

    async def _write(self, data: bytes, attempt: Attempt) -> WriteOutcome:
        """Repeat the write until it succeeds, may have been appended, or gets a refusal that is final."""
        while True:
            try:
                seen = outline_of(self.raft)
                if seen.leader == self.raft.node_id:
                    attempt.may_be_appended = True
                    return await self._write_here(data)
                if not attempt.is_checked:
                    self.raft._check_data(data)  # noqa: SLF001 (not for applications)
                    attempt.is_checked = True
                if seen.leader is None:  # submit nothing, so that a timeout leaves no doubt
                    self.raft._check_running()  # noqa: SLF001 (not for applications)
                    raise self._no_leader("no leader is known")  # a `ForwardToLeader` is caught below
                return await self._pass_on(seen, data, attempt)
            except (ForwardToLeader, Overloaded, TransportError, Stopped) as error:
                attempt.may_be_appended = False  # each of these errors proves that the write was not appended
                attempt.trouble = error
                if await self._is_final(error):
                    raise
            await self.raft.wait_change(self.raft.version, RETRY_S)

    async def _send(self, seen: Outline | RaftMetrics, data: bytes, attempt: Attempt) -> tuple[LogId, bytes]:
        """Send a write to the leader. Return the entry that the leader has applied, and the result if it sent one.

        Raises:
            TransportError, ForwardToLeader, Overloaded, Rejected: The write was not applied.
            OutcomeUnknown: The write may have been applied.
        """
        address = self._address_of_leader(seen)
        if address is None:  # a wiped node hears from the leader before it has the membership again
            detail = f"node {seen.leader} leads, and this node does not know its address yet"
            raise ForwardToLeader(Refusal(RefusalCode.NO_LEADER, detail, seen.leader))
        connection = self._connection_to(address)
        if self._leader_check is None:
            self._leader_check = asyncio.get_running_loop().call_later(WATCH_S, self._check_leader)
        await connection.open(*self._cluster())
        attempt.may_be_appended = True
        reply = await connection.write(data)
        if reply.log_id is None:
            raise _error(reply)
        return reply.log_id, reply.result

    def _connection_to(self, address: str) -> ForwardingConnection:
        """Return a connection to `address`. Retire the current connection if it cannot be used."""
        current = self._connection
        if current is not None:
            if current.address != address:
                current.retire(FORMER_LEADER_S)
            elif current.is_reusable:
                return current
            else:
                current.retire()
        self._connection = ForwardingConnection(address, self._tls)
        return self._connection

    def _check_leader(self) -> None:
        """Stop waiting for a node that has been replaced as the leader, because it may hang."""
        self._leader_check = None
        connection = self._connection
        if connection is None or not connection.is_awaited:
            return
        if self._address_of_leader(outline_of(self.raft)) in {None, connection.address}:  # no other leader is known
            self._leader_check = asyncio.get_running_loop().call_later(WATCH_S, self._check_leader)
        else:
            connection.retire(FORMER_LEADER_S)
            self._connection = None

    def _address_of_leader(self, seen: Outline | RaftMetrics) -> str | None:
        """Return the leader's raft address, or None if the leader or its address is unknown."""
        nodes = seen.membership.membership.nodes
        if seen.leader is None or seen.leader not in nodes:
            return None
        return self._addresses.raft_address(seen.leader, nodes[seen.leader].raft)


def _error(reply: ForwardedReply) -> RaftError:
    """Return the exception for a leader's refusal. In doubt, the outcome is unknown."""
    code = reply.code or RefusalCode.OUTCOME_UNKNOWN
    if code is RefusalCode.TARGET_REFUSED:  # the leader has rejected the data
        return Rejected(reply.detail)
    if code is RefusalCode.NO_SPACE or reply.result == NO_SPACE_RESULT:
        return Overloaded(Refusal(RefusalCode.NO_SPACE, reply.detail))
    if code not in _NOT_APPENDED:
        code = RefusalCode.OUTCOME_UNKNOWN
    return refused(Refusal(code, reply.detail, reply.leader))
