"""The arguments of the cases: stores to open, entries to write.

A *case* is one test of the storage suite. A case for a log or a snapshot store gets a function that opens the store.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import wraps
from typing import Any

import msgspec

from raft_engine.errors import StorageError
from raft_engine.storage.interface import LogRun, LogStorage, SnapshotStorage, StateMachine
from raft_engine.types.entry import Entry, EntryKind, make_entry
from raft_engine.types.ids import Incarnation, LogIndex, NodeId, PeerId, Term
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import (
    Membership,
    NodeAddress,
    StoredMembership,
    encode_membership,
    uniform,
)

OpenLog = Callable[[], LogStorage]
"""Opens the log. A second call opens the same log again."""

OpenSnapshots = Callable[[], SnapshotStorage]


class MachineMaker(msgspec.Struct, frozen=True):
    """The description of a state machine for `run_suite`.

    Attributes:
        make: A function that returns a new, empty machine.
        data: A function that returns the command of entry `i`. Every command must change the state.
        reopen: A function that closes a machine as the exit of its process would, and returns the
            restarted machine. None means that nothing survives a restart.
    """

    make: Callable[[], StateMachine]
    data: Callable[[int], bytes]
    reopen: Callable[[StateMachine], StateMachine] | None = None

    def restarted(self, machine: StateMachine) -> StateMachine:
        """Return `machine` as it is after a restart."""
        return self.make() if self.reopen is None else self.reopen(machine)


class Stores(msgspec.Struct, frozen=True):
    """All stores of a node, for the cases about its start."""

    open_log: OpenLog
    open_snapshots: OpenSnapshots
    machine: MachineMaker


def log_id(term: int, index: int) -> LogId:
    return LogId(Term(term), NodeId(1), LogIndex(index))


def entry(term: int, index: int, data: bytes = b"") -> Entry:
    return make_entry(Term(term), NodeId(1), LogIndex(index), EntryKind.NORMAL, data)


def blanks(first: int, last: int, term: int = 1) -> list[Entry]:
    return [make_entry(Term(term), NodeId(1), LogIndex(index), EntryKind.BLANK, b"") for index in range(first, last + 1)]


def membership(*voters: int) -> Membership:
    peers = [PeerId(NodeId(voter), Incarnation(f"{voter:032x}")) for voter in voters]
    return uniform(peers, {peer.node_id: NodeAddress(f"n{peer.node_id}:1", f"http://n{peer.node_id}:2") for peer in peers})


def membership_entry(term: int, index: int, *voters: int) -> Entry:
    return make_entry(Term(term), NodeId(1), LogIndex(index), EntryKind.MEMBERSHIP, encode_membership(membership(*voters)))


def stored(term: int, index: int, *voters: int) -> StoredMembership:
    """Return the membership of `voters`, as stored by the entry with this term and index."""
    return StoredMembership(log_id(term, index), membership(*voters))


def run(first_index: int, term: int) -> LogRun:
    """Return a run: consecutive entries of one term, which begin at `first_index`."""
    return LogRun(LogIndex(first_index), Term(term), NodeId(1))


def write(log: LogStorage, entries: list[Entry]) -> None:
    log.append(entries)
    log.sync()


def read(log: LogStorage, first: int, last: int) -> list[Entry]:
    """Return entries `first` … `last`, with as many calls as necessary."""
    entries: list[Entry] = []
    while first <= last:
        part = log.read(LogIndex(first - 1), LogIndex(last), 1 << 30)
        assert part, "a read returns at least one entry"
        entries += part
        first += len(part)
    return entries


def reopened(log: LogStorage, open_log: OpenLog) -> LogStorage:
    log.close()
    return open_log()


class Opened[Store: (LogStorage, SnapshotStorage)]:
    """A store, with the function that opens it again."""

    def __init__(self, open_store: Callable[[], Store]) -> None:
        self._open_store: Callable[[], Store] = open_store
        self._store: Store | None = open_store()

    @property
    def store(self) -> Store:
        if self._store is None:
            raise StorageError("it could not be opened again", path="the store")
        return self._store

    def reopen(self) -> Store:
        self.close()
        self._store = self._open_store()
        return self._store

    def close(self) -> None:
        if self._store is not None:
            self._store.close()
            self._store = None


def with_reopen[Store: (LogStorage, SnapshotStorage)](
    check: Callable[[Store, Callable[[], Store]], None],
) -> Callable[[Callable[[], Store]], None]:
    """Turn a check into a case, which opens the store and closes it if the check passes. The check gets the store,
    and a function that reopens it.
    """

    @wraps(check)
    def case(open_store: Callable[[], Store]) -> None:
        opened = Opened(open_store)
        check(opened.store, opened.reopen)
        opened.close()

    return case


def on_new_store[Store: (LogStorage, SnapshotStorage)](
    check: Callable[[Store], None],
) -> Callable[[Callable[[], Store]], None]:
    """Turn a check that never reopens its store into a case, which opens the store and closes it if the check passes."""

    @wraps(check)
    def case(open_store: Callable[[], Store]) -> None:
        store = open_store()
        check(store)
        store.close()

    return case


def refuses(call: Callable[[], object], error: type[Exception] = StorageError) -> bool:
    try:
        call()
    except error:
        return True
    return False


class Broken(Exception):
    """Raised by a state machine while it creates its chunks."""


def breaking(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the chunks, and then raise `Broken`."""
    yield from chunks
    raise Broken


def cases_in(names: Mapping[str, Any]) -> list[Any]:
    """Return the `check_` functions among a module's names, in the order of their definitions."""
    return [case for name, case in names.items() if name.startswith("check_")]
