"""Receives a backup in parts on a running node without data, and begins a new cluster with that
backup. The parts may be repeated, and an interrupted upload can continue. An upload does not
survive the process.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from raft_engine.common.settings.deployment import command_line
from raft_engine.common.start_position import cluster_id_of
from raft_engine.common.system.threads import in_thread
from raft_engine.errors import NotAllowed
from raft_engine.lifecycle.member import Member
from raft_engine.lifecycle.new_cluster import Site, begin_with_backup, opened
from raft_engine.storage.directory.new_cluster import StateKind
from raft_engine.storage.directory.replacement import UPLOAD_NAME
from raft_engine.storage.files import Files, disk_errors, open_file
from raft_engine.types.bootstrap import BootstrapState
from raft_engine.types.membership import NodeAddress


class Part(NamedTuple):
    """The bytes of a backup from `offset` on. `checksum` is the last 32 bytes of the file, which
    identify the backup.
    """

    checksum: bytes
    size_bytes: int
    offset: int
    data: bytes


class Received(NamedTuple):
    """The result of receiving a part. `cluster_id` is the cluster that began with the backup, or ""
    if the backup is not complete yet.
    """

    received_bytes: int
    cluster_id: str


class UploadedBackup:
    """Receives the parts for one member, one after the other."""

    def __init__(self, member: Member, address: Callable[[], NodeAddress], kind: Callable[[], StateKind]) -> None:
        self._member = member
        self._address = address
        self._kind = kind
        self._checksum = b""
        self._received = 0
        self._files = Files()
        self._lock = asyncio.Lock()

    @property
    def _path(self) -> Path:
        return self._member.data_dir.path / UPLOAD_NAME

    async def take(self, part: Part) -> Received:
        """Store a part. After the last one, begin the new cluster.

        Raises:
            NotAllowed: The node has data.
            StorageError: The backup cannot be used, and nothing was changed.
            StorageFailed: The disk failed.
        """
        async with self._lock:
            identity = self._member.identity
            cluster_id = cluster_id_of(part.checksum, identity.incarnation)
            if identity.cluster_id == cluster_id:  # a repeated part of the backup that this cluster began with
                return Received(part.size_bytes, cluster_id)
            if self._member.bootstrap_state is not BootstrapState.BLANK or identity.cluster_id:
                anew = command_line("raft-engine new-cluster --config node.toml --from FILE")
                hint = f"stop the node; {anew} (or new_cluster()) keeps its old data"
                raise NotAllowed(f"node {identity.node_id} belongs to a cluster", hint)
            await in_thread(self._keep, part)
            if self._received < part.size_bytes:
                return Received(self._received, "")
            await self._member.replace_data(lambda: self._begin(cluster_id))
            return Received(part.size_bytes, cluster_id)

    def _keep(self, part: Part) -> None:
        if part.checksum != self._checksum:
            self._checksum = part.checksum
            self._received = 0
        if part.offset > self._received:
            return  # the reply says where to continue
        with (
            disk_errors("keeping an uploaded backup", self._path),
            open_file(self._files, self._path, create=True) as descriptor,
        ):
            if self._received == 0:
                self._files.cut(descriptor, 0)
            self._files.pwrite(descriptor, part.data, part.offset)
        self._received = max(self._received, part.offset + len(part.data))

    def _begin(self, cluster_id: str) -> None:
        identity = self._member.identity
        site = Site(self._member.data_dir.path, identity.cluster, identity.node_id, self._address())
        try:
            with opened(self._path) as read:
                begin_with_backup(site, self._kind(), read, "the uploaded backup", identity, cluster_id=cluster_id)
        finally:
            self._received = 0
            self._files.unlink(self._path)
