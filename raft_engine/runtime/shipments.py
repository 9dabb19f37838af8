"""Sends snapshots.

A stored snapshot is either *full*, or a *point*, which only names the last entry that is durable in the
state machine's files (see the module `durable_points`). A full snapshot is sent as it is. For a point,
the leader sends its present state instead, in a transfer called a *shipment*. A shipment's data is
*held*: it stays readable and unchanged until the shipment is released.

The leader first asks which file format the target takes:

    leader                                       target
    an empty chunk, as the question       ──►
                                          ◄──    the format of the files that it takes, if any
    `SnapshotOpened`, to the core
    chunks of the state machine's file,   ──►
      or of a full snapshot built for it

The core sends the empty chunk again after each timeout, until there is a shipment. The field `takes`
of the answer decides what the shipment holds:

- If it names the format of the leader's file, the leader sends the bytes of that file. They travel
  under the metadata of a point, with the file's last entry and size. The format is `raft_engine.kv/2`,
  or `raft_engine.kv/1` from version 0.3.0.
- If it is empty or names another format, the leader builds a full snapshot and sends that. A version
  that does not know the field leaves it empty.

If a target rejects a damaged file, the leader verifies its own data. The target leaves `takes` empty
until another snapshot is installed, so it then gets the data row by row, as a full snapshot. After a
second rejection, the target gets only empty chunks for a while.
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
from raft_engine.kv.file_transfer import HeldDatabase
from raft_engine.runtime.apply_worker import ApplyWorker
from raft_engine.runtime.io_threads import IoThreads
from raft_engine.runtime.snapshot_pacing import Pace
from raft_engine.storage.interface import HeldSnapshot, SnapshotStorage
from raft_engine.storage.snapshot_files import DAMAGED
from raft_engine.transport.interface import Transport
from raft_engine.types.counters import Counters
from raft_engine.types.ids import Millis, PeerId
from raft_engine.types.messages import SnapshotChunk, SnapshotChunkResponse
from raft_engine.types.snapshot import SnapshotMeta

UNUSED_TIMEOUTS: Final = 15
"""A shipment is released after this many `install_snapshot_timeout_ms` without a chunk. Until then
a target that connects again resumes its transfer."""
PAUSE_MS: Final = (2000.0, 60_000.0)
"""The pause after the second failed attempt in a row, and the limit up to which the pause doubles."""

logger = logging.getLogger("raft_engine.engine")


@dataclass(slots=True)
class _Shipment:
    """The data for one target, and the progress of its transfer, in byte offsets.

    0 ── acknowledged ── command.offset ── in flight ── sent_bytes ── unsent ── meta.size_bytes
    """

    meta: SnapshotMeta
    held: HeldSnapshot
    used_at: Millis = 0.0
    command: SendSnapshotChunk | None = None
    """The core's latest command for this shipment, or None before the first."""
    sent_bytes: int = 0
    is_reading: bool = False
    """Whether a thread is reading the next chunk."""


class _Pause(NamedTuple):
    """A time after a failed attempt, in which a target gets no data."""

    ends_at: Millis
    next_length_ms: Millis
    """The length of the pause after a further failure."""


