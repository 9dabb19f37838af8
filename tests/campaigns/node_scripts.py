"""The scripts with which `crash_points` tests the whole data directory of a node.
They start a node, bootstrap its cluster, install a leader's snapshot, purge the log, wipe the node
with its vote kept, restore the retired data, and open directories of earlier versions.
A start makes log and snapshot consistent, as the engine does.
These must never be lost: incarnation, boot counter, vote, durable entries and snapshots, and data
that a wipe has retired.
See `storage/directory/data_dir`, `storage/directory/wipe`.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import count
from pathlib import Path
from typing import Final

import msgspec

from raft_engine.errors import StorageError
from raft_engine.runtime.startup_recovery import restore_node
from raft_engine.storage.directory.closed_log import purge_closed_log
from raft_engine.storage.directory.data_dir import STATE_MACHINE_DIRECTORY, DataDir
from raft_engine.storage.directory.replacement import INCOMING_NAME, REPLACED_NAME, REPLACEMENT_NAME
from raft_engine.storage.directory.wipe_plans import PLAN_NAMES, RETIRED_PATTERN, WIPE_NAME
from raft_engine.storage.files import Files, storage_failed
from raft_engine.storage.generations import GENERATION_NAME, NOTE_NAME
from raft_engine.storage.hard_state import Generations, HardStateFile
from raft_engine.storage.identity import FILE_NAME as IDENTITY_NAME
from raft_engine.storage.identity import Identity
from raft_engine.storage.interface import LogState
from raft_engine.storage.log.index import INDEX_SUFFIX
from raft_engine.storage.log.segment_log import LOG_DIRECTORY
from raft_engine.testing import log_scripts, snapshot_scripts
from raft_engine.testing.crash_scripts import DATA, Call, Script, Subject
from raft_engine.testing.log_scripts import SEGMENT_BYTES, LogView, Op, large
from raft_engine.testing.snapshot_scripts import SnapshotView, shipped
from raft_engine.testing.storage_cases.given import log_id, membership, stored
from raft_engine.types.bootstrap import BootstrapState
from raft_engine.types.entry import Entry, EntryKind, make_entry
from raft_engine.types.hard_state import HardState, Recovery
from raft_engine.types.ids import NOBODY, LogIndex, NodeId, Term
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import encode_membership

MACHINE_FILE: Final = "data"
_REASON: Final = "rejoin of node 1"
_PASSING: Final = {*PLAN_NAMES, NOTE_NAME, INCOMING_NAME, REPLACEMENT_NAME, REPLACED_NAME}
"""Files that no longer exist in a data directory after a start."""


class Part(msgspec.Struct, frozen=True):
    """What a wipe retires: the log without the vote, the snapshot, and the state machine. `before`:
    the recovery that was in progress.
    """

    log: LogView
    snapshot: SnapshotView
    machine: bytes | None
    before: Recovery | None = None
    whole: NodeView | None = None
    """The whole directory, if another one has replaced it."""


class NodeView(msgspec.Struct, frozen=True):
    """Everything that a data directory holds.
    `incarnation` "": any. `boots`: the least number of starts. `retired`: by name. Only names and
    state machines of retired data are compared.
    """

    log: LogView
    incarnation: str = ""
    boots: int = 0
    bootstrap_state: BootstrapState = BootstrapState.BLANK
    snapshot: SnapshotView = SnapshotView()
    machine: bytes | None = None
    retired: tuple[tuple[str, Part], ...] = ()
    leftovers: tuple[str, ...] = ()

    def __repr__(self) -> str:
        names = [(name, part.machine) for name, part in self.retired]
        recovery = self.log.hard_state.recovery
        return (
            f"{self.bootstrap_state.name} {self.incarnation[:6]} boot {self.boots}, log {self.log!r}, {recovery}, snapshot {self.snapshot!r}, "
            f"machine {self.machine!r}, retired {names}, leftovers {self.leftovers}"
        )


BLANK_LOG: Final = LogView(LogState(), HardState(), b"")
NodeCall = Call["OpenedNode", NodeView]
NodeScript = Script["OpenedNode", NodeView]


class _Machine:
    """A state machine in memory that begins with the newest snapshot."""

    def __init__(self) -> None:
        self._applied = BEFORE_LOG

    def applied(self) -> LogId:
        return self._applied

    def apply(self, entries: Sequence[Entry]) -> Sequence[object]:
        raise AssertionError("a node that only starts applies nothing")

    def snapshot(self) -> Iterator[bytes]:
        raise AssertionError("a node that only starts builds no snapshot")

    def restore(self, chunks: Iterable[bytes], last_log_id: LogId) -> None:
        for _chunk in chunks:
            self._applied = last_log_id


class OpenedNode:
    """A data directory after the start of its node, with the function that starts it again."""

    def __init__(self, files: Files) -> None:
        self.files = files
        self._directory: DataDir | None = None
        self.start()

    @property
    def directory(self) -> DataDir:
        if self._directory is None:
            raise StorageError("the directory could not be opened again", path=str(DATA))
        return self._directory

    def start(self) -> None:
        self.close()
        directory = DataDir(
            DATA / "nodes" / "n1", "demo", NodeId(1), files=self.files, segment_bytes=SEGMENT_BYTES, prepare_ahead=False
        )
        try:
            restore_node(directory.log, directory.snapshots, _Machine())
            self._open_machine(directory)
        except BaseException:
            directory.close()
            raise
        self._directory = directory

    def bring_back(self, name: str) -> None:
        """Undo the replacement of the whole directory, as `raft-engine restore` does."""
        directory = DataDir(
            DATA / "nodes" / "n1",
            "demo",
            NodeId(1),
            files=self.files,
            segment_bytes=SEGMENT_BYTES,
            open_stores=False,
            starts=False,
        )
        try:
            directory.restore_retired(name)
        finally:
            directory.close()

    def _open_machine(self, directory: DataDir) -> None:
        """Sync the state machine's directory before use, as every store does with what it finds."""
        try:
            if self.files.exists(directory.state_machine_path):
                self.files.fsync_dir(directory.state_machine_path)
                self.files.fsync_dir(directory.path)
        except OSError as error:
            raise storage_failed(error, "opening the state machine", directory.path) from error

    def close(self) -> None:
        if self._directory is not None:
            self._directory.close()
            self._directory = None


