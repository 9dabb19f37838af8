"""Digests of the state at marked entries, computed in a separate thread.

A blank entry with the data `digest` is called a mark. When a node applies that entry, it takes a
view. So the nodes' digests can be compared while all nodes continue. A view uses memory for later changes, so the digest
of a view is either computed soon or abandoned, and only the latest marks are kept.

One thread computes one digest at a time. After each block of data it chooses again (`_most_urgent`):

1. Requested digests come first, in the order of the requests.
2. Otherwise the newest mark is computed.
3. An older mark is computed only on request. A node that catches up over old marks would otherwise read all
   keys for each of them, before it reached the mark that a caller waits for. After `UNASKED_S` such a mark
   is dropped, and a later request is told that it was dropped.

A *turn* lasts until the thread's digest is finished, or is no longer its choice. An interrupted digest keeps
its progress for its next turn.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Generator
from concurrent.futures import Future
from contextlib import closing
from threading import Condition, Thread
from typing import Final

from xxhash import xxh3_128

from raft_engine.common.system.pacer import awaited, paced
from raft_engine.kv.known_damage import KnownDamage
from raft_engine.kv.stream import encode_body
from raft_engine.kv.views import View
from raft_engine.types.ids import LogIndex
from raft_engine.types.log_id import LogId

MARK_DATA: Final = b"digest"
"""The data of a blank entry that is a mark."""
MARKS_MAX: Final = 8
UNASKED_S: Final = 30.0
"""How long a mark other than the newest waits for a request. A caller that compares two nodes may
ask the second node after the first node has answered, which takes 8 s with a million keys. A longer
time would cost more memory or disk for the changes meanwhile.
"""
AWAITED_MAX: Final = 64
"""The most requests that are kept for entries which are not applied yet. Beyond this number the
oldest request is dropped, and its mark counts as not requested.
"""


def digest_steps(view: View) -> Generator[None, None, str]:
    """Read and close the view, yielding after each block, and return its digest in hexadecimal."""
    hasher = xxh3_128()
    with closing(view):
        for block in paced(encode_body(view)):
            hasher.update(block)
            yield
    return hasher.hexdigest()


class Digest:
    """The digest of the state after `log_id`. `value` is set when the computation is finished.

    The digest is *over* once `value` has a result or an error, or is cancelled.

    Hold the lock of `Digests` when you call any method except `work`.
    """

    def __init__(self, view: View, damage_count: int, view_s: float) -> None:
        self.log_id = view.last_applied
        self.damage_count_at_start = damage_count
        """How often damage had been found before this digest began. A digest that succeeds can refute
        only that damage, and none that is found later.
        """
        self.took_s = view_s
        """The time spent on taking the view and on the computation, including the pauses for clients."""
        self.value: Future[str] = Future()
        """The future of the digest in hexadecimal. The future is cancelled if the digest is abandoned.

        The result is "" if the node has not read its state, because it is about to be wiped.
        """
        self.parts: dict[str, str] = getattr(view, "parts", {})
        """The digest of each attribute of a replicated class, which the view has filled in once `value` is set.
        A view of the key-value store has no parts.
        """
        self.is_by_file_hash = False
        """Whether `value` is the leader's, for a file in which this node has read the same bytes as the leader."""
        self.has_started = False
        """Whether the thread has begun the computation."""
        self.is_requested = False
        """Whether a caller has requested this digest."""
        self.is_awaited = False
        """Whether an operator or a transfer waits for this digest, so that its read does not pause for the processors.
        That holds from the start for the mark of a rebuild, and never for the scrub's own reads.
        """
        self.created_at = time.monotonic()
        """The time from which the wait for a request is counted."""
        self.view: View | None = view
        """The view, until it is released."""
        self._steps: Generator[None, None, str] | None = digest_steps(view)
        """The computation. Each step hashes one block, and the generator returns the digest at its end."""

    def work(self, go_on: Callable[[], bool]) -> str | Exception | None:
        """Compute while `go_on` returns true. Return the digest, the error, or None if work remains."""
        steps = self._steps
        assert steps is not None, "a digest that is over has no turn"
        begun = time.monotonic()
        try:
            with awaited(lambda: self.is_awaited):
                while go_on():
                    next(steps)
        except StopIteration as end:
            return str(end.value)
        except Exception as error:  # noqa: BLE001 (reported to the caller)
            return error
        finally:
            self.took_s += time.monotonic() - begun
        return None

    def release_view(self) -> None:
        """Free the view of a digest that is over."""
        self.view = None
        self._steps = None  # the generator holds the view too

    def publish(self, outcome: str | Exception) -> None:
        """Pass the outcome on to `value`, unless a caller has just cancelled that future."""
        is_cancelled = not self.value.set_running_or_notify_cancel()
        if is_cancelled:
            return
        if isinstance(outcome, Exception):
            self.value.set_exception(outcome)
        else:
            self.value.set_result(outcome)

    def cancel(self) -> None:
        """Cancel the computation."""
        if not self.is_over and self.value.cancel():
            self.value.set_running_or_notify_cancel()  # `cancel` alone does not wake `concurrent.futures.wait`

    @property
    def is_over(self) -> bool:
        return self.value.done()


