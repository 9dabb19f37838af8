"""The scripts with which `crash_points` tests points: log, snapshots and a state machine on disk.

After any crash the node must start, and its state machine and log together must lead to the state
after the last durable entry, whatever was purged or was being installed.
See `runtime/durable_points.py`.

The scripts for checkpoint snapshots use a model in place of the SQLite store, and
`tests/kv/disk/test_file_transfer.py` checks the syncs of the real store.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Final

from raft_engine.kv.commands import encode_put
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.runtime.durable_points import Points
from raft_engine.runtime.startup_recovery import restore_node
from raft_engine.storage.directory.new_cluster import begin_cluster
from raft_engine.storage.directory.replacement import finish_replacement
from raft_engine.storage.files import Files, storage_failed
from raft_engine.storage.log.segment_log import SegmentLog
from raft_engine.storage.snapshot_files import SnapshotFiles
from raft_engine.testing.crash_scripts import DATA, Call, Script, Subject
from raft_engine.testing.log_scripts import SEGMENT_BYTES
from raft_engine.testing.sim.file_store import FileStore, encode_file
from raft_engine.testing.snapshot_scripts import SnapshotView, shipped
from raft_engine.testing.storage_cases.given import log_id, stored
from raft_engine.types.entry import Entry, EntryKind, make_entry
from raft_engine.types.ids import LogIndex, NodeId, Term
from raft_engine.types.log_id import LogId
from raft_engine.types.messages import SnapshotChunk
from raft_engine.types.snapshot import POINT_SUFFIX, SnapshotMeta
from raft_engine.types.vote import Vote
from tests.campaigns.replacement_scripts import ADDRESS, NEW_IDENTITY

_MEMBERS: Final = stored(1, 1, 1, 2, 3)
_LEADER: Final = Vote(Term(1), NodeId(1), committed=True)
_PIECE_BYTES: Final = 400


class StartedNode:
    """The stores of a node, after the recovery of its start. `keep`: as in `SnapshotFiles`."""

    def __init__(self, files: Files, keep: int = 1) -> None:
        self.files = files
        finish_replacement(DATA, files)
        self.log = SegmentLog(DATA, files=files, segment_bytes=SEGMENT_BYTES, prepare_ahead=False)
        self.snapshots = SnapshotFiles(DATA, files=files, keep=keep)
        self.store = FileStore(DATA, files)
        self.points = Points(self.store, self.snapshots)
        restore_node(self.log, self.snapshots, self.store)

    def apply_log(self, store: MemoryStore) -> None:
        while store.last_applied.index < (last := self.log.state().last.index):
            store.apply(self.log.read(store.last_applied.index, last, 1 << 20))

    def close(self) -> None:
        self.snapshots.close()
        self.log.close()


PointCall = Call[StartedNode, int]
"""What a node holds is the index of the last entry whose effect it has or can apply."""


def _entries(after: int, upto: int) -> list[Entry]:
    indexes = map(LogIndex, range(after + 1, upto + 1))
    return [make_entry(Term(1), NodeId(1), at, EntryKind.NORMAL, encode_put(b"%d" % (at % 9), b"%d" % at)) for at in indexes]


def _state_after(index: int) -> MemoryStore:
    store = MemoryStore()
    store.apply(_entries(0, index))
    return store


def _look(node: StartedNode) -> int:
    store = MemoryStore()
    store.restore(node.store.snapshot(), node.store.last_applied)
    node.apply_log(store)
    assert encode_file(store) == encode_file(_state_after(store.last_applied.index)), "the state is that of its entries"
    return store.last_applied.index


def _call(name: str, act: Callable[[StartedNode], object], stages: Callable[[int], Sequence[int]]) -> PointCall:
    def do(node: StartedNode) -> StartedNode:
        try:
            act(node)
        except OSError as error:  # as the engine does
            raise storage_failed(error, name, DATA) from error
        return node

    return Call(name, do, stages, is_promise=True)


def write(count: int) -> PointCall:
    """Append entries durably, and apply them."""

    def act(node: StartedNode) -> None:
        last = node.log.state().last.index
        node.log.append(_entries(last, last + count))
        node.log.sync()
        node.apply_log(node.store)

    return _call(f"write {count}", act, lambda before: range(before, before + count + 1))


def snapshot(*, full: bool = False) -> PointCall:
    """Take a snapshot of what is applied, and purge the log up to it."""

    def act(node: StartedNode) -> None:
        applied = node.store.last_applied
        if full:
            node.snapshots.build(applied, _MEMBERS, node.store.snapshot())
        else:
            node.points.save(applied, _MEMBERS)
        node.log.purge(applied)
        node.log.sync()

    return _call("full snapshot" if full else "point", act, lambda before: [before])


def install(index: int, *, full: bool = False) -> PointCall:
    """Receive and install a leader's file or full snapshot, and reset the log."""
    state = _state_after(index)
    data = encode_file(state)
    meta = SnapshotMeta(log_id(1, index), _MEMBERS, f"leader{index}{POINT_SUFFIX}", len(data))
    if full:
        meta, data = shipped(SnapshotView(meta.last_log_id, _MEMBERS, tuple(state.snapshot())))

    def act(node: StartedNode) -> None:
        for at in range(0, len(data), _PIECE_BYTES):
            chunk = SnapshotChunk(_LEADER, 1, 1, meta, at, data[at : at + _PIECE_BYTES], at + _PIECE_BYTES >= len(data))
            node.points.receive(chunk, lambda _share: None)
        node.snapshots.adopt(meta)
        node.points.restore(meta, node.snapshots.open(meta))
        node.log.reset(meta.last_log_id)
        node.log.sync()

    return _call(f"install {'a full snapshot' if full else 'a file'} at {index}", act, lambda before: [before, index])


