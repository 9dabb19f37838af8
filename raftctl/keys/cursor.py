"""A position in the changes of a key or a prefix, which moves on without missing or repeating a change.

Source: docs/clients.md (following changes).
"""

from __future__ import annotations

import math
from collections.abc import AsyncGenerator, Callable, Iterable
from typing import Final

from raft_engine.common.ttl_keys import is_ttl_bookkeeping
from raftctl.cluster.models import ChangeList, KeyChange
from raftctl.keys.retries import Call
from raftctl.keys.store import Store

WAIT_S: Final = 5.0
"""How long one poll waits. A node that hangs is noticed only after this time and the time of an attempt."""
EMPTY_POLL_S: Final = 0.2
"""The least time that a wait without changes takes. A node that stops, or has too many polls, answers at once."""

Row = tuple[bytes, bytes, int]
"""A key, its value and its revision."""


class Cursor:
    """Follows one key, or all keys that begin with `start`. A step that fails or is cancelled does not move it.

    An error with `Trait.GAP` means that no node has the changes after `revision`.

    Args:
        new_call: Returns the limits of the next request.

    Attributes:
        revision: The revision up to which the changes have been returned.
        cluster: The id of the cluster that has answered first. Another cluster may use the same revisions.
    """

    def __init__(self, store: Store, start: bytes, new_call: Callable[[], Call], *, is_prefix: bool, cluster: str) -> None:
        self.revision = 0
        self.cluster = cluster
        self._store = store
        self._start = start
        self._new_call = new_call
        self._is_prefix = is_prefix
        self._listed_later: dict[bytes, int] = {}
        """The keys that were listed with a revision after the cursor. Their changes up to it are no news."""
        self._wait_again_at = -math.inf
        self._was_answered = False

    async def present_revision(self) -> int:
        return (await self._poll(None, 0.0)).upto_revision

    async def listing(self) -> AsyncGenerator[list[Row], None]:
        """Move to the present, and yield the keys in pages."""
        self.revision = await self.present_revision()  # before the list, so that a change during the list is not missed
        if self._is_prefix:
            async for page in self._store.pages(self._start, self._call()):
                yield self._listed(page.rows)
        elif (found := await self._store.get(self._start, self._call())) is not None:
            yield self._listed([(self._start, found.value, found.revision)])

    async def advance(self, wait_s: float = WAIT_S) -> list[KeyChange]:
        """Return the changes of the next revisions, or none if the wait ends first. No revision is split."""
        driver = self._store.driver
        if (pause_s := min(wait_s, self._wait_again_at - driver.now())) > 0:
            await driver.sleep(pause_s)
            wait_s -= pause_s
        reply = await self._poll(self.revision, wait_s)
        news = [change for change in reply.changes if change.revision > self._listed_later.get(change.key_bytes, 0)]
        self.revision = reply.upto_revision
        self._listed_later = {key: listed for key, listed in self._listed_later.items() if listed > self.revision}
        return news

    async def _poll(self, after: int | None, wait_s: float) -> ChangeList:
        call = self._call()
        reply = await self._store.changes(self._start, call, is_prefix=self._is_prefix, after=after, wait_s=wait_s)
        self.cluster = self.cluster or call.answered_by
        self._was_answered = True
        if wait_s and not reply.changes:
            self._wait_again_at = call.sent_at + EMPTY_POLL_S
        return reply

    def _listed(self, page: Iterable[Row]) -> list[Row]:
        rows = [row for row in page if not is_ttl_bookkeeping(row[0])]  # no node reports their changes
        self._listed_later.update((key, revision) for key, _value, revision in rows if revision > self.revision)
        return rows

    def _call(self) -> Call:
        call = self._new_call()
        call.cluster = self.cluster
        call.persists |= self._was_answered
        return call