def look(opened: OpenedNode) -> NodeView:
    directory, files = opened.directory, opened.files
    names = files.names(directory.path)
    inner = [f"{name}/{child}" for name in ("log", "snapshots") for child in files.names(directory.path / name)]
    return NodeView(
        log_scripts.look(directory.log),
        directory.identity.incarnation,
        directory.identity.boot_count,
        directory.identity.bootstrap_state,
        snapshot_scripts.look(directory.snapshots),
        _machine_of(directory.path, files),
        tuple(
            (name, Part(BLANK_LOG, SnapshotView(), _machine_of(directory.path / name, files)))
            for name in names
            if RETIRED_PATTERN.fullmatch(name)
        ),
        tuple(name for name in inner if name.endswith(".tmp")) + tuple(name for name in names if name in _PASSING),
    )


def agrees(found: NodeView, expected: NodeView) -> bool:
    """Return whether a directory holds what it must. The boot counter must not go back."""
    return (
        (found.log, found.bootstrap_state, found.snapshot, found.machine)
        == (expected.log, expected.bootstrap_state, expected.snapshot, expected.machine)
        and expected.incarnation in {"", found.incarnation}
        and found.boots >= expected.boots
        and [(name, part.machine) for name, part in found.retired]
        == [(name, part.machine) for name, part in expected.retired]
        and not found.leftovers
    )


def _machine_of(path: Path, files: Files) -> bytes | None:
    file = path / STATE_MACHINE_DIRECTORY / MACHINE_FILE
    return files.read_whole(file) if files.exists(file) else None