@dataclass(eq=False, repr=False, kw_only=True)
class Shipments:
    """Executes `SendSnapshotChunk`, with at most one shipment for each target. Used on the event
    loop.

    A target that needs a point passes through three stages:

    1. `_asked`: `send` has sent the question for the file format.
    2. `_opening`: `answered` has received the format, and a thread prepares the data.
    3. `_open`: `SnapshotOpened` has given the core the shipment's `meta`. The core's commands carry that `meta`
       from then on, by which `send` recognises them.

    A stored full snapshot needs none of these stages: each command reads and sends one chunk of it.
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
        self._open: dict[PeerId, _Shipment] = {}
        """The shipment of each target that has one."""
        self._opening: set[PeerId] = set()
        """The targets for which a thread is preparing a shipment."""
        self._asked: dict[PeerId, int] = {}
        """For each target, the session in which the target was asked which file format it accepts."""
        self._pauses: dict[PeerId, _Pause] = {}
        """The latest pause of each target whose last attempt has failed."""
        self._held: set[HeldSnapshot] = set()
        """All held snapshots, including those that are being passed to or from a thread."""

    def keep_only(self, peers: Container[PeerId]) -> None:
        """Forget the targets that are not among `peers`."""
        self._paces = {peer: pace for peer, pace in self._paces.items() if peer in peers}
        self._pauses = {peer: pause for peer, pause in self._pauses.items() if peer in peers}

    def send(self, command: SendSnapshotChunk) -> None:
        """Send the next chunks of a shipment or of a stored snapshot. For a point, ask for the file format."""
        target = command.target
        meta = command.meta
        self._asked.pop(target, None)  # this command supersedes an unanswered question
        shipment = self._open.get(target)
        pace = self._paces.setdefault(target, Pace(self.config))
        if shipment is not None and shipment.meta == meta:
            self._continue_shipment(shipment, command, pace)
        elif self._is_paused(target):
            self._send(command, pace, command.offset, b"")  # the target still hears from its leader
        elif meta.is_point:
            self._asked[target] = command.session  # the empty chunk is the question
            self._send(command, pace, 0, b"")
        elif command.first_byte_only:
            self._send_first_byte(command, partial(self.snapshots.read_chunk, meta))
        else:
            read = partial(self.snapshots.read_chunk, meta, command.offset, pace.next_chunk_bytes())
            self._read(command, read, partial(self._send, command, pace, command.offset))

    def _continue_shipment(self, shipment: _Shipment, command: SendSnapshotChunk, pace: Pace) -> None:
        """Note how far the target has acknowledged a shipment, and send what follows."""
        is_same_session = shipment.command is not None and shipment.command.session == command.session
        if is_same_session:  # the chunks in flight still count
            shipment.sent_bytes = max(shipment.sent_bytes, command.offset)
        else:  # the core has started over, and counts them as lost
            shipment.sent_bytes = max(0, command.offset)
        shipment.command = command
        shipment.used_at = self.clock()
        if command.first_byte_only:
            if not shipment.is_reading:
                self._send_first_byte(command, shipment.held.read)
            return
        chunk_bytes, window_chunks = pace.next_window()
        self._send_ahead(shipment, pace, chunk_bytes, window_chunks)

    def _send_first_byte(self, command: SendSnapshotChunk, read: Callable[[int, int], bytes]) -> None:
        """Repeat the first byte of a chunk whose answer is overdue.

        That prompts an answer without sending the whole chunk again over a link that may just be slow. The byte
        bypasses the pace, so that the pace goes on measuring the round trip of the chunk itself.
        """
        read_first_byte = partial(read, command.offset, 1)
        send_without_pace = partial(self._send, command, None, command.offset)
        self._read(command, read_first_byte, send_without_pace)

    def _send_ahead(self, shipment: _Shipment, pace: Pace, chunk_bytes: int, window_chunks: int) -> None:
        """Send chunks in order, until about `window_chunks` chunks are unacknowledged.

        Only one chunk is read at a time. When its read is complete, this method is called again for the next chunk.
        """
        command = shipment.command
        offset = shipment.sent_bytes
        assert command is not None
        unacknowledged_bytes = offset - command.offset
        is_window_full = unacknowledged_bytes + chunk_bytes > window_chunks * chunk_bytes
        is_all_sent = offset >= shipment.meta.size_bytes
        if shipment.is_reading or is_all_sent or is_window_full:
            return

        def send_and_continue(data: bytes) -> None:
            shipment.is_reading = False
            # A newer command may have arrived during the read. The data is sent under that command, unless the
            # command has moved the position. The call below then reads from the new position.
            if shipment.command is not None and shipment.sent_bytes == offset:
                shipment.sent_bytes += len(data)
                # If this node has verified the file, the target can skip most of its own check.
                is_checked = isinstance(shipment.held, HeldDatabase) and shipment.held.is_checked
                self._send(shipment.command, pace, offset, data, is_checked=is_checked)
            self._send_ahead(shipment, pace, chunk_bytes, window_chunks)

        shipment.is_reading = True
        self._read(command, partial(shipment.held.read, offset, chunk_bytes), send_and_continue)

    def _read(self, command: SendSnapshotChunk, read: Callable[[], bytes], then: Callable[[bytes], None]) -> None:
        """Call `read` in a thread, and `then` with its data. If it fails, tell the core instead."""

        def work() -> bytes | StorageError:
            try:
                return read()
            except StorageError as error:
                return error

        def done(data: bytes | StorageError) -> None:
            if not isinstance(data, StorageError):
                then(data)
                return
            shipment = self._open.get(command.target)
            if shipment is not None and shipment.meta == command.meta:
                self._release(command.target)
            self.post(SnapshotSendFailed(command.target, command.session, str(data)))

        self.threads.run(work, done)

    def _send(
        self, command: SendSnapshotChunk, pace: Pace | None, offset: int, data: bytes, *, is_checked: bool = False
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
        )
        if pace is None:
            self.transport.send(command.target, chunk)
        else:
            pace.send_when_due(len(data), lambda: self.transport.send(command.target, chunk))

    def answered(self, target: PeerId, response: SnapshotChunkResponse) -> None:
        """Act on a target's answer to a chunk: open or release its shipment, or pause after a rejection."""
        if response.installed:
            self._pauses.pop(target, None)
            self._release(target)
            return
        if target in self._opening:
            return  # the target has no shipment until the thread has prepared it
        answers_format_question = self._asked.get(target) == response.session
        if answers_format_question:
            del self._asked[target]
            self._begin_opening(target, response.takes)
        elif target in self._open:
            self._on_shipment_answer(target, response)
        else:
            self._on_stored_snapshot_answer(target, response)

    def _on_shipment_answer(self, target: PeerId, response: SnapshotChunkResponse) -> None:
        """Release the target's shipment if the target has discarded what it received.

        A target that gives no reason was restarted, perhaps with a version that takes another format.
        So its shipment is released too, although that does not count as a failure.
        """
        is_about_shipment = response.snapshot_id == self._open[target].meta.snapshot_id
        has_discarded_shipment = is_about_shipment and response.next_offset == 0
        if not has_discarded_shipment:
            return
        if response.rejected:
            self._note_rejection(target, response.rejected)
        self._release(target, is_damaged=response.rejected.startswith(DAMAGED))

    def _on_stored_snapshot_answer(self, target: PeerId, response: SnapshotChunkResponse) -> None:
        """Count the rejection of a stored full snapshot as a failure, unless the target is paused already."""
        if response.rejected and not self._is_paused(target):
            self._note_rejection(target, response.rejected)

    def _begin_opening(self, target: PeerId, takes: str) -> None:
        """Release the target's shipment, if it has one, and prepare a new one in a thread."""
        self._release(target)
        self._opening.add(target)
        self.threads.run(partial(self._hold, target, takes), partial(self._opened, target))

    def _note_rejection(self, target: PeerId, reason: str) -> None:
        logger.warning("%s has rejected the snapshot: %s", target, reason)
        self._pause(target)

    def _pause(self, target: PeerId) -> None:
        """Note a failure. Failures in a row pause the transfers to a target for 0, 2, 4, ... up to 60 seconds."""
        previous = self._pauses.get(target)
        pause_ms = 0.0 if previous is None else previous.next_length_ms
        shortest_ms, longest_ms = PAUSE_MS
        next_pause_ms = min(max(2 * pause_ms, shortest_ms), longest_ms)
        self._pauses[target] = _Pause(ends_at=self.clock() + pause_ms, next_length_ms=next_pause_ms)

    def _is_paused(self, target: PeerId) -> bool:
        return target in self._pauses and self.clock() < self._pauses[target].ends_at

    def expire(self) -> None:
        """Release the shipments that the core no longer sends."""
        if not self._open:
            return
        cutoff = self.clock() - UNUSED_TIMEOUTS * self.config.install_snapshot_timeout_ms
        idle_targets = [target for target, shipment in self._open.items() if shipment.used_at < cutoff]
        for target in idle_targets:
            self._release(target)

    def close(self) -> None:
        """Release everything, after the threads have ended. Blocks."""
        while self._held:
            self._held.pop().close()

    def _hold(self, target: PeerId, takes: str) -> _Shipment | None:
        """Return the present state in a form that the target accepts. This method runs in a thread."""
        try:
            meta, held = self._hold_file_or_rows(takes)
        except (StorageError, StorageFailed, SnapshotDeferred) as error:
            # The node's own data is not affected. For example, there may be no space for the copy.
            logger.warning("there is no snapshot for %s yet: %s", target, error)
            return None
        self._held.add(held)
        return _Shipment(meta, held)

    def _hold_file_or_rows(self, takes: str) -> tuple[SnapshotMeta, HeldSnapshot]:
        worker = self.apply_worker
        if takes and takes == worker.points.file_format:
            with suppress(SnapshotDeferred):  # there is no space for its copy
                return worker.hold_file()
        return worker.hold_snapshot()

    def _opened(self, target: PeerId, shipment: _Shipment | None) -> None:
        self._opening.discard(target)
        if shipment is None:
            self._pause(target)
        else:
            shipment.used_at = self.clock()
            self._open[target] = shipment
            self.post(SnapshotOpened(target, shipment.meta))

    def _release(self, target: PeerId, *, is_damaged: bool = False) -> None:
        """End the target's shipment, if any. If the target has found the file damaged, this node verifies its own data."""
        shipment = self._open.pop(target, None)
        if shipment is not None:
            held = shipment.held
            close = held.close_rejected if is_damaged and isinstance(held, HeldDatabase) else held.close
            self.threads.run(close, lambda _: self._held.discard(held))
