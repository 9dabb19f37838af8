"""Carries out calls on a member, both from its own process and from clients of `connect`."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import time
from collections.abc import Callable, Collection, Coroutine, Iterator
from typing import Any, Final, Protocol

from raft_engine.api.call_style import AWAITED, BLOCKING, Style
from raft_engine.api.engine_view import check_in_service, outline_of
from raft_engine.api.exactly_once import RESULTS_MAX, Expired
from raft_engine.api.pending_write import missing_quorum
from raft_engine.common.system.threads import in_thread
from raft_engine.errors import Rejected, SessionExpired
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.recipes.calling import leaving, once
from raft_engine.recipes.calling.codec import Codec, Request
from raft_engine.recipes.calling.slow_queries import SlowQueries
from raft_engine.recipes.definition.calls import (
    Copied,
    Failure,
    NoSuchCall,
    NotYetSupported,
    as_reply,
    reply_to_command,
)
from raft_engine.recipes.definition.copies import detached
from raft_engine.recipes.versions.admission import decoded, entry_for
from raft_engine.recipes.versions.announcing import Announcer, members_of
from raft_engine.service.handle import ServiceRaft
from raft_engine.service.state_machine import LARGE_BYTES, InThread
from raft_engine.service.sync_handle import SyncRaft
from raft_engine.types.reply import Reply

WATCH_MAX_S: Final = 60.0
_TIMED: Final = frozenset({"_lock_turn", "_queue_next"})
"""The queries that wait for a lease to expire on this node's clock."""


class Machine(Protocol):
    """The part of `Replicated` that carries out calls."""

    raft_codec: Codec
    raft_announcer: Announcer

    def raft_outcome(self, data: bytes, members: Collection[int] = ()) -> Reply | Failure: ...


class Handle(Protocol):
    """The part of an engine's handle, with or without asyncio, that `MemberClient` needs."""

    def run(self, work: Callable[[Any], Coroutine[Any, Any, Any]]) -> Any:
        """Run a coroutine with the asyncio handle, on the engine's loop. Return its result."""

    def read(self, function: Callable[[Any], Any]) -> Any: ...

    def metrics(self) -> Any: ...


