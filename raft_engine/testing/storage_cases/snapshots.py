"""The cases for a `SnapshotStorage`.

The numbers in the cases read as `log_id(term, index)` and, for a membership, `stored(term, index, *voters)`.
`receive` returns how many bytes the store has of the snapshot, and whether the snapshot is complete.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import pairwise

from raft_engine.storage.interface import SnapshotStorage
from raft_engine.storage.stored_snapshot import StoredSnapshot
from raft_engine.testing.storage_cases.given import (
    Broken,
    OpenSnapshots,
    breaking,
    cases_in,
    log_id,
    on_new_store,
    refuses,
    stored,
    with_reopen,
)
from raft_engine.types.log_id import BEFORE_LOG
from raft_engine.types.membership import (
    EMPTY_MEMBERSHIP,
    StoredMembership,
)
from raft_engine.types.snapshot import SnapshotMeta

_CHUNKS = [b"first", b"", b"\0" * 5000, bytes(range(256)) * 40]
_Piece = tuple[int, bytes]
"""An offset in a stored snapshot, and the bytes that one message carries from there."""


def _shipped(source: SnapshotStorage, meta: SnapshotMeta, step: int) -> list[_Piece]:
    """Return the pieces of a snapshot as they are sent."""
    return [(offset, source.read_chunk(meta, offset, step)) for offset in range(0, meta.size_bytes, step)]


@on_new_store
def check_a_new_store_has_no_snapshot(snapshots: SnapshotStorage) -> None:
    assert snapshots.newest() is None


@on_new_store
def check_a_built_snapshot_gives_back_its_chunks(snapshots: SnapshotStorage) -> None:
    meta = snapshots.build(log_id(2, 40), stored(1, 1, 1, 2), iter(_CHUNKS))
    assert list(snapshots.open(meta)) == _CHUNKS


@on_new_store
def check_a_snapshot_names_what_it_covers(snapshots: SnapshotStorage) -> None:
    meta = snapshots.build(log_id(2, 40), stored(1, 1, 1, 2), _CHUNKS)
    assert (meta.last_log_id, meta.membership) == (log_id(2, 40), stored(1, 1, 1, 2))
    assert meta.size_bytes >= sum(map(len, _CHUNKS))
    assert meta.snapshot_id
    assert snapshots.newest() == meta


@on_new_store
def check_a_snapshot_of_nothing_is_allowed(snapshots: SnapshotStorage) -> None:
    meta = snapshots.build(BEFORE_LOG, StoredMembership(BEFORE_LOG, EMPTY_MEMBERSHIP), [])
    assert list(snapshots.open(meta)) == []
    assert snapshots.newest() == meta


@on_new_store
def check_two_builds_of_the_same_state_have_different_ids(snapshots: SnapshotStorage) -> None:
    first = snapshots.build(log_id(1, 1), stored(1, 1, 1), [b"a"])
    second = snapshots.build(log_id(1, 1), stored(1, 1, 1), [b"a"])
    assert first.snapshot_id != second.snapshot_id
    assert snapshots.newest() == second


@with_reopen
def check_the_newest_snapshot_is_kept(snapshots: SnapshotStorage, reopen: OpenSnapshots) -> None:
    snapshots.build(log_id(1, 10), stored(1, 1, 1), [b"old"])
    newest = snapshots.build(log_id(1, 20), stored(1, 1, 1), [b"new"])
    assert snapshots.newest() == newest
    snapshots = reopen()
    assert snapshots.newest() == newest
    assert list(snapshots.open(newest)) == [b"new"]


@on_new_store
def check_a_snapshot_is_shipped_piece_by_piece(snapshots: SnapshotStorage) -> None:
    meta = snapshots.build(log_id(1, 10), stored(1, 1, 1), _CHUNKS)
    for step in (7, 1000, meta.size_bytes, meta.size_bytes * 2):
        assert sum(len(data) for _, data in _shipped(snapshots, meta, step)) == meta.size_bytes
    assert snapshots.read_chunk(meta, meta.size_bytes, 100) == b""


@on_new_store
def check_a_replaced_snapshot_is_shipped_to_its_end(snapshots: SnapshotStorage) -> None:
    old = snapshots.build(log_id(1, 10), stored(1, 1, 1), _CHUNKS)
    with closing(StoredSnapshot(snapshots, old)) as transfer:
        begin = transfer.read(0, 100)
        snapshots.build(log_id(1, 20), stored(1, 1, 1), [b"new"])
        rest = transfer.read(100, old.size_bytes)
    assert len(begin + rest) == old.size_bytes


@on_new_store
def check_an_unknown_snapshot_is_refused(snapshots: SnapshotStorage) -> None:
    unknown = SnapshotMeta(log_id(1, 1), stored(1, 1, 1), "T1-N1.1-00000000", 100)
    assert refuses(lambda: snapshots.read_chunk(unknown, 0, 10))
    assert refuses(lambda: list(snapshots.open(unknown)))
    assert refuses(lambda: snapshots.adopt(unknown))


def _check_reception(open_snapshots: OpenSnapshots, rearrange: Callable[[list[_Piece]], Iterable[_Piece]]) -> None:
    """Check that a snapshot is received completely when its pieces are sent as `rearrange` returns them.

    One store plays both sides. It builds the snapshot, then builds a newer one so that it no longer
    has the first, and then receives the first.
    """
    snapshots = open_snapshots()
    meta = snapshots.build(log_id(1, 10), stored(1, 1, 1), _CHUNKS)
    shipped = _shipped(snapshots, meta, 997)
    snapshots.build(log_id(1, 12), stored(1, 1, 1), [b"mine"])
    complete = False
    for offset, data in rearrange(shipped):
        is_last = offset + len(data) == meta.size_bytes
        stored_bytes, complete = snapshots.receive(meta, offset, data, done=is_last)
        assert stored_bytes <= meta.size_bytes
    assert complete
    snapshots.close()


def check_a_snapshot_is_received_in_order(open_snapshots: OpenSnapshots) -> None:
    _check_reception(open_snapshots, lambda pieces: pieces)


def check_pieces_that_come_twice_are_skipped(open_snapshots: OpenSnapshots) -> None:
    _check_reception(open_snapshots, lambda pieces: [piece for piece in pieces for _ in range(2)])


def check_pieces_that_overlap_are_joined(open_snapshots: OpenSnapshots) -> None:
    def overlapping(pieces: list[_Piece]) -> Iterable[_Piece]:
        """Begin each piece after the first with the last 500 bytes of the previous piece."""
        yield pieces[0]
        for (_, previous), (offset, data) in pairwise(pieces):
            yield offset - 500, previous[-500:] + data

    _check_reception(open_snapshots, overlapping)


@on_new_store
def check_a_gap_is_answered_with_where_to_go_on(snapshots: SnapshotStorage) -> None:
    meta = SnapshotMeta(log_id(1, 10), stored(1, 1, 1), "T1-N1.10-aaaaaaaa", 3000)
    assert snapshots.receive(meta, 0, b"x" * 1000, done=False) == (1000, False)
    assert snapshots.receive(meta, 2000, b"x" * 1000, done=True) == (1000, False)
    assert snapshots.receive(meta, 0, b"", done=False) == (1000, False)


@on_new_store
def check_more_bytes_than_announced_are_not_taken(snapshots: SnapshotStorage) -> None:
    meta = SnapshotMeta(log_id(1, 10), stored(1, 1, 1), "T1-N1.10-bbbbbbbb", 1000)
    assert snapshots.receive(meta, 0, b"x" * 2000, done=True) == (0, False)


@on_new_store
def check_another_snapshot_starts_anew(snapshots: SnapshotStorage) -> None:
    first = SnapshotMeta(log_id(1, 10), stored(1, 1, 1), "T1-N1.10-cccccccc", 3000)
    second = SnapshotMeta(log_id(1, 20), stored(1, 1, 1), "T1-N1.20-dddddddd", 3000)
    assert snapshots.receive(first, 0, b"x" * 1000, done=False) == (1000, False)
    assert snapshots.receive(second, 1000, b"y" * 1000, done=False) == (0, False)
    assert snapshots.receive(second, 0, b"y" * 500, done=False) == (500, False)


@on_new_store
def check_a_damaged_snapshot_is_received_again(snapshots: SnapshotStorage) -> None:
    meta = snapshots.build(log_id(1, 10), stored(1, 1, 1), _CHUNKS)
    data = snapshots.read_chunk(meta, 0, meta.size_bytes)
    snapshots.build(log_id(1, 11), stored(1, 1, 1), [b"mine"])  # supersedes the first snapshot
    for position in (0, len(data) // 2, len(data) - 1):
        flipped = data[:position] + bytes([data[position] ^ 1]) + data[position + 1 :]
        assert snapshots.receive(meta, 0, flipped, done=True) == (0, False), position
    assert refuses(lambda: snapshots.adopt(meta))
    assert snapshots.receive(meta, 0, data, done=True) == (meta.size_bytes, True)


@on_new_store
def check_an_incomplete_snapshot_is_not_adopted(snapshots: SnapshotStorage) -> None:
    meta = SnapshotMeta(log_id(1, 10), stored(1, 1, 1), "T1-N1.10-eeeeeeee", 3000)
    snapshots.receive(meta, 0, b"x" * 1000, done=False)
    assert refuses(lambda: snapshots.adopt(meta))
    assert snapshots.newest() is None


@on_new_store
def check_a_received_snapshot_counts_when_it_is_adopted(snapshots: SnapshotStorage) -> None:
    meta = snapshots.build(log_id(1, 10), stored(1, 1, 1), _CHUNKS)
    data = snapshots.read_chunk(meta, 0, meta.size_bytes)
    mine = snapshots.build(log_id(1, 11), stored(1, 1, 1), [b"mine"])
    theirs = SnapshotMeta(meta.last_log_id, meta.membership, meta.snapshot_id, meta.size_bytes)
    assert snapshots.receive(theirs, 0, data, done=True) == (meta.size_bytes, True)
    assert snapshots.newest() == mine


@with_reopen
def check_what_was_received_but_not_adopted_is_forgotten(snapshots: SnapshotStorage, reopen: OpenSnapshots) -> None:
    meta = SnapshotMeta(log_id(1, 10), stored(1, 1, 1), "T1-N1.10-ffffffff", 3000)
    assert snapshots.receive(meta, 0, b"x" * 1000, done=False) == (1000, False)
    snapshots = reopen()
    assert snapshots.newest() is None
    assert snapshots.receive(meta, 1000, b"x" * 1000, done=False) == (0, False)


@with_reopen
def check_a_build_that_fails_leaves_the_newest_one(snapshots: SnapshotStorage, reopen: OpenSnapshots) -> None:
    kept = snapshots.build(log_id(1, 10), stored(1, 1, 1), _CHUNKS)
    assert refuses(lambda: snapshots.build(log_id(1, 20), stored(1, 1, 1), breaking(_CHUNKS)), Broken), (
        "the failure of the chunks was swallowed"
    )
    assert snapshots.newest() == kept
    assert list(snapshots.open(kept)) == _CHUNKS
    newest = snapshots.build(log_id(1, 21), stored(1, 1, 1), [b"next"])
    snapshots = reopen()
    assert snapshots.newest() == newest


@on_new_store
def check_a_snapshot_that_is_being_read_outlives_its_replacement(snapshots: SnapshotStorage) -> None:
    old = snapshots.build(log_id(1, 10), stored(1, 1, 1), _CHUNKS)
    chunks = snapshots.open(old)
    begin = [next(chunks)]
    snapshots.build(log_id(1, 20), stored(1, 1, 1), [b"new"])
    assert begin + list(chunks) == _CHUNKS


@on_new_store
def check_a_snapshot_is_shipped_by_one_thread_while_others_are_built(snapshots: SnapshotStorage) -> None:
    meta = snapshots.build(log_id(1, 10), stored(1, 1, 1), _CHUNKS)
    expected = snapshots.read_chunk(meta, 0, meta.size_bytes)
    with closing(StoredSnapshot(snapshots, meta)) as transfer, ThreadPoolExecutor(1) as sender:
        transfer.read(0, 1)  # begin the transfer, so that the store keeps the snapshot when it is replaced
        sending = sender.submit(lambda: [transfer.read(offset, 100) for offset in range(0, meta.size_bytes, 100)])
        snapshots.build(log_id(1, 20), stored(1, 1, 1), [b"new"])
    sent = sending.result()
    assert b"".join(sent) == expected


SNAPSHOT_CASES: list[Callable[[OpenSnapshots], None]] = cases_in(globals())