def restore(index: int) -> PointCall:
    """Begin a new cluster from a backup, with a point and no full snapshot, and start."""

    def build(directory: Path, chunks: Iterable[bytes], last_log_id: LogId, files: Files) -> int:
        store = FileStore(directory.parent, files)
        store.restore(chunks, last_log_id)
        return store.make_durable()

    def do(node: StartedNode) -> StartedNode:
        node.close()
        base, state = log_id(1, index), _state_after(index)
        try:
            begin_cluster(DATA, NEW_IDENTITY, ADDRESS, base, lambda _scratch: state.snapshot(), node.files, build)
        except OSError as error:
            raise storage_failed(error, "making a new cluster", DATA) from error
        return StartedNode(node.files)

    return Call(f"restore at {index}", do, lambda before: [before, index], is_promise=True)


def restart(*, keep: int = 1) -> PointCall:
    """Start again. With `keep` above 1, a full snapshot replaces a point."""

    def do(node: StartedNode) -> StartedNode:
        node.close()
        return StartedNode(node.files, keep)

    return Call(f"restart, keeping {keep}", do, lambda before: [before], is_promise=True)


POINT_SUBJECT: Final[Subject[StartedNode, int]] = Subject(
    open=StartedNode,
    look=_look,
    close=StartedNode.close,
    blank=0,
    go_on=lambda _found: [write(1), snapshot()],
    is_checked=lambda path: "/log/" not in path,  # `log_scripts` alters those
    refuses_after_failure=False,
)
POINT_SCRIPTS: Final[tuple[Script[StartedNode, int], ...]] = (
    Script("save one", [write(2), snapshot()]),
    Script("install a file", [install(30)]),
    Script("install a file over a point", [write(2), snapshot(), install(45), write(2)]),
    Script("install a full snapshot over a point", [write(2), snapshot(), install(30, full=True), write(1), snapshot()]),
    Script("restore a backup over a point", [write(2), snapshot(), restore(30), write(1)]),
    Script("replace a full snapshot", [write(2), snapshot(full=True), write(1), snapshot(), restart()]),
    Script("return to full snapshots", [write(2), snapshot(), write(1), restart(keep=2)]),
)
