"""Carries out a key-value request of the fast path, without a task unless it has to wait for more than the engine."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial

from raft_engine.api.pending_write import not_taken
from raft_engine.api.raft import Raft
from raft_engine.common.certificates import Certificate
from raft_engine.management.authentication import Trust
from raft_engine.management.http.fast_replies import Replies
from raft_engine.management.http.fast_requests import LEASE, LINEARIZABLE, STALE, Request
from raft_engine.management.http.waiting import wait_in_task
from raft_engine.management.leader_changes import is_interrupted, read_timed_out, repeat_read
from raft_engine.management.protocol.access import Role
from raft_engine.management.protocol.problems import ProblemError, as_problem, left_unanswered, refusal_problem
from raft_engine.management.protocol.request_response import (
    DEFAULT_WAIT_S,
)
from raft_engine.management.request_state import STATE_KEY, RequestState
from raft_engine.management.routes.kv_replies import check_has_data, refused_read, write_timed_out
from raft_engine.management.write_routing import FORWARD, route_write
from raft_engine.store_access.forwarded_keys import KeyForwarder, needs_leader
from raft_engine.store_access.store_reads import check_can_apply, prefetch
from raft_engine.types.ids import Ticket
from raft_engine.types.outcomes import Outcome, ReadOutcome, Refusal, RefusalCode, WriteOutcome


class Slot:
    """One request in progress, with its place in the order of replies.

    This class is not a msgspec struct, because mypyc could not call a struct's methods directly.
    `begin` sets `key` and `security` only for a read, and `write_bytes` only for a write.

    Attributes:
        reply: The bytes to send, or None until the request is answered. It is `DEFERRED` for a large value,
            which `read_deferred_value` reads when its turn has come.
        on_reply: Called when `reply` or `refusal` was set.
        is_next: Whether no earlier reply of the connection has to be sent before this one.
        security: The access rules under which the request was admitted.
        raft: The engine that ran when the request began. A restart gives the node another one.
        write_bytes: The size of the command.
        started_at: The time from which the request's time limit counts.
    """

    __slots__ = (
        "forwardable_write",
        "is_next",
        "is_read",
        "key",
        "load",
        "on_reply",
        "raft",
        "refusal",
        "replies",
        "reply",
        "request",
        "security",
        "started_at",
        "task",
        "ticket",
        "write_bytes",
    )

    def __init__(self, replies: Replies, on_reply: Callable[[], None], request: Request, is_next: bool) -> None:
        self.replies = replies
        self.is_next = is_next
        self.on_reply = on_reply
        self.started_at = replies.now()
        self.load = replies.loads[request.head.credential]
        self.request = request
        self.is_read = request.command is None
        self.reply: bytes | None = None
        self.raft: Raft | None = None
        self.ticket: Ticket | None = None
        self.forwardable_write: bytes | None = None
        """The command of a write, if it may be forwarded."""
        self.refusal: Refusal | None = None
        """The engine's answer, if it has refused the write only for want of a leader."""
        self.task: asyncio.Task[None] | None = None
        """The task that passes `forwardable_write` to the leader, waits for disk space, or repeats a read."""

    @property
    def method(self) -> str:
        return self.request.method

    @property
    def timeout_s(self) -> float:
        return self.request.query.timeout_s or DEFAULT_WAIT_S

    @property
    def deadline(self) -> float:
        return self.started_at + self.timeout_s

    def holds_up(self, following: Request) -> bool:
        """Return whether the next request of the connection must wait for the reply to this one.

        Consecutive reads run concurrently, because their order does not matter (RFC 9112 9.3.2). So do
        consecutive writes if they go straight to the log, which keeps their order. Nothing may overtake a write
        that takes another way.
        """
        is_following_read = following.command is None
        must_finish_first = not self.is_read and (self.task is not None or self.refusal is not None)
        return self.is_read != is_following_read or must_finish_first

    def begin(self, request: Request) -> None:
        """Begin the request. Any error becomes the reply.

        - A stale read is answered from the store, without asking the engine.
        - Any other read waits for the engine, which calls `on_read_outcome`.
        - A write normally goes to the engine, which calls `on_write_outcome`. `route_write` decides on the exceptions.
        """
        context = self.replies.context
        data = request.command  # None for a read
        if data is None:
            self.load.reads += 1
        try:
            node = context.node
            raft = node.raft or context.raft()  # without an engine, the call raises the reason
            self.raft = raft

            if data is None:
                self.key = request.key
                query = request.query
                self.security = node.security
                if query.consistency == STALE:
                    self._read_stale()
                else:
                    lease = query.consistency == LEASE
                    self.ticket = raft.submit_read(lease, (query.timeout_s or DEFAULT_WAIT_S) * 1000, self.on_read_outcome)
                return

            self.write_bytes = len(data)
            forwarder = None
            if node.forwards_writes or request.query.wants_proxy:
                self.forwardable_write = data
                if self.is_next:  # a later write must wait for `forward_in_turn`
                    forwarder = node.forwarder
            if step := route_write(data, forwarder, node.admission):  # anything but `SUBMIT`
                self._begin_task(step, data)
                return

            ticket = raft._write_unchecked(data, self.on_write_outcome)  # noqa: SLF001 (not for applications)
            if ticket is None:
                # That shortcut has written nothing, because the engine has ended or the store is damaged. The regular
                # way raises the reason if the write is not possible.
                check_can_apply(raft, node.store, data)
                ticket = raft.submit_write(data, self.on_write_outcome)
            self.ticket = ticket
        except Exception as error:  # noqa: BLE001 (everything has an answer)
            self._on_not_accepted(error)

    def _begin_task(self, step: int, data: bytes) -> None:
        """Begin a write that has to wait for the leader or for its admission."""
        context = self.replies.context
        node = context.node
        raft = context.raft()  # raises if the engine has failed, which must not forward either
        if step == FORWARD:
            assert node.forwarder is not None
            self._forward(node.forwarder, data)
        else:
            assert node.admission is not None
            check_can_apply(raft, node.store, data)
            admit = partial(node.admission.admit, data, self.timeout_s)
            self.task = wait_in_task(admit, partial(self._on_admission, raft, data), self._on_not_accepted)

    def _read_stale(self) -> None:
        context = self.replies.context
        context.raft()  # a failed engine must not serve reads
        node = context.node
        check_has_data(node)
        if node.store.is_slow and not node.store.is_cached(self.key):
            self._fetch_and_read()
        else:
            self._reply(self.replies.encode_read_reply(self.key, self.is_next))

    def on_write_outcome(self, outcome: WriteOutcome | Refusal) -> None:
        """Reply with the engine's outcome of a write, unless another leader may still take the write."""
        if isinstance(outcome, WriteOutcome):
            self.load.writes += 1
            self.load.written_bytes += self.write_bytes
            self.reply = self.replies.encode_write_reply(self.request, outcome)
            self.on_reply()
            return
        if needs_leader(outcome):
            self.refusal = outcome
        if self.refusal is None or self.forwardable_write is None or self.replies.context.node.forwarder is None:
            self.reply = self.replies.encode_problem(self.method, refusal_problem(outcome))
        self.on_reply()

    def forward_in_turn(self, slots: Sequence[Slot]) -> None:
        """Forward a refused write that is the first of the connection's `slots`, once all the others are refused too.

        If the engine has taken a later write, forwarding would reverse their order. The refusal then becomes the
        reply, without a call of `on_reply`.
        """
        forwarder = self.replies.context.node.forwarder
        assert self.refusal is not None
        assert self.forwardable_write is not None
        assert forwarder is not None
        not_refused = [slot for slot in slots if slot.refusal is None]
        if not not_refused:
            self._forward(forwarder, self.forwardable_write)
        elif any(slot.reply is not None for slot in not_refused):
            self.reply = self.replies.encode_problem(self.method, refusal_problem(self.refusal))

    def _on_admission(self, raft: Raft, data: bytes, answer: WriteOutcome | Refusal | None) -> None:
        self.task = None  # `time_out` applies again
        try:
            if answer is None:
                check_can_apply(raft, self.replies.context.node.store, data)
                self.ticket = raft.submit_write(data, self.on_write_outcome)
            else:
                self.on_write_outcome(answer)
        except Exception as error:  # noqa: BLE001 (everything has an answer)
            self._on_not_accepted(error)

    def _forward(self, forwarder: KeyForwarder, data: bytes) -> None:
        forward = partial(forwarder.outcome_of, data, self.deadline - self.replies.now())
        self.task = wait_in_task(forward, self._on_forwarded, self._on_forwarding_failed)

    def _on_forwarded(self, outcome: WriteOutcome | Refusal | None) -> None:
        if isinstance(outcome, WriteOutcome):
            self.on_write_outcome(outcome)
        else:
            problem = write_timed_out(self.timeout_s) if outcome is None else refusal_problem(outcome)
            self._reply(self.replies.encode_problem(self.method, problem))

    def _on_forwarding_failed(self, error: Exception) -> None:
        self._reply(self.replies.encode_problem(self.method, as_problem(error)))

    def _on_not_accepted(self, error: Exception) -> None:
        self._reply(self.replies.encode_not_accepted(self.method, error))

    def on_read_outcome(self, outcome: Outcome) -> None:
        """Read the key if the engine has allowed the read. Otherwise repeat the read, or reply with the refusal."""
        if not isinstance(outcome, ReadOutcome):
            assert isinstance(outcome, Refusal), outcome
            if self.request.query.consistency == LINEARIZABLE and is_interrupted(outcome):
                self._repeat_read()
            else:
                self._reply(self.replies.encode_problem("GET", refused_read(self.replies.context.node, outcome)))
            return
        store = self.replies.context.node.store
        if store.is_slow and not store.is_cached(self.key):
            self._fetch_and_read()
            return
        self.reply = self.replies.encode_read_reply(self.key, self.is_next)
        self.on_reply()

    def _repeat_read(self) -> None:
        assert self.raft is not None, "an engine has refused the read"
        repeat = partial(repeat_read, self.raft, self.deadline - self.replies.now())
        self.task = wait_in_task(repeat, self._on_repeated, self._on_not_accepted)

    def _on_repeated(self, outcome: Outcome | None) -> None:
        self.task = None  # `time_out` applies again, in case the value has to come from a disk that hangs
        if outcome is None:
            self._reply(self.replies.encode_problem("GET", read_timed_out(self.timeout_s)))
        else:
            self.on_read_outcome(outcome)

    def read_deferred_value(self) -> None:
        """Read a large value, because its reply is next. If `reply` is None afterwards, the value
        is being fetched and `on_reply` will be called.
        """
        node = self.replies.context.node
        self.is_next = True
        self.started_at = self.replies.now()
        self.reply = None
        # The client was admitted and the read was allowed some time ago, under that time's tokens and engine.
        if node.raft is not self.raft or node.security is not self.security:
            detail = "the engine or the tokens changed while this request waited for the client to read earlier replies"
            problem = ProblemError(RefusalCode.OVERLOADED.value, detail, hint="send the request again")
            self.reply = self.replies.encode_problem("GET", problem)
        elif node.store.is_slow and not node.store.is_cached(self.key):
            self._fetch_and_read()
        else:
            self.reply = self.replies.encode_read_reply(self.key, True)

    def _fetch_and_read(self) -> None:
        """Load the key into the cache in a thread, so that a slow disk does not block the event loop. Then reply."""
        fetching = asyncio.ensure_future(prefetch(self.replies.context.node.store, self.key))
        fetching.add_done_callback(self._on_fetched)

    def _on_fetched(self, _fetching: object) -> None:
        if self.reply is None:  # the read was neither revoked nor timed out meanwhile
            self._reply(self.replies.encode_read_reply(self.key, self.is_next))

    def time_out(self) -> None:
        """Stop waiting. The outcome is unknown, unless the request is a write that was not appended."""
        if self.task is not None:  # the task has the same deadline, and knows whether it has sent a write
            return
        is_withdrawn = self.raft is not None and self.ticket is not None and self.raft.withdraw(self.ticket)
        if is_withdrawn or self.refusal is not None:
            problem = refusal_problem(not_taken(self.timeout_s))
        elif not self.is_read:
            problem = write_timed_out(self.timeout_s)
        else:
            problem = read_timed_out(self.timeout_s)
        self._reply(self.replies.encode_problem(self.method, problem))

    def end_if_revoked(self, certificate: Certificate | None, trust: Trust | None) -> None:
        """Refuse a waiting read whose client has lost access, as `OpenRequests` does for a parsed one."""
        context = self.replies.context
        request = self.request
        state = RequestState(
            certificate, trust, fields=request.head.fields, role=Role.READ, reach=[request.key], is_known=True
        )
        scope = {"client": (request.client, 0), STATE_KEY: state}
        problem = context.why_revoked(scope)
        if problem is not None:
            self.forget()
            context.node.audit.record_refusal(scope, problem)
            self._reply(self.replies.encode_problem("GET", problem, context.may_see_status(scope)))

    def give_up(self) -> None:
        """Answer that the endpoint is stopping."""
        self.forget()
        self._reply(self.replies.encode_problem(self.method, left_unanswered(self.method)))

    def forget(self) -> None:
        """Drop the ticket: the engine's answer is no longer needed."""
        if self.raft is not None and self.ticket is not None:
            self.raft.forget(self.ticket)
        if self.task is not None:
            self.task.cancel()

    def _reply(self, reply: bytes) -> None:
        self.reply = reply
        self.on_reply()
