"""The polls that wait for a change of keys: how they are counted, woken and ended.

The store passes the keys of each applied batch to the `Feed` of its engine, which looks them up among the keys and
prefixes that polls wait for. That is one look-up for each key, and one more for each length that a prefix has. Polls
of other keys cost nothing, because they learn from the feed how far they have advanced when their wait ends.

A node that is cut off applies nothing, so its polls could not tell it from a quiet cluster. The feed therefore makes
one linearizable read a second for all of them.

A client's cursor grows old while its poll waits, and may leave the other nodes' windows. So a clean stop *finishes* the
feed: polls with a cursor are answered as if their time were up. Other polls lose nothing by an error.
"""

from __future__ import annotations

import asyncio
import threading
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Final, NamedTuple

from raft_engine.api.raft import Raft
from raft_engine.common.history_keys import is_listed
from raft_engine.common.system.tasks import settle
from raft_engine.kv.recent import Advance, ChangeWindow
from raft_engine.management.admission import Presence, descriptors_max, polls_max
from raft_engine.management.client_load import ClientLoad
from raft_engine.management.control import NodeControl
from raft_engine.management.leader_changes import repeat_read
from raft_engine.management.protocol.problems import IF_IT_LASTS, ProblemError, as_problem, unreadable
from raft_engine.types.hints import Hint
from raft_engine.types.metrics import ServerState
from raft_engine.types.outcomes import Refusal, RefusalCode

CHECK_INTERVAL_S: Final = 1.0
NO_QUORUM_S: Final = 5.0
"""How long the shared read may fail before the polls end. An election takes far less."""
LAST_BATCH_S: Final = 0.1
"""How long a stopped engine may take to apply its last batch before the feed is finished. A cursor after that batch also
works at this node when it returns. A long wait would outdate the cursor at the other nodes.
"""
WAKES_PER_ROUND: Final = 32
"""The most polls that are woken in one round of the event loop. Thousands of replies in a row would delay heartbeats."""


class Selection(NamedTuple):
    """One key, or all keys that begin with `start`. It has the records of the history only if it names them."""

    start: bytes
    is_prefix: bool
    has_renewals: bool = False

    def has(self, key: bytes) -> bool:
        return is_listed(key, self.start) if self.is_prefix else key == self.start


class Watch:
    """One wait for a change of the selected keys.

    Attributes:
        has_cursor: Whether the poll's client continues from a revision.
        quiet_upto: The revision up to which the keys have not changed since the watch began. None until the watch ends.
        is_last: Whether the poll must be answered now, because its time is up or its client has closed the connection.
        problem: Why this node cannot follow the changes any more.
    """

    __slots__ = ("has_cursor", "is_last", "problem", "quiet_upto", "selection", "woken")

    def __init__(self, selection: Selection, woken: asyncio.Future[None], *, has_cursor: bool) -> None:
        self.selection = selection
        self.has_cursor = has_cursor
        self.woken = woken
        self.quiet_upto: int | None = None
        self.is_last = False
        self.problem: ProblemError | None = None