def _go_on(found: NodeView) -> Sequence[NodeCall]:
    """Save another vote and append one more entry."""
    entry = make_entry(Term(999), NodeId(1), LogIndex(found.log.state.last.index + 1), EntryKind.NORMAL, b"after the crash")
    return [on_log(log_scripts.save(log_scripts.MARKED), log_scripts.append([entry]))]


def _started_again(view: NodeView) -> NodeView:
    return msgspec.structs.replace(view, boots=view.boots + 1)


NODE_SUBJECT: Final[Subject[OpenedNode, NodeView]] = Subject(
    open=OpenedNode,
    look=look,
    close=OpenedNode.close,
    blank=NodeView(BLANK_LOG),
    go_on=_go_on,
    agrees=agrees,
    after_start=_started_again,
    is_checked=lambda path: not path.endswith(("/lock", ".tmp")) and f"/{STATE_MACHINE_DIRECTORY}/" not in path,
    refuses_after_failure=False,
)


# --- calls ----------------------------------------------------------------------------------------


def node_call(name: str, do: Callable[[OpenedNode], object], stages: Callable[[NodeView], Sequence[NodeView]]) -> NodeCall:
    """Return a call after which everything must be durable."""

    def done(opened: OpenedNode) -> OpenedNode:
        do(opened)
        return opened

    return Call(name, done, stages, is_promise=True)


def save_bootstrap_state(state: BootstrapState) -> NodeCall:
    """Save the state of the cluster's bootstrap: prepared or started."""

    def do(opened: OpenedNode) -> None:
        identity = opened.directory.identity
        opened.directory.save_identity(_bootstrapped(identity, state))

    return node_call(
        f"save bootstrap state {state.name}",
        do,
        lambda before: [before, msgspec.structs.replace(before, bootstrap_state=state)],
    )


def first_entry() -> NodeCall:
    """Write the cluster's first configuration into the log of a node that was just bootstrapped."""
    data = encode_membership(membership(1, 2, 3))
    entry = make_entry(Term(0), NOBODY, LogIndex(1), EntryKind.MEMBERSHIP, data)
    return node_call(
        "first entry",
        lambda opened: opened.directory.ensure_first_entry(),
        partial(_log_stages, [log_scripts.append([entry])]),
    )


def on_log(*ops: Op) -> NodeCall:
    """Make some calls of the log, then sync."""

    def do(opened: OpenedNode) -> None:
        for op in [*ops, log_scripts.SYNC]:
            log_scripts.call(op, opened.directory.log)

    return node_call(", ".join(map(str, ops)), do, partial(_log_stages, ops))


def snapshot(index: int, *chunks: bytes, term: int = 1) -> NodeCall:
    """Build a snapshot of this node's own state."""
    made = SnapshotView(log_id(term, index), stored(1, 1, 1, 2, 3), chunks)

    def do(opened: OpenedNode) -> None:
        opened.directory.snapshots.build(log_id(term, index), stored(1, 1, 1, 2, 3), chunks)

    return node_call(f"snapshot of {index}", do, lambda before: [before, msgspec.structs.replace(before, snapshot=made)])


def install(index: int, *chunks: bytes, resets: bool) -> NodeCall:
    """Install a leader's snapshot. If the log lacks the snapshot's last entry, it begins again
    after that entry.
    """
    made = SnapshotView(log_id(2, index), stored(2, 2, 4, 5), chunks)
    meta, data = shipped(made)

    def do(opened: OpenedNode) -> None:
        directory = opened.directory
        directory.snapshots.receive(meta, 0, data[:700], done=False)
        directory.snapshots.receive(meta, 700, data[700:], done=True)
        directory.snapshots.adopt(meta)
        if resets:
            directory.log.reset(made.last_log_id or BEFORE_LOG)
            directory.log.sync()

    def stages(before: NodeView) -> Sequence[NodeView]:
        after = msgspec.structs.replace(before, snapshot=made)
        return [before, _log_stages([log_scripts.reset(log_id(2, index))], after)[-1] if resets else after]

    return node_call(f"install {made}", do, stages)


