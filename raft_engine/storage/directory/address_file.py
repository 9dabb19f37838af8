"""`addresses.json`: the current addresses of members that have moved, if the cluster's
configuration still has their old addresses.

When most members have moved at once, no leader can be elected to change the configuration. An
operator gives the new addresses to each node, and the next leader writes them into the
configuration.

`raft-engine set-address` writes this file, in the form `{"ID": {"raft": …, "management": …}}`. The file
overrides the cluster's configuration until the configuration has the same addresses. The file is then
removed. Earlier versions ignore the file.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from raft_engine.storage.decoding import decoding
from raft_engine.storage.files import Files, disk_errors
from raft_engine.types.ids import NodeId
from raft_engine.types.membership import NodeAddress

NAME: Final = "addresses.json"


def read_moved(directory: Path, files: Files) -> dict[NodeId, NodeAddress]:
    """Return the new addresses by node. The result is empty if there is no file.

    Raises:
        Damaged: The stored data is corrupt.
        StorageFailed: The disk failed.
    """
    path = directory / NAME
    with disk_errors("reading the addresses of moved members", path):
        data = files.read_whole(path) if files.exists(path) else b"{}"
    hint = "remove the file, and set the addresses again: raft-engine set-address"
    with decoding("the addresses of moved members", path=str(path), hint=hint):
        return msgspec.json.decode(data, type=dict[NodeId, NodeAddress])


def write_moved(directory: Path, moved: Mapping[NodeId, NodeAddress], files: Files) -> None:
    """Replace the addresses durably. Remove the file if there are none.

    Raises:
        StorageFailed: The disk failed.
    """
    path = directory / NAME
    with disk_errors("writing the addresses of moved members", path):
        if moved:
            files.replace(path, msgspec.json.encode(dict(moved)))
        elif files.exists(path):
            files.unlink(path)
            files.fsync_dir(directory)