class Feed:
    """The watches of one engine's store. Used on the event loop.

    Args:
        running_engine: Returns the node's present engine, or raises why it has none.

    Attributes:
        is_finished: Whether the engine or the endpoint has stopped cleanly.
    """

    def __init__(self, raft: Raft, window: ChangeWindow, running_engine: Callable[[], Raft]) -> None:
        self.raft = raft
        self.window = window
        self.is_finished = False
        self._running_engine = running_engine
        self._loop = asyncio.get_running_loop()
        self._loop_thread = threading.get_ident()
        self._by_key: dict[bytes, set[Watch]] = {}
        self._by_prefix: dict[bytes, set[Watch]] = {}
        self._prefix_lengths: Counter[int] = Counter()
        """How many keys of `_by_prefix` have each length."""
        self._advances: deque[Advance] = deque()
        self._matched_upto = 0
        """The end of the last advance that was compared with the watches."""
        self._woken_in_round = 0
        self._to_wake: deque[Watch] = deque()
        """The watches that have ended, and whose polls wait for a later round."""
        self._checking: asyncio.Task[None] | None = None
        self._finishing = self._loop.create_task(self._finish_with_engine(), name="management-watchers-end")
        self._problem: ProblemError | None = None
        """Why the feed is closed."""

    @contextmanager
    def watch(self, selection: Selection, *, has_cursor: bool) -> Iterator[Watch]:
        """Begin a watch. It notices every change after the revision that is `window.upto` when this call has returned.

        Raises:
            ProblemError: The feed is closed.
        """
        if self._problem is not None:
            raise _copy_of(self._problem)
        watch = Watch(selection, self._loop.create_future(), has_cursor=has_cursor)
        watches = self._by_prefix if selection.is_prefix else self._by_key
        if selection.is_prefix and selection.start not in watches:
            self._prefix_lengths[len(selection.start)] += 1
        watches.setdefault(selection.start, set()).add(watch)
        self.window.listener = self._on_advance
        if self._checking is None:
            self._checking = self._loop.create_task(self._check_while_watched(), name="management-watchers")
        try:
            yield watch
        finally:
            if watch.quiet_upto is None:
                self._remove(watch)

    async def wait(self, watch: Watch, deadline: float, presence: Presence | None) -> int:
        """Wait until the watch ends, and return its `quiet_upto`. `deadline` is a time of the event loop.

        Raises:
            ProblemError: This node may miss changes.
        """

        def give_up() -> None:
            watch.is_last = True
            if watch.quiet_upto is None:
                self._end(watch, self._matched_upto)

        presence = presence or Presence()  # a mounted endpoint does not know its connections
        timer = self._loop.call_at(deadline, give_up)
        presence.on_leave = give_up
        if presence.has_left or (self.is_finished and watch.has_cursor):
            give_up()
        try:
            await watch.woken
        finally:
            timer.cancel()
            presence.on_leave = None
        if watch.problem is not None:
            raise _copy_of(watch.problem)
        assert watch.quiet_upto is not None, "only a watch that has ended is woken"
        return watch.quiet_upto

    def close(self, problem: ProblemError) -> None:
        """Finish the feed, end the remaining watches with a problem, and refuse new ones."""
        self._problem = problem
        self._finishing.cancel()
        self._finish()
        self._end_all(problem)
        if self._checking is not None:
            self._checking.cancel()

    async def until_woken(self) -> None:
        """Return when the polls of all ended watches have been woken. That depends on no client and no disk."""
        while self._to_wake:  # noqa: ASYNC110 (each round wakes some)
            await asyncio.sleep(0)

    async def _finish_with_engine(self) -> None:
        await self.raft.wait_over()
        with suppress(Exception):  # the engine's owner reports an error of its stop
            await asyncio.wait_for(self.raft.shutdown(), LAST_BATCH_S)
        self._finish()

    def _finish(self) -> None:
        """End the watches that have a cursor, unless the engine has failed."""
        if self.raft.fatal is not None:
            return
        self.is_finished = True
        for watch in self._all_watches():
            if watch.has_cursor:
                self._end(watch, self._matched_upto)

    def _all_watches(self) -> list[Watch]:
        return [watch for group in (*self._by_key.values(), *self._by_prefix.values()) for watch in group]

    def _remove(self, watch: Watch) -> None:
        start, is_prefix, _has_renewals = watch.selection
        watches = self._by_prefix if is_prefix else self._by_key
        watches[start].remove(watch)
        if watches[start]:
            return
        del watches[start]
        if is_prefix:
            self._prefix_lengths[len(start)] -= 1
            if not self._prefix_lengths[len(start)]:
                del self._prefix_lengths[len(start)]
        if not self._is_watched:
            self.window.listener = None

    @property
    def _is_watched(self) -> bool:
        return bool(self._by_key or self._by_prefix)

    # -- waking ------------------------------------------------------------------------------------

    def _on_advance(self, advance: Advance) -> None:
        """Take an advance from the thread that applies. The queue keeps the order when that thread changes."""
        self._advances.append(advance)
        if threading.get_ident() == self._loop_thread:
            self._match_advances()
        else:
            self._loop.call_soon_threadsafe(self._match_advances)

    def _match_advances(self) -> None:
        while self._advances:
            after, upto, groups = self._advances.popleft()
            if groups is None:  # each poll finds out for itself what the new state means for it
                self._end_all(None)
            for keys in groups or ():
                for watch in self._watches_of(keys):
                    self._end(watch, after)
            self._matched_upto = upto

    def _watches_of(self, keys: Collection[bytes]) -> list[Watch]:
        found: list[Watch] = []
        for key in self._by_key.keys() & keys:
            found += self._by_key[key]
        if self._by_prefix:
            starts = {key[:length] for length in self._prefix_lengths for key in keys}
            for prefix in self._by_prefix.keys() & starts:
                found += self._by_prefix[prefix]
        return found

    def _end_all(self, problem: ProblemError | None) -> None:
        for watch in self._all_watches():
            watch.problem = problem
            self._end(watch, self._matched_upto)

    def _end(self, watch: Watch, quiet_upto: int) -> None:
        """End a watch, and wake its poll: at once, unless this round has woken enough polls."""
        watch.quiet_upto = quiet_upto
        self._remove(watch)
        if not self._woken_in_round:
            self._loop.call_soon(self._begin_round)
        if self._woken_in_round < WAKES_PER_ROUND:
            self._woken_in_round += 1
            settle(watch.woken, None)
        else:
            self._to_wake.append(watch)

    def _begin_round(self) -> None:
        self._woken_in_round = min(WAKES_PER_ROUND, len(self._to_wake))
        for _ in range(self._woken_in_round):
            settle(self._to_wake.popleft().woken, None)
        if self._woken_in_round:
            self._loop.call_soon(self._begin_round)

    # -- checking the quorum -----------------------------------------------------------------------

    async def _check_while_watched(self) -> None:
        try:
            while True:
                await asyncio.sleep(CHECK_INTERVAL_S)
                if not self._is_watched:
                    return
                problem = await self._why_not_current()
                if problem is None:
                    continue
                if self.raft.metrics().state is ServerState.SHUTDOWN:
                    await self._finishing
                self._end_all(problem)
        finally:
            self._checking = None

    async def _why_not_current(self) -> ProblemError | None:
        try:
            if self._running_engine() is not self.raft:
                return engine_restarted()
            await confirm_current(self.raft, NO_QUORUM_S)
        except Exception as error:  # noqa: BLE001 (every poll gets it as its answer)
            return as_problem(error)
        return None


