"""Chooses one of several endpoints that can all serve a request: the first that answers a probe.

A hanging node then does not delay the request. A probe is quick, and a failed probe has certainly changed
nothing.
Source: RFC 8305 (happy eyeballs: the second endpoint is tried while the first has not answered yet).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from raftctl.client.parallel import ParallelCalls
from raftctl.errors import CtlError

ALONE_S: Final = 0.1
"""The first endpoint is probed alone for this time, so that in normal operation only one node is
asked.
"""


class EndpointHistory:
    """Records which endpoints have answered so far.

    `order` is the order in which the endpoints are tried. An endpoint that does not answer moves to the end.
    """

    def __init__(self, endpoints: Sequence[str]) -> None:
        self.order = list(endpoints)
        self.answered: set[str] = set()
        """Endpoints that have answered."""
        self.unanswered: set[str] = set()
        """Endpoints that did not answer a status poll, and may be slow or gone."""
        self.leader: str | None = None
        """The URL at which the leader last answered. It is forgotten as soon as a request fails there."""

    def note(self, url: str, *, is_silent: bool) -> None:
        """Remember whether this endpoint answers."""
        (self.unanswered if is_silent else self.answered).add(url)
        (self.answered if is_silent else self.unanswered).discard(url)
        if is_silent:
            self.move_to_end(url)

    def move_to_end(self, url: str) -> None:
        if url == self.leader:
            self.leader = None
        if url in self.order:
            self.order.remove(url)
            self.order.append(url)


class EndpointSelector:
    """Yields the endpoints for one request, each once.

    The first endpoint is probed alone. If it does not answer in a moment, all endpoints are probed in
    parallel. Endpoints that have answered before are not probed, nor is a single endpoint, as there is no
    choice.

    Args:
        probe: Returns why a node does not answer; called on other threads.
    """

    def __init__(self, urls: Sequence[str], known: EndpointHistory, probe: Callable[[str], CtlError | None]) -> None:
        self.silent: dict[str, CtlError] = {}
        """Endpoints that did not answer, and why."""
        self._left = list(urls)
        self._known = known
        self._asking = ParallelCalls(probe)
        self._probed: set[str] = set()
        self._at_all = False
        self._is_needed = len(known.order) > 1

    def next(self) -> str | None:
        """Return the next endpoint, or None if every endpoint was tried or does not answer."""
        while self._left:
            ready = [url for url in self._left if not self._is_needed or url in self._known.answered]
            if ready and (self._at_all or ready[0] == self._left[0]):
                if ready[0] != self._left[0]:
                    self._known.move_to_end(self._left[0])
                self._left.remove(ready[0])
                return ready[0]
            self._at_all = self._at_all or bool(self.silent) or self._left[0] in self._known.unanswered
            self._probe(self._left if self._at_all else self._left[:1])
            if self._await_probe(None if self._at_all else ALONE_S):
                continue
            if self._at_all:
                return None
            self._at_all = True
        return None

    def reach(self, url: str) -> None:
        """Make sure that this endpoint answers.

        Raises:
            CtlError: `unreachable` if the endpoint does not answer. The caller may then try another endpoint.
        """
        if self._is_needed and url not in self._known.answered and url not in self.silent:
            self._probe([url])
        while url in self._probed and url not in self._known.answered and url not in self.silent and self._await_probe(None):
            pass
        if url in self.silent:
            raise self.silent[url]

    def _probe(self, urls: Sequence[str]) -> None:
        fresh = [url for url in urls if url not in self._probed and url not in self._known.answered]
        self._probed.update(fresh)
        self._asking.add(fresh)

    def _await_probe(self, within_s: float | None) -> bool:
        """Wait for the result of a probe. Return False if no result arrived within `within_s`."""
        came = self._asking.next(within_s)
        if came is None:
            return False
        url, error = came
        self._known.note(url, is_silent=error is not None)
        if error is not None:
            self.silent[url] = error
            if url in self._left:
                self._left.remove(url)
        return True
