"""A disk in memory that loses unsynced data, with every state in which a power failure may leave
it.

`SimDisk` is the disk of one machine. It outlives the processes. `SimFiles` is one process's view of
it, and replaces `Files` in the stores.

As in a file system, a *node* is a file or directory, identified by a number (an inode). It has
nothing to do with a Raft node.

The disk has two trees: what processes see, and what is durable. A list has the changes that are not
synced yet.

    Write, Cut          durable when that file is synced
    Name, Unname, Move  durable when a directory they touch is synced

After a failed sync, the file's unsynced changes are lost for ever, and later syncs succeed (fsyncgate,
2018). Changes of names are not lost in this way, because a file system that cannot write its own records
stops (Rebello et al., "Can Applications Recover from fsync Failures?", ATC 2020).

When the power fails, any of the unsynced changes may have reached the disk. `losses` tries
prefixes, single changes kept or lost, data without names, names without data, files of the right
size without their content, and writes torn at every sector.

A change of a name may survive although an earlier change in the same directory is lost. A move between
directories is one change, so it survives completely or not at all.

Source: Pillai et al., "All File Systems Are Not Created Equal" (OSDI 2014); ALICE's persistence
models.
"""

from __future__ import annotations

import errno
import os
import random
import stat
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple, cast

import msgspec

from raft_engine.storage.files import DIRECTORY_MODE, Files
from raft_engine.testing.sim.descriptors import Descriptors

SECTOR_BYTES: Final = 512
"""A disk writes a sector completely or not at all."""
ROOT: Final = 0
_EVERY_SUBSET_UPTO: Final = 6
"""Up to this many unsynced changes are kept and lost in every combination (64). For more,
`_survivors` selects some."""
_NEW_YEAR: Final = datetime(2026, 1, 1, tzinfo=UTC)


class Write(msgspec.Struct, frozen=True):
    """Bytes at an offset of a file."""

    node: int
    offset: int
    data: bytes


class Cut(msgspec.Struct, frozen=True):
    """A file's new size."""

    node: int
    size: int


class Name(msgspec.Struct, frozen=True):
    """A new file or directory."""

    directory: int
    name: str
    node: int
    is_directory: bool = False


class Unname(msgspec.Struct, frozen=True):
    """The removal of a name."""

    directory: int
    name: str
    node: int


class Move(msgspec.Struct, frozen=True):
    """A new name, in the same directory or in another one. It replaces an existing file."""

    directory: int
    name: str
    target_directory: int
    target: str
    node: int


class Sync(msgspec.Struct, frozen=True):
    """A file or directory whose earlier changes are now durable."""

    node: int


Change = Write | Cut | Name | Unname | Move
Step = Change | Sync
_CONTENT_CHANGES: Final = (Write, Cut)
Before = Callable[[str, Path], None]
"""Called with the name and path of a call before it happens. It may raise `OSError`, or end the
process with another exception."""


