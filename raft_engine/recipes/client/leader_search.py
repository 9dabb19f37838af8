"""Finds the leader among the URLs of a client, so that calls need not pass through a follower.

Every member accepts every call, so the search runs in the background and never delays a call. A
short-lived thread asks each URL, and calls move only to a URL that has just answered as the leader.
An asyncio client uses threads too, because its event loop may end at any time.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Sequence
from typing import Final

from raft_engine.common.net.exchange import NoResponseError
from raft_engine.common.net.pool import Response

DETOURS: Final = 8
"""A search needs this many replies from followers, so that a short script never starts one."""
CONFIRMATIONS: Final = 3
"""How often a URL must answer as the leader. A load balancer may do so once by chance."""
PAUSE_S: Final = 1.0
PAUSE_S_MAX: Final = 120.0
"""The pause between two searches for the same leader doubles up to this limit."""
_NO_LEADER: Final = frozenset({"0", None})
"""The values of `Response.leader` in a reply that names no leader."""


class LeaderSearch:
    """What one process knows about the leader.

    Attributes:
        url: The URL that last proved to be the leader's. It stays in use until another is found, or
            another URL reports a new leader.
    """

    def __init__(self, urls: Sequence[str]) -> None:
        self.url: str | None = None
        self._urls = urls
        self._excluded: set[str] = set()
        """The URLs at which a follower has answered, or a call has timed out, under this leader."""
        self._leader: str | None = None
        """The id of the leader, as the latest reply has named it."""
        self._detours = 0
        """The number of calls that followers have answered since the last search."""
        self._pause_s = 0.0
        self._next_at = 0.0
        """The earliest time for the next search. Each search sets it `_pause_s` ahead."""

    def notice(self, url: str, response: Response, ask: Callable[[str], Response]) -> None:
        """Learn from the reply to a call, and start a search if one is due.

        Args:
            ask: Requests a URL's status on a new connection, with the credentials of the calls.
        """
        if response.leader in _NO_LEADER:
            return
        if response.leader != self._leader:  # a new leader, so start afresh
            self._leader = response.leader
            self._excluded = set()
            self._pause_s = PAUSE_S
            self._next_at = 0
            # The former leader may be frozen, so its URL is kept only if this reply came from there.
            if url != self.url:
                self.url = None
        if response.leader == response.node:  # the leader itself has answered
            return
        # Some calls go to a follower by choice, such as queries and long waits. They are no reason for a search.
        leader_url = self.url
        is_follower_by_choice = leader_url is not None and leader_url != url
        if is_follower_by_choice:
            return
        self._excluded.add(url)
        self._detours += 1
        if self._detours >= DETOURS and (now := time.monotonic()) >= self._next_at:
            self._search(now, ask)

    def _search(self, now: float, ask: Callable[[str], Response]) -> None:
        """Ask each URL that may be the leader's, in a thread of its own."""
        self._detours = 0
        self._next_at = now + self._pause_s
        self._pause_s = min(2 * self._pause_s, PAUSE_S_MAX)
        for candidate in {*self._urls} - self._excluded:
            with contextlib.suppress(RuntimeError):  # the process is ending, or may have no more threads
                threading.Thread(target=self._try, args=(candidate, ask), name="raft-search", daemon=True).start()

    def leave(self, url: str, *, hangs: bool = False) -> None:
        """Stop using a URL at which a call has failed. If the URL hangs, it gets no second chance under this leader."""
        if url == self.url:
            self.url = None
            if hangs:
                self._excluded.add(url)

    def _try(self, url: str, ask: Callable[[str], Response]) -> None:
        """Make a URL the leader's if it answers as the leader `CONFIRMATIONS` times in a row."""
        with contextlib.suppress(NoResponseError):
            for _ in range(CONFIRMATIONS):
                # `notice` replaces both of these if the leader changes during the request.
                leader_at_start = self._leader
                excluded_under_that_leader = self._excluded
                response = ask(url)

                is_other_node = response.node is not None and response.node != leader_at_start
                if is_other_node:
                    excluded_under_that_leader.add(url)  # under a newer leader, the URL gets another chance
                    return
                is_leader_now = response.status == 200 and response.node == self._leader
                # Another thread may have excluded the URL meanwhile.
                if not is_leader_now or url in excluded_under_that_leader:
                    return
            self.url = url
