"""A wrapper around a state machine that applies each write of a client once, however often it is
sent.

    machine = ExactlyOnce(Counter())
    raft = await open_raft(…, state_machine=machine)
    session = await Session.open(raft.client_write)
    await session.write(b"5")

A client opens a session, whose id is the index of the entry that opened it. The client numbers its
writes (`serial`). Each write also reports its *floor*, the number below which the client has received all results.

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

MAGIC: Final = bytes.fromhex("f1a75e5510a1d3c9")
"""The prefix of data for this wrapper. All other data goes to the wrapped machine. The prefix is a
random constant, so other data begins with it by chance only once in 2**64.
"""
_WRITE: Final = struct.Struct("<8sQQQ")
"""The prefix of a numbered write: `MAGIC`, the session, the number and the floor."""
_LENGTH: Final = struct.Struct("<Q")
OPEN: Final = MAGIC
"""The data of the entry that opens a session."""
SESSIONS_MAX: Final = 10_000
"""The number of sessions that are kept. The least recently used session is dropped first."""
RESULTS_MAX: Final = 1024
"""The number of results kept for one session, which limits the writes that a client may have in
progress."""
_RESERVED: Final = None
"""Stands in the session table for the result of a write that is still being applied."""


class Expired(msgspec.Struct, frozen=True):
    """The result of a write that was not applied because its session, or its number, is no longer
    known.
    """

    session: int


class _SessionState(msgspec.Struct):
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
        self._sessions: OrderedDict[int, _SessionState] = OrderedDict()

    def __len__(self) -> int:
        return len(self._sessions)

    def open(self, session: int) -> None:
        """Add a session with the id `session`."""
        self._sessions[session] = _SessionState()
        while len(self._sessions) > self._sessions_max:
            self._sessions.popitem(last=False)

    def find(self, session: int, serial: int, floor: int) -> tuple[bool, object]:
        """Register a write in the table, and return its result if it has one. If there is no result
        yet, the caller applies the write and calls `keep`.

        This changes the replicated table: it marks the session as used, drops the results below
        `floor`, and reserves a place for a new write. So call it only while applying the write's entry.

        Args:
            session: The session's id.
            serial: The number of the write within its session.
            floor: The number below which the client has received every result.

        Returns:
            Whether the write is answered already, and its result. The result is `Expired` if the
            session or the write is no longer known.
        """
        state = self._sessions.get(session)
        if state is None or serial < state.floor:
            return True, Expired(session)
        self._sessions.move_to_end(session)
        # The floor never falls, and never passes this write, whose result is still needed.
        state.floor = max(state.floor, min(floor, serial))
        for answered in [number for number in state.results if number < state.floor]:
            del state.results[answered]
        if serial in state.results:
            return True, state.results[serial]
        if len(state.results) >= self._results_max:
            return True, Expired(session)
        # `keep` may follow only at the end of a batch, and nodes batch differently. Reserve the place now, so that
        # every node reaches `results_max` at the same write.
        state.results[serial] = _RESERVED
        return False, None

    def keep(self, session: int, serial: int, result: object) -> None:
        """Store the result of a write for which `find` had none.

        Args:
            session: The session's id.
            serial: The number of the write within its session.
            result: What the state machine returned.
        """
        state = self._sessions.get(session)
        if state is not None and serial in state.results:
            state.results[serial] = result

    def writes(self) -> list[tuple[int, int]]:
        """Return the session and number of each write whose result a client may still request."""
        return [(session, serial) for session, state in self._sessions.items() for serial in state.results]

    def to_bytes(self) -> bytes:
        """Return the table as bytes.

        Raises:
            TypeError: A result cannot be encoded as msgpack.
        """
        return msgspec.msgpack.encode([(session, state.floor, state.results) for session, state in self._sessions.items()])

    def replace(self, data: bytes) -> None:
        """Replace the table with `data` from `to_bytes`.

        Raises:
            ValueError: The data is not a session table. The table is unchanged.
        """
        try:
            stored = msgspec.msgpack.decode(data, type=list[tuple[int, int, dict[int, object]]])
        except msgspec.MsgspecError as error:
            raise ValueError(f"invalid session table: {error}") from error
        self._sessions = OrderedDict((session, _SessionState(floor, results)) for session, floor, results in stored)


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
        # `check` is an optional method of a state machine. The wrapper has it only if the wrapped machine does.
        if check_of(inner) is not None:
            self.check = self._check

    def _check(self, data: bytes) -> None:
        """Let the wrapped machine check the data that it will get."""
        assert isinstance(self.inner, ChecksWrites), "`check` is set only if the wrapped machine has one"
        if data == OPEN:
            return
        numbered = split_data(data)
        if numbered is None:
            self.inner.check(data)
        else:
            _session, _serial, _floor, inner_data = numbered
            self.inner.check(inner_data)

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
        batch = _Batch(self.inner, self.table)
        for entry in entries:
            write = split(entry)
            if write is None:
                batch.add_unnumbered(entry)
                continue
            session, serial, floor, data = write
            if (session, serial) in batch.new_writes:  # a repetition needs the result of its first copy
                results += batch.flush()
            batch.add_numbered(entry, session, serial, floor, data)
        results += batch.flush()
        return results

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
        table, inner_chunks = _split_snapshot(iter(chunks), last_log_id)
        try:
            self.table.replace(table)
        except ValueError as error:
            raise Damaged(str(error), path=f"snapshot {last_log_id}") from error
        self.inner.restore(inner_chunks, last_log_id)


_FROM_INNER: Final = object()
"""A placeholder for a result of the wrapped machine."""


class _Batch:
    """Collects entries, so that the wrapped machine applies them in one call.

    If the session table decides the result of an entry, the wrapped machine gets a blank entry in its place.
    """

    def __init__(self, inner: StateMachine, table: SessionTable) -> None:
        self._inner = inner
        self._table = table
        self._entries: list[Entry] = []
        self._results: list[object] = []
        """For each of `_entries`, the result that the table has decided, or `_FROM_INNER`."""
        self.new_writes: dict[tuple[int, int], int] = {}
        """The position in this batch of each write that has no result yet, by session and number."""

    def add_unnumbered(self, entry: Entry) -> None:
        """Add an entry that opens a session, or that has nothing to do with sessions."""
        if entry.kind == EntryKind.NORMAL and entry.data == OPEN:
            self._table.open(entry.index)
            self._entries.append(_blank(entry))
            self._results.append(entry.index)
        else:
            self._entries.append(entry)
            self._results.append(_FROM_INNER)

    def add_numbered(self, entry: Entry, session: int, serial: int, floor: int, data: bytes) -> None:
        """Add a write of a session. The wrapped machine gets its `data` only if the write is new."""
        is_answered, result = self._table.find(session, serial, floor)
        if is_answered:
            self._entries.append(_blank(entry))
            self._results.append(result)
        else:
            self.new_writes[session, serial] = len(self._entries)
            self._entries.append(make_entry(entry.term, entry.node_id, entry.index, EntryKind.NORMAL, data))
            self._results.append(_FROM_INNER)

    def flush(self) -> list[object]:
        """Apply the entries, store the results of the new writes, empty the batch, and return all its results."""
        if not self._entries:
            return []
        results = self._results
        for position, result in enumerate(self._inner.apply(self._entries)):
            if results[position] is _FROM_INNER:
                results[position] = result
        for (session, serial), position in self.new_writes.items():
            self._table.keep(session, serial, results[position])
        self._entries.clear()
        self._results = []
        self.new_writes.clear()
        return results


def write_data(session: int, serial: int, floor: int, data: bytes) -> bytes:
    """Return the data of an entry that applies `data` once."""
    return _WRITE.pack(MAGIC, session, serial, floor) + data


def split(entry: Entry) -> tuple[int, int, int, bytes] | None:
    """Return the session, number, floor and data of a numbered write, or None for any other entry."""
    return split_data(entry.data) if entry.kind == EntryKind.NORMAL else None


def split_data(data: bytes) -> tuple[int, int, int, bytes] | None:
    """Like `split`, for the data of an entry."""
    if len(data) < _WRITE.size or not data.startswith(MAGIC):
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


def _split_snapshot(chunks: Iterator[bytes], last_log_id: LogId) -> tuple[bytes, Iterator[bytes]]:
    """Return the session table of a snapshot, and the chunks of the wrapped state.

    A snapshot is the table's length, the table, and the wrapped state. A chunk may end anywhere.
    """
    head = _read_at_least(chunks, b"", _LENGTH.size, last_log_id)
    (table_length,) = _LENGTH.unpack_from(head)
    table_end = _LENGTH.size + table_length
    head = _read_at_least(chunks, head, table_end, last_log_id)
    table = head[_LENGTH.size : table_end]
    start_of_state = head[table_end:]
    return table, prefixed(start_of_state or None, chunks)


def _read_at_least(chunks: Iterator[bytes], head: bytes, size: int, last_log_id: LogId) -> bytes:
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