def machine(data: bytes) -> NodeCall:
    """Write a file of the state machine."""

    def do(opened: OpenedNode) -> None:
        path = opened.directory.state_machine_path
        try:
            if not opened.files.exists(path):
                opened.files.mkdir(path)
                opened.files.fsync_dir(path.parent)
            opened.files.replace(path / MACHINE_FILE, data)
        except OSError as error:
            raise storage_failed(error, "writing the state machine", path) from error

    return node_call("state machine", do, lambda before: [before, msgspec.structs.replace(before, machine=data)])


def restart() -> NodeCall:
    """Stop the node properly and start it again."""
    return node_call("restart", OpenedNode.start, lambda before: [before, _started_again(before)])


def purge_closed(upto: int, reached: int) -> NodeCall:
    """Purge as on a full disk, while the stores are closed. `reached` is the end of the last segment that is deleted."""

    def do(opened: OpenedNode) -> None:
        opened.directory.close_stores()
        purge_closed_log(opened.directory.path, upto, opened.files)
        opened.directory.open_stores()

    return node_call(f"purge the closed log up to {upto}", do, partial(_log_stages, [log_scripts.purge(log_id(1, reached))]))


def wipe(until: LogId) -> NodeCall:
    """Retire log, snapshots and state machine. Keep the vote."""

    def do(opened: OpenedNode) -> None:
        opened.directory.wipe(until, _REASON)
        opened.directory.open_stores()

    def stages(before: NodeView) -> Sequence[NodeView]:
        kept = before.log.hard_state
        recovery = Recovery(until if kept.recovery is None else max(until, kept.recovery.until), _REASON)
        part = Part(before.log, before.snapshot, before.machine, kept.recovery)
        hard_state = msgspec.structs.replace(kept, recovery=recovery)
        wiped = _with_part(before, Part(BLANK_LOG, SnapshotView(), None), hard_state)
        return [before, msgspec.structs.replace(wiped, retired=sorted_retired(*before.retired, (new_name(before), part)))]

    return node_call(f"wipe until {until}", do, stages)


def restore(name: str) -> NodeCall:
    """Restore retired data. Retire the present data."""

    def do(opened: OpenedNode) -> None:
        opened.directory.restore_retired(name)
        opened.directory.open_stores()

    def stages(before: NodeView) -> Sequence[NodeView]:
        back = dict(before.retired)[name]
        aside = Part(before.log, before.snapshot, before.machine, before.log.hard_state.recovery)
        others = [item for item in before.retired if item[0] != name]
        hard_state = msgspec.structs.replace(before.log.hard_state, recovery=back.before)
        restored = _with_part(before, back, hard_state)
        return [before, msgspec.structs.replace(restored, retired=sorted_retired(*others, (new_name(before), aside)))]

    return node_call(f"restore {name}", do, stages)


def moved_back(name: str) -> NodeCall:
    """Replace the present data with retired data by hand, including the note beside it."""

    def do(opened: OpenedNode) -> None:
        opened.close()
        path, files = DATA / "nodes" / "n1", opened.files
        for part in files.names(path / name):
            if files.exists(path / part):
                _remove(path / part, files)
            files.rename(path / name / part, path / part)
        files.rmdir(path / name)

    def stages(before: NodeView) -> Sequence[NodeView]:
        back = dict(before.retired)[name]
        others = tuple(item for item in before.retired if item[0] != name)
        return [before, msgspec.structs.replace(_with_part(before, back, before.log.hard_state), retired=others)]

    return node_call(f"{name} moved back by hand", do, stages)


def _remove(path: Path, files: Files) -> None:
    if not files.is_directory(path):
        files.unlink(path)
        return
    for name in files.names(path):
        _remove(path / name, files)
    files.rmdir(path)


def _with_part(view: NodeView, part: Part, hard_state: HardState) -> NodeView:
    log = msgspec.structs.replace(part.log, hard_state=hard_state)
    return msgspec.structs.replace(view, log=log, snapshot=part.snapshot, machine=part.machine)


def sorted_retired(*retired: tuple[str, Part]) -> tuple[tuple[str, Part], ...]:
    return tuple(sorted(retired, key=lambda item: item[0]))


