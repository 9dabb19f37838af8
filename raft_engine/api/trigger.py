"""Triggers for actions that an engine otherwise takes by itself: `raft.trigger.elect()` and others.

Every call returns what really happened, as a `TriggerOutcome` (see its `changed` and `observed`),
or raises an exception.
Source: openraft `raft/trigger.rs`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from raft_engine.core.events import (
    AllowNextRevertRequested,
    ElectRequested,
    Event,
    HeartbeatRequested,
    PurgeLogRequested,
    SnapshotRequested,
    StepDownRequested,
    TransferLeaderRequested,
)
from raft_engine.errors import RaftError, refused, revert_refused, transfer_refused
from raft_engine.types.ids import LogIndex, NodeId, Ticket
from raft_engine.types.outcomes import NOTHING_EXPECTED, Expectation, Outcome, Refusal, TriggerOutcome

WAIT_S = 5.0

Ask = Callable[[Callable[[Ticket], Event], float, Callable[[Refusal], RaftError]], Awaitable[Outcome]]


class Trigger:
    """The triggers of one engine.

    For all of them: `wait_s` limits the wait for the effect; `expect` refuses the request if the
    state is not as the caller expects. Raises: `Refused`, or a subclass of it, and `Fatal`.
    """

    def __init__(self, ask: Ask) -> None:
        self._ask = ask

    async def elect(
        self, pre_vote: bool = True, *, wait_s: float = WAIT_S, expect: Expectation = NOTHING_EXPECTED
    ) -> TriggerOutcome:
        """Campaign now. A leader changes nothing.

        Args:
            pre_vote: first ask whether the election can be won. False disrupts an active leader.
        """
        return await self._trigger(lambda ticket: ElectRequested(ticket, pre_vote, wait_s * 1000, expect), wait_s)

    async def heartbeat(self, *, wait_s: float = WAIT_S, expect: Expectation = NOTHING_EXPECTED) -> TriggerOutcome:
        """Send a heartbeat to every member now; `effective["acked_by"]` lists the nodes that
        answered. Leader only.
        """
        return await self._trigger(lambda ticket: HeartbeatRequested(ticket, wait_s * 1000, expect), wait_s)

    async def snapshot(self, *, wait_s: float = WAIT_S, expect: Expectation = NOTHING_EXPECTED) -> TriggerOutcome:
        """Build a snapshot that covers everything applied now, unless there is one."""
        return await self._trigger(lambda ticket: SnapshotRequested(ticket, wait_s * 1000, expect), wait_s)

    async def purge_log(
        self, upto: int, strict: bool = False, *, wait_s: float = WAIT_S, expect: Expectation = NOTHING_EXPECTED
    ) -> TriggerOutcome:
        """Purge log entries up to `upto`, inclusive, as far as the snapshot covers them;
        `effective["upto"]` is the result.

        Args:
            strict: refuse instead of purging less than requested.
        """
        return await self._trigger(
            lambda ticket: PurgeLogRequested(ticket, LogIndex(upto), strict, wait_s * 1000, expect), wait_s
        )

    async def transfer_leader(
        self, to: int, *, wait_s: float = WAIT_S, expect: Expectation = NOTHING_EXPECTED
    ) -> TriggerOutcome:
        """Transfer leadership to voter `to`. Leader only; it continues to lead unless `to` takes
        over within an election timeout.

        Raises: TransferLeaderError (forward to leader, node not found, vote changed, log not
        flushed; `code` for the rest).
        """
        return await self._trigger(
            lambda ticket: TransferLeaderRequested(ticket, NodeId(to), wait_s * 1000, expect), wait_s, transfer_refused
        )

    async def step_down(self, *, wait_s: float = WAIT_S, expect: Expectation = NOTHING_EXPECTED) -> TriggerOutcome:
        """Make a leader step down that a committed configuration no longer names as a voter.

        This is only useful with `removed_leader_step_down_ms` -1; a voter uses `transfer_leader`. A
        node that does not lead reports that there is nothing to do. (openraft
        `refresh_server_state`; `expect` is its fence.)
        """
        return await self._trigger(lambda ticket: StepDownRequested(ticket, expect), wait_s)

    async def allow_next_revert(
        self, to: int, allow: bool = True, ttl_s: float = 0.0, *, expect: Expectation = NOTHING_EXPECTED
    ) -> TriggerOutcome:
        """Allow member `to` to return once with less than it acknowledged, or withdraw the
        permission. Leader only.

        Args:
            ttl_s: how long the permission is valid; 0: until used, withdrawn, or leadership is
                lost.

        Raises: AllowNextRevertError (forward to leader, node not found).
        """
        return await self._trigger(
            lambda ticket: AllowNextRevertRequested(ticket, NodeId(to), allow, ttl_s * 1000, expect), WAIT_S, revert_refused
        )

    async def _trigger(
        self, event: Callable[[Ticket], Event], wait_s: float, as_error: Callable[[Refusal], RaftError] = refused
    ) -> TriggerOutcome:
        outcome = await self._ask(event, wait_s, as_error)
        assert isinstance(outcome, TriggerOutcome), outcome
        return outcome
