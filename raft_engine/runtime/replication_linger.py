"""Sends fewer, larger requests to a target that the quorum does not wait for.

A request costs the leader and its target nearly the same however many entries it has. A target
whose last acknowledgement the quorum did not need is a spare; the core marks its ranges `may_wait`.

Rules:
1. A spare gets at most one request in `replication_linger_ms`; ranges in between are joined. A full
   request is never held, nor is the first request after a pause.
2. When that interval is over, the held entries wait for the next batch and leave with it. The spare
   then gets that batch at the same time as the other targets, and stops being a spare if it answers
   in time for the quorum.
3. Without a new batch, held entries leave after `replication_linger_ms`. So that is the longest
   time that a write loses if a faster node stalls.
To the core this is a network that delays messages, so no rule of consensus depends on it.

Stale reads on a spare lag by up to `replication_linger_ms`, and an election can take one more heartbeat
interval.

Source: the "thrifty" mode of Paxos (Moraru et al., EPaxos, SOSP 2013);
docs/internals/design.md.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from raft_engine.config import Config
from raft_engine.core.commands import ReplicateEntries
from raft_engine.runtime.io_threads import IoThreads
from raft_engine.runtime.peer_sender import PeerSender
from raft_engine.types.ids import LogIndex, Millis


class LingeringSender:
    """Decides when the ranges for one target are passed to its `PeerSender`."""

    def __init__(self, sender: PeerSender, config: Config, threads: IoThreads, clock: Callable[[], Millis]) -> None:
        self._sender = sender
        self._linger_ms = config.replication_linger_ms
        self._entries_max = config.max_payload_entries
        self._ranges_max = config.max_inflight_requests // 2
        """The most ranges that are held. The core counts held ranges as in flight, and must still
        be allowed to issue the next range.
        """
        self._threads = threads
        self._clock = clock
        self._held_ranges: list[ReplicateEntries] = []
        """Consecutive ranges of one session."""
        self._next_request_at: Millis = 0.0
        """From this time on, a new range is sent at once, with those that are held (rules 1 and 2)."""

    def replicate(self, command: ReplicateEntries) -> None:
        """Send a range together with the held ranges, or hold it too."""
        if self._held_ranges and not self._continues(command):
            self.release()
        is_needed_for_quorum = not command.may_wait
        if is_needed_for_quorum and not self._held_ranges:
            self._sender.replicate(command)
            return
        now = self._clock()
        self._held_ranges.append(command)
        held_entries = command.upto - self._held_ranges[0].prev.index
        is_full = held_entries >= self._entries_max or len(self._held_ranges) >= self._ranges_max
        is_interval_over = now >= self._next_request_at  # this includes the first request after a pause
        if is_needed_for_quorum or is_full or is_interval_over:
            self._next_request_at = now + self._linger_ms
            self.release()
        elif len(self._held_ranges) == 1:
            # Rule 3: the first held range starts a timer, in case no further batch comes.
            self._threads.later(self._linger_ms, partial(self._release_overdue, command))

    def _continues(self, command: ReplicateEntries) -> bool:
        """Return whether `command` and the held ranges can be one request."""
        last = self._held_ranges[-1]
        if command.upto == command.prev.index:
            # `PeerSender` may delay entries, but handles an empty range at once. Joined to entries, it would wait too.
            return False
        fits = command.upto - self._held_ranges[0].prev.index <= self._entries_max
        return fits and command.session == last.session and command.prev.index == last.upto

    def _release_overdue(self, first: ReplicateEntries) -> None:
        if self._held_ranges and self._held_ranges[0] is first:
            self.release()

    def release(self) -> None:
        """Send the held ranges now."""
        if not self._held_ranges:
            return
        first = self._held_ranges[0]
        last = self._held_ranges[-1]
        self._held_ranges.clear()
        # The joined range begins at `first.prev`, and `check` says whether the target has acknowledged that entry.
        # `may_wait` stays False, and the other fields come from the newest range.
        self._sender.replicate(
            ReplicateEntries(
                last.target, last.vote, last.session, first.check, last.round, first.prev, last.upto, last.committed
            )
        )

    def acknowledged(self, session: int, matching: int) -> None:
        self._sender.acknowledged(session, matching)

    def announce(self, committed: LogIndex, term: int) -> None:
        """Send the held ranges and the commit index now, because a caller on the target is waiting
        for them.
        """
        self.release()
        self._sender.announce(committed, term)

    def restart(self) -> None:
        """Discard what is held, sent and waiting."""
        self._held_ranges.clear()
        self._sender.restart()
