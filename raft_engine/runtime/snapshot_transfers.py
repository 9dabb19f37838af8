"""Sends snapshots.

The data of a snapshot transfer is held until the transfer ends or can no longer be resumed.

A full snapshot is sent as it is. For a point, the leader sends its present state instead, and first asks which file
format the target takes:

    leader                                       target
    an empty chunk, as the question       ──►
                                          ◄──    the format of the files that it takes, if any
    `SnapshotOpened`, to the core
    chunks of the state machine's file,   ──►
      or of a full snapshot built for it

The core sends the empty chunk again after each timeout, until the transfer has begun. The field `takes`
of the answer decides what is sent:

- If it names the format of the leader's file, the leader sends the bytes of that file. They travel
  under the metadata of a point, with the file's last entry and size. The format is `raft_engine.kv/2`,
  or `raft_engine.kv/1` if SQLite lacks page checksums.
- If it is empty or names another format, the leader builds a full snapshot and sends that.

The answer may also name an early copy of the leader's reserved file (`lifecycle/early_copy.py`). The transfer is then
a single chunk without data, which has the hash and the digest of that file. If the copy has another hash, the target
deletes it and reports 0 stored bytes. The leader then asks for the format again.

If a target rejects a damaged file, the leader verifies its own data. The target leaves `takes` empty
until another snapshot is installed, so it then gets the data row by row, as a full snapshot. After a
second rejection, the target gets only empty chunks for a while, or until it connects again.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Container
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

from raft_engine.config import Config
from raft_engine.core.commands import SendSnapshotChunk
from raft_engine.core.events import Event, SnapshotOpened, SnapshotSendFailed
from raft_engine.errors import SnapshotDeferred, StorageError, StorageFailed
from raft_engine.kv.disk.file_transfer import HeldDatabase
from raft_engine.kv.disk.reserved_file import OfferedFile
from raft_engine.runtime.apply_worker import ApplyWorker
from raft_engine.runtime.io_threads import IoThreads
from raft_engine.runtime.snapshot_pacing import Pace
from raft_engine.storage.interface import HeldSnapshot, SnapshotStorage
from raft_engine.storage.snapshot_files import DAMAGED
from raft_engine.storage.stored_snapshot import StoredSnapshot
from raft_engine.transport.interface import Transport
from raft_engine.types.counters import Counters
from raft_engine.types.ids import Millis, PeerId
from raft_engine.types.messages import FileProof, SnapshotChunk, SnapshotChunkResponse
from raft_engine.types.snapshot import SnapshotMeta

UNUSED_TIMEOUTS: Final = 15
"""A transfer is released after this many `install_snapshot_timeout_ms` without a chunk. Until then
a target that connects again resumes its transfer."""
PAUSE_MS: Final = (2000.0, 16_000.0)
"""The pause after the second failed attempt in a row, and the limit up to which the pause doubles. The limit is
shorter than the time for which raftctl waits for a transfer that makes no progress."""

logger = logging.getLogger("raft_engine.engine")


@dataclass(slots=True)
class _Transfer:
    """A snapshot transfer to one target: its data, and its progress in byte offsets.

    0 ── acknowledged ── command.offset ── in flight ── sent_bytes ── unsent ── meta.size_bytes
    """

    meta: SnapshotMeta
    held: HeldSnapshot
    used_at: Millis = 0.0
    command: SendSnapshotChunk | None = None
    """The core's latest command for this transfer, or None before the first."""
    sent_bytes: int = 0
    is_reading: bool = False
    """Whether a thread is reading the next chunk."""


class _Pause(NamedTuple):
    """A time after a failed attempt, in which a target gets no data."""

    ends_at: Millis
    length_ms: Millis


