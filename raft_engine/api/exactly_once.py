"""A wrapper around a state machine that applies each write of a client once, however often it is
sent.

    machine = ExactlyOnce(Counter())
    raft = await open_raft(…, state_machine=machine)
    session = await Session.open(raft.client_write)
    await session.write(b"5")

A client opens a session, whose id is the index of the entry that opened it. The client numbers its
writes. Each write also reports its *floor*, the number below which the client has received all results.

The results that the client may still request are part of the replicated state and of every snapshot, so
any later leader answers a repeated write with the original result. Writes of a dropped session are
refused, because they might be repetitions. Source: dissertation 6.3.
"""

from __future__ import annotations

import struct
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import msgspec

from raft_engine.errors import Damaged
from raft_engine.storage.interface import ChecksWrites, MayTakeLong, StateMachine, check_of
from raft_engine.types.entry import Entry, EntryKind, make_entry
from raft_engine.types.log_id import BEFORE_LOG, LogId

MARK: Final = bytes.fromhex("f1a75e5510a1d3c9")
"""The prefix of data for this wrapper. All other data goes to the wrapped machine. The prefix is a
random constant, so other data begins with it by chance only once in 2**64.
"""
_WRITE: Final = struct.Struct("<8sQQQ")
"""The prefix of a numbered write: `MARK`, the session, the number and the floor."""
_LENGTH: Final = struct.Struct("<Q")
OPEN: Final = MARK
"""The data of the entry that opens a session."""
SESSIONS_MAX: Final = 10_000
"""The number of sessions that are kept. The least recently used session is dropped first."""
RESULTS_MAX: Final = 1024
"""The number of results kept for one session, which limits the writes that a client may have in
progress."""


class Expired(msgspec.Struct, frozen=True):
    """The result of a write that was not applied because its session, or its number, is no longer
    known.
    """

    session: int


class _Client(msgspec.Struct):
    """One session. The client has received the results of all writes below `floor`."""

    floor: int = 1
    results: dict[int, object] = msgspec.field(default_factory=dict)


class SessionTable:
    """The replicated table of sessions and results that detects repeated writes.

    A state machine that keeps its state on disk uses this class instead of `ExactlyOnce`, and
    stores the table in the same transaction as its effects. The limits must be the same on every
    node.

    Args:
        sessions_max: The number of sessions to keep. The least recently used is evicted first.
        results_max: The number of writes that one session may have in progress.
    """

    def __init__(self, sessions_max: int = SESSIONS_MAX, results_max: int = RESULTS_MAX) -> None:
        self._sessions_max = sessions_max
        self._results_max = results_max
        self._clients: OrderedDict[int, _Client] = OrderedDict()

    def __len__(self) -> int:
        return len(self._clients)

    def open(self, session: int) -> None:
        """Add a session with the id `session`."""
        self._clients[session] = _Client()
        while len(self._clients) > self._sessions_max:
            self._clients.popitem(last=False)

    def find(self, session: int, serial: int, floor: int) -> tuple[bool, object]:
        """Look up the result of a write. If there is no result yet, the caller applies the write
        and calls `keep`.

        Args:
            session: The session's id.
            serial: The number of the write within its session.
            floor: The number below which the client has received every result.

        Returns:
            Whether the write is answered already, and its result. The result is `Expired` if the
            session or the write is no longer known.
        """
        client = self._clients.get(session)
        if client is None or serial < client.floor:
            return True, Expired(session)
        self._clients.move_to_end(session)
        client.floor = max(client.floor, min(floor, serial))
        for answered in [number for number in client.results if number < client.floor]:
            del client.results[answered]
        if serial in client.results:
            return True, client.results[serial]
        if len(client.results) >= self._results_max:
            return True, Expired(session)
        # Reserve the place now, so that the state does not depend on how writes are batched.
        client.results[serial] = None
        return False, None

    def keep(self, session: int, serial: int, result: object) -> None:
        """Store the result of a write for which `find` had none.

        Args:
            session: The session's id.
            serial: The number of the write within its session.
            result: What the state machine returned.
        """
        client = self._clients.get(session)
        if client is not None and serial in client.results:
            client.results[serial] = result

    def writes(self) -> list[tuple[int, int]]:
        """Return the session and number of each write whose result a client may still request."""
        return [(session, serial) for session, client in self._clients.items() for serial in client.results]

    def to_bytes(self) -> bytes:
        """Return the table as bytes.

        Raises:
            TypeError: A result cannot be encoded as msgpack.
        """
        return msgspec.msgpack.encode([(session, client.floor, client.results) for session, client in self._clients.items()])

    def replace(self, data: bytes) -> None:
        """Replace the table with `data` from `to_bytes`.

        Raises:
            ValueError: The data is not a session table. The table is unchanged.
        """
        try:
            stored = msgspec.msgpack.decode(data, type=list[tuple[int, int, dict[int, object]]])
        except msgspec.MsgspecError as error:
            raise ValueError(f"invalid session table: {error}") from error
        self._clients = OrderedDict((session, _Client(floor, results)) for session, floor, results in stored)


