"""Members of a replicated class that share one log in memory, without an engine.

Calls take the same path as in a real cluster. They are encoded, admitted by one member and applied
by all members, and their results are decoded.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, Final

from raft_engine.api.call_style import AWAITED, BLOCKING, Style
from raft_engine.recipes.calling.codec import WATCHED, Request, decode_any_call
from raft_engine.recipes.definition.calls import Copied, Failure, as_reply, reply_to_command
from raft_engine.recipes.definition.copies import detached
from raft_engine.recipes.definition.styles import Awaited
from raft_engine.recipes.replicated import Replicated
from raft_engine.recipes.versions.admission import entry_for
from raft_engine.recipes.versions.announcing import TIME_NOTE, due_entries, entry_of
from raft_engine.types.entry import Entry, EntryKind, make_entry
from raft_engine.types.ids import LogIndex, NodeId, Term
from raft_engine.types.log_id import LogId
from raft_engine.types.reply import Reply

WATCH_S: Final = 0.005
"""How often a waiting caller asks again."""

Snapshot = tuple[int, list[bytes]]
"""A snapshot: the number of entries that it covers, and its chunks."""


class Clock:
    """The clock of a class in memory. It stands still until a test moves it.

    Args:
        now_ms: The initial time, in milliseconds since 1970. The default is the beginning of 2030.

    Attributes:
        now_ms: What the next command sees as `self.now_ms`. You may assign a later time.

    Raises:
        TypeError: `now_ms` is not an `int`.
    """

    def __init__(self, now_ms: int = 1_893_456_000_000) -> None:
        if not isinstance(now_ms, int):
            raise TypeError(f"now_ms is {now_ms!r}; pass milliseconds since 1970, such as int(moment.timestamp() * 1000)")
        self.now_ms = now_ms

    def advance(self, seconds: float) -> None:
        """Move the clock forward by `seconds`, which also lets locks, claims and delays expire.

        Raises:
            TypeError: `seconds` is not a number.
            ValueError: `seconds` is negative.
        """
        if not isinstance(seconds, int | float):
            raise TypeError(f"seconds is {seconds!r}; pass a number, such as duration.total_seconds()")
        if seconds < 0:
            raise ValueError(f"seconds is {seconds:g}; the time of a cluster never goes back")
        self.now_ms += round(seconds * 1000)


def made_by[Machine: Replicated](make: Callable[[], Machine]) -> Machine:
    """Return a new object of a replicated class.

    Raises:
        TypeError: `make` is neither such a class nor a function that returns such an object.
    """
    machine = make() if callable(make) else None
    if not isinstance(machine, Replicated):
        raise TypeError(f"pass a class derived from Replicated, or a function that returns a new object of it, not {make!r}")
    return machine


class MemoryCluster:
    """The members by their ids, and their log."""

    def __init__(self, makers: dict[int, Callable[[], Replicated]], clock: Clock | None = None) -> None:
        self.clock = clock or Clock()
        self.log: list[Entry] = []
        self.nodes = {node: self._prepared_machine(make) for node, make in makers.items()}
        self.lagging: set[int] = set()
        """The members that get no entries until `catch_up`."""
        self.guard = threading.RLock()
        """The lock that a client holds while it uses the members or the log."""
        self._announce()

    def _prepared_machine(self, make: Callable[[], Replicated]) -> Replicated:
        machine = made_by(make)
        machine.raft_prepare()
        machine.raft_state.leases.now = lambda: self.clock.now_ms / 1000
        return machine

    def _announce(self) -> None:
        """Write the entries in which the members tell each other what they run.

        A state of 0.2.0 takes announcements only after all reports (`due_entries`), so each member is asked twice.
        """
        for _ in range(2):
            for node, machine in self.nodes.items():
                for data in due_entries(machine.raft_state, node, self.nodes, has_snapshot=False):
                    self.write(data)

    def write(self, data: bytes) -> dict[int, object]:
        """Append an entry, and return the result of each member that does not lag."""
        self.log.append(make_entry(Term(1), NodeId(1), LogIndex(len(self.log) + 1), EntryKind.NORMAL, data))
        return {node: machine.apply(self.log[-1:])[0] for node, machine in self.nodes.items() if node not in self.lagging}

    def call(self, node: int, data: bytes) -> dict[int, object]:
        """Let a member take an encoded command, and return the result of each member.

        Raises:
            Rejected, NotYetSupported: The member has refused the command.
        """
        return self.write(entry_for(self.nodes[node].raft_codec, data, self.nodes, self.clock.now_ms))

    def note_time(self, node: int) -> None:
        """Let a member record the ages of the leases if that is due, as a leader does."""
        machine = self.nodes[node]
        if (note := machine.raft_state.leases.due_note(machine.raft_leases())) is not None:
            self.write(entry_of(TIME_NOTE, note))

    def snapshot(self, node: int) -> Snapshot:
        return len(self.log), [*self.nodes[node].snapshot()]

    def restarted(self, make: Callable[[], Replicated], snapshot: Snapshot | None) -> Replicated:
        """Return a new object that has restored a snapshot, if any, and applied the rest of the log."""
        machine = self._prepared_machine(make)
        self._bring_up_to_date(machine, snapshot)
        return machine

    def catch_up(self, node: int, snapshot: Snapshot) -> None:
        """Let a lagging member restore a snapshot into its running object, and apply the rest of the log."""
        self._bring_up_to_date(self.nodes[node], snapshot)
        self.lagging.remove(node)

    def _bring_up_to_date(self, machine: Replicated, snapshot: Snapshot | None) -> None:
        covered, chunks = snapshot or (0, [])
        if chunks:
            machine.restore(chunks, LogId(Term(1), NodeId(1), LogIndex(covered)))
        machine.apply(self.log[covered:])

    def restart(self, node: int, make: Callable[[], Replicated], snapshot: Snapshot | None) -> None:
        """Start a member again, or for the first time, with the class that `make` creates."""
        self.nodes[node] = self.restarted(make, snapshot)
        self._announce()

    def client(self, make: Callable[[], Any], node: int = 1) -> Any:
        """Return an object like that of `connect`, whose calls go to one member."""
        machine = make()
        machine.raft_connect(MemoryClient(self, node, machine))
        return machine


def _is_watched_query(request: Request) -> bool:
    """Return whether `request` was made by `recipes/watching.py`.

    A query names no program, so its field `program` holds an option instead. A plain call has no such field.
    """
    return getattr(decode_any_call(request.data), "program", "") == WATCHED


class MemoryClient:
    """The `Client` of an object whose cluster is in memory."""

    def __init__(self, cluster: MemoryCluster, node: int, machine: Replicated) -> None:
        self.style: Style = AWAITED if isinstance(machine, Awaited) else BLOCKING
        self._cluster = cluster
        self._node = node
        self._machine = machine

    def lease_time(self) -> float:
        """Return the clock, in seconds, by which the holder of a lock measures its lease."""
        return self._cluster.clock.now_ms / 1000

    def _run(self, work: Callable[[Replicated], Any]) -> Any:
        async def run() -> Any:
            with self._cluster.guard:
                return work(self._cluster.nodes[self._node])

        return self.style.run(run())

    def _finish(self, request: Request, outcome: Any) -> Any:
        """Return the result of a call as the caller gets it.

        The calling object is either a separate client, which gets an encoded reply as from `connect`,
        or the member itself, which gets the outcome directly.
        """
        is_separate_client = self._machine is not self._cluster.nodes[self._node]
        if is_separate_client:
            return request.finish(reply_to_command(outcome))
        if isinstance(outcome, Reply | Failure):
            return request.finish(outcome, is_own=True)
        return outcome.value if isinstance(outcome, Copied) else outcome  # it needs no decoding

    def call(self, request: Request) -> Any:
        def run_command(_machine: Replicated) -> Any:
            self._cluster.note_time(self._node)
            outcome_by_member = self._cluster.call(self._node, request.data)
            return self._finish(request, outcome_by_member[self._node])

        return self._run(run_command)

    def query(self, request: Request) -> Any:
        return self._run(lambda machine: self._finish(request, machine.raft_outcome(request.data, self._cluster.nodes)))

    def watch(self, request: Request, unless: bytes | None, wait_s: float) -> Any:
        """Answer one poll of a caller that waits for the result of a query to change.

        Args:
            unless: The result that the caller already has, or None in its first poll. It is not compared
                here: the method only sleeps briefly, and the caller asks again if nothing has changed.
            wait_s: The longest time to sleep.
        """

        async def poll() -> Reply:
            if unless is not None:
                await self.style.sleep(min(wait_s, WATCH_S))
            with self._cluster.guard:
                if _is_watched_query(request):
                    # Such a query judges leases by their recorded ages, so it sees no expiry until those are written.
                    self._cluster.note_time(self._node)
                return as_reply(self._cluster.nodes[self._node].raft_outcome(request.data, self._cluster.nodes))

        return self.style.run(poll())

    def read(self, function: Callable[[Any], Any]) -> Any:
        return self._run(lambda machine: detached(machine.raft_reading(function, self._cluster.nodes), machine))
