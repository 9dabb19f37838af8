"""Both ends of a forwarded write of keys.

The node that receives the request checks the credential, encodes the command, and sends only that
command. The leader treats the command like one from its own clients, and returns the result. So the
reply does not depend on the forwarding node's store, which may lag far behind or be damaged.

`KeyForwarder` is the sending end, and `take_forwarded` is the leader's end.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from raft_engine.api.raft import Raft
from raft_engine.api.write_forwarder import Attempt, WriteForwarder
from raft_engine.errors import (
    Damaged,
    ForwardToLeader,
    OutcomeUnknown,
    Overloaded,
    QuorumNotEnough,
    RaftError,
    Rejected,
    Stopped,
)
from raft_engine.kv.commands import Applied, BadCommand, ConditionFailed, decode_command
from raft_engine.kv.store import KeyValueStore
from raft_engine.store_access.admission import Admission
from raft_engine.store_access.store_reads import check_can_apply
from raft_engine.transport.address_book import AddressBook
from raft_engine.transport.credentials import NodeTls
from raft_engine.transport.forwarding import EncodedResult, ForwardingRefusedError
from raft_engine.types.metrics import Outline, RaftMetrics
from raft_engine.types.outcomes import Outcome, Refusal, RefusalCode, WriteOutcome
from raft_engine.types.unreadable import UNREADABLE

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Applied | ConditionFailed | str).decode
"""A `BadCommand` travels as its text."""


def needs_leader(outcome: Outcome | None) -> bool:
    """Return whether this node's engine has refused a request only for want of a leader."""
    return isinstance(outcome, Refusal) and outcome.code in {RefusalCode.NOT_LEADER, RefusalCode.NO_LEADER}


class KeyForwarder(WriteForwarder):
    """Forwards the writes of one engine's store.

    The inherited `write` makes the attempts. For each one, it calls `_write_here` if this node leads by then, or else
    `_pass_on`, with what this node has `seen` of the leader. After a refusal, it asks `_is_final` whether to give up.
    """

    def __init__(
        self,
        raft: Raft,
        store: KeyValueStore,
        cluster: Callable[[], tuple[str, str]],
        tls: NodeTls,
        addresses: AddressBook,
        admission: Admission,
    ) -> None:
        super().__init__(raft, cluster, tls, addresses, no_leader=_no_leader)
        self._store = store
        self._admission = admission

    @property
    def has_other_leader(self) -> bool:
        """Whether another node is known to lead, so that this node's engine would refuse a write."""
        leader = self.raft.term_and_leader[1]
        return leader is not None and leader != self.raft.node_id

    async def outcome_of(self, data: bytes, timeout_s: float) -> WriteOutcome | Refusal | None:
        """Write a command, and return what the leader's engine has answered, or None if the time ran out after it was sent.

        Raises:
            Damaged: The leader's store is damaged. Nothing was written.
            Fatal: This node's engine has stopped.
        """
        try:
            return await self.write(data, timeout_s)
        except ForwardingRefusedError as error:  # its text begins with the leader's address
            detail = f"node {self.raft.node_id} does not lead, and the leader at {error}"
            hint = "send the write to the leader"
            return Refusal(RefusalCode.NOT_LEADER, detail, hint=hint)
        except OutcomeUnknown as error:
            return None if error.refusal.code is RefusalCode.TIMED_OUT else error.refusal
        except (ForwardToLeader, Overloaded) as error:
            return error.refusal
        except Rejected as error:  # the leader has answered `TARGET_REFUSED`; see `take_forwarded`
            raise Damaged(str(error), path="the leader's key-value store") from error

    async def _write_here(self, data: bytes) -> WriteOutcome:
        check_can_apply(self.raft, self._store, data)
        if not self._admission.admits(data):
            answer = await self._admission.admit(data)
            if isinstance(answer, Refusal):
                raise Overloaded(answer)
            if answer is not None:
                return answer
        return await self.raft.client_write(data, timeout_s=None)

    async def _pass_on(self, seen: Outline | RaftMetrics, data: bytes, attempt: Attempt) -> WriteOutcome:
        log_id, encoded = await self._send(seen, data, attempt)
        try:
            result = _decode(encoded)
        except UNREADABLE as error:
            detail = f"the write is committed as {log_id}, but the leader's result cannot be read: {error}"
            raise OutcomeUnknown(Refusal(RefusalCode.OUTCOME_UNKNOWN, detail)) from error
        return WriteOutcome(log_id, BadCommand(result) if isinstance(result, str) else result)

    async def _is_final(self, error: RaftError) -> bool:
        """Return whether an error ends the write instead of causing a retry.

        A write is retried only to find the leader. The leader's own refusals go to the client, as they would
        without forwarding.
        """
        return isinstance(error, ForwardingRefusedError | Overloaded | QuorumNotEnough | Stopped)


def _no_leader(detail: str) -> RaftError:
    """Return the error for a write that no leader took.

    The client is not referred to a known leader. That node may be dead, and a balancer may hide it.
    """
    return ForwardToLeader(Refusal(RefusalCode.NO_LEADER, detail))


def take_forwarded(
    raft: Raft | None, store: KeyValueStore, data: bytes, done: Callable[[WriteOutcome | Refusal], None]
) -> None:
    """Write a command that another node has forwarded, or refuse it. `raft` is None while the engine is stopped.

    Both refusals mean that nothing was written. After `NO_LEADER`, the sender may try again with the next leader.
    `TARGET_REFUSED` is final, and the sender reports it as `Damaged`.
    """
    if raft is None:
        done(Refusal(RefusalCode.NO_LEADER, "the engine is stopped"))
        return
    if isinstance(command := decode_command(data), BadCommand):  # from a node with another state machine
        done(Refusal(RefusalCode.TARGET_REFUSED, command.detail))
        return
    try:
        check_can_apply(raft, store, data)
        raft.submit_write(data, lambda outcome: done(_for_sending(outcome)))
    except Damaged as error:
        done(Refusal(RefusalCode.TARGET_REFUSED, error.detail))
    except RaftError as error:
        done(Refusal(RefusalCode.NO_LEADER, str(error)))


async def take_forwarded_if_admitted(
    raft: Raft, store: KeyValueStore, admission: Admission, data: bytes, done: Callable[[WriteOutcome | Refusal], None]
) -> None:
    """Do the same as `take_forwarded`, for a command that may have to be refused."""
    try:
        answer = await admission.admit(data)
    except Damaged as error:
        answer = Refusal(RefusalCode.TARGET_REFUSED, error.detail)
    except RaftError as error:
        answer = Refusal(RefusalCode.NO_LEADER, str(error))
    if answer is None:
        take_forwarded(raft, store, data, done)
    else:
        done(_for_sending(answer))


def _for_sending(outcome: WriteOutcome | Refusal) -> WriteOutcome | Refusal:
    if isinstance(outcome, WriteOutcome):
        result = outcome.result
        sent = result.detail if isinstance(result, BadCommand) else result
        return WriteOutcome(outcome.log_id, EncodedResult(_encode(sent)))
    if outcome.code is RefusalCode.SHUTTING_DOWN:  # the write is in no log, so the next leader may take it
        return Refusal(RefusalCode.NO_LEADER, outcome.detail)
    return outcome