class ExactlyOnce:
    """A `StateMachine` wrapper that applies each write of a `Session` exactly once.

    The wrapped machine receives a blank entry in place of a repeated write. Its results must be
    encodable as msgpack, because snapshots include them.

    Args:
        inner: The state machine to wrap. It must keep its state in memory.
        sessions_max: The number of sessions to keep; the same on every node.
        results_max: The number of writes that one session may have in progress; the same on every
            node.
    """

    def __init__(self, inner: StateMachine, sessions_max: int = SESSIONS_MAX, results_max: int = RESULTS_MAX) -> None:
        self.inner = inner
        self.table = SessionTable(sessions_max, results_max)
        if check_of(inner) is not None:
            self.check = self._check

    def _check(self, data: bytes) -> None:
        """Let the wrapped machine check the data that it will get."""
        assert isinstance(self.inner, ChecksWrites), "`check` is set only if the wrapped machine has one"
        if data != OPEN:
            numbered = split_data(data)
            if numbered is not None:
                _session, _serial, _floor, data = numbered
            self.inner.check(data)

    def applied(self) -> LogId:
        """Return `BEFORE_LOG`, because the sessions do not survive a restart.

        Raises:
            ValueError: The wrapped machine stores its state itself. Give it a `SessionTable`
                instead.
        """
        if self.inner.applied() != BEFORE_LOG:
            raise ValueError(
                "a state machine on disk must store the sessions with its state: use a SessionTable instead of ExactlyOnce"
            )
        return BEFORE_LOG

    def may_take_long(self) -> bool:
        """Return whether the wrapped machine may take long."""
        return isinstance(self.inner, MayTakeLong) and self.inner.may_take_long()

    def apply(self, entries: Sequence[Entry]) -> Sequence[object]:
        """Apply `entries` in order.

        Returns:
            One result for each entry. For an entry that opens a session, the result is the
            session's id.
        """
        results: list[object] = []
        # The entries for the wrapped machine are collected, so that it applies them in one call.
        collected: list[Entry] = []
        # For each new write among them, by session and number: its position in `results`.
        unanswered: dict[tuple[int, int], int] = {}
        for entry in entries:
            write = split(entry)
            if write is not None and write[:2] in unanswered:
                # A write is repeated within one batch, so the result of its first copy is needed
                # now.
                self._apply_collected(collected, unanswered, results)
            collected.append(self._prepare(entry, write, results, unanswered))
        self._apply_collected(collected, unanswered, results)
        return results

    def _prepare(
        self,
        entry: Entry,
        write: tuple[int, int, int, bytes] | None,
        results: list[object],
        unanswered: dict[tuple[int, int], int],
    ) -> Entry:
        """Append one item to `results`, and return what the wrapped machine gets in place of `entry`.

        If the session table decides the result, the wrapped machine gets a blank entry. Otherwise
        the item is the placeholder `_FROM_INNER`.
        """
        if write is None:
            if entry.kind != EntryKind.NORMAL or entry.data != OPEN:
                results.append(_FROM_INNER)
                return entry
            self.table.open(entry.index)
            results.append(entry.index)
            return _blank(entry)
        session, serial, floor, data = write
        is_answered, result = self.table.find(session, serial, floor)
        if is_answered:
            results.append(result)
            return _blank(entry)
        unanswered[session, serial] = len(results)
        results.append(_FROM_INNER)
        return make_entry(entry.term, entry.node_id, entry.index, EntryKind.NORMAL, data)

    def _apply_collected(
        self, collected: list[Entry], unanswered: dict[tuple[int, int], int], results: list[object]
    ) -> None:
        """Apply the collected entries, fill in their results, and empty `collected` and `unanswered`."""
        if not collected:
            return
        first = len(results) - len(collected)
        for position, result in enumerate(self.inner.apply(collected), first):
            if results[position] is _FROM_INNER:
                results[position] = result
        for (session, serial), position in unanswered.items():
            self.table.keep(session, serial, results[position])
        collected.clear()
        unanswered.clear()

    def snapshot(self) -> Iterator[bytes]:
        """Return the sessions and then the wrapped state, both from the same moment."""
        chunks = self.inner.snapshot()
        sessions = self.table.to_bytes()

        return prefixed(_LENGTH.pack(len(sessions)) + sessions, chunks)

    def restore(self, chunks: Iterable[bytes], last_log_id: LogId) -> None:
        """Replace the sessions and the wrapped state with those of a snapshot.

        Args:
            chunks: The bytes that `snapshot` produced.
            last_log_id: The last entry that the snapshot covers.

        Raises:
            Damaged: The snapshot does not begin with a session table.
        """
        rest = iter(chunks)
        head = _read(rest, b"", _LENGTH.size, last_log_id)
        (table_bytes,) = _LENGTH.unpack_from(head)
        table_end = _LENGTH.size + table_bytes
        head = _read(rest, head, table_end, last_log_id)
        try:
            self.table.replace(head[_LENGTH.size : table_end])
        except ValueError as error:
            raise Damaged(str(error), path=f"snapshot {last_log_id}") from error

        self.inner.restore(prefixed(head[table_end:] or None, rest), last_log_id)