class Digests:
    """The digests of the latest marks, and of the current state on request. Thread-safe."""

    def __init__(self, damage: KnownDamage, *, unasked_s: float = UNASKED_S) -> None:
        self._damage = damage
        self._unasked_s = unasked_s
        self._changed = Condition()
        """The lock of this object. It also wakes the thread."""
        self._marks: dict[LogIndex, Digest] = {}
        """Oldest first."""
        self._requested: list[Digest] = []
        """Unfinished digests in the order of their requests."""
        self._requested_early: dict[LogIndex, None] = {}
        """The indexes that were requested before their marks were applied, as an ordered set."""
        self._of_current_state: Digest | None = None
        """The latest digest that `of_current_state` has begun."""
        self._working: Digest | None = None
        """The digest that the thread is computing."""
        self._thread: Thread | None = None
        """The thread, which runs while there is a digest to compute or to drop."""
        self._is_closed = False
        self.on_mark: Callable[[Digest], None] | None = None
        """Called with the digest of each mark. It runs in any thread, and must not block."""

    def close(self) -> None:
        """Cancel unfinished digests, and let the thread end."""
        with self._changed:
            self._is_closed = True
            self._abandon_all()
            self._changed.notify_all()

    def mark(self, view: View, value: str | None = None, *, view_s: float = 0.0) -> Digest:
        """Add a mark and return its digest; if there are too many, drop the oldest.

        Args:
            view: The state at the mark.
            value: Its digest, "" for a mark without one, or None if the digest has to be computed.
            view_s: How long it took to take the view.
        """
        with self._changed:
            newest = Digest(view, self._damage.count, view_s)
            replaced = self._marks.get(view.last_applied.index)  # each of two transfers may mark the same state
            if replaced is not None and not replaced.is_requested:
                self._abandon(replaced)  # it would never get another turn, and its transfer would wait for ever
            self._marks[view.last_applied.index] = newest
            if value is not None:
                newest.value.set_result(value)
                newest.release_view()
            while len(self._marks) > MARKS_MAX:
                oldest = next(iter(self._marks))
                self._abandon(self._marks.pop(oldest))
            if newest.log_id.index in self._requested_early:
                del self._requested_early[newest.log_id.index]
                self._ask(newest)
            self._wake()
        if self.on_mark is not None:
            self.on_mark(newest)
        return newest

    def drop_background_reads(self, before: LogIndex) -> None:
        """Drop the earlier digests for which no operator has asked. Blocks until their views are closed.

        The scrub reads at a mark that nobody requests, or it requests the current state of an idle log.
        """
        with self._changed:
            marks = [digest for digest in self._unrequested_marks() if digest.log_id.index < before]
            unmarked = [digest for digest in self._requested if not (digest.is_awaited or digest in self._marks.values())]
            dropped = [*marks, *(digest for digest in unmarked if digest.log_id.index < before)]
            views = [digest.view for digest in dropped if digest.view is not None]
            for digest in marks:
                del self._marks[digest.log_id.index]
            for digest in dropped:
                self._abandon(digest)
        for view in views:
            view.close()

    def ask(self, index: LogIndex) -> Digest | None:
        """Request and return the digest of the mark at `index`.

        Return None if the entry is not applied yet. The digest then counts as requested as soon as
        the entry is applied.
        """
        with self._changed:
            digest = self._marks.get(index)
            if digest is not None:
                self._ask(digest)
                return digest
            self._requested_early[index] = None
            if len(self._requested_early) > AWAITED_MAX:
                oldest = next(iter(self._requested_early))
                del self._requested_early[oldest]
            return None

    def of_current_state(self, last_applied: LogId, take_view: Callable[[], View], *, view_s: float = 0.0) -> Digest:
        """Request and return a digest of the current state.

        A finished digest is never reused, so that every request causes the data to be read. An unfinished
        one is shared if it is for the entry `last_applied`, or if its computation has not started. So any
        number of callers cause at most two views: one that is being read, and one that waits. The waiting one
        may show an earlier entry than `last_applied`, and the digest's `log_id` names that entry.
        """
        with self._changed:
            current = self._of_current_state
            if current is None or not _can_be_shared(current, last_applied):
                current = Digest(take_view(), self._damage.count, view_s)
                self._of_current_state = current
            self._ask(current)
            return current

    # --- with the lock held -----------------------------------------------------------------------

    def _ask(self, digest: Digest) -> None:
        if not digest.is_requested:
            digest.is_requested = True
            self._requested.append(digest)
            self._wake()

    def _abandon(self, digest: Digest) -> None:
        """Cancel a digest and release its view. If the thread is reading the view, `_end_turn` releases it."""
        digest.cancel()
        if digest is not self._working:
            digest.release_view()

    def _abandon_all(self) -> None:
        for digest in (*self._requested, *self._marks.values()):
            self._abandon(digest)

    def _wake(self) -> None:
        """Let the thread see new work. After `close`, that work is cancelled instead."""
        if self._is_closed:
            self._abandon_all()
        elif self._thread is None:
            self._start_thread()
        else:
            self._changed.notify_all()

    def _start_thread(self) -> None:
        """Start the thread. If the machine refuses another thread, the digests fail, but applying a mark does not."""
        thread = Thread(target=self._run, name="kv-digest", daemon=True)
        try:
            thread.start()
        except RuntimeError as error:
            for digest in (*self._requested, *self._marks.values()):
                if not digest.is_over:
                    digest.publish(error)
                    digest.release_view()
        else:
            self._thread = thread

    def _most_urgent(self) -> Digest | None:
        """Return the most urgent digest, which is the first that was requested, or else that of the newest mark."""
        self._requested = [digest for digest in self._requested if not digest.is_over]
        if self._requested:
            return self._requested[0]
        newest = self._newest()
        if newest is None or newest.is_over:
            return None
        return newest

    def _newest(self) -> Digest | None:
        return next(reversed(self._marks.values()), None)

    def _unrequested_marks(self) -> list[Digest]:
        """Return the unfinished digests of the marks that nobody has requested."""
        return [digest for digest in self._marks.values() if not (digest.is_requested or digest.is_over)]

    def _deadline(self, digest: Digest) -> float:
        """Return when a mark stops waiting for a request. It is then dropped, unless it is the newest."""
        return digest.created_at + self._unasked_s

    def _drop_expired_marks(self, now: float) -> None:
        """Drop the marks that were not requested in time, except for the newest."""
        for digest in self._unrequested_marks():
            if self._deadline(digest) <= now and digest is not self._newest():
                del self._marks[digest.log_id.index]
                self._abandon(digest)

    def _seconds_to_next_deadline(self, now: float) -> float | None:
        """Return the time until a mark must be dropped, or None if no mark waits for a request."""
        return min((self._deadline(digest) - now for digest in self._unrequested_marks()), default=None)

    # --- the thread -------------------------------------------------------------------------------

    def _run(self) -> None:
        with self._changed:
            digest = self._wait_for_turn()
        while digest is not None:
            outcome = digest.work(go_on=self._is_still_most_urgent)
            with self._changed:
                self._end_turn(digest, outcome)
                del outcome  # the traceback of an error may hold the view
                digest = self._wait_for_turn()

    def _wait_for_turn(self) -> Digest | None:
        """Wait for the digest to compute next, and begin its turn. Hold the lock.

        Without such a digest, the thread stays only for the deadlines of the marks that wait for a request. If
        none is left, return None, which ends the thread. `_wake` starts another one when there is new work.
        """
        while (digest := self._most_urgent()) is None:
            now = time.monotonic()
            self._drop_expired_marks(now)
            wait_s = self._seconds_to_next_deadline(now)
            if wait_s is None:
                self._thread = None
                return None
            self._changed.wait(wait_s)
        digest.has_started = True
        self._working = digest
        return digest

    def _end_turn(self, digest: Digest, outcome: str | Exception | None) -> None:
        """Publish the outcome of `Digest.work`, unless the digest was cancelled meanwhile. Hold the lock."""
        if isinstance(outcome, Exception):
            self._damage.record_error(outcome)
        was_cancelled = digest.is_over
        if outcome is not None and not was_cancelled:
            digest.publish(outcome)
        if digest.is_over:
            digest.release_view()
        self._working = None

    def _is_still_most_urgent(self) -> bool:
        """Return whether the digest that is being computed is still the most urgent one."""
        with self._changed:
            return self._most_urgent() is self._working


def _can_be_shared(digest: Digest, last_applied: LogId) -> bool:
    return not digest.is_over and (digest.log_id == last_applied or not digest.has_started)
