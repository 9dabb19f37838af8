"""The writes of `Raft`: one or many, with a callback, a future, or without an answer.

Two attributes come from `Requests`. `_loop` is the `EngineLoop`, which takes the writes. `_home` is the asyncio
event loop and the thread on which it runs. A call from elsewhere is passed to `_home`, or raises an error.
"""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Callable, Sequence
from threading import get_ident

from raft_engine.api.arguments import entry_data, expectation, number
from raft_engine.api.pending_write import PendingWrite, not_taken, timed_out
from raft_engine.api.requests import Requests
from raft_engine.common.system.tasks import wait_set
from raft_engine.errors import Overloaded, Rejected, refused
from raft_engine.runtime.loop import EngineLoop
from raft_engine.runtime.tickets import NO_TICKET, Done, WriteDone, resolve
from raft_engine.storage.interface import StateMachine, check_of
from raft_engine.types.entry import DATA_BYTES_MAX
from raft_engine.types.ids import Ticket
from raft_engine.types.outcomes import NOTHING_EXPECTED, Expectation, Outcome, Refusal, RefusalCode, WriteOutcome


class Writes(Requests):
    """Submits writes to a running engine."""

    def __init__(self, loop: EngineLoop, state_machine: StateMachine) -> None:
        super().__init__(loop)
        self._thread = self._home.thread
        self._check = check_of(state_machine)
        """The state machine's own `check` of a write's data, or None if it has none."""
        self._admit: Callable[[bytes], None] | None = None
        """Raises `Overloaded` if the state machine has no room for a write. Only a key-value store in `open_raft` has it."""
        self._write_unchecked = loop.write_from_loop
        """A write without `check`, for the routes of the key-value store, which check the data themselves."""

    def submit_write(self, data: bytes, done: WriteDone) -> Ticket:
        """Begin a write and report its result to a callback, without a future or a task.

        Args:
            data: The command for the state machine.
            done: Called once, after this method has returned, with a `WriteOutcome` or a `Refusal`.

        Returns:
            A ticket for `forget` and `withdraw`.

        Raises:
            Rejected: The state machine's `check` refused the data. Nothing was written.
            TypeError: The data is not `bytes`.
            ValueError: The data is longer than 64 MiB.
            RuntimeError: The caller is not in the engine's thread.
            Fatal: The engine has stopped.
        """
        if self._loop.is_over:
            raise self._stopped()
        if get_ident() != self._thread:
            self._home.check("await raft.client_write(data)")  # raises, and suggests this call instead
        # This repeats the tests of `_check_data`, which saves that call for an ordinary write.
        if not isinstance(data, bytes) or len(data) > DATA_BYTES_MAX or self._check is not None or self._admit is not None:
            self._check_data(data)
        return self._loop.write(data, done)

    def submit_forwarded(self, data: bytes, done: WriteDone) -> Ticket:
        """Begin a write like `submit_write`, and notify followers of its commit at once.

        This method suits a caller that waits until a follower has applied the entry.

        Args:
            data: The command for the state machine.
            done: Called once with a `WriteOutcome` or a `Refusal`.

        Returns:
            A ticket for `forget` and `withdraw`.
        """
        loop = self._loop

        def announce(outcome: WriteOutcome | Refusal) -> None:
            loop.announce_commit()
            done(outcome)

        return self.submit_write(data, announce)

    def submit_marker(self, marker: bytes, done: WriteDone) -> Ticket:
        """Begin to write a blank entry with a marker. State machines do not treat such an entry as
        a command.

        Args:
            marker: The data of the entry.
            done: Called once with a `WriteOutcome` or a `Refusal`.

        Returns:
            A ticket for `forget` and `withdraw`.

        Raises:
            Fatal: The engine has stopped.
        """
        self._check_running()
        return self._loop.mark(entry_data("marker", marker), done)

    def _check_data(self, data: bytes) -> None:
        """Refuse data that must not enter the log, with the errors that `write` documents."""
        if not isinstance(data, bytes):
            raise TypeError(f"a write's data must be bytes, not {type(data).__name__}; encode it first")
        if len(data) > DATA_BYTES_MAX:
            raise ValueError(f"a write has {len(data)} bytes; at most {DATA_BYTES_MAX} are allowed, so split it")
        if self._check is not None:
            try:
                self._check(data)
            except Exception as error:
                raise Rejected(f"the state machine refuses the write: {str(error) or type(error).__name__}") from error
        if self._admit is not None:
            self._admit(data)

    async def client_write(
        self, data: bytes, *, timeout_s: float | None = 10, expect: Expectation = NOTHING_EXPECTED
    ) -> WriteOutcome:
        """Write a command and wait until it is durable on a quorum and applied on this node.

        This is the usual way to write on the leader. `write` and `client_write_many` pipeline
        writes; `Session.write` retries safely.

        Args:
            data: The command for the state machine.
            timeout_s: How long to wait; None waits without limit.
            expect: The state that the node must be in; otherwise nothing is done.

        Returns:
            The entry's id and the state machine's result.

        Raises:
            ForwardToLeader: This node is not the leader, or has no quorum. Nothing was written;
                retry on `leader_id`.
            Overloaded: Too many requests are waiting. Nothing was written; retry later.
            PreconditionFailed: The node's state differs from `expect`. Nothing was written.
            OutcomeUnknown: The time ran out or leadership was lost. The write may still be
                committed, so retry only if applying it twice does no harm.
            Rejected: The state machine's `check` refused the data. Nothing was written.
            TypeError: The data is not `bytes`.
            ValueError: The data is longer than 64 MiB.
            Fatal: The engine has stopped. A write in progress may still be committed.
        """
        caller_loop = asyncio.get_running_loop()
        if caller_loop is not self._home.loop:
            return await self._home.run(lambda: self.client_write(data, timeout_s=timeout_s, expect=expect))
        if timeout_s is not None and type(timeout_s) is not int:  # an int, such as the default, is used as it is
            timeout_s = number("timeout_s", timeout_s)
        if expect is not NOTHING_EXPECTED:
            return await self.write(data, expect=expect).applied(timeout_s=timeout_s)

        # A write without conditions needs no `PendingWrite`, and only one future.
        answer: asyncio.Future[Outcome] = caller_loop.create_future()
        ticket = self.submit_write(data, resolve(answer))
        deadlines = self._home.deadlines
        tickets = self._loop.tickets
        try:
            deadlines.begin(answer, timeout_s)  # makes `answer` raise TimeoutError after that time
            outcome = await answer
        except TimeoutError:
            outcome = self._give_up(ticket, timeout_s)
        finally:
            deadlines.end(answer, timeout_s)
            tickets.drop(ticket)
        if isinstance(outcome, WriteOutcome):
            return outcome
        assert isinstance(outcome, Refusal), outcome
        raise self._error(outcome, refused)

    def write(self, data: bytes, *, expect: Expectation = NOTHING_EXPECTED) -> PendingWrite:
        """Begin a write and return at once. Writes are applied in the order of the calls.

        Args:
            data: The command for the state machine.
            expect: The state that the node must be in; otherwise nothing is done.

        Returns:
            The write in progress. Its `committed` and `applied` report the result or the refusal.

        Raises:
            Rejected: The state machine's `check` refused the data. Nothing was written.
            TypeError: The data is not `bytes`.
            ValueError: The data is longer than 64 MiB.
            Fatal: The engine has stopped.
        """
        self._check_data(data)
        return self._begin(data, expect)

    def write_blank(self, *, expect: Expectation = NOTHING_EXPECTED) -> PendingWrite:
        """Begin to write an entry without data.

        Its commit proves that this node is the leader, and commits all earlier entries.

        Args:
            expect: The state that the node must be in; otherwise nothing is done.

        Returns:
            The write in progress.

        Raises:
            Fatal: The engine has stopped.
        """
        return self._begin(None, expect)

    def _begin(self, data: bytes | None, expect: Expectation) -> PendingWrite:
        """Begin a write from the caller's event loop. If `data` is None, the entry is blank."""
        self._check_running()
        expect = expectation("expect", expect)
        try:
            caller_loop = asyncio.get_running_loop()
        except RuntimeError:
            # No event loop runs here. If this is not the engine's thread, the next line raises a clearer error.
            self._home.check("await raft.client_write(data), or raft_engine.sync")
            raise
        committed: asyncio.Future[Outcome] = caller_loop.create_future()
        applied: asyncio.Future[Outcome] = caller_loop.create_future()
        if caller_loop is self._home.loop:
            self._loop.write_on_conditions(data, expect, resolve(committed), resolve(applied))
        else:
            on_commit = _resolve_on(caller_loop, committed)
            on_applied = _resolve_on(caller_loop, applied)
            self._home.loop.call_soon_threadsafe(lambda: self._loop.write_on_conditions(data, expect, on_commit, on_applied))
        return PendingWrite(
            committed, applied, as_error=lambda refusal: self._error(refusal, refused), cause=self.why_not_committed
        )

    def client_write_ff(self, data: bytes) -> None:
        """Write a command and never learn the result ("fire and forget").

        The command is committed if this node is the leader and remains the leader. Otherwise it may
        be lost silently. A call from another thread does not wait for the engine, so there an overloaded
        or stopped engine loses the command without an error.

        Args:
            data: The command for the state machine.

        Raises:
            Overloaded: Too many requests are waiting. Nothing was written.
            Rejected: The state machine's `check` refused the data. Nothing was written.
            Fatal: The engine has stopped.
        """
        if not self._home.is_here:  # the caller is in another thread
            self._check_data(data)
            self._home.loop.call_soon_threadsafe(self._loop.write, data, _ignore)
            return
        ticket = self.submit_write(data, _ignore)
        if ticket == NO_TICKET:
            detail = "too many requests are waiting; nothing was accepted"
            raise Overloaded(Refusal(RefusalCode.OVERLOADED, detail, hint="try again later"))

    async def client_write_many(
        self, datas: Sequence[bytes], *, timeout_s: float | None = 10
    ) -> list[WriteOutcome | Refusal]:
        """Write several commands in order and wait for all of them. The batch is not atomic.

        Args:
            datas: The commands for the state machine.
            timeout_s: How long to wait for the whole batch; None waits without limit.

        Returns:
            A `WriteOutcome` or a `Refusal` for each command. A command whose refusal has the code
            `outcome_unknown` or `timed_out` may still be committed.

        Raises:
            Rejected: The state machine's `check` refused one of the commands. None was written.
            TypeError: One of the commands is not `bytes`. None was written.
            ValueError: One of the commands is longer than 64 MiB. None was written.
            Fatal: The engine has stopped.
        """
        if not self._home.is_current:
            return await self._home.run(lambda: self.client_write_many(datas, timeout_s=timeout_s))
        self._check_running()
        if timeout_s is not None:
            timeout_s = number("timeout_s", timeout_s)
        for data in datas:
            self._check_data(data)

        outcomes: list[WriteOutcome | Refusal | None] = [None] * len(datas)
        waiting_count = len(datas)
        all_done = asyncio.Event()

        def record_outcome(position: int, outcome: WriteOutcome | Refusal) -> None:
            nonlocal waiting_count
            outcomes[position] = outcome
            waiting_count -= 1
            if waiting_count == 0:
                all_done.set()

        tickets = [
            self._loop.write(data, functools.partial(record_outcome, position)) for position, data in enumerate(datas)
        ]
        try:
            if datas:  # an empty batch would never set the event
                await wait_set(all_done, timeout_s)
        finally:
            # Stop listening for outcomes. `withdraw` returns True for a write that still waited to be appended, and
            # that therefore never takes effect.
            withdrawn = [self._loop.withdraw(ticket) for ticket in tickets]

        def timeout_refusal(*, was_withdrawn: bool) -> Refusal:
            return not_taken(timeout_s) if was_withdrawn else timed_out(timeout_s, self.why_not_committed())

        return [
            outcome or timeout_refusal(was_withdrawn=was_withdrawn)
            for outcome, was_withdrawn in zip(outcomes, withdrawn, strict=True)
        ]


def _resolve_on(loop: asyncio.AbstractEventLoop, future: asyncio.Future[Outcome]) -> Done:
    """Return a function that another thread calls to set the result of a future of `loop`."""

    def done(outcome: Outcome) -> None:
        loop.call_soon_threadsafe(lambda: resolve(future)(outcome))

    return done


def _ignore(_: object) -> None:
    """Ignore the result."""