_FROM_INNER: Final = object()
"""A placeholder for a result of the wrapped machine."""


def write_data(session: int, serial: int, floor: int, data: bytes) -> bytes:
    """Return the data of an entry that applies `data` once."""
    return _WRITE.pack(MARK, session, serial, floor) + data


def split(entry: Entry) -> tuple[int, int, int, bytes] | None:
    """Return the session, number, floor and data of a numbered write, or None for any other entry."""
    return split_data(entry.data) if entry.kind == EntryKind.NORMAL else None


def split_data(data: bytes) -> tuple[int, int, int, bytes] | None:
    """Like `split`, for the data of an entry."""
    if len(data) < _WRITE.size or not data.startswith(MARK):
        return None
    _, session, serial, floor = _WRITE.unpack_from(data)
    return session, serial, floor, data[_WRITE.size :]


def prefixed(first: bytes | None, rest: Iterator[bytes]) -> Iterator[bytes]:
    """Yield `first`, if there is one, and then the chunks of `rest`. Unlike `chain`, this passes `close` on."""
    if first is not None:
        yield first
    yield from rest


def _blank(entry: Entry) -> Entry:
    return make_entry(entry.term, entry.node_id, entry.index, EntryKind.BLANK, b"")


def _read(chunks: Iterator[bytes], head: bytes, size: int, last_log_id: LogId) -> bytes:
    """Return `head` and as many chunks as are needed for `size` bytes.

    Raises:
        Damaged: The chunks have fewer bytes.
    """
    while len(head) < size:
        chunk = next(chunks, None)
        if chunk is None:
            raise Damaged("the snapshot is truncated inside its session table", path=f"snapshot {last_log_id}")
        head += chunk
    return head
