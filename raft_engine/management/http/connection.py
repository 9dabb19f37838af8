"""One client connection: chooses between the fast path and the parser, and enforces timeouts.

A *fast request* is one that the fast path accepts. Each request takes one of three ways:

- A fast read or write of a key goes straight to the engine, and has a `Slot` until its reply is sent.
- A fast call of a replicated class skips the parser and the router too, but is answered in a task.
- Any other request goes to the parser and the router, and is answered in a task.

A request with a task has a *cycle*, uvicorn's object for a request and its reply. `cycle` is the latest one, and
`pipeline` has those that wait for their turn. Replies must keep the order of the requests, so slots and cycles are
never in progress together. Data that must wait for earlier replies is *deferred*, and nothing more is read meanwhile.
When those replies are sent, `_process_deferred` passes the data to `data_received` again.

`admission` limits the number of connections.
Source: RFC 9110 15.5.9, RFC 9112 9.
"""

from __future__ import annotations

import asyncio
import functools
from collections import deque
from collections.abc import Iterable
from typing import Any, Final, cast

from raft_engine.management.admission import Admission
from raft_engine.management.endpoint import FastPathCall
from raft_engine.management.http.fast_path import DEFERRED, INCOMPLETE, FastPath, Slot
from raft_engine.management.http.flow import Flow
from raft_engine.management.http.parser import NEVER, ParsingConnection
from raft_engine.management.http.response_cycle import Cycle
from raft_engine.management.large_replies import STALLED_S
from raft_engine.management.protocol.problems import ProblemError, malformed
from raft_engine.management.protocol.request_response import DEFAULT_WAIT_S
from raft_engine.management.request_state import STATE_KEY, RequestState
from raft_engine.management.revocation import CHECK_INTERVAL_S

REQUEST_ARRIVES_WITHIN_S: Final = 30.0
SWEEP_INTERVAL_S: Final = 0.25
SLOTS_MAX: Final = 256
"""The maximum number of fast requests in progress on one connection; further requests stay in the
socket.
"""
KEEP_ALIVE_S: Final = 75
"""How long an idle connection stays open. The value is nginx's default, so a tool that sends a
request every minute can reuse its connection.
"""
HALF_CLOSED_S: Final = 5.0
"""How long a half-closed connection stays open: the client may be gone, or be reading the reply."""
_CYCLE_BYTES: Final = 4096
"""About the memory of a parsed request without its body."""