@dataclass(eq=False, repr=False, kw_only=True)
class SnapshotTransfers:
    """Executes `SendSnapshotChunk`, with at most one transfer for each target. Used on the event
    loop.

    A target that needs a point passes through three stages:

    1. `_asked_in_session`: `send` has sent the question for the file format.
    2. `_preparing`: `answered` has received the format, and a thread prepares the data.
    3. `_transfers`: `SnapshotOpened` has given the core the transfer's `meta`, which its commands carry from then on.

    The transfer of a stored full snapshot begins with the first command that names it.
    """

    config: Config
    snapshots: SnapshotStorage
    apply_worker: ApplyWorker
    transport: Transport
    threads: IoThreads
    post: Callable[[Event], None]
    counters: Counters
    clock: Callable[[], Millis]

    def __post_init__(self) -> None:
        self._paces: dict[PeerId, Pace] = {}
        self._transfers: dict[PeerId, _Transfer] = {}
        self._preparing: set[PeerId] = set()
        """The targets for which a thread is preparing a transfer."""
        self._asked_in_session: dict[PeerId, int] = {}
        """For each target, the session in which the target was asked which file format it accepts."""
        self._pauses: dict[PeerId, _Pause] = {}
        """The latest pause of each target whose last attempt has failed."""
        self._held: set[HeldSnapshot] = set()
        """All held snapshots, including those that are being passed to or from a thread."""

    def keep_only(self, peers: Container[PeerId]) -> None:
        """Forget the targets that are not among `peers`."""
        self._paces = {peer: pace for peer, pace in self._paces.items() if peer in peers}
        self._pauses = {peer: pause for peer, pause in self._pauses.items() if peer in peers}
        for former_target in [target for target in self._transfers if target not in peers]:
            self._release(former_target)

    def end_pause(self, target: PeerId) -> None:
        """Forget the failures of a target whose connection has ended. It may return wiped, or with more space."""
        self._pauses.pop(target, None)

    def send(self, command: SendSnapshotChunk) -> None:
        """Send the next chunks of a snapshot. For a point, ask for the file format."""
        target = command.target
        meta = command.meta
        self._asked_in_session.pop(target, None)  # this command supersedes an unanswered question
        transfer = self._transfers.get(target)
        pace = self._paces.setdefault(target, Pace(self.config))
        if transfer is not None and transfer.meta == meta:
            self._continue_transfer(transfer, command, pace)
        elif self._is_paused(target):
            self._send_chunk(command, pace, command.offset, b"")  # the target still hears from its leader
        elif meta.is_point:
            self._asked_in_session[target] = command.session  # the empty chunk is the question
            self._send_chunk(command, pace, 0, b"")
        else:
            transfer = _Transfer(meta, StoredSnapshot(self.snapshots, meta))
            self._held.add(transfer.held)
            self._begin(target, transfer)
            self._continue_transfer(transfer, command, pace)

    def _begin(self, target: PeerId, transfer: _Transfer) -> None:
        """Begin a transfer to a target, in place of any earlier one."""
        self._release(target)
        transfer.used_at = self.clock()
        self._transfers[target] = transfer

    def _continue_transfer(self, transfer: _Transfer, command: SendSnapshotChunk, pace: Pace) -> None:
        """Note how far the target has acknowledged a transfer, and send what follows."""
        is_same_session = transfer.command is not None and transfer.command.session == command.session
        if is_same_session:  # the chunks in flight still count
            transfer.sent_bytes = max(transfer.sent_bytes, command.offset)
        else:  # the core has started over, and counts them as lost
            transfer.sent_bytes = max(0, command.offset)
        transfer.command = command
        transfer.used_at = self.clock()
        if isinstance(transfer.held, OfferedFile):
            self._send_chunk(command, None, 0, b"", proof=transfer.held.proof)
            return
        if command.first_byte_only:
            if not transfer.is_reading:
                self._send_first_byte(transfer, command)
            return
        chunk_bytes, window_chunks = pace.next_window()
        self._fill_window(transfer, pace, chunk_bytes, window_bytes=window_chunks * chunk_bytes)

    def _send_first_byte(self, transfer: _Transfer, command: SendSnapshotChunk) -> None:
        """Repeat the first byte of a chunk whose answer is overdue.

        That prompts an answer without sending the whole chunk again over a link that may just be slow. The byte
        bypasses the pace, so that the pace goes on measuring the round trip of the chunk itself.
        """
        send_byte = partial(self._send_chunk, command, None, command.offset)
        self._read_in_thread(transfer, command.offset, 1, then=send_byte)

    def _fill_window(self, transfer: _Transfer, pace: Pace, chunk_bytes: int, window_bytes: int) -> None:
        """Send chunks in order, as long as at most `window_bytes` are unacknowledged.

        Only one chunk is read at a time. When its read is complete, this method is called again for the next chunk.
        """
        command = transfer.command
        offset = transfer.sent_bytes
        assert command is not None
        unacknowledged_bytes = offset - command.offset
        is_window_full = unacknowledged_bytes + chunk_bytes > window_bytes
        is_all_sent = offset >= transfer.meta.size_bytes
        if transfer.is_reading or is_all_sent or is_window_full:
            return

        def send_and_continue(data: bytes) -> None:
            transfer.is_reading = False
            is_still_next = transfer.sent_bytes == offset  # a command may have moved the position during the read
            if is_still_next:
                self._send_next_chunk(transfer, pace, data)
            self._fill_window(transfer, pace, chunk_bytes, window_bytes)

        transfer.is_reading = True
        self._read_in_thread(transfer, offset, chunk_bytes, then=send_and_continue)

    def _send_next_chunk(self, transfer: _Transfer, pace: Pace, data: bytes) -> None:
        """Send the data that follows `sent_bytes`, under the core's latest command."""
        assert transfer.command is not None
        offset = transfer.sent_bytes
        transfer.sent_bytes += len(data)
        # If this node has verified the file, the target can skip most of its own check.
        is_checked = isinstance(transfer.held, HeldDatabase) and transfer.held.is_checked
        self._send_chunk(transfer.command, pace, offset, data, is_checked=is_checked)

    def _read_in_thread(self, transfer: _Transfer, offset: int, count: int, then: Callable[[bytes], None]) -> None:
        """Read a part of a transfer's data in a thread, and pass it to `then`. If the read fails, tell the core instead."""

        def work() -> bytes | StorageError:
            try:
                return transfer.held.read(offset, count)
            except StorageError as error:
                return error

        def done(outcome: bytes | StorageError) -> None:
            command = transfer.command
            assert command is not None
            if self._transfers.get(command.target) is not transfer:
                return  # it was released during the read
            if isinstance(outcome, StorageError):
                self._release(command.target)
                self.post(SnapshotSendFailed(command.target, command.session, str(outcome)))
            else:
                then(outcome)

        self.threads.run(work, done)

    def _send_chunk(
        self,
        command: SendSnapshotChunk,
        pace: Pace | None,
        offset: int,
        data: bytes,
        *,
        is_checked: bool = False,
        proof: FileProof | None = None,
    ) -> None:
        """Send one chunk when `pace` allows it, or at once without a pace."""
        self.counters.messages[SnapshotChunk] += 1
        self.counters.snapshot_bytes_sent += len(data)
        chunk = SnapshotChunk(
            vote=command.vote,
            session=command.session,
            round=command.round,
            meta=command.meta,
            offset=offset,
            data=data,
            done=offset + len(data) >= command.meta.size_bytes,
            is_checked=is_checked,
            proof=proof,
            first_index=command.first_index,
        )
        if pace is None:
            self.transport.send(command.target, chunk)
        else:
            pace.send_when_due(len(data), lambda: self.transport.send(command.target, chunk))

    def answered(self, target: PeerId, response: SnapshotChunkResponse) -> None:
        """Act on a target's answer to a chunk: open or release its transfer, or pause after a rejection."""
        if response.installed:
            self._pauses.pop(target, None)
            self._release(target)
            return
        if target in self._preparing:
            return  # the target has no transfer until the thread has prepared its data
        answers_format_question = self._asked_in_session.get(target) == response.session
        if answers_format_question:
            del self._asked_in_session[target]
            self._begin_preparing(target, response.takes, response.copy_at)
        elif target in self._transfers:
            self._on_transfer_answer(target, response)

    def _on_transfer_answer(self, target: PeerId, response: SnapshotChunkResponse) -> None:
        """Release the target's transfer if the target has discarded what it received.

        A target that gives no reason was restarted, perhaps with a version that takes another format.
        So its transfer is released too, although that does not count as a failure.
        """
        is_about_transfer = response.snapshot_id == self._transfers[target].meta.snapshot_id
        has_discarded_transfer = is_about_transfer and response.next_offset == 0
        if not has_discarded_transfer:
            return
        if response.rejected:
            logger.warning("%s has rejected the snapshot: %s", target, response.rejected)
            self._note_failure(target)
        self._release(target, is_damaged=response.rejected.startswith(DAMAGED))

    def _begin_preparing(self, target: PeerId, takes: str, copy_at: int) -> None:
        """Release the target's transfer, if it has one, and prepare a new one in a thread."""
        self._release(target)
        self._preparing.add(target)
        self.threads.run(partial(self._prepare, target, takes, copy_at), partial(self._on_prepared, target))

    def _prepare(self, target: PeerId, takes: str, copy_at: int) -> _Transfer | None:
        """Return the present state in a form that the target accepts. This method runs in a thread."""
        try:
            meta, held = self._hold_file_or_rows(takes, copy_at)
        except (StorageError, StorageFailed, SnapshotDeferred) as error:
            # The node's own data is not affected. For example, there may be no space for the copy.
            logger.warning("there is no snapshot for %s yet: %s", target, error)
            return None
        self._held.add(held)
        return _Transfer(meta, held)

    def _hold_file_or_rows(self, takes: str, copy_at: int) -> tuple[SnapshotMeta, HeldSnapshot]:
        worker = self.apply_worker
        if takes and takes == worker.points.file_format:
            with suppress(SnapshotDeferred):  # there is no space for its copy
                return worker.hold_file(copy_at)
        return worker.hold_snapshot()

    def _on_prepared(self, target: PeerId, transfer: _Transfer | None) -> None:
        self._preparing.discard(target)
        if transfer is None:
            self._note_failure(target)
        else:
            self._begin(target, transfer)
            self.post(SnapshotOpened(target, transfer.meta))

    def _note_failure(self, target: PeerId) -> None:
        """Note a failure. Failures in a row pause the transfers to a target for 0, 2, 4, ... up to 16 seconds."""
        previous = self._pauses.get(target)
        if previous is None:
            length_ms = 0.0
        else:
            shortest_ms, longest_ms = PAUSE_MS
            length_ms = min(max(2 * previous.length_ms, shortest_ms), longest_ms)
        self._pauses[target] = _Pause(ends_at=self.clock() + length_ms, length_ms=length_ms)

    def _is_paused(self, target: PeerId) -> bool:
        return target in self._pauses and self.clock() < self._pauses[target].ends_at

    def expire(self) -> None:
        """Release the transfers that the core no longer sends."""
        if not self._transfers:
            return
        cutoff = self.clock() - UNUSED_TIMEOUTS * self.config.install_snapshot_timeout_ms
        idle_targets = [target for target, transfer in self._transfers.items() if transfer.used_at < cutoff]
        for target in idle_targets:
            self._release(target)

    def close(self) -> None:
        """Release everything, after the threads have ended. Blocks."""
        while self._held:
            self._held.pop().close()

    def _release(self, target: PeerId, *, is_damaged: bool = False) -> None:
        """End the target's transfer, if any. If the target has found the file damaged, this node verifies its own data."""
        transfer = self._transfers.pop(target, None)
        if transfer is not None:
            held = transfer.held
            close = held.close_rejected if is_damaged and isinstance(held, HeldDatabase) else held.close
            self.threads.run(close, lambda _: self._held.discard(held))
