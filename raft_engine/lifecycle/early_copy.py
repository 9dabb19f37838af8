"""Copies the leader's database to a node before that node is stopped for a rebuild.

The problem: from its stop until it has caught up, a node counts for no quorum. Sending the data takes most of that time.

So the node fetches the leader's reserved file (`kv/disk/reserved_file.py`) while it still votes, and stores it as an
early copy (`storage/early_copy_file.py`). After the wipe, the leader offers only the hash of that file, and the node
installs its copy if the hashes are equal (`runtime/snapshot_transfers.py`). In any other case the leader sends its data as usual.
So no failure here is more than a delay, and none reaches the engine.

The node does not rely on the run to clean up. It deletes the copy by itself in these cases:

- Nobody has asked for the copy for `LEASE_S`.
- The disk is nearly full.
- The engine starts without having been wiped.
- The leader sends other data.

Source: docs/internals/design.md.
"""

from __future__ import annotations

import asyncio
import logging
import time
from contextlib import closing, suppress
from functools import partial
from typing import Final, Literal

import msgspec
from msgspec.structs import replace

from raft_engine.api.raft import Raft
from raft_engine.common.programs import ALGORITHM
from raft_engine.common.system.tasks import Tasks
from raft_engine.common.system.threads import Workers, in_thread
from raft_engine.errors import RaftError, SnapshotDeferred, StorageError, TransportError
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.disk.file_transfer import HeldDatabase
from raft_engine.kv.store import KeyValueStore
from raft_engine.lifecycle.member import Member
from raft_engine.runtime.snapshot_pacing import Pace
from raft_engine.transport.codec import WIRE_VERSION
from raft_engine.transport.copy_stream import CopyStream
from raft_engine.transport.handshake import CopyHello, CopyReply, Refused
from raft_engine.types.ids import PeerId

LEASE_S = 120.0
"""How long a copy is kept after the last request for it, or after the start of the wiped node."""
WATCH_EVERY_S = 0.5
BLOCK_BYTES: Final = 2 * 1024 * 1024
"""Both sides use their disks in blocks of this size. The parts may be far smaller, and each turn of a thread waits for the GIL."""
APPLIED_WITHIN_S: Final = 10.0
"""How long the leader waits until it has applied the mark that a request names."""

logger = logging.getLogger("raft_engine.node")


class CopyProgress(msgspec.Struct, frozen=True):
    """The state of an early copy. `size_bytes` is 0 until the leader has answered."""

    index: int
    state: Literal["fetching", "ready", "failed"]
    stored_bytes: int
    size_bytes: int
    error: str
    file_hash: str = ""