def new_name(before: NodeView) -> str:
    taken = {name for name, _part in before.retired}
    return next(name for name in map(retired_name, count(1)) if name not in taken)


def retired_name(number: int) -> str:
    """Return the name of the `number`-th retired directory. The simulated clock does not
    advance.
    """
    return "retired-20260101T000000Z" + (f"-{number}" if number > 1 else "")


def _log_stages(ops: Sequence[Op], before: NodeView) -> Sequence[NodeView]:
    views = [before]
    for op in ops:
        views += [msgspec.structs.replace(before, log=log) for log in log_scripts.stages(op, views[-1].log)[1:]]
    return views


def _bootstrapped(identity: Identity, state: BootstrapState) -> Identity:
    return msgspec.structs.replace(identity, bootstrap_state=state, cluster_id="c1", membership=membership(1, 2, 3))


def later(name: str, first: Sequence[NodeCall], calls: Sequence[NodeCall]) -> NodeScript:
    """Return a script for a directory in which `first` was done without a crash."""

    def prepare(files: Files) -> None:
        opened = OpenedNode(files)
        for call in first:
            call.do(opened)
        opened.close()

    before = _started_again(NODE_SUBJECT.blank)
    for call in first:
        before = call.stages(before)[-1]
    return Script(name, calls, prepare, before)


def _older(name: str, first: Sequence[NodeCall], calls: Sequence[NodeCall]) -> NodeScript:
    """Return a script for a directory of an earlier version: without indexes, generations and the
    later fields of an identity.
    """
    newer = later(name, first, calls)

    def prepare(files: Files) -> None:
        assert newer.prepare is not None
        newer.prepare(files)
        node = DATA / "nodes" / "n1"
        for child in files.names(node / "log"):
            if child.endswith(INDEX_SUFFIX):
                files.unlink(node / "log" / child)
        found = msgspec.json.decode(files.read_whole(node / IDENTITY_NAME))
        kept = {field: value for field, value in found["identity"].items() if field not in {"log_created", "boots"}}
        encoded = msgspec.json.encode(kept)
        files.replace(
            node / IDENTITY_NAME,
            msgspec.json.encode(
                {"format": 1, "checksum": f"{zlib.crc32(encoded):08x}", "identity": msgspec.Raw(encoded)},
            ),
        )
        _forget_generations(node, files)

    return Script(name, calls, prepare, newer.before)


def _forget_generations(node: Path, files: Files) -> None:
    hard_state = HardStateFile(node, files)
    hard_state.save(hard_state.value, Generations())
    hard_state.sync()
    hard_state.close()
    for directory in (node, *(node / name for name in files.names(node) if RETIRED_PATTERN.fullmatch(name))):
        if files.exists(directory / LOG_DIRECTORY / GENERATION_NAME):
            files.unlink(directory / LOG_DIRECTORY / GENERATION_NAME)
        if files.exists(directory / NOTE_NAME):
            note = msgspec.json.decode(files.read_whole(directory / NOTE_NAME))
            kept = {field: note[field] for field in ("retired", "recovery", "before")}
            files.replace(directory / WIPE_NAME, msgspec.json.encode(kept))
            files.unlink(directory / NOTE_NAME)


_BOOTSTRAPPED: Final = (
    save_bootstrap_state(BootstrapState.PREPARED),
    save_bootstrap_state(BootstrapState.STARTED),
    first_entry(),
)
WITH_ENTRIES: Final = (*_BOOTSTRAPPED, on_log(log_scripts.save(log_scripts.vote(1)), log_scripts.append(large(1, 2, 9))))
_CHUNKS: Final = (b"a" * 700, b"b" * 900)
_PURGED: Final = (snapshot(6, b"state"), on_log(log_scripts.purge(log_id(1, 4))))
RICH: Final = (*WITH_ENTRIES, *_PURGED, machine(b"mine"))
_APPEND: Final = on_log(log_scripts.append(large(3, 1, 3)))
_WIPE: Final = wipe(log_id(3, 30))
_APPEND_LATER: Final = on_log(log_scripts.append(large(3, 10, 12)))
_LONG: Final = (*WITH_ENTRIES, on_log(log_scripts.append(large(1, 10, 19))), snapshot(18, *_CHUNKS))
_WIPED_TWICE: Final = (*WITH_ENTRIES, _WIPE, _APPEND, wipe(log_id(4, 40)))

