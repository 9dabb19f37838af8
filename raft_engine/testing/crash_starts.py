"""Caches what a store showed after a power loss, so that `crash_points` does not repeat the same
start.

A store learns about its disk only through `Files`. So two disks look the same to the store if they
have the same names, and differ only in files that the store does not read. An example is a torn
temporary file that the store removes.

A store's view is everything that it holds, as a value of the type `V`.

Which files a start reads is known only afterwards. So the cache keeps each view under three keys:

    layout       the names on the disk
    questions    which files that start looked at
    answers      what it found in those files

A disk with the same layout and the same answers to those questions leads to the same view.
A *node* here is the number of a file on the simulated disk, like an inode.
"""

from __future__ import annotations

import random
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from raft_engine.testing.sim.disk import Loss, SimDisk, SimFiles


class WatchedFiles(SimFiles):
    """Records the files whose bytes or size a process reads, and the files whose creation time it asks for."""

    def __init__(self, disk: SimDisk, dice: random.Random) -> None:
        super().__init__(disk, dice=dice)
        self.read_nodes: set[int] = set()
        self.dated_nodes: set[int | None] = set()

    def size(self, descriptor: int) -> int:
        self.read_nodes.add(self._node(descriptor))
        return super().size(descriptor)

    def pread(self, descriptor: int, count: int, offset: int) -> bytes:
        self.read_nodes.add(self._node(descriptor))
        return super().pread(descriptor, count, offset)

    def created_at(self, path: Path) -> str:
        self.dated_nodes.add(self.disk.find(path))
        return super().created_at(path)


class _Questions(NamedTuple):
    """The files that a start depended on, as positions in `Loss.nodes`.

    Attributes:
        read: The files whose bytes or size the store read.
        dated: The files whose creation time it asked for. The node number stands for that time.
    """

    read: tuple[int, ...]
    dated: tuple[int, ...]

    def answers(self, loss: Loss) -> int:
        """Return a hash of what the store would learn about these files after `loss`."""
        contents = [loss.contents[position] for position in self.read]
        creation_times = [loss.nodes[position] for position in self.dated]
        return hash((*contents, *creation_times))


class Starts[V]:
    """The views that one kind of store showed at its starts. Valid as long as the store's code stays the same."""

    def __init__(self) -> None:
        self._by_layout: dict[int, dict[_Questions, dict[int, V]]] = {}
        """Each view, as `_by_layout[layout][questions][answers]`."""
        self._distinct_views: dict[V, V] = {}
        """One object for each distinct view, to save memory."""

    def shown(self, loss: Loss) -> V | None:
        """Return what the store shows after `loss`, or None if no such disk is cached."""
        for questions, by_answers in self._by_layout.get(loss.layout, {}).items():
            view = by_answers.get(questions.answers(loss))
            if view is not None:
                return view
        return None

    def note(self, loss: Loss, files: WatchedFiles, found: V) -> None:
        """Remember that the store showed the view `found` when it was started on `files`, after `loss`."""
        with suppress(TypeError):  # views that cannot be hashed only take more memory
            found = self._distinct_views.setdefault(found, found)
        questions = _Questions(
            tuple(at for at, node in enumerate(loss.nodes) if node in files.read_nodes),
            tuple(at for at, node in enumerate(loss.nodes) if node in files.dated_nodes),
        )
        by_questions = self._by_layout.setdefault(loss.layout, {})
        by_answers = by_questions.setdefault(questions, {})
        by_answers[questions.answers(loss)] = found