class EarlyCopy:
    """The receiving side, for one process. Used on the event loop."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._file = member.data_dir.early_copy
        self._disk = Workers(1, "raft-early-copy")
        """One thread, so that a deletion follows the writes of a task that was cancelled."""
        self._tasks = Tasks()
        self._keeping: asyncio.Task[None] | None = None
        """Fetches the copy, and then watches it. The task is None if no copy is wanted."""
        self._progress = CopyProgress(0, "failed", 0, 0, "")
        self._expires_at = 0.0

    @property
    def progress(self) -> CopyProgress | None:
        """The state of the copy, or None if the node has no copy and none is wanted."""
        is_gone = self._progress.state == "ready" and not self._file.stored_bytes
        if self._keeping is None or is_gone:
            return None
        return replace(self._progress, stored_bytes=self._file.stored_bytes, file_hash=self._file.known_hash)

    async def open(self) -> None:
        """Take over the copy of an earlier process, because a driver may end the process for the wipe."""
        await in_thread(self._file.find)
        if self._file.index:
            self._keep(CopyProgress(self._file.index, "ready", 0, self._file.stored_bytes, ""), store=None)

    def request(self, index: int, store: KeyValueStore) -> CopyProgress:
        """Begin to fetch the file that the leader has reserved at a mark. A repeated request only renews the lease."""
        self._renew()
        progress = self.progress
        if progress is not None and progress.index == index:
            return progress
        self._drop()
        self._keep(CopyProgress(index, "fetching", 0, 0, ""), store)
        return self._progress

    def engine_started(self, raft: Raft) -> None:
        """Keep the copy for a wiped node. Any other start shows that the rebuild was interrupted."""
        if raft.metrics().recovery is not None:
            self._renew()
        elif self._keeping is not None:
            self._drop()

    async def discard(self) -> None:
        """End the transfer, and return when the copy is deleted."""
        await asyncio.shield(self._drop())

    async def close(self) -> None:
        """End the work of this process. Only a complete copy stays."""
        if self._keeping is not None and not self._file.index:
            self._drop()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await in_thread(self._disk.shutdown)

    def _renew(self) -> None:
        self._expires_at = time.monotonic() + LEASE_S

    def _drop(self) -> asyncio.Future[None]:
        if self._keeping is not None:
            self._keeping.cancel()
            self._keeping = None
        self._file.give_up()
        return self._disk.call(self._file.discard)

    def _keep(self, progress: CopyProgress, store: KeyValueStore | None) -> None:
        self._progress = progress
        self._renew()
        self._keeping = self._tasks.start(self._fetch_and_watch(store), "raft-early-copy")

    async def _fetch_and_watch(self, store: KeyValueStore | None) -> None:
        """Fetch the copy unless it is ready, and delete it when its lease ends or space runs short."""
        try:
            if store is not None:
                await self._fetch(store)
            while self._file.index:  # until the engine has installed or discarded the copy
                self._check_lease()
                await self._disk.call(self._file.check_space)
                await asyncio.sleep(WATCH_EVERY_S)
        except Exception as error:  # noqa: BLE001 (whatever has failed, the file must not stay)
            why = error.message if isinstance(error, StorageError) else str(error)
            logger.warning("the early copy of the leader's data is given up: %s", why)
            await self._disk.call(self._file.discard)  # first, so that the space is free when the failure shows
            self._progress = replace(self._progress, state="failed", error=why)
            while time.monotonic() < self._expires_at:  # noqa: ASYNC110 (the lease may be renewed meanwhile)
                await asyncio.sleep(WATCH_EVERY_S)
        self._keeping = None

    def _check_lease(self) -> None:
        if time.monotonic() >= self._expires_at:
            raise SnapshotDeferred(f"no rebuild has asked for it for {LEASE_S:g} s")

    async def _fetch(self, store: KeyValueStore) -> None:
        member = self._member
        index = self._progress.index
        if member.raft is None or not isinstance(store, DiskStore) or not member.data_dir.snapshots.keeps_points:
            raise SnapshotDeferred("this node cannot install a database file")
        metrics = member.raft.metrics()
        nodes = metrics.membership.membership.nodes
        leader = metrics.leader
        if leader is None or leader == member.me.node_id or leader not in nodes:
            raise SnapshotDeferred("this node follows no leader")
        identity = member.identity
        hello = CopyHello(
            WIRE_VERSION, identity.cluster, identity.cluster_id, identity.node_id, identity.incarnation, index, ALGORITHM
        )
        address = member.addresses.raft_address(leader, nodes[leader].raft)
        with closing(await CopyStream.dialed(address, member.tls, leader)) as stream:
            reply = await stream.ask(hello)
            _require_own_algorithm(reply.algorithm)
            size_bytes = reply.size_bytes
            self._progress = replace(self._progress, size_bytes=size_bytes)
            await self._store_parts(stream, size_bytes)
        # The read-back then reuses the memory of the old database. Fresh memory is slow on some virtual machines.
        with suppress(RaftError):  # the store is damaged
            await in_thread(store.drop_cache)
        await self._disk.call(partial(self._file.finish, index))
        self._progress = replace(self._progress, state="ready")
        logger.info("an early copy of the leader's data up to entry %d is ready (%d bytes)", index, size_bytes)

    async def _store_parts(self, stream: CopyStream, size_bytes: int) -> None:
        """Store the file in blocks. Each block arrives while the previous one is written."""
        writing = self._disk.call(partial(self._file.begin, size_bytes))
        missing_bytes = size_bytes
        while missing_bytes > 0:
            block = await self._receive_block(stream, missing_bytes)
            await writing
            writing = self._disk.call(partial(self._file.append, block, size_bytes))
            missing_bytes -= len(block)
        await writing

    async def _receive_block(self, stream: CopyStream, missing_bytes: int) -> bytes:
        """Join the next parts. A block is smaller at a low rate, so that the progress shows."""
        parts: list[memoryview] = []
        received_bytes = 0
        until = time.monotonic() + WATCH_EVERY_S
        while received_bytes < min(missing_bytes, BLOCK_BYTES) and (not parts or time.monotonic() < until):
            parts.append(await stream.receive())
            received_bytes += len(parts[-1])
            if not parts[-1] or received_bytes > missing_bytes:
                raise TransportError("the leader has sent a part that does not fit its file")
            self._check_lease()
            stream.send()
        return b"".join(parts)


async def send_copy(member: Member, store: KeyValueStore, hello: CopyHello, stream: CopyStream) -> None:
    """Answer a request for an early copy, on the leader."""
    with closing(stream):
        try:
            await _check_request(member, hello)
            if not isinstance(store, DiskStore):
                raise SnapshotDeferred("this node has no database file")
            held = store.reserved_file.lend(hello.index)
        except RaftError as error:
            stream.answer(Refused(str(error)))
            return
        try:
            await _send_file(member, held, stream)
        except TransportError:
            pass  # the receiver has ended the transfer, and reports why
        except (RaftError, OSError) as error:
            logger.warning("the early copy for node %d is given up: %s", hello.node_id, error)
        finally:
            with suppress(RuntimeError):  # the threads have ended with the node
                await in_thread(store.reserved_file.give_back, held)


async def _check_request(member: Member, hello: CopyHello) -> None:
    """Check that a member asks, and that its copy could be used. Wait until the mark is applied."""
    raft = member.raft
    if raft is None:
        raise SnapshotDeferred("its engine is stopped")
    metrics = raft.metrics()
    if not metrics.membership.membership.is_member(PeerId(hello.node_id, hello.incarnation)):
        raise SnapshotDeferred(f"node {hello.node_id} is not a member")
    if not metrics.snapshot_is_point:
        raise SnapshotDeferred("it sends full snapshots, not its database file")
    _require_own_algorithm(hello.algorithm)
    await raft.wait(APPLIED_WITHIN_S).applied_index_at_least(hello.index)


def _require_own_algorithm(algorithm: str) -> None:
    """Refuse a copy whose hash could not equal the leader's. It would be of no use, and look like a faulty disk."""
    if algorithm != ALGORITHM:
        raise SnapshotDeferred("the two nodes run versions with different hashes")


async def _send_file(member: Member, held: HeldDatabase, stream: CopyStream) -> None:
    """Send the file at the pace of a snapshot, and return when every part is acknowledged."""
    if not await in_thread(held.is_in_file.result):
        stream.answer(Refused("a long read, such as a backup, keeps part of its data out of the database file"))
        return
    size_bytes = await in_thread(held.size)
    stream.answer(CopyReply(size_bytes, ALGORITHM))
    pace = Pace(member.config, yields_to_clients=False, is_encrypted=member.tls.loaded is not None)
    offset = 0
    parts_in_flight = 0
    block = memoryview(b"")
    while offset < size_bytes or parts_in_flight:
        part_bytes, window = pace.next_window()
        while offset < size_bytes and parts_in_flight < window:
            if not block:
                block = memoryview(await in_thread(held.read_unchecked, offset, min(BLOCK_BYTES, size_bytes - offset)))
            if not block:
                raise StorageError("the database file is shorter than it was", path=str(held.database.path))
            part, block = block[:part_bytes], block[part_bytes:]
            pace.send_when_due(len(part), partial(stream.send, part))
            offset += len(part)
            parts_in_flight += 1
        await stream.receive()
        parts_in_flight -= 1
