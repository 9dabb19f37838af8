"""The handle that `open_raft` returns: a `Raft` that remains usable when the node's engine is
stopped, wiped and started again.

The engine runs on one event loop, its *home* (`_home`), but the application may call the handle from any loop.
A method that needs the engine's loop therefore begins by calling itself there, with `_home.run`.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Coroutine
from threading import get_ident
from typing import Any, Protocol

from raft_engine.api.arguments import number
from raft_engine.api.pending_write import timed_out
from raft_engine.api.raft import Raft
from raft_engine.api.session import Session
from raft_engine.api.trigger import WAIT_S
from raft_engine.common.system.threads import in_daemon_thread
from raft_engine.errors import Fatal, ForwardToLeader, NotAdmitted, RaftError, Stopped, refused
from raft_engine.runtime.cross_thread import check_process
from raft_engine.runtime.tickets import Done
from raft_engine.service.engine_thread import EngineThread
from raft_engine.service.engines_watch import EnginesWatch
from raft_engine.service.query_watch import QueryWatch
from raft_engine.service.state_machine import ServedMachine
from raft_engine.service.write_queue import HandedOverWrites
from raft_engine.storage.interface import StateMachine
from raft_engine.types.ids import LogIndex, NodeId, Ticket
from raft_engine.types.membership import NodeAddress
from raft_engine.types.metrics import Alarm, ServerState
from raft_engine.types.outcomes import NOTHING_EXPECTED, Expectation, Refusal, RefusalCode, TriggerOutcome, WriteOutcome
lazy from raft_engine.service.forwarder import Forwarder


class Look(Protocol):
    """Gives a function a look at the state machine, by calling it while no entry is being applied."""

    async def __call__[T](self, function: Callable[[Any], T]) -> T: ...


class ServiceRaft(Raft):
    """The `Raft` that `open_raft` returns, which can also write and read on any node.

    It stays valid when an operator stops, wipes and restarts the node's engine.
    """

    def __init__(
        self,
        first: Raft,
        close: Callable[[], Awaitable[None]],
        management_app: Callable[[], Any],
        failure: Callable[[], str | None],
        exclusion: Callable[[], Alarm | None],
    ) -> None:
        """Create the handle. Call `follow` with each engine, including the first engine.

        Args:
            first: The node's first engine.
            close: Stops the engine and the rest of the node.
            management_app: Returns the endpoint as an ASGI application.
            failure: Returns why the node has no engine, if it was not stopped on purpose.
            exclusion: Returns why the cluster runs without this node, if it does.
        """
        self._engines = EnginesWatch(failure)
        super().__init__(first._running, self._engines)  # noqa: SLF001 (of the base class)
        self._close = close
        self._make_app = management_app
        self._exclusion = exclusion
        self._writes_by_loop: dict[asyncio.AbstractEventLoop, HandedOverWrites] = {}
        """For each of the application's event loops, the queue that carries its writes to the engine's loop."""
        self._outer_handle: Any = self
        """The handle that the application uses: this object, or the `SyncRaft` around it."""
        self._shutdown_task: asyncio.Task[None] | None = None
        self.thread: EngineThread | None = None
        """The thread that runs only this engine, if there is one."""
        self.before_shutdown: Callable[[], Awaitable[None]] | None = None
        """Called while the engine can still write. The recipes use it to release their locks."""
        self.postpone_shutdown: Callable[[Callable[[], None]], bool] = lambda _shutdown: False
        """Gets the shutdown that is due at the program's exit, and returns whether the recipes will call it later."""

        # `ApplicationHost` sets the following attributes before the application gets the handle.
        self.forwarder: Forwarder
        self.look: Look
        self.ask_member: Callable[[NodeId, NodeAddress, int | None], Awaitable[bytes]]
        self._finish_upgrade: Callable[[Raft, float], Awaitable[TriggerOutcome]]
        self.queries: QueryWatch
        """Runs the queries of callers that wait for a lock or a queue."""
        self.value_queries: QueryWatch
        """Runs the queries of `watch`. They may be slow, so they are kept apart from `queries`."""

    def follow(self, raft: Raft, state_machine: StateMachine) -> None:
        """Switch to this engine and its state machine. The name has nothing to do with a follower in Raft."""
        self._use(raft._running)  # noqa: SLF001 (of the base class)
        self.state_machine = state_machine
        self._link_handle_and_state_machine()
        self._engines.switch(self._loop.watch)

    def use_for_state_machine(self, client: Any) -> None:
        """Record that the application uses `client`, a `SyncRaft`, as its handle instead of this object."""
        self._outer_handle = client
        self._link_handle_and_state_machine()

    def _link_handle_and_state_machine(self) -> None:
        """Give the application's handle the current state machine.

        A state machine that makes its own writes, such as `recipes.Replicated`, gets that handle in return.
        """
        handle = self._outer_handle
        handle.state_machine = self.state_machine
        if isinstance(self.state_machine, ServedMachine):
            self.state_machine.opened(handle)

    @property
    def is_closed(self) -> bool:
        """Whether the node was shut down or its engine failed, and no other engine will start."""
        return self._engines.current().state is ServerState.SHUTDOWN

    @property
    def management_app(self) -> Any:
        """The management endpoint as an ASGI application. The service can mount it below any path.

        Unless `open_raft` got `tokens` or `insecure_allow_anyone`, it answers every request with 403.
        """
        return self._make_app()

    def client_write(
        self, data: bytes, *, timeout_s: float | None = 10, expect: Expectation = NOTHING_EXPECTED, forward: bool = False
    ) -> Coroutine[Any, Any, WriteOutcome]:
        """Write a command and wait until it is durable on a quorum and applied on this node.

        Await the result. (This is not a coroutine function, because a second coroutine would slow
        down each write.)

        Args:
            data: The command for the state machine.
            timeout_s: How long to wait; None waits without limit.
            expect: The state that the node must be in; otherwise nothing is done.
            forward: On a follower, pass the write to the leader, and wait for one if there is none.

        Returns:
            The entry's id and the result of this node's state machine.

        Raises:
            NotAdmitted: This node is empty and waits for an operator. Nothing was written.
            ValueError: Both `forward` and `expect` were given.
            RaftError: The same errors as from `Raft.client_write`.
        """
        has_expectation = expect is not NOTHING_EXPECTED
        if forward and has_expectation:
            raise ValueError("forward=True cannot be combined with expectations (expect=…)")
        if forward:
            return self._write_anywhere(data, timeout_s)
        engine_thread_id = self._thread
        if get_ident() != engine_thread_id and not has_expectation:
            return self._write_through_queue(data, timeout_s)
        return Raft.client_write(self, data, timeout_s=timeout_s, expect=expect)

    async def _write_anywhere(self, data: bytes, timeout_s: float | None) -> WriteOutcome:
        """Write on any node, from any loop."""
        if not self._home.is_current:
            return await self._home.run(lambda: self._write_anywhere(data, timeout_s))
        if timeout_s is not None and type(timeout_s) is not int:  # the usual int skips the check, for speed
            timeout_s = number("timeout_s", timeout_s)
        return await self.forwarder.write(data, timeout_s)

    async def _write_through_queue(self, data: bytes, timeout_s: float | None) -> WriteOutcome:
        """Write from an event loop other than the engine's.

        The queue passes many writes to the engine's loop at once. It cannot carry an expectation.
        """
        loop = asyncio.get_running_loop()
        writes = self._writes_by_loop.get(loop) or self._connect_loop(loop)
        # The queue must exist before this check, because a shutdown refuses only the writes of the queues that it finds.
        if not self._home.loop.is_running():
            raise self._stopped()
        self._check_data(data)
        if timeout_s is not None and type(timeout_s) is not int:  # the usual int skips the check, for speed
            timeout_s = number("timeout_s", timeout_s)
        answer = writes.begin(data, timeout_s)
        try:
            outcome_or_refusal = await answer
        except TimeoutError:
            outcome_or_refusal = timed_out(timeout_s, self.why_not_committed())
        finally:
            writes.end(answer, timeout_s)
        if isinstance(outcome_or_refusal, WriteOutcome):
            return outcome_or_refusal
        raise self._error(outcome_or_refusal, refused)

    def _connect_loop(self, loop: asyncio.AbstractEventLoop) -> HandedOverWrites:
        """Create the queue of an event loop.

        A program may start a new loop for each write, so the queues of closed loops are dropped.
        """
        check_process(self._home.process)
        for earlier in self._writes_by_loop.copy():
            if earlier.is_closed():
                self._writes_by_loop.pop(earlier, None)
        writes = HandedOverWrites(self.submit_write, self._home.loop)
        self._writes_by_loop[loop] = writes
        return writes

    async def run[T](self, work: Callable[[ServiceRaft], Coroutine[Any, Any, T]]) -> T:
        """Return the result of `work(raft)`, a coroutine that runs on the engine's event loop.

        Args:
            work: A coroutine function that receives this handle.
        """
        return await (work(self) if self._home.is_current else self._home.run(lambda: work(self)))

    async def session(self, *, timeout_s: float = 10) -> Session:
        """Open a session whose writes are applied exactly once, on any node.

        The state machine must be an `ExactlyOnce`.

        Args:
            timeout_s: How long to keep retrying.

        Returns:
            The open session.

        Raises:
            Refused: No leader answered in time. It is safe to retry.
            Fatal: The engine has stopped.
        """

        def send(data: bytes, limit_s: float) -> Coroutine[Any, Any, WriteOutcome]:
            return self.client_write(data, timeout_s=limit_s, forward=True)

        return await Session.open_within(send, timeout_s, self.why_not_committed)

    async def read[T](self, function: Callable[[Any], T], *, timeout_s: float = 10) -> T:
        """Read the state machine linearizably, on any node.

        Args:
            function: Called with the state machine, never concurrently with `apply`.
            timeout_s: How long to wait for a leader and its quorum.

        Returns:
            What `function` returns.

        Raises:
            Refused: No quorum confirmed the read in time, or the nodes of a replicated class have the alarm
                `state_differs` and refuse reads. It is safe to retry.
            Fatal: The engine has stopped.
        """
        if not self._home.is_current:
            return await self._home.run(lambda: self.read(function, timeout_s=timeout_s))
        await self.forwarder.until_readable(number("timeout_s", timeout_s))
        return await self.look(function)

    async def read_index(self, *, lease: bool = False, timeout_s: float = 5) -> LogIndex:
        """Wait as `Raft.read_index` does. This is also refused while different states make `read` refuse."""
        self.forwarder.check_readable()
        return await super().read_index(lease=lease, timeout_s=timeout_s)

    def submit_read(self, lease: bool, wait_ms: float, done: Done) -> Ticket:
        """Begin a read as `Raft.submit_read` does. This is also refused while different states make `read` refuse."""
        return super().submit_read(lease, wait_ms, lambda outcome: done(self.forwarder.read_refusal() or outcome))

    async def finish_upgrade(self, *, wait_s: float = WAIT_S) -> TriggerOutcome:
        """Take the last step of an upgrade, after which no earlier release can run in the cluster or open its data.

        The step switches on the formats that the earlier release cannot read. Call it on the leader, once every member
        runs this release. It may be repeated, and then returns on any node.

        Args:
            wait_s: How long to wait until the step is committed.

        Returns:
            The outcome. Its `changed` is false if the upgrade was finished before.

        Raises:
            ForwardToLeader: This node is not the leader; `leader_id` names it, if known.
            OutcomeUnknown: Leadership was lost meanwhile. Repeat the call.
            Refused: A member runs an earlier release or does not answer, or the members are being changed.
            Fatal: The engine has stopped.
        """
        if not self._home.is_current:
            return await self._home.run(lambda: self.finish_upgrade(wait_s=wait_s))
        return await self._finish_upgrade(self, number("wait_s", wait_s))

    async def wait_admitted(self) -> None:
        """Wait until this node is a member of its cluster.

        A node that lost its directory is a member again once an operator has admitted it.

        Raises:
            Fatal: The engine stopped first.
        """
        await self.wait(float("inf")).metrics(
            lambda seen: seen.membership.membership.is_member(seen.me), "being admitted to the cluster"
        )

    def _error(self, refusal: Refusal, as_error: Callable[[Refusal], RaftError]) -> RaftError:
        """Return the exception for a refusal. A node that knows no leader because it is excluded gives that reason."""
        error = super()._error(refusal, as_error)
        knows_no_leader = isinstance(error, ForwardToLeader) and error.leader_id is None
        if not knows_no_leader:
            return error
        exclusion = self._exclusion()
        if exclusion is None:
            return error
        return NotAdmitted(Refusal(refusal.code, exclusion.detail, hint=exclusion.hint))

    def no_leader(self, detail: str) -> RaftError:
        """Return the exception for a write that no leader has accepted."""
        return self._error(Refusal(RefusalCode.NO_LEADER, detail), refused)

    async def wait_over(self) -> None:
        """Wait until the node is shut down or its engine has failed.

        Unlike `wait_closed`, this returns after a failure instead of raising. A temporary stop by an operator does
        not count.
        """
        if not self._home.is_current:
            await self._home.run(self.wait_over)
            return
        await self._engines.wait_over()

    async def wait_closed(self) -> None:
        """Wait until the node is shut down. A temporary stop by an operator does not count.

        Raises:
            Fatal: The engine failed, or could not be started again. After a `StorageFailed` with
                `may_pass`, the node returns by itself unless you shut it down.
        """
        await super().wait_closed()
        while not self.is_closed:  # a new engine started before this caller saw the failure of the old one
            await super().wait_closed()
        failure = self._engines.failure()
        if failure:
            raise Fatal(failure)

    async def shutdown(self, reason: str = "the engine was shut down") -> None:
        """Transfer leadership, stop the engine, answer every waiting call, take a snapshot and
        release the directory.

        Args:
            reason: Accepted for compatibility with `Raft.shutdown`.
        """
        if not self._home.is_current:
            await self._shut_down_from_other_loop(reason)
            return
        if self._shutdown_task is None:
            self._shutdown_task = asyncio.create_task(self._shut_down_once(), name="raft-shutdown")
        await asyncio.shield(self._shutdown_task)

    async def _shut_down_from_other_loop(self, reason: str) -> None:
        """Call `shutdown` on the engine's loop, and then end the engine's own thread, if it has one."""
        if not self._home.loop.is_running():
            return
        with contextlib.suppress(Stopped):  # another caller has already stopped the loop
            await self._home.run(lambda: self.shutdown(reason))
        if self.thread is not None:
            await in_daemon_thread(self.thread.stop, "raft-stop")
            for writes in self._writes_by_loop.copy().values():
                writes.refuse_unsubmitted()

    async def _shut_down_once(self) -> None:
        if self.before_shutdown is not None:
            await self.before_shutdown()
        await self._close()
        self.mark_closed()

    def mark_closed(self) -> None:
        """Record that no other engine will start, so that no call waits for an engine."""
        self._engines.close()