NODE_SCRIPTS: Final[tuple[NodeScript, ...]] = (
    Script("first start", []),
    Script("started again and again", [restart(), restart(), restart()]),
    Script("bootstrapped", [*_BOOTSTRAPPED, restart()]),
    Script("prepared and never started", [save_bootstrap_state(BootstrapState.PREPARED), restart()]),
    Script("a log that comes by replication", [on_log(log_scripts.append(large(1, 1, 9))), restart()]),
    Script("snapshot and purge", [*WITH_ENTRIES, *_PURGED, restart(), on_log(log_scripts.append(large(2, 10, 11)))]),
    later("purge of everything", WITH_ENTRIES, [snapshot(9, *_CHUNKS), on_log(log_scripts.purge(log_id(1, 9)))]),
    later("purge on a full disk", _LONG, [purge_closed(99, reached=16)]),
    later(
        "purge on a full disk with a spare file, in two steps",
        [*_LONG, on_log(log_scripts.purge(log_id(1, 7)))],
        [purge_closed(12, reached=11), purge_closed(18, reached=16)],
    ),
    later("snapshot after snapshot", RICH, [snapshot(8, *_CHUNKS), on_log(log_scripts.purge(log_id(1, 8))), restart()]),
    Script("install on a blank node", [install(40, *_CHUNKS, resets=True), on_log(log_scripts.append(large(2, 41, 43)))]),
    later("install behind the log's end", WITH_ENTRIES, [install(40, *_CHUNKS, resets=True), restart()]),
    later("install over an existing one", RICH, [install(40, *_CHUNKS, resets=True), restart()]),
    later(
        "install what the log holds",
        [*WITH_ENTRIES, on_log(log_scripts.append(large(2, 10, 12)))],
        [install(11, *_CHUNKS, resets=False), restart()],
    ),
    later("wipe", RICH, [_WIPE, _APPEND]),
    Script("wipe a blank node", [_WIPE, restart()]),
    later("wipe twice", [*WITH_ENTRIES, _WIPE, _APPEND], [wipe(log_id(3, 20)), restart()]),
    later("wipe and receive a snapshot", WITH_ENTRIES, [wipe(log_id(2, 30)), install(40, *_CHUNKS, resets=True), restart()]),
    later("wipe, then restore", RICH, [_WIPE, restore(retired_name(1)), restart()]),
    later(
        "wipe, restore, wipe", [*WITH_ENTRIES, machine(b"one"), _WIPE, machine(b"two")], [restore(retired_name(1)), _WIPE]
    ),
    later(
        "retired data moved back by hand", [*RICH, _WIPE, _APPEND, moved_back(retired_name(1))], [restart(), _APPEND_LATER]
    ),
    later(
        "wiped again with the retired data moved back by hand",
        [*RICH, _WIPE, moved_back(retired_name(1))],
        [wipe(log_id(4, 40)), restore(retired_name(1)), restart()],
    ),
    _older(
        "an older directory that was wiped twice is given its data back", _WIPED_TWICE, [restore(retired_name(2)), restart()]
    ),
    _older("an older directory is opened", RICH, [on_log(log_scripts.append(large(2, 10, 14))), restart()]),
    _older("an older directory is wiped", WITH_ENTRIES, [_WIPE, _APPEND, restart()]),
    _older("an older directory takes in a snapshot", WITH_ENTRIES, [install(40, *_CHUNKS, resets=True), restart()]),
    later("restore to an earlier recovery", _WIPED_TWICE, [restore(retired_name(2))]),
    later("restore step by step", _WIPED_TWICE, [restore(retired_name(2)), restore(retired_name(1)), restart()]),
)
"""The scripts that every data directory must pass."""