class Tree:
    """A file system's state: the content of each file, and the names in each directory, both by node.

    A content is immutable `bytes`, which copies of the tree can share, until a change turns it into a
    `bytearray` of this tree alone.
    """

    __slots__ = ("contents", "names")

    def __init__(self) -> None:
        self.contents: dict[int, bytes | bytearray] = {}
        self.names: dict[int, dict[str, int]] = {ROOT: {}}

    def copy(self) -> Tree:
        tree = Tree()
        self.freeze()
        tree.contents = self.contents.copy()
        tree.names = {directory: names.copy() for directory, names in self.names.items()}
        return tree

    def freeze(self) -> dict[int, bytes]:
        """Make the contents immutable until the next change, and return them."""
        for node, content in self.contents.items():
            if type(content) is bytearray:
                self.contents[node] = bytes(content)
        return cast("dict[int, bytes]", self.contents)

    def add(self, node: int, *, is_directory: bool) -> None:
        """Add an empty file or directory that has no name yet."""
        if is_directory:
            self.names[node] = {}
        else:
            self.contents[node] = b""

    def is_directory(self, node: int) -> bool:
        return node in self.names

    def apply(self, change: Change) -> None:
        match change:
            case Write(node, offset, data):
                content = self._changeable(node)
                if len(content) < offset:
                    content.extend(bytes(offset - len(content)))
                content[offset : offset + len(data)] = data
            case Cut(node, size):
                content = self._changeable(node)
                del content[size:]
                content.extend(bytes(size - len(content)))
            case Name(directory, name, node, _):
                self.names[directory][name] = node
            case Unname(directory, name, node):
                self._drop(directory, name, node)
            case Move(directory, name, target_directory, target, node):
                self._drop(directory, name, node)
                self.names[target_directory][target] = node

    def files(self, directory: int = ROOT, path: str = "") -> Iterator[tuple[str, bytes | None]]:
        """Yield every reachable path with its content. The content of a directory is None."""
        for name, node in sorted(self.names[directory].items()):
            below = f"{path}/{name}"
            if self.is_directory(node):
                yield below, None
                yield from self.files(node, below)
            else:
                yield below, bytes(self.contents[node])

    def _changeable(self, node: int) -> bytearray:
        content = self.contents[node]
        if isinstance(content, bytes):
            content = self.contents[node] = bytearray(content)
        return content

    def _drop(self, directory: int, name: str, node: int) -> None:
        """Remove a name if it refers to `node`. It may not, if a power failure has lost an earlier change."""
        if self.names[directory].get(name) == node:
            del self.names[directory][name]