class Connection(ParsingConnection):
    """One client connection.

    What the connection waits for decides which time limit applies:

        waits for               limit                      counted from   afterwards
        its first request       REQUEST_ARRIVES_WITHIN_S   `begun`        it closes
        the rest of a request   REQUEST_ARRIVES_WITHIN_S   `begun`        it replies with 408, and closes
        a further request       KEEP_ALIVE_S               `idle_from`    it closes
        the engine, in a slot   the request's `timeout`    `started_at`   the slot replies with an error

    A timer is stopped by setting its start to `NEVER`, which is infinity.

    `socket` is the real transport. `transport` wraps it, and its `close` lingers while the client is still sending.
    """

    flow: Flow

    # The fields that a fast request touches are slots, so they lie together in memory and not in
    # uvicorn's large dictionary.
    __slots__ = (
        "_closes_after_replies",
        "_deferred",
        "_fast_path",
        "_is_client_reading",
        "_partial",
        "_slots",
        "begun",
        "certificate",
        "cycle",
        "host",
        "idle_from",
        "is_parsing",
        "is_refused",
        "loop",
        "socket",
    )

    def __init__(self, fast_path: FastPath | None, admission: Admission, **kwargs: Any) -> None:
        super().__init__(**kwargs)
        self._admission = admission
        self._bodies = admission.bodies
        """The memory budget for the requests of all connections. `_partial` counts against it."""
        self._fast_path = fast_path
        self._slots: deque[Slot] = deque()
        self._is_client_reading = True
        """False while unread replies fill the socket's buffer."""
        self._partial = b""
        """The beginning of an incomplete fast-path request."""
        self._deferred: bytearray | None = None
        """Data after a request that has to wait for earlier replies."""
        self.host = ""
        self._closes_after_replies = False
        """The connection closes after the replies to the received requests."""
        self._half_closed_since = NEVER

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self.flow = Flow(self.transport, self.socket, self._count_stalled)
        self.begun = self.idle_from = self.loop.time()
        self.host = self.client[0] if self.client else ""
        try:
            self._admission.admit(self, self.begun)
        except ProblemError as problem:
            self.refuse(problem)
            # Close at once, without waiting for further data, because the connection's descriptor
            # is needed.
            self.socket.close()

    # -- interface for `admission` -----------------------------------------------------------------

    @property
    def descriptor(self) -> int:
        """The file descriptor of the socket, with uvloop and asyncio."""
        return int(self.socket.get_extra_info("socket").fileno())

    @property
    def is_silent(self) -> bool:
        """Whether the client has never sent anything."""
        # The timer `begun` runs only before the first request, and in the middle of a request.
        is_timer_running = self.begun != NEVER
        return is_timer_running and not self._has_incomplete_request

    @property
    def idle_since(self) -> float:
        """The time since which this connection could be closed without harm, or `NEVER`.

        A client that has stalled in a large body counts as idle. Such clients share their memory, so no budget ends them.
        """
        if self.transport.is_closing():
            return NEVER
        if self.flow.is_pacing:
            return self.flow.paced_at + STALLED_S if self.flow.write_paused else NEVER
        return NEVER if self._partial else self.idle_from

    def close_idle(self) -> None:
        if self.flow.is_pacing:
            self.abort()  # a close would wait for the client to read
        else:
            self.transport.close()

    def abort(self) -> None:
        self.socket.abort()

    # -- fast path or parser -----------------------------------------------------------------------

    def data_received(self, data: bytes) -> None:  # type: ignore[override, unused-ignore] # never a memoryview
        if self.is_refused:
            return
        if self._deferred is not None:
            if not self.transport.is_closing():
                self._deferred += data
            return
        if self._partial:
            data = self._release_partial() + data
        is_answering = self.cycle is not None and not self.cycle.response_complete  # `is_answering`, inlined for speed
        if self._fast_path is None or self.is_parsing or is_answering:
            # The parser keeps the connection until its last request is answered.
            self._parse_in_turn(data)
            return
        self._begin_fast_requests(self._fast_path, data)

    def _begin_fast_requests(self, fast_path: FastPath, data: bytes) -> None:
        """Give each fast request for a key in `data` a slot, and begin it. Stop at the first other request.

        The cases are written inline, because this loop runs for every request.
        """
        at = 0
        end = len(data)
        slots = self._slots
        while at < end:
            if len(slots) >= SLOTS_MAX or not self._is_client_reading:
                self._hold(data[at:])
                return
            request = fast_path.find(data, at, self.host, self.certificate)
            if request is None:  # it is no fast request
                self._parse_in_turn(data[at:])
                return
            if request is INCOMPLETE:  # keep its beginning until the rest arrives
                is_memory_reserved = self._bodies.try_take(end - at)
                if not is_memory_reserved:
                    self._parse_in_turn(data[at:])
                    return
                self._partial = data[at:]
                is_timer_running = self.begun != NEVER
                if not is_timer_running and not slots:  # with slots, `_send_replies` starts it after the last reply
                    self.begun = self.loop.time()
                return

            # A call waits for all earlier replies, because slots and cycles are never in progress together.
            if slots and (request.call or slots[-1].holds_up(request)):
                self._hold(data[at:])
                return
            if request.call:
                self._begin_call(request.call, request.client)
                self._parse_in_turn(data[request.end :])  # the parser queues further requests behind the call
                return

            # The usual case: a complete request for a key, which may begin now.
            is_next = not slots  # whether this request's reply is the next one to be sent
            if is_next:  # the server begins to work, so neither timeout applies
                self.begun = NEVER
                self.idle_from = NEVER
            at = request.end
            slot = Slot(fast_path.replies, self._send_replies, request, is_next)
            slots.append(slot)
            slot.begin(request)  # calls `_send_replies` when the reply is ready, which may be at once

    def _begin_call(self, call: FastPathCall, client: str) -> None:
        """Start the task of a call. From here on, the connection treats the call like a parsed request."""
        self.begun = self.idle_from = NEVER
        scope: Any = {"method": "POST", "client": (client, 0), STATE_KEY: RequestState(self.certificate, self.trust)}
        self.cycle = Cycle(
            scope=scope,
            transport=self.transport,
            flow=self.flow,
            logger=self.logger,
            access_logger=self.access_logger,
            access_log=False,
            default_headers=self.server_state.default_headers,
            message_event=asyncio.Event(),
            expect_100_continue=False,
            keep_alive=True,
            on_response=self.on_response_complete,
        )
        answer = functools.partial(cast("Any", self.config.app).answer_call, call)
        task = self.loop.create_task(self.cycle.run_asgi(answer))
        task.add_done_callback(self.tasks.discard)
        self.tasks.add(task)

    def _parse_in_turn(self, data: bytes) -> None:
        """Give data to the parser, and hold whatever must wait for earlier replies."""
        if self._slots:
            self._hold(data)
            return
        left_over = self.parse(data)
        if self.trust.has_ended:  # a client that always has a request waiting would otherwise stay connected
            super().shutdown()
        if left_over:
            self._hold(left_over)

    def _hold(self, data: bytes) -> None:
        """Keep data until earlier replies are sent, and read no more."""
        self._deferred = bytearray(data)
        self.begun = NEVER  # the delay is not the client's fault, so it must not time out
        self.flow.is_deferred = True
        self.flow.pause_reading()

    def _release_partial(self) -> bytes:
        partial = self._partial
        self._partial = b""
        self._bodies.give_back(len(partial))
        return partial

    def _send_replies(self) -> None:
        """Send finished replies in the order of the requests."""
        slots = self._slots
        while slots:
            oldest = slots[0]
            if oldest.refusal is not None and oldest.reply is None and oldest.task is None:
                oldest.forward_in_turn(list(slots))
            reply = oldest.reply
            if reply is None:
                return
            if reply != DEFERRED:
                slots.popleft()
                self.socket.write(reply)
            elif self._is_client_reading:
                oldest.read_deferred_value()  # replaces the slot's reply, which the next turn finds
            else:
                return  # the large value stays in the store until `resume_writing`

        # All replies are sent, so the server waits for the client again, and the timeouts start.
        self.idle_from = self.loop.time()
        if self._partial:
            self.begun = self.idle_from
        if self._deferred is not None:
            self.loop.call_soon(self._process_deferred)
        elif self._closes_after_replies:
            # Not at once, because `_begin_fast_requests` may be on the stack, and have further requests.
            self.loop.call_soon(self._close_if_answered)

    def _process_deferred(self) -> None:
        """Process the data that waited for earlier replies."""
        deferred = self._deferred
        self._deferred = None
        if deferred is None or self.transport.is_closing():
            return
        self.flow.is_deferred = False
        self.flow.resume_reading()
        if self.is_parsing:  # `_hold` has suspended the time limit in the middle of a request
            self.begun = self.loop.time()
        self.data_received(bytes(deferred))
        self._close_if_answered()

    def on_response_complete(self) -> None:
        self._admission.on_pipeline_moves(self)
        super().on_response_complete()
        if self._deferred is not None and not self.pipeline:
            self.loop.call_soon(self._process_deferred)
        self._close_if_answered()

    @property
    def _owes_replies(self) -> bool:
        return bool(self._slots or self._deferred or self.is_answering or self.pipeline)

    def _close_if_answered(self) -> None:
        """Close the connection if it is to close after its replies, and owes none any more."""
        if self._closes_after_replies and not self._owes_replies:
            self.transport.close()

    # -- timeouts and closing ----------------------------------------------------------------------

    def check_timeouts(self, now: float) -> None:
        """Answer requests that waited too long, and close a connection on which nothing arrives."""
        # A waiting poll has its own timer, and there may be thousands. The client of a large body may take its time,
        # until others need the memory or the connection.
        if self.presence.on_leave is not None or self.flow.is_pacing:
            if self.pipeline:
                self._admission.on_pipeline_waits(self, self._pipelined_bytes)
            return
        for slot in list(self._slots):
            self._check_slot(slot, now)

        is_request_late = self.begun < now - REQUEST_ARRIVES_WITHIN_S
        has_idled_too_long = self.idle_since < now - KEEP_ALIVE_S
        is_half_closed_too_long = self._half_closed_since < now - HALF_CLOSED_S
        if is_request_late and self._has_incomplete_request:
            self._refuse_incomplete_request(ProblemError("request_timeout", "the rest of the request did not come in time"))
        elif is_request_late or has_idled_too_long or is_half_closed_too_long:
            self.transport.close()
        self.lingering.check_timeouts(now)

    def _check_slot(self, slot: Slot, now: float) -> None:
        if slot.reply is not None:
            return
        if slot.is_read and slot.started_at < now - CHECK_INTERVAL_S:
            slot.end_if_revoked(self.certificate, self.trust)
        if slot.request.query.timeout_s is None:
            if slot.started_at < now - DEFAULT_WAIT_S:
                self._time_out(slot)
        elif slot.deadline < now + SWEEP_INTERVAL_S:  # a client that names a time may not wait for the next check
            self.loop.call_later(max(0.0, slot.deadline - now), self._time_out, slot)

    def _time_out(self, slot: Slot) -> None:
        if slot.reply is None and slot in self._slots:
            slot.time_out()

    @property
    def _pipelined_bytes(self) -> int:
        """The memory of the requests that wait for their turn."""
        parsed_bytes = sum(_CYCLE_BYTES + len(cycle.body) for cycle, _ in self.pipeline)
        return parsed_bytes + self._header_bytes + len(self._deferred or b"")

    @property
    def _has_incomplete_request(self) -> bool:
        """Whether the fast path or the parser has the beginning of a request."""
        return bool(self._partial) or self.is_parsing

    def _refuse_incomplete_request(self, problem: ProblemError) -> None:
        self._release_partial()
        self.refuse(problem)

    def shutdown(self) -> None:
        """Close the connection after the replies to requests in progress."""
        if self._slots:
            self._closes_after_replies = True
        else:
            super().shutdown()

    def distrust(self) -> None:
        """Close a connection that the TLS settings no longer allow, and end its streams and waits."""
        self.trust.has_ended = True
        self._fast_path = None  # it does not look at `trust`
        self.shutdown()

    def give_up(self) -> None:
        """Answer unfinished requests with an error, and close the connection."""
        unanswered = [slot for slot in self._slots if slot.reply is None]
        for slot in unanswered:
            slot.give_up()
        self.socket.close()

    def connection_lost(self, exc: Exception | None) -> None:
        for slot in self._slots:
            slot.forget()
        self._slots.clear()
        self.pipeline.clear()
        self._deferred = None
        self._release_partial()
        self._admission.on_drained(self)
        self._admission.on_pipeline_moves(self)
        super().connection_lost(exc)
        self.presence.leave()
        self.lingering.release()
        self.flow.on_stalled = None  # breaks a reference cycle

    def eof_received(self) -> bool:  # type: ignore[override]
        """Handle the end of the client's data. Return whether the connection stays open for the
        replies.
        """
        self.has_ended = True
        self.presence.leave()
        if self.transport.is_closing():
            return False
        # A refusal must not overtake the replies in the slots, and deferred data may still complete the request.
        may_refuse_now = not self._slots and not self._deferred
        if self._has_incomplete_request and may_refuse_now:
            self._refuse_incomplete_request(malformed("the connection was closed before the request was complete"))
        self._closes_after_replies = True
        self._half_closed_since = self.loop.time()
        # A stream may never end by itself, so the end of the client's data counts as a disconnect.
        is_streaming = self.is_answering and self.cycle.response_started and not self.flow.is_pacing
        return self._owes_replies and not is_streaming

    def pause_writing(self) -> None:
        """Read no further requests while the client does not read its replies."""
        super().pause_writing()
        if self.flow.is_pacing and self._deferred is None:  # the body's own budget counts all that the client holds
            return
        self.flow.pause_reading()
        self._is_client_reading = False
        self._count_stalled(0)

    def _count_stalled(self, waiting_bytes: int) -> None:
        self._admission.on_stalled(self, self.socket.get_write_buffer_size() + waiting_bytes)

    def resume_writing(self) -> None:
        super().resume_writing()
        if self.flow.is_pacing and self._is_client_reading:
            return
        self._is_client_reading = True
        self._admission.on_drained(self)
        self.flow.resume_reading()
        self.loop.call_soon(self._continue_writing)  # not from within the transport's own write

    def _continue_writing(self) -> None:
        if self.socket.is_closing():
            return
        if self._slots:
            self._send_replies()
        else:
            self._process_deferred()


async def sweep(connections: Iterable[object], loop: asyncio.AbstractEventLoop) -> None:
    """Check the timeouts of all connections periodically."""
    while True:
        await asyncio.sleep(SWEEP_INTERVAL_S)
        _check_all(connections, loop.time())


def _check_all(connections: Iterable[object], now: float) -> None:
    """Check the timeouts of each connection.

    This is a function of its own so that the loop variable ends with it. In `sweep`, the variable would keep a closed
    connection alive.
    """
    for connection in [cast("Connection", one) for one in connections]:
        connection.check_timeouts(now)
