"""The scripts with which `crash_points` tests the replacement of a whole data directory.
The new data belong to a new cluster or to an empty node that will be added. Then the old data are
restored.
See `storage/directory/replacement`, `storage/directory/new_cluster`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from raft_engine.storage.directory.new_cluster import begin_cluster, join_cluster
from raft_engine.storage.directory.replacement import finish_replacement
from raft_engine.storage.files import Files, storage_failed
from raft_engine.storage.identity import DirectoryLock, Identity
from raft_engine.storage.interface import LogState
from raft_engine.testing import log_scripts
from raft_engine.testing.crash_scripts import DATA, Script
from raft_engine.testing.log_scripts import LogView
from raft_engine.testing.snapshot_scripts import SnapshotView
from raft_engine.testing.storage_suite import log_id
from raft_engine.types.bootstrap import BootstrapState
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import Incarnation, NodeId, PeerId
from raft_engine.types.membership import NodeAddress, StoredMembership, uniform
from raft_engine.types.vote import Vote
from tests.campaigns.node_scripts import (
    BLANK_LOG,
    RICH,
    WITH_ENTRIES,
    NodeCall,
    NodeScript,
    NodeView,
    OpenedNode,
    Part,
    later,
    new_name,
    node_call,
    on_log,
    restart,
    retired_name,
    sorted_retired,
    wipe,
)

BASE: Final = log_id(900, 7000)
_CHUNKS: Final = (b"a" * 700, b"b" * 900)
_NODE: Final = DATA / "nodes" / "n1"
ADDRESS: Final = NodeAddress("10.0.0.1:7101", "http://10.0.0.1:9101")
NEW_IDENTITY: Final = Identity("demo", NodeId(1), Incarnation("b" * 32), cluster_id="c" * 32)
_ALONE: Final = StoredMembership(
    BASE, uniform([PeerId(NEW_IDENTITY.node_id, NEW_IDENTITY.incarnation)], {NEW_IDENTITY.node_id: ADDRESS})
)


def new_cluster() -> NodeCall:
    """Make the node the only voter of a new cluster that begins with a given state."""

    def begin(files: Files) -> None:
        begin_cluster(_NODE, NEW_IDENTITY, ADDRESS, BASE, lambda _scratch: _CHUNKS, files)

    view = NodeView(
        LogView(LogState(BASE, BASE), HardState(Vote(BASE.term, NodeId(1), committed=False)), b""),
        NEW_IDENTITY.incarnation,
        bootstrap_state=BootstrapState.STARTED,
        snapshot=SnapshotView(BASE, _ALONE, _CHUNKS),
    )
    return _replacing("new cluster", begin, view)


def to_join() -> NodeCall:
    """Make the node an empty one that waits to be added."""

    def begin(files: Files) -> None:
        join_cluster(_NODE, NEW_IDENTITY, files)

    return _replacing("to join", begin, NodeView(BLANK_LOG, NEW_IDENTITY.incarnation))


def _replacing(name: str, replace: Callable[[Files], None], taking_place: NodeView) -> NodeCall:
    def do(opened: OpenedNode) -> None:
        opened.close()
        try:
            lock = DirectoryLock(_NODE, opened.files)
            try:
                finish_replacement(_NODE, opened.files)
                replace(opened.files)
            finally:
                lock.release()
        except OSError as error:
            raise storage_failed(error, "making a new cluster", _NODE) from error
        opened.start()

    def stages(before: NodeView) -> Sequence[NodeView]:
        aside = Part(before.log, before.snapshot, before.machine, whole=before)
        retired = sorted_retired(*before.retired, (new_name(before), aside))
        return _started(before, msgspec.structs.replace(taking_place, retired=retired))

    return node_call(name, do, stages)


def _started(before: NodeView, placed: NodeView) -> Sequence[NodeView]:
    """Return the states that are allowed while `placed` replaces a directory and the node then
    starts.
    """
    return [before, placed, msgspec.structs.replace(placed, boots=placed.boots + 1)]


def brought_back(name: str) -> NodeCall:
    """Restore all old data. Retire the data that had replaced them."""

    def do(opened: OpenedNode) -> None:
        opened.close()
        opened.bring_back(name)
        opened.start()

    def stages(before: NodeView) -> Sequence[NodeView]:
        back = dict(before.retired)[name].whole
        assert back is not None, "a whole directory was put aside"
        aside = Part(before.log, before.snapshot, before.machine, whole=before)
        others = [item for item in before.retired if item[0] != name]
        retired = sorted_retired(*others, (new_name(before), aside))
        return _started(before, msgspec.structs.replace(back, retired=retired))

    return node_call(f"{name} brought back", do, stages)


_APPEND: Final = on_log(log_scripts.append(log_scripts.large(901, 7001, 7003)))
_APPEND_FIRST: Final = on_log(log_scripts.append(log_scripts.large(901, 1, 3)))

REPLACEMENT_SCRIPTS: Final[tuple[NodeScript, ...]] = (
    Script("a new cluster on a blank node", [new_cluster(), _APPEND, restart()]),
    later("a new cluster in the place of an old one", RICH, [new_cluster(), _APPEND, restart()]),
    later("a new cluster after a wipe", [*WITH_ENTRIES, wipe(log_id(3, 30))], [new_cluster(), restart()]),
    later("an empty node in the place of an old one", RICH, [to_join(), _APPEND_FIRST, restart()]),
    later("a new cluster, then the old data again", [*RICH, new_cluster()], [brought_back(retired_name(1)), restart()]),
    later(
        "the old data again, then the new cluster",
        [*RICH, new_cluster(), brought_back(retired_name(1))],
        [brought_back(retired_name(2)), restart()],
    ),
)
"""The scripts that every data directory must pass when all of it is replaced."""