class Watchers:
    """The polls of one endpoint, whose engine may change.

    Attributes:
        count: The polls in progress that may wait.
        connections: The open connections that have carried such a poll. `Admission` allows for them.
    """

    def __init__(self, node: NodeControl, running_engine: Callable[[], Raft]) -> None:
        self.count = 0
        self.connections: set[Presence] = set()
        self._node = node
        self._running_engine = running_engine
        self._feed: Feed | None = None
        self._is_closed = False

    @contextmanager
    def counting(self, presence: Presence | None, load: ClientLoad) -> Iterator[None]:
        """Count a poll that may wait, for the node and in its client's load.

        Raises:
            ProblemError: Too many polls wait.
        """
        most = polls_max(descriptors_max())
        if self.count >= most:
            detail = f"{self.count} polls are waiting at this node, which allows {most}"
            hint = "ask another node, or follow a prefix instead of many keys"
            raise ProblemError(RefusalCode.OVERLOADED.value, detail, hint=hint)
        if presence is not None:
            presence.join(self.connections)
        self.count += 1
        load.polls += 1
        try:
            yield
        finally:
            self.count -= 1
            load.polls -= 1

    def feed(self) -> Feed:
        """Return the feed of the running engine.

        Raises:
            ProblemError: No engine runs, the endpoint stops, or the node has no key-value store.
        """
        if self._is_closed:
            raise _stopping()
        raft = self._running_engine()
        window = self._node.store._change_window  # noqa: SLF001 (not for applications, which may subclass the store)
        if window is None:
            detail = "this service has its own state machine, so it cannot wait for a change of keys"
            raise ProblemError("not_supported", detail, hint="repeat the request without wait")
        if self._feed is None or self._feed.raft is not raft:
            if self._feed is not None:
                self._feed.close(engine_restarted())
            self._feed = Feed(raft, window, self._running_engine)
        return self._feed

    async def close(self) -> None:
        """End all polls, because the endpoint stops. Thousands may need more time than other requests get."""
        self._is_closed = True
        if self._feed is not None:
            self._feed.close(_stopping())
            await self._feed.until_woken()


async def confirm_current(raft: Raft, timeout_s: float) -> None:
    """Return when this node has applied every write that was acknowledged before the call. An election is waited out.

    Raises:
        ProblemError: No quorum has confirmed that in time, or the node serves no reads.
        Fatal: The engine has stopped.
    """
    outcome = await repeat_read(raft, timeout_s)
    if outcome is None or (isinstance(outcome, Refusal) and outcome.code is RefusalCode.TIMED_OUT):
        detail = f"no quorum has confirmed within {timeout_s:g} s that this node has all changes"
        raise ProblemError(RefusalCode.NO_QUORUM.value, detail, hint=Hint("ask another node", IF_IT_LASTS))
    if isinstance(outcome, Refusal):
        raise unreadable(outcome)


def _copy_of(problem: ProblemError) -> ProblemError:
    """Return a copy for one of many requests, each of which would add its traceback to a shared error."""
    copy = replace(problem)
    copy.status = problem.status
    return copy


def engine_restarted() -> ProblemError:
    return ProblemError("raft_stopped", "the Raft engine was restarted during the wait", hint="repeat the request")


def _stopping() -> ProblemError:
    return ProblemError(RefusalCode.SHUTTING_DOWN.value, "the endpoint stops", hint="ask another node")
