"""A position in the changes of a key or a prefix, which moves on without missing or repeating a change.

Source: docs/clients.md (following changes).
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from raftctl.cluster.models import ChangeList, KeyChange
from raftctl.errors import CtlError
from raftctl.keys.retries import Call
from raftctl.keys.store import Store

WAIT_S: Final = 5.0
"""How long one poll waits. A node that hangs is noticed only after this time and the time of an attempt."""
EMPTY_POLL_S: Final = 0.2
"""The least time that a wait without changes takes. A node that stops, or has too many polls, answers at once."""


class Cursor:
    """Follows one key, or all keys that begin with `start`. A step that fails or is cancelled does not move it.

    An error with `Trait.GAP` means that no node has the changes after `revision`.

    Args:
        new_call: Returns the limits of the next request.

    Attributes:
        revision: The revision up to which the changes have been returned.
        cluster: The id of the cluster that has answered first. Another cluster may use the same revisions.
        has_renewals: Whether the changes include renewals, and all ttls. A node of 0.9.0 has neither, and so clears this.
    """

    def __init__(self, store: Store, start: bytes, new_call: Callable[[], Call], *, is_prefix: bool, cluster: str) -> None:
        self.revision = 0
        self.cluster = cluster
        self.start = start
        self.is_prefix = is_prefix
        self.has_renewals = False
        self._store = store
        self._new_call = new_call
        self._wait_again_at = -math.inf
        self._was_answered = False

    async def present_revision(self) -> int:
        return (await self._poll(None, 0.0)).upto_revision

    async def advance(self, wait_s: float = WAIT_S) -> tuple[KeyChange, ...]:
        """Return the changes of the next revisions, or none if the wait ends first. No revision is split."""
        driver = self._store.driver
        if (pause_s := min(wait_s, self._wait_again_at - driver.now())) > 0:
            await driver.sleep(pause_s)
            wait_s -= pause_s
        try:
            reply = await self._poll(self.revision, wait_s, renewals=self.has_renewals)
        except CtlError as error:
            if error.code != "unknown_parameter" or not self.has_renewals:
                raise
            self.has_renewals = False
            reply = await self._poll(self.revision, wait_s)
        self.revision = reply.upto_revision
        return reply.changes

    async def _poll(self, after: int | None, wait_s: float, *, renewals: bool = False) -> ChangeList:
        call = self.new_call()
        reply = await self._store.changes(
            self.start, call, is_prefix=self.is_prefix, after=after, wait_s=wait_s, renewals=renewals
        )
        self.note_answer(call)
        if wait_s and not reply.changes:
            self._wait_again_at = call.sent_at + EMPTY_POLL_S
        return reply

    def new_call(self) -> Call:
        """Return the call for a request whose answer must fit the cursor's revisions."""
        call = self._new_call()
        call.cluster = self.cluster
        call.persists |= self._was_answered
        return call

    def note_answer(self, call: Call) -> None:
        """Bind the cursor to the cluster that has answered a call, or refuse the answer of another one."""
        self.cluster = self.cluster or call.answered_by
        self._was_answered = True
        if call.answered_by not in {"", self.cluster}:
            raise CtlError("other_cluster", "another cluster has taken over while the keys were read", hint="try again")
