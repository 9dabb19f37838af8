"""An application's writes and reads on any node. Results come from the node's own state machine."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from raft_engine.api.engine_view import check_in_service, outline_of
from raft_engine.api.raft import Raft
from raft_engine.api.write_forwarder import RETRY_S, Attempt, WriteForwarder
from raft_engine.errors import ForwardToLeader, NotAdmitted, OutcomeUnknown, Overloaded, RaftError, Refused, Stopped
from raft_engine.service.local_results import UNKNOWN, LocalResults
from raft_engine.transport.address_book import AddressBook
from raft_engine.transport.credentials import NodeTls
from raft_engine.types.metrics import Outline, RaftMetrics
from raft_engine.types.outcomes import Refusal, RefusalCode, WriteOutcome

ANNOUNCE_S = 0.002
"""How long after a write the leader sends the new commit index to its followers, unless another write
carries it first. Without that message, a caller at a follower would wait for the next heartbeat.
"""


class Forwarder(WriteForwarder):
    """Forwards an application's writes, and returns when this node has applied them."""

    def __init__(
        self,
        raft: Raft,
        cluster: Callable[[], tuple[str, str]],
        results: LocalResults,
        tls: NodeTls,
        addresses: AddressBook,
        *,
        is_closed: Callable[[], bool],
        no_leader: Callable[[str], RaftError],
        is_being_admitted: Callable[[], Awaitable[bool]],
        read_refusal: Callable[[], Refusal | None],
    ) -> None:
        """Create the forwarder. `WriteForwarder` describes the other arguments.

        Args:
            results: Keeps this node's results until the leader has said which entry is the forwarded write.
            is_closed: Returns whether no other engine will start on this node.
            is_being_admitted: Returns whether this empty node will be admitted without an operator.
            read_refusal: Returns why the application may not read this node's state, even if it is up to date.
        """
        super().__init__(raft, cluster, tls, addresses, no_leader)
        self.results = results
        self.is_closed = is_closed
        self.is_being_admitted = is_being_admitted
        self.read_refusal = read_refusal
        self._announcing: asyncio.TimerHandle | None = None

    async def _is_final(self, error: RaftError, deadline: float | None = None) -> bool:
        """Return whether another attempt would fail too, until an operator acts."""
        if isinstance(error, NotAdmitted):
            try:
                async with asyncio.timeout_at(deadline):
                    return not await self.is_being_admitted()
            except TimeoutError:  # no time is left for another attempt
                return True
        return isinstance(error, Stopped) and self.is_closed()

    async def _write_here(self, data: bytes) -> WriteOutcome:
        if self._announcing is not None:
            self._announcing.cancel()
            self._announcing = None
        outcome = await Raft.client_write(self.raft, data, timeout_s=None)  # the handle's override may forward the write
        if self._announcing is None:  # a concurrent write may have set the timer meanwhile
            self._announcing = asyncio.get_running_loop().call_later(ANNOUNCE_S, self._announce)
        return outcome

    def _announce(self) -> None:
        self._announcing = None
        self.raft._loop.announce_commit()  # noqa: SLF001 (not for applications)

    async def _pass_on(self, seen: Outline | RaftMetrics, data: bytes, attempt: Attempt) -> WriteOutcome:
        """Send a write to the leader, and return this node's own result once it has applied the entry."""
        check_in_service(seen)
        reservation = self.results.begin(seen.applied.index)
        try:
            log_id, _ = await self._send(seen, data, attempt)
            result = await self.results.of(log_id.index)
        finally:
            self.results.end(reservation)
        if result is UNKNOWN:
            detail = f"the write is committed as {log_id}, but this node installed a snapshot and does not know its result"
            raise OutcomeUnknown(Refusal(RefusalCode.OUTCOME_UNKNOWN, detail))
        if why := outline_of(self.raft).out_of_service:
            raise OutcomeUnknown(Refusal(RefusalCode.OUTCOME_UNKNOWN, f"the write is committed as {log_id}, but {why}"))
        return WriteOutcome(log_id, result)

    async def until_readable(self, timeout_s: float) -> None:
        """Return when a read on this node is linearizable.

        Raises:
            Refused: No quorum confirmed the read in time, or no majority has this node's state.
            Fatal: The engine has stopped.
        """
        self.check_readable()
        await self.catch_up(timeout_s)

    def check_readable(self) -> None:
        """Raise `Refused` if the application may not read this node's state."""
        if (refusal := self.read_refusal()) is not None:
            raise Refused(refusal)

    async def catch_up(self, timeout_s: float = 10) -> None:
        """Return when this node has applied every acknowledged write. The library's own work uses this instead of a
        read, because it must go on while the states differ.

        Raises:
            Refused: No quorum confirmed the read in time.
            Fatal: The engine has stopped.
        """
        now = asyncio.get_running_loop().time
        deadline = now() + timeout_s
        while True:
            try:
                await Raft.read_index(self.raft, timeout_s=max(0.0, deadline - now()))  # without the handle's check
            except (ForwardToLeader, Overloaded, Stopped) as error:
                if now() + RETRY_S >= deadline or await self._is_final(error, deadline):
                    raise
            except Refused as error:
                # A confirmed copy lacks only the entries that it missed while it was down, like any restarted node.
                if now() + RETRY_S >= deadline or not error.refusal.extra.get("confirmed_copy"):
                    raise
            else:
                return
            await self.raft.wait_change(self.raft.version, RETRY_S)