class SimDisk:
    """The content of one machine's disk. If `journal` is set to a list, every step is added to it."""

    def __init__(self, *, capacity_bytes: int | None = None) -> None:
        """Begin with an empty disk.

        Args:
            capacity_bytes: The size of the disk. Writes beyond this size fail with ENOSPC.
        """
        self.visible = Tree()
        self.durable = Tree()
        self.pending: list[Change] = []
        self.capacity_bytes = capacity_bytes
        self.journal: list[Step] | None = None
        self.locks: dict[int, SimFiles] = {}
        self.kills = 0
        """How often the processes were ended. A `SimFiles` from before the last time no longer works."""
        self._next_node = ROOT + 1

    # --- what processes do ------------------------------------------------------------------------

    def new_node(self, *, is_directory: bool) -> int:
        node = self._next_node
        self._next_node += 1
        for tree in (self.visible, self.durable):  # a crash can lose the node's name and content, but not the empty node
            tree.add(node, is_directory=is_directory)
        return node

    def change(self, change: Change) -> None:
        self.visible.apply(change)
        self.pending.append(change)
        if self.journal is not None:
            self.journal.append(change)

    def sync(self, node: int) -> None:
        if self.pending:
            for change in self._take_pending(node):
                self.durable.apply(change)
        if self.journal is not None:
            self.journal.append(Sync(node))

    def forget(self, node: int) -> None:
        """Drop unsynced changes after a failed sync: the kernel marks those pages clean, and they
        never reach the disk.
        """
        self._take_pending(node)

    def sync_partly(self, node: int, divisor: int) -> None:
        """Sync only the first `1 / divisor` of the node's pending changes: all for 1, and half for 2."""
        waiting = [change for change in self.pending if _is_synced_with(change, node)]
        for change in waiting[: len(waiting) // divisor]:
            self.durable.apply(change)
            self.pending.remove(change)

    def used_bytes(self) -> int:
        return sum(map(len, self.visible.contents.values()))

    # --- what happens to it -----------------------------------------------------------------------

    def kill(self) -> None:
        """End every process. What they wrote stays in the kernel's memory."""
        self.kills += 1
        self.locks.clear()

    def power_fails(self, kept: Iterable[Change] = ()) -> None:
        """End every process. Of the unsynced changes, only `kept` have reached the disk."""
        self.kill()
        for change in kept:
            self.durable.apply(change)
        self.pending.clear()
        self.visible = self.durable.copy()

    def flip(self, path: Path, offset: int, mask: int = 0xFF) -> None:
        """Change bits of a durable byte."""
        node = self.find(path)
        assert node is not None, path
        for tree in (self.visible, self.durable):
            content = tree.contents[node]
            if offset < len(content):
                tree.apply(Write(node, offset, bytes([content[offset] ^ mask])))

    def settle(self) -> None:
        """Make everything visible durable, as on a machine that is shut down properly."""
        self.pending.clear()
        self.durable = self.visible.copy()

    def copy(self) -> SimDisk:
        """Return a disk in the same state, without processes and without a journal."""
        other = SimDisk(capacity_bytes=self.capacity_bytes)
        other.visible = self.visible.copy()
        other.durable = self.durable.copy()
        other.pending = list(self.pending)
        other._next_node = self._next_node
        return other

    def copied_files(self, first_node: int) -> SimDisk:
        """Return a disk with copies of all files that are visible here. The new files are numbered
        from `first_node`, because a file's number stands for its creation time, which differs in a copy.
        """
        other = SimDisk(capacity_bytes=self.capacity_bytes)
        other._next_node = first_node
        source = self.visible
        renumbered = {ROOT: ROOT}
        # A deleted node stays in the tree without a name. It gets no new number, and so is not copied.
        named_nodes = [node for names in source.names.values() for node in names.values()]
        for node in sorted(named_nodes):
            renumbered[node] = other.new_node(is_directory=source.is_directory(node))
        other.visible.contents = {
            renumbered[node]: bytes(content) for node, content in source.contents.items() if node in renumbered
        }
        other.visible.names = {
            renumbered[directory]: {name: renumbered[node] for name, node in names.items()}
            for directory, names in source.names.items()
            if directory in renumbered
        }
        other.durable = other.visible.copy()
        return other

    def repeat(self, step: Step) -> None:
        """Repeat a step of a journal. The disk must be in the same state as when the journal
        began.
        """
        if isinstance(step, Sync):
            self.sync(step.node)
            return
        if isinstance(step, Name):
            node = self.new_node(is_directory=step.is_directory)
            assert node == step.node, "the journal did not begin with this disk"
        self.change(step)

    # --- looking ----------------------------------------------------------------------------------

    def find(self, path: Path) -> int | None:
        node = ROOT
        for part in path.parts[1:]:
            names = self.visible.names.get(node)
            if names is None or part not in names:
                return None
            node = names[part]
        return node

    def content(self, path: Path) -> bytes:
        node = self.find(path)
        assert node is not None, path
        return bytes(self.visible.contents[node])

    def image(self) -> tuple[tuple[str, bytes | None], ...]:
        """Return everything reachable, to compare two disks."""
        return tuple(self.visible.files())

    def _take_pending(self, node: int) -> list[Change]:
        """Remove the pending changes that a sync of `node` covers, and return them."""
        taken: list[Change] = []
        left: list[Change] = []
        for change in self.pending:
            if _is_synced_with(change, node):
                taken.append(change)
            else:
                left.append(change)
        self.pending = left
        return taken


class SimFiles(Files):
    """One process's view of a disk. After the disk's `kill` or `power_fails`, every call fails."""

    def __init__(
        self,
        disk: SimDisk,
        before: Before | None = None,
        dice: random.Random | None = None,
        wall_ms: Callable[[], float] | None = None,
        descriptors: Descriptors | None = None,
    ) -> None:
        """Open the disk for a process.

        Args:
            before: Called before each call.
            dice: The random number generator, so that a seed repeats the run. None uses real
                randomness.
            wall_ms: Returns the machine's wall clock, in milliseconds since a fixed date. None uses
                the real time, or that fixed date if there is `dice`.
            descriptors: The process's file descriptors. None means that there is no limit.
        """
        self.disk = disk
        self.before = before
        self._dice = dice
        self._wall_ms = wall_ms
        self._kills_at_start = disk.kills
        self._open: dict[int, tuple[int, Path]] = {}
        self._descriptors = descriptors
        self._next_descriptor = 3

    # --- files ------------------------------------------------------------------------------------

    def reserve_descriptors(self) -> None:
        if self._descriptors is not None:
            self._descriptors.spares.keep()

    def created_at(self, path: Path) -> str:
        """Return the file's node number in place of its creation time. Like that time, the number
        stays the same in an image of the disk, and differs in a copy of the file.
        """
        node = self.disk.find(path)
        return "" if node is None else str(node)

    def open(self, path: Path, *, create: bool = False, write: bool = True) -> int:  # noqa: ARG002 (modes are not simulated)
        self._call("open", path)
        descriptor = self._new_descriptor(path)
        node = self.disk.find(path)
        if node is None and create:
            node = self._create(path, is_directory=False)
        if node is None:
            self._release(descriptor)
            raise _error(errno.ENOENT, path)
        if self.disk.visible.is_directory(node):
            self._release(descriptor)
            raise _error(errno.EISDIR, path)
        self._open[descriptor] = node, path
        return descriptor

    def close(self, descriptor: int) -> None:
        node, _path = self._open.pop(descriptor)
        self._release(descriptor)
        if self.disk.locks.get(node) is self:
            del self.disk.locks[node]

    def has_name(self, descriptor: int) -> bool:
        node = self._node(descriptor)
        return any(node in names.values() for names in self.disk.visible.names.values())

    def size(self, descriptor: int) -> int:
        return len(self.disk.visible.contents[self._node(descriptor)])

    def pread(self, descriptor: int, count: int, offset: int) -> bytes:
        node, path = self._open[descriptor]
        self._call("pread", path)
        return bytes(self.disk.visible.contents[node][offset : offset + count])

    def pwrite(self, descriptor: int, data: bytes, offset: int) -> None:
        node, path = self._open[descriptor]
        self._call("pwrite", path)
        limit = self._size_limit(node)
        if limit is not None and offset + len(data) > limit:
            if offset < limit:
                self.disk.change(Write(node, offset, bytes(data[: limit - offset])))
            raise _error(errno.ENOSPC, path)
        if data:
            self.disk.change(Write(node, offset, bytes(data)))

    def cut(self, descriptor: int, size: int) -> None:
        node, path = self._open[descriptor]
        self._call("cut", path)
        if size != len(self.disk.visible.contents[node]):
            self.disk.change(Cut(node, size))

    def fdatasync(self, descriptor: int) -> None:
        self._sync("fdatasync", *self._open[descriptor])

    def fsync(self, descriptor: int) -> None:
        self._sync("fsync", *self._open[descriptor])

    # --- names ------------------------------------------------------------------------------------

    def fsync_dir(self, path: Path) -> None:
        descriptor = self._new_descriptor(path)
        try:
            self._sync("fsync_dir", self._existing(path), path)
        finally:
            self._release(descriptor)

    def rename(self, source: Path, target: Path) -> None:
        self._call("rename", source)
        node = self._existing(source)
        self.disk.change(Move(self._parent(source), source.name, self._parent(target), target.name, node))

    def unlink(self, path: Path) -> None:
        self._call("unlink", path)
        self.disk.change(Unname(self._parent(path), path.name, self._existing(path)))

    def mkdir(self, path: Path) -> None:
        self._call("mkdir", path)
        if self.disk.find(path) is not None:
            raise _error(errno.EEXIST, path)
        self._create(path, is_directory=True)

    def make_parents(self, path: Path) -> None:
        for parent in reversed(path.parents):
            if self.disk.find(parent) is None:
                self.mkdir(parent)

    def rmdir(self, path: Path) -> None:
        self._call("rmdir", path)
        node = self._existing(path)
        if self.disk.visible.names[node]:
            raise _error(errno.ENOTEMPTY, path)
        self.disk.change(Unname(self._parent(path), path.name, node))

    # --- looking ----------------------------------------------------------------------------------

    def exists(self, path: Path) -> bool:
        return self.disk.find(path) is not None

    def is_directory(self, path: Path) -> bool:
        node = self.disk.find(path)
        return node is not None and self.disk.visible.is_directory(node)

    def names(self, path: Path) -> list[str]:
        if self._descriptors is not None:
            # A real listing needs a descriptor for a moment, so fail if there is none.
            with self._descriptors.spares.lent(1):
                self._descriptors.close(self._descriptors.open(path, os.O_RDONLY))
        node = self.disk.find(path)
        return [] if node is None else sorted(self.disk.visible.names[node])

    def owner_and_mode(self, path: Path) -> tuple[int, int]:
        if self.disk.visible.is_directory(self._existing(path)):
            return os.geteuid(), stat.S_IFDIR | DIRECTORY_MODE
        return os.geteuid(), stat.S_IFREG | 0o600

    def free_bytes(self, path: Path) -> int:  # noqa: ARG002 (one disk for all)
        capacity = self.disk.capacity_bytes
        return 2**40 if capacity is None else max(0, capacity - self.disk.used_bytes())

    def lock(self, descriptor: int) -> None:
        node, path = self._open[descriptor]
        if node in self.disk.locks:
            raise BlockingIOError(errno.EAGAIN, os.strerror(errno.EAGAIN), str(path))
        self.disk.locks[node] = self

    def random_bits(self, count: int) -> int:
        return super().random_bits(count) if self._dice is None else self._dice.getrandbits(count)

    def utc_now(self) -> datetime:
        if self._wall_ms is not None:
            return _NEW_YEAR + timedelta(milliseconds=self._wall_ms())
        return super().utc_now() if self._dice is None else _NEW_YEAR

    # --- helpers ----------------------------------------------------------------------------------

    def _call(self, name: str, path: Path) -> None:
        """Begin a disk call: fail if this process has ended, and let the `before` hook act."""
        if not self._is_process_alive():
            raise _error(errno.EBADF, path)
        if self.before is not None:
            self.before(name, path)

    def _is_process_alive(self) -> bool:
        return self._kills_at_start == self.disk.kills

    def _sync(self, name: str, node: int, path: Path) -> None:
        """Sync a file or directory. If the call fails in a process that lives on, a file loses its unsynced changes."""
        try:
            self._call(name, path)
        except OSError:
            is_file = node in self.disk.visible.contents
            if self._is_process_alive() and is_file:
                self.disk.forget(node)
            raise
        self.disk.sync(node)

    def _new_descriptor(self, path: Path) -> int:
        if self._descriptors is not None:
            return self._descriptors.spares.open(path, os.O_RDONLY)
        self._next_descriptor += 1
        return self._next_descriptor - 1

    def _release(self, descriptor: int) -> None:
        if self._descriptors is not None:
            self._descriptors.spares.close(descriptor)

    def _create(self, path: Path, *, is_directory: bool) -> int:
        parent = self._parent(path)
        node = self.disk.new_node(is_directory=is_directory)
        self.disk.change(Name(parent, path.name, node, is_directory))
        return node

    def _node(self, descriptor: int) -> int:
        return self._open[descriptor][0]

    def _existing(self, path: Path) -> int:
        node = self.disk.find(path)
        if node is None:
            raise _error(errno.ENOENT, path)
        return node

    def _parent(self, path: Path) -> int:
        node = self._existing(path.parent)
        if not self.disk.visible.is_directory(node):
            raise _error(errno.ENOTDIR, path)
        return node

    def _size_limit(self, node: int) -> int | None:
        """Return the greatest size that the file may have, or None if the disk has no limit."""
        if self.disk.capacity_bytes is None:
            return None
        size = len(self.disk.visible.contents[node])
        return size + max(0, self.disk.capacity_bytes - self.disk.used_bytes())


class Loss(msgspec.Struct, frozen=True):
    """One possible result of a power failure, described without the cost of building that disk. It
    is valid until `source` changes.

    Attributes:
        what: Which changes were lost, in words.
        kept: The unsynced changes of `source` that survive.
        layout: A hash of the reachable paths.
        nodes: The node of each reachable path, in an order that depends only on the paths.
        contents: The content of each of `nodes`, or None for a directory.
        key: A hash of the paths and contents.
    """

    what: str
    source: SimDisk
    kept: list[Change]
    layout: int
    nodes: list[int]
    contents: tuple[bytes | None, ...]
    key: int

    def disk(self) -> SimDisk:
        """Return the disk at the next start."""
        state = self.source.copy()
        state.power_fails(self.kept)
        return state


class _Layout(NamedTuple):
    """The paths that are reachable in a tree: a hash of them all, and the node of each."""

    paths_hash: int
    nodes: list[int]


def losses(disk: SimDisk, is_due: Callable[[int], bool] = lambda _number: True) -> Iterator[Loss]:
    """Yield what a power failure may leave now. No two states are the same.

    Different sets of surviving changes often leave the same state. For example, a write to a new file makes no
    difference if the file's name is lost. So each state is hashed by what a process could see, the reachable
    paths (the *layout*) and their contents, and is yielded only if that hash is new.

    Args:
        is_due: Gets the number of each possible loss, from 0, and returns False to skip that loss.
            Loss 0 loses nothing, and loss 1 loses everything.
    """
    yielded_keys: set[int] = set()
    for loss in _losses_with_duplicates(disk, is_due):
        if loss.key not in yielded_keys:
            yielded_keys.add(loss.key)
            yield loss


def _losses_with_duplicates(disk: SimDisk, is_due: Callable[[int], bool]) -> Iterator[Loss]:
    """Yield a loss for each set of surviving changes whose number `is_due` accepts."""
    durable_contents = disk.durable.freeze()
    # Losses that keep the same changes of names have the same paths, so each layout is computed once.
    layouts: dict[tuple[Change, ...], _Layout] = {}
    for number, (what, kept) in enumerate(_survivors(disk.pending)):
        if not is_due(number):
            continue
        name_changes = tuple(_name_changes(kept))
        if name_changes not in layouts:
            layouts[name_changes] = _layout(disk.durable, name_changes)
        layout = layouts[name_changes]
        contents_by_node = _contents_after(durable_contents, kept)
        contents = tuple(map(contents_by_node.get, layout.nodes))  # None for a directory
        key = hash((layout.paths_hash, contents))
        yield Loss(
            what=what, source=disk, kept=kept, layout=layout.paths_hash, nodes=layout.nodes, contents=contents, key=key
        )


def _name_changes(changes: list[Change]) -> list[Change]:
    return [change for change in changes if not isinstance(change, _CONTENT_CHANGES)]


def _contents_after(contents: dict[int, bytes], changes: list[Change]) -> dict[int, bytes]:
    """Return a copy of `contents` with the writes and cuts among `changes` applied."""
    contents = contents.copy()
    for change in changes:
        if isinstance(change, _CONTENT_CHANGES):
            contents[change.node] = _changed(contents[change.node], change)
    return contents


@lru_cache(maxsize=512)
def _changed(content: bytes, change: Write | Cut) -> bytes:
    """Return a file after a change. The result is cached, because losses share most changes.

    That also saves hashing: `losses` hashes every content, and a bytes object computes its hash only once.
    """
    if isinstance(change, Cut):
        return content[: change.size].ljust(change.size, b"\0")
    head = content[: change.offset].ljust(change.offset, b"\0")
    tail = content[change.offset + len(change.data) :]
    return head + change.data + tail


def _layout(tree: Tree, name_changes: Sequence[Change]) -> _Layout:
    """Return the layout that the tree would have after `name_changes`.

    The hash leaves out the node numbers, so that trees with the same paths have the same hash.
    """
    if name_changes:
        tree = tree.copy()
        for change in name_changes:
            tree.apply(change)
    # With the files /a and /d/b, `nodes` gets the nodes of /, /a, /d and /d/b, breadth first.
    # `listings` gets each directory's position in `nodes`, with its names: [(0, "a", "d"), (2, "b")].
    nodes = [ROOT]
    listings = []
    for position, node in enumerate(nodes):  # also visits the nodes that the loop appends
        children = tree.names.get(node)  # None for a file
        if children is not None:
            names = sorted(children)
            listings.append((position, *names))
            nodes.extend([children[name] for name in names])
    return _Layout(hash(tuple(listings)), nodes)


def _survivors(pending: list[Change]) -> Iterator[tuple[str, list[Change]]]:
    """Yield the sets of unsynced changes that a crash may leave, each with a description."""
    yield "nothing lost", pending
    if not pending:
        return
    yield "all unsynced lost", []
    if len(pending) <= _EVERY_SUBSET_UPTO:
        yield from _every_subset(pending)
    yield from _selected_subsets(pending)
    yield "data without names", [change for change in pending if isinstance(change, _CONTENT_CHANGES)]
    yield "names without data", _name_changes(pending)
    yield "sizes without content", [_without_content(change) for change in pending]
    yield from _with_one_torn_write(pending)


def _every_subset(pending: list[Change]) -> Iterator[tuple[str, list[Change]]]:
    """Yield every subset of the changes, except none and all. Bit n of the mask keeps change n."""
    count = len(pending)
    for mask in range(1, 2**count - 1):
        kept = [change for number, change in enumerate(pending) if mask & (1 << number)]
        yield f"changes {mask:0{count}b} of {count}", kept


def _selected_subsets(pending: list[Change]) -> Iterator[tuple[str, list[Change]]]:
    """Yield the prefixes of the changes, and the subsets that lose or keep a single change."""
    count = len(pending)
    for number in range(1, count):
        yield f"only the first {number} of {count}", pending[:number]
    for number in range(count):
        yield f"all but change {number}", pending[:number] + pending[number + 1 :]
        yield f"only change {number}", [pending[number]]


def _with_one_torn_write(pending: list[Change]) -> Iterator[tuple[str, list[Change]]]:
    """Yield sets of changes in which one write has reached the disk only in part."""
    for number, change in enumerate(pending):
        if not isinstance(change, Write):
            continue
        earlier = pending[:number]
        later = pending[number + 1 :]
        for length in _tear_lengths(change):
            head, tail = _torn(change, length)
            yield f"change {number} torn: its first {length} bytes", [*earlier, head]
            yield f"only the first {length} bytes of change {number}", [head]
            yield f"change {number} torn: its first {length} bytes, and all later ones", [*earlier, head, *later]
            yield f"change {number} torn: without its first {length} bytes", [*earlier, tail, *later]


def _tear_lengths(write: Write) -> range:
    """Return the lengths after which a write can be torn, which are the places where the write
    crosses the end of a sector.
    """
    first = SECTOR_BYTES - write.offset % SECTOR_BYTES
    return range(first, len(write.data), SECTOR_BYTES)


def _torn(write: Write, length: int) -> tuple[Write, Write]:
    """Split a write after `length` bytes."""
    head = Write(write.node, write.offset, write.data[:length])
    tail = Write(write.node, write.offset + length, write.data[length:])
    return head, tail


def _without_content(change: Change) -> Change:
    """Turn a write into one that only extends the file with zeros to where the write ends. Leave other changes."""
    if isinstance(change, Write):
        # A write beyond the end of a file fills the gap with zeros, even if it has no data itself.
        return Write(change.node, change.offset + len(change.data), b"")
    return change


def _is_synced_with(change: Change, node: int) -> bool:
    """Return whether a sync of `node` makes `change` durable."""
    if isinstance(change, _CONTENT_CHANGES):
        return change.node == node
    if isinstance(change, Move):
        return node in {change.directory, change.target_directory}
    return change.directory == node


def _error(number: int, path: Path) -> OSError:
    return OSError(number, os.strerror(number), str(path))
