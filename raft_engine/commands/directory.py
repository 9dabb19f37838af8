"""Checks whether a node could use its data directory, without starting it."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

from raft_engine.server.node_config import NodeConfig
from raft_engine.storage.directory.misplaced_data import data_elsewhere, holds_data
from raft_engine.storage.directory.private_directory import check_private
from raft_engine.storage.files import Files, disk_errors
from raft_engine.storage.identity import check_belongs, load_identity


def check_usable(config: NodeConfig) -> None:
    """Check that a start by this user could lock the directory. No file is left behind.

    Raises:
        WrongDirectory: The directory belongs to another node or cluster.
        Damaged: The stored data is corrupt.
        NewerFormat: A later version wrote the data.
        StorageFailed: The disk failed.
    """
    path = config.data_dir
    with disk_errors("opening the data directory", path):
        try:
            path.lstat()
        except FileNotFoundError:
            _try_to_make(path)
            return
        files = Files()
        check_private(path, files)
        identity = load_identity(path, files)
    if identity is not None:
        check_belongs(identity, path, config.cluster, config.node_id)


def why_not_new(config: NodeConfig) -> str:
    """Return where the node's data is, if its directory holds none but another place does. Otherwise the result is empty."""
    if holds_data(config.data_dir, config.cluster, config.node_id):
        return ""
    return data_elsewhere(config.data_dir, config.cluster, config.node_id)


def _try_to_make(path: Path) -> None:
    """Create and remove a directory in the nearest existing parent, because only a real attempt
    shows whether that is possible.

    Raises:
        OSError: The directory cannot be created.
    """
    nearest = next(parent for parent in path.absolute().parents if os.path.lexists(parent))
    try:
        Path(tempfile.mkdtemp(prefix=".check-config-", dir=nearest)).rmdir()
    except OSError as error:
        error.filename = str(path)  # the directory that is to be created
        raise
