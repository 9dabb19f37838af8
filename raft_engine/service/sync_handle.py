"""The handle that `raft_engine.sync.open_raft` returns: every call blocks."""

from __future__ import annotations

import atexit
import contextlib
import os
from collections.abc import Callable, Coroutine
from contextvars import ContextVar
from typing import Any, Self

from raft_engine.api.leader_watch import leading_term
from raft_engine.api.trigger import WAIT_S
from raft_engine.errors import RaftError, Stopped
from raft_engine.service.engine_thread import EngineThread
from raft_engine.service.handle import ServiceRaft
from raft_engine.service.state_machine import InThread
from raft_engine.types.metrics import RaftMetrics
from raft_engine.types.outcomes import TriggerOutcome, WriteOutcome


class SyncRaft:
    """A running engine whose methods block.

    The engine stops at `shutdown`, at the end of a `with` block, or when the program exits.
    """

    def __init__(self, thread: EngineThread, raft: ServiceRaft) -> None:
        self.raft = raft
        """The engine's handle for asyncio."""
        self.state_machine: Any
        """The state machine of the current engine."""
        self._thread = thread
        self._process = os.getpid()
        self._is_over = False
        self.working_for: ContextVar[int | None] = ContextVar("working_for", default=None)
        """The token of the work that `while_leading` runs in this thread."""
        self._reading: ContextVar[bool] = ContextVar("reading", default=False)
        raft.use_for_state_machine(self)  # this sets `state_machine`
        atexit.register(self._at_exit)

    def write(self, data: bytes, *, timeout_s: float = 10) -> WriteOutcome:
        """Write on any node, and return when the entry is durable on a quorum and applied here.

        Args:
            data: The data of the entry.
            timeout_s: How long to wait, also for a leader.

        Returns:
            The entry's log id, and the result of this node's state machine.

        Raises:
            ForwardToLeader, Overloaded, Rejected: The write was not applied.
            OutcomeUnknown: The write may have been applied.
            Fatal: The engine has stopped.
        """
        return self.run(lambda raft: raft.client_write(data, timeout_s=timeout_s, forward=True))

    def read[T](self, function: Callable[[Any], T], *, timeout_s: float = 10) -> T:
        """Read the state machine linearizably, on any node.

        Args:
            function: Called with the state machine while no entry is applied. It must not call the
                engine.
            timeout_s: How long to wait for a quorum.

        Returns:
            The result of `function`.

        Raises:
            Refused: No quorum confirmed the read in time.
            Fatal: The engine has ended.
        """

        def reading(machine: Any) -> T:
            reset_token = self._reading.set(True)
            try:
                return function(machine)
            finally:
                self._reading.reset(reset_token)

        # The wrapper must run where `function` would, on the loop or in a thread.
        wrapped = InThread(reading) if isinstance(function, InThread) else reading
        return self.run(lambda raft: raft.read(wrapped, timeout_s=timeout_s))

    def run[T](self, work: Callable[[ServiceRaft], Coroutine[Any, Any, T]]) -> T:
        """Run a coroutine in the engine's thread: `raft.run(lambda raft: raft.trigger.snapshot())`.

        Args:
            work: Called with the engine's handle for asyncio.

        Returns:
            The result of the coroutine.

        Raises:
            Stopped: The engine was shut down.
            RuntimeError: The call could never be answered: this process was forked from the one
                with the engine, or the engine itself has called this code.
        """
        if self._is_over:
            raise Stopped("the engine was shut down")
        if self._reading.get():
            raise RuntimeError(
                "a function passed to read() must not call the engine, because the engine waits for it; use the function's argument"
            )
        return self._thread.call(lambda: work(self.raft))

    def finish_upgrade(self, *, wait_s: float = WAIT_S) -> TriggerOutcome:
        """Take the last step of an upgrade on the leader, and wait up to `wait_s` until it is committed.

        `ServiceRaft.finish_upgrade` describes the step and its errors.

        Returns:
            The outcome. Its `changed` is false if the upgrade was finished before.
        """
        return self.run(lambda raft: raft.finish_upgrade(wait_s=wait_s))

    def metrics(self) -> RaftMetrics:
        """Return the current metrics of the engine, or the last metrics if the engine has stopped."""
        return self.raft.metrics()

    @property
    def is_leader(self) -> bool:
        """Whether this node believes that it leads. Inside the work of `while_leading`, this is the
        same as `leads(token)`.
        """
        token = self.working_for.get()
        return self.raft.is_leader if token is None else self.leads(token)

    def leads(self, token: int) -> bool:
        """Check whether this node still leads in the term of `token`, as far as it knows.

        Args:
            token: What `while_leading` has passed to its work.

        Returns:
            False from the end of that term on, even if this node is elected again.
        """
        return leading_term(self.metrics()) == token

    def shutdown(self) -> None:
        """Transfer leadership and stop the engine.

        Nothing happens if the engine has already stopped. The method may be called from several
        threads, from `atexit` and from signal handlers.
        """
        if self._is_over or os.getpid() != self._process:
            return
        with contextlib.suppress(Stopped):  # another thread has already stopped the engine
            self.run(lambda raft: raft.shutdown())
        self._is_over = True
        self._thread.stop()
        atexit.unregister(self._at_exit)

    def _at_exit(self) -> None:
        if os.getpid() == self._process and not self.raft.postpone_shutdown(self._shut_down_quietly):
            self._shut_down_quietly()

    def _shut_down_quietly(self) -> None:
        # An error is harmless here, because no acknowledged write depends on a clean shutdown.
        with contextlib.suppress(RaftError, RuntimeError):
            self.shutdown()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