async def _admitted(machine: Machine, raft: ServiceRaft, data: bytes, timeout_s: float) -> bytes:
    """Wait until the members' programs are known, and return the data of the entry for a command."""

    def entry() -> bytes:
        return entry_for(machine.raft_codec, data, members_of(raft), time.time_ns() // 1_000_000)

    await machine.raft_announcer.until_ready(raft, timeout_s)
    try:
        return await decoding(data, entry)
    except NotYetSupported:  # this node may not have applied the latest announcements
        await raft.forwarder.catch_up(timeout_s)
        return await decoding(data, entry)


async def decoding[T](data: bytes, work: Callable[[], T]) -> T:
    """Return the result of work that decodes `data`. Large data is decoded in a thread, so that
    heartbeats continue.
    """
    return await in_thread(work) if len(data) > LARGE_BYTES else work()


async def _finished(request: Request, outcome: Reply | Failure) -> Any:
    """Return the decoded result of a call, or raise its error."""
    data = outcome.value if isinstance(outcome, Reply) else b""
    return await decoding(data, lambda: request.finish(outcome, is_own=True))


class _Query:
    """An encoded query, and how to run it.

    Attributes:
        is_timed: Whether the result can change without an entry, because a lease expires.
        has_ticket: Whether the query carries a random number, its ticket, with which the client's next attempt can
            wait for the same slow run (slow_queries.py).
        may_take_long: Whether the query runs the application's code, or is large.

    Raises:
        Rejected: The data is not a call.
    """

    def __init__(self, machine: Machine, data: bytes) -> None:
        call = decoded(data)
        method = machine.raft_codec.state.queries.get(call.name)
        self.data = data
        self.is_timed = call.name in _TIMED
        self.has_ticket = call.now_ms != 0  # in a query, this field holds the ticket
        self.may_take_long = method is None or not method.is_built_in or len(data) > LARGE_BYTES


async def _outcome(machine: Machine, raft: ServiceRaft, query: _Query, timeout_s: float = 10) -> Reply | Failure:
    """Run an encoded query linearizably. An application's query runs in a thread, so that
    heartbeats continue.
    """

    members = members_of(raft)

    def run(_machine: object) -> Reply | Failure:
        return machine.raft_outcome(query.data, members)

    return await raft.read(InThread(run) if query.may_take_long else run, timeout_s=timeout_s)


async def _watch(
    machine: Machine, raft: ServiceRaft, query: _Query, known_result: bytes | None, wait_s: float, timeout_s: float = 10
) -> Reply:
    """Run a query. While its result equals the caller's `known_result`, hold the reply back for up to `wait_s`."""
    if known_result is None or wait_s <= 0:
        return as_reply(await _outcome(machine, raft, query, timeout_s))
    if query.is_timed:
        reply = as_reply(await _outcome(machine, raft, query, timeout_s))
        if reply.value != known_result:
            return reply
        watcher = raft.queries  # for results that also change with time
    else:
        # Leave even the first run to the watcher, which may know the result already, and limits the load.
        await raft.forwarder.until_readable(timeout_s)
        watcher = raft.value_queries  # for results that only an entry can change
    reply = await watcher.changed(query.data, known_result, min(wait_s, WATCH_MAX_S), query.may_take_long)
    check_in_service(outline_of(raft))
    raft.forwarder.check_readable()
    return reply


class MemberClient:
    """The `Client` of the process that runs the engine."""

    def __init__(self, machine: Machine, handle: Handle) -> None:
        self.handle = handle
        self.style: Style = AWAITED if inspect.iscoroutinefunction(handle.run) else BLOCKING
        self._machine = machine
        self._writer = once.SessionWriter(AWAITED, lambda: missing_quorum(handle.metrics()))
        self._in_progress = asyncio.Semaphore(RESULTS_MAX // 2)
        """Limits the commands in progress, because a session keeps only `RESULTS_MAX` results for retries."""
        raft = handle.raft if isinstance(handle, SyncRaft) else handle
        if isinstance(raft, ServiceRaft):
            raft.before_shutdown = lambda: leaving.before_shutdown(handle)
            raft.postpone_shutdown = lambda shutdown: leaving.postpone_shutdown(handle, shutdown)

    def _members(self) -> Collection[int]:
        members: Collection[int] = self.handle.metrics().membership.membership.nodes
        return members

    def watch(self, request: Request, unless: bytes | None, wait_s: float) -> Any:
        """Run a query. While its encoded result equals `unless`, hold the reply back for up to `wait_s`."""

        async def watch_on_loop(raft: ServiceRaft) -> Reply:
            return await _watch(self._machine, raft, _Query(self._machine, request.data), unless, wait_s)

        return self.handle.run(watch_on_loop)

    def call(self, request: Request) -> Any:
        async def call_on_loop(raft: ServiceRaft) -> Any:
            result = await self._write(raft, request)
            if isinstance(result, Copied):
                return result.value
            return await _finished(request, result) if isinstance(result, Reply | Failure) else result

        return self.handle.run(call_on_loop)

    async def _write(self, raft: ServiceRaft, request: Request) -> object:
        """Write a command to the log, and return a `Reply`, a `Failure`, or a result that was not encoded."""
        deadline = AWAITED.now() + once.WITHIN_S
        # The renewal of a lease is exempt from the limit on the commands in progress.
        limit = contextlib.nullcontext() if request.method.is_renewal else self._in_progress
        async with limit:
            entry = await _admitted(self._machine, raft, request.data, max(0.0, deadline - AWAITED.now()))
            return await self._writer.write(lambda left_s: raft.session(timeout_s=left_s), entry, deadline, once.WITHIN_S)

    def query(self, request: Request) -> Any:
        async def read(raft: ServiceRaft) -> Any:
            outcome = await _outcome(self._machine, raft, _Query(self._machine, request.data))
            return await _finished(request, outcome)

        return self.handle.run(read)

    def read(self, function: Callable[[Any], Any]) -> Any:
        # The members matter only during a deploy, and asking for them may cost a switch to the engine's thread.
        state = self._machine.raft_codec.state
        members = self._members() if state.has_other_programs else None

        def read_copy(machine: Any) -> Any:
            return detached(machine.raft_reading(function, members or state.programs.of_members), machine)

        return self.handle.read(InThread(read_copy))


class RemoteCalls:
    """The `Application` of a replicated class, which the routes of `connect` use."""

    def __init__(self, machine: Machine, raft: ServiceRaft) -> None:
        self._machine = machine
        self._raft = raft
        self._slow = SlowQueries(raft)

    async def command(self, data: bytes, timeout_s: float) -> Reply:
        deadline = AWAITED.now() + timeout_s
        with _as_problems():
            entry = await _admitted(self._machine, self._raft, data, timeout_s)
        left_s = max(deadline - AWAITED.now(), timeout_s / 2)  # a slow admission leaves the write half the timeout
        result = (await self._raft.client_write(entry, timeout_s=left_s, forward=True)).result
        if isinstance(result, Expired):
            raise SessionExpired(f"session {result.session}, or this write of the session, is no longer known")
        return reply_to_command(result)

    async def query(self, data: bytes, unless: bytes | None, watch_s: float, timeout_s: float) -> Reply:
        with _as_problems():
            query = _Query(self._machine, data)
            if query.has_ticket and query.may_take_long:
                members = members_of(self._raft)
                return await self._slow.reply(data, lambda: as_reply(self._machine.raft_outcome(data, members)), timeout_s)
            return await _watch(self._machine, self._raft, query, unless, watch_s, timeout_s)

    async def short_queries(self, queries: list[bytes], timeout_s: float) -> list[Reply] | None:
        """Run a batch of queries after one read. Return None if any is refused or may take long, so that each runs alone."""
        machine = self._machine
        members = members_of(self._raft)

        def run(_machine: object) -> list[Reply]:
            return [as_reply(machine.raft_outcome(data, members)) for data in queries]

        with contextlib.suppress(Rejected, NotYetSupported):
            if not any(_Query(machine, data).may_take_long for data in queries):
                return await self._raft.read(run, timeout_s=timeout_s)
        return None


@contextlib.contextmanager
def _as_problems() -> Iterator[None]:
    """Turn the refusals of a call into the codes of the HTTP API."""
    try:
        yield
    except NoSuchCall as error:
        raise ProblemError("unknown_call", str(error)) from error
    except NotYetSupported as error:
        raise ProblemError("not_yet_supported", str(error)) from error
