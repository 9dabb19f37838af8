"""Sends log entries to one target, in order, split into requests, and no faster than the target
acknowledges them.

The core issues ranges of entries, not bytes. A range becomes as many requests as the size limit
requires. The unanswered bytes are limited (`WINDOW_BYTES`), so a slow target delays only its own
requests, which wait here as ranges without data. The size limit follows the speed of the link, which
`RequestSizing` measures by timing one request at a time.

A new session invalidates all earlier requests, so a session starts with an empty window.
Source: dissertation 10.2.1 (pipelining); openraft `replication/`; TCP's window.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import msgspec

from raft_engine.core.commands import ReplicateEntries
from raft_engine.core.log_sizes import bytes_of
from raft_engine.errors import Damaged, StorageError
from raft_engine.runtime.entry_cache import EntryCache
from raft_engine.runtime.io_threads import IoThreads
from raft_engine.runtime.request_sizing import REQUEST_BYTES_MIN, RequestSizing
from raft_engine.storage.interface import LogStorage
from raft_engine.transport.interface import Transport
from raft_engine.types.counters import Counters
from raft_engine.types.entry import Entry
from raft_engine.types.ids import LogIndex, PeerId
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.messages import AppendRequest
from raft_engine.types.vote import Vote

WINDOW_BYTES = 8 * 1024 * 1024
"""The limit of unanswered bytes to one target, a quarter of the transport's queue. A single larger
request is still sent."""


class PeerSender:
    """Executes `ReplicateEntries` for one target."""

    def __init__(
        self,
        target: PeerId,
        *,
        sizing: RequestSizing,
        cache: EntryCache,
        log: LogStorage,
        threads: IoThreads,
        transport: Transport,
        broken: Callable[[PeerId, str], None],
        counters: Counters | None = None,
    ) -> None:
        self._counters = counters or Counters()
        self._target = target
        self._sizing = sizing
        self._cache = cache
        self._log = log
        self._threads = threads
        self._transport = transport
        self._broken = broken
        """Called with the target and a reason if the next entries cannot be read, so that replication starts over."""
        self._session: tuple[Vote, int] | None = None
        """The leader's vote and the number of the session, or None after `restart`."""
        self._waiting: deque[ReplicateEntries] = deque()
        """The ranges that have not been sent yet."""
        self._unanswered: deque[tuple[int, int]] = deque()
        """The last index and the size in bytes of each request that the target has not acknowledged."""
        self._unanswered_bytes = 0
        self._reading: ReplicateEntries | None = None
        """The range whose entries a thread is reading from the log."""
        self._last_request: AppendRequest | None = None
        self._last_sent = BEFORE_LOG
        """The end of the last request."""

    def replicate(self, command: ReplicateEntries) -> None:
        session = (command.vote, command.session)
        if session != self._session:
            self.restart()
            self._session = session
        if command.upto == command.prev.index:  # the range is empty
            self._ask_for_answer(command)
            return
        self._waiting.append(command)
        if self._reading is None:
            self._send_waiting()

    def _ask_for_answer(self, command: ReplicateEntries) -> None:
        """Send an empty request, which asks the target to acknowledge the entries that were sent.

        The core counts the waiting ranges as sent. If entries up to 10 were sent and 11 to 20 wait here, its
        `prev` is 20, for which the target would report a conflict. So the request then names entry 10.
        """
        if self._waiting and not self._unanswered:
            # Ranges wait although the window is empty, so a thread is reading them from the log.
            # Their request will draw an answer.
            return
        prev = self._last_sent if self._waiting else command.prev
        committed = min(command.committed, prev.index)
        self._transport.send(
            self._target, AppendRequest(command.vote, command.session, command.check, command.round, prev, committed)
        )
        self._counters.messages[AppendRequest] += 1

    def acknowledged(self, session: int, matching: int) -> None:
        """Record that the target holds everything up to `matching`."""
        if self._session is None:
            return
        _vote, current_session = self._session
        if session != current_session:
            return
        while self._unanswered:
            last_index, size = self._unanswered[0]
            if last_index > matching:
                break
            self._unanswered.popleft()
            self._unanswered_bytes -= size
        if 0 < self._sizing.timed_index <= matching:  # the index is 0 while no request is being timed
            self._sizing.finish()
        if self._waiting and self._reading is None:
            self._send_waiting()

    def announce(self, committed: LogIndex, term: int) -> None:
        """Tell the target how many of the entries sent to it are committed, unless the target
        already knows.

        The target's acknowledgement is not awaited, because the target applies only entries that
        are durable on its own disk. Nothing is sent if the last request belongs to a term before `term`.
        """
        last = self._last_request
        announced = min(committed, self._last_sent.index)
        if last is not None and announced > last.committed and last.vote.term >= term:
            notice = AppendRequest(
                vote=last.vote,
                session=last.session,
                check=False,
                round=last.round,
                prev=self._last_sent,
                committed=announced,
                wants_answer=False,
            )
            self._last_request = notice
            self._transport.send(self._target, notice)
            self._counters.messages[AppendRequest] += 1

    def restart(self) -> None:
        """Discard what was sent and what is waiting."""
        self._session = None
        self._last_request = None
        self._sizing.cancel()
        self._waiting.clear()
        self._unanswered.clear()
        self._unanswered_bytes = 0
        self._reading = None

    def _send_waiting(self) -> None:
        while self._waiting and (not self._unanswered or self._unanswered_bytes < WINDOW_BYTES):
            command = self._waiting[0]
            piece = self._cache.read_piece(command.prev.index, command.upto, self._sizing.bytes_max)
            if piece is None:
                self._read_from_log(command)
                return
            entries, size = piece
            self._send(command, entries, size)

    def _send(self, command: ReplicateEntries, entries: list[Entry], size: int) -> None:
        """Send one request with `entries`, whose records have `size` bytes. These entries are the
        beginning of the first waiting command's range.
        """
        last = entries[-1]
        # a request never names a commit index beyond its own entries
        committed = min(command.committed, last.index)
        request = AppendRequest(command.vote, command.session, command.check, command.round, command.prev, committed)
        if last.index == command.upto:
            self._waiting.popleft()
        else:
            # The rest of the range waits. `check` would claim that the target has acknowledged the new `prev`.
            self._waiting[0] = msgspec.structs.replace(command, prev=last.log_id, check=False)
        self._unanswered.append((last.index, size))
        self._unanswered_bytes += size
        # Time this request, unless another is being timed, or too few bytes are in flight to show the link's rate.
        if self._unanswered_bytes >= REQUEST_BYTES_MIN and not self._sizing.timed_index:
            self._sizing.begin(last.index, self._unanswered_bytes)
        self._last_request = request
        self._last_sent = LogId(last.term, last.node_id, last.index)
        self._transport.send_append(self._target, request, entries)
        self._counters.replicate_requests += 1
        self._counters.replicated_entries += len(entries)

    def _read_from_log(self, command: ReplicateEntries) -> None:
        """Let a thread read the beginning of the first waiting range, which is no longer cached, and then send it."""
        self._reading = command
        generation = self._cache.generation
        read_bytes_max = self._sizing.payload_bytes_max  # what is read may be split into several requests
        upto = LogIndex(self._cache.last_uncached(command.upto))

        def read() -> list[Entry] | StorageError:
            """Return an error that ends only this session. Damage concerns the whole node, so it is raised."""
            try:
                return self._log.read(command.prev.index, upto, read_bytes_max)
            except Damaged:
                raise
            except StorageError as error:
                return error

        def then(result: list[Entry] | StorageError) -> None:
            if self._reading is not command:
                return  # a new session has begun
            self._reading = None
            if self._cache.generation != generation:
                # Entries were truncated meanwhile, so this node no longer leads, and the entries
                # read may be wrong.
                self.restart()
            elif isinstance(result, StorageError):
                self.restart()
                self._broken(self._target, f"the next entries to send to it cannot be read: {result}")
            else:
                for entries in self._sizing.split(result):  # each `_send` leaves the rest of the range in `_waiting[0]`
                    self._send(self._waiting[0], entries, bytes_of(entries))
                self._send_waiting()

        self._threads.run(read, then)
