"""The scripts of calls with which `crash_points` tests a `SnapshotStorage`.

After a crash there must be a complete snapshot: either the previous snapshot, or the one that was
being written or adopted. A snapshot that was finished or adopted is never lost, and no partial
files remain. See the contract in `storage/interface`.

`build`, `receive`, `reopen` and `read_while` each return a `Call`. Its `do` acts on the store. Its *stages*
list what the store may hold if the call is interrupted, given what it held before. A call is a *promise*
if everything so far must be durable once it has returned.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from raft_engine.storage.files import Files
from raft_engine.storage.interface import SnapshotStorage
from raft_engine.storage.snapshot_format import encode_snapshot, new_snapshot_id
from raft_engine.storage.stored_snapshot import StoredSnapshot
from raft_engine.testing.crash_scripts import DATA, Call, Script, Subject
from raft_engine.testing.storage_cases.given import Opened, log_id, stored
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import StoredMembership
from raft_engine.types.snapshot import SnapshotMeta

OpenSnapshots = Callable[[Path, Files], SnapshotStorage]


class SnapshotView(msgspec.Struct, frozen=True):
    """The newest snapshot. `last_log_id` is None if there is no snapshot."""

    last_log_id: LogId | None = None
    membership: StoredMembership | None = None
    chunks: tuple[bytes, ...] = ()

    def __repr__(self) -> str:
        return f"{self.last_log_id}, chunks of {[len(chunk) for chunk in self.chunks]} bytes"


class OpenedSnapshots(Opened[SnapshotStorage]):
    """The snapshot store on which the calls of a script work."""


SnapshotCall = Call[OpenedSnapshots, SnapshotView]
SnapshotScript = Script[OpenedSnapshots, SnapshotView]


def look(store: SnapshotStorage) -> SnapshotView:
    meta = store.newest()
    if meta is None:
        return SnapshotView()
    return SnapshotView(meta.last_log_id, meta.membership, tuple(store.open(meta)))


def snapshot_subject(open_store: OpenSnapshots) -> Subject[OpenedSnapshots, SnapshotView]:
    """Return a snapshot store as a subject for `explore`.

    Args:
        open_store: A function of a directory and a `Files` that opens the store there.
    """
    return Subject(
        open=lambda files: OpenedSnapshots(partial(open_store, DATA, files)),
        look=lambda opened: look(opened.store),
        close=OpenedSnapshots.close,
        blank=SnapshotView(),
        go_on=_go_on,
        refuses_after_failure=False,
    )


def _go_on(_found: SnapshotView) -> Sequence[SnapshotCall]:
    """Build one more snapshot."""
    return [build(9999, b"after the crash", term=999)]


def build(index: int, *chunks: bytes, term: int = 1) -> SnapshotCall:
    """Build a snapshot that ends with entry `index`. An older snapshot does not replace the present
    snapshot.
    """
    voters = (1, 2, 3)
    membership_term = 1
    membership_index = 1
    made = SnapshotView(log_id(term, index), stored(membership_term, membership_index, *voters), chunks)

    def do(opened: OpenedSnapshots) -> OpenedSnapshots:
        opened.store.build(log_id(term, index), stored(membership_term, membership_index, *voters), chunks)
        return opened

    return Call(f"build {made}", do, partial(_newer, made), is_promise=True)


def receive(index: int, *chunks: bytes, piece: int = 700, part: float = 1.0, adopts: bool = True) -> SnapshotCall:
    """Receive a leader's snapshot that ends with entry `index`.

    Args:
        piece: The number of bytes that arrive at a time.
        part: The share of the snapshot that arrives at all.
        adopts: Whether a complete snapshot is then adopted. Only then does it take effect.
    """
    membership = stored(2, 2, 4, 5)  # term 2, index 2, and the voters 4 and 5
    made = SnapshotView(log_id(2, index), membership, chunks)
    meta, data = shipped(made)
    takes_effect = adopts and part >= 1.0

    def do(opened: OpenedSnapshots) -> OpenedSnapshots:
        for offset in range(0, int(len(data) * part), piece):
            opened.store.receive(meta, offset, data[offset : offset + piece], done=offset + piece >= len(data))
        if takes_effect:
            opened.store.adopt(meta)
        return opened

    stages = partial(_newer, made) if takes_effect else _unchanged
    return Call(f"receive {part:.0%} of {made}", do, stages, is_promise=True)


def reopen() -> SnapshotCall:
    def do(opened: OpenedSnapshots) -> OpenedSnapshots:
        opened.reopen()
        return opened

    return Call("reopen", do, _unchanged, is_promise=True)


def read_while(call: SnapshotCall) -> SnapshotCall:
    """Make a call while the newest snapshot is being read and sent. Reading and sending must still
    succeed.
    """

    def do(opened: OpenedSnapshots) -> OpenedSnapshots:
        meta = opened.store.newest()
        assert meta is not None
        before = look(opened.store)
        reading = opened.store.open(meta)
        first = next(reading)
        first_piece_bytes = 64
        with closing(StoredSnapshot(opened.store, meta)) as transfer:
            sent_first = transfer.read(0, first_piece_bytes)
            opened = call.do(opened)
            assert (first, *reading) == before.chunks
            sent_rest = transfer.read(first_piece_bytes, meta.size_bytes)
        assert len(sent_first) + len(sent_rest) == meta.size_bytes
        return opened

    return Call(f"{call.name} while the one before is read", do, call.stages, call.is_promise)


def shipped(view: SnapshotView) -> tuple[SnapshotMeta, bytes]:
    """Return a snapshot as a leader sends it."""
    assert view.last_log_id is not None
    assert view.membership is not None
    meta = SnapshotMeta(view.last_log_id, view.membership, new_snapshot_id(view.last_log_id, secrets.randbits(32)))
    data = b"".join(encode_snapshot(meta, view.chunks))
    return msgspec.structs.replace(meta, size_bytes=len(data)), data


def _newer(made: SnapshotView, before: SnapshotView) -> Sequence[SnapshotView]:
    """Return the stages of a call that stores `made`. It replaces `before`, unless that is newer."""
    assert made.last_log_id is not None
    if before.last_log_id is not None and before.last_log_id > made.last_log_id:
        return [before]
    return [before, made]


def _unchanged(before: SnapshotView) -> Sequence[SnapshotView]:
    return [before]


_SMALL: Final = (b"state",)
_CHUNKS: Final = (b"a" * 700, b"", b"b" * 1300, bytes(520))

SNAPSHOT_SCRIPTS: Final[tuple[SnapshotScript, ...]] = (
    Script("build one", [build(10, *_SMALL)]),
    Script("build an empty one", [build(10)]),
    Script("build chunks of many sizes", [build(10, *_CHUNKS), reopen()]),
    Script("build one after the other", [build(10, *_SMALL), build(20, *_CHUNKS), build(30, *_SMALL)]),
    Script("build the same again", [build(10, *_SMALL), build(10, *_CHUNKS)]),
    Script("build an older one", [build(20, *_SMALL), build(10, *_CHUNKS)]),
    Script("install", [receive(10, *_CHUNKS), reopen()]),
    Script("install over an existing one", [build(10, *_CHUNKS), receive(20, *_CHUNKS), build(30, *_SMALL)]),
    Script("install byte by byte", [receive(10, b"state", piece=37)]),
    Script("an install that stops", [build(10, *_SMALL), receive(20, *_CHUNKS, part=0.5), reopen(), build(30, *_SMALL)]),
    Script("an install that another one replaces", [receive(10, *_CHUNKS, part=0.5), receive(20, *_CHUNKS)]),
    Script("received and not adopted", [build(10, *_SMALL), receive(20, *_CHUNKS, adopts=False), reopen()]),
    Script("replaced while it is read", [build(10, *_CHUNKS), read_while(build(20, *_SMALL)), reopen()]),
    Script("installed while one is shipped", [build(10, *_CHUNKS), read_while(receive(20, *_CHUNKS))]),
)
"""The scripts that every snapshot store must pass."""
