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
        if is_silent:
            self.unanswered.add(url)
            self.answered.discard(url)
            self.move_to_end(url)
        else:
            self.answered.add(url)
            self.unanswered.discard(url)

    def move_to_end(self, url: str) -> None:
        if url == self.leader:
            self.leader = None
        if url in self.order:
            self.order.remove(url)
            self.order.append(url)


class EndpointSelector:
    """Yields the endpoints for one request, each once.

    An endpoint is *ready* if it has answered, whether a probe or an earlier request. There are two phases:

    1. During its *head start*, only the first endpoint is probed and can be chosen. The head start ends after
       `ALONE_S`, or at a sign of trouble.
    2. Then all endpoints are probed in parallel, and any that is ready is chosen.

    An endpoint that is ready is not probed, nor is a single endpoint, as there is no choice.

    Args:
        probe: Returns why a node does not answer; called on other threads.
    """

    def __init__(self, urls: Sequence[str], history: EndpointHistory, probe: Callable[[str], CtlError | None]) -> None:
        self.silent: dict[str, CtlError] = {}
        """Endpoints that did not answer during this request, and why. `EndpointHistory` outlasts the request."""
        self._untried = list(urls)
        self._history = history
        self._probes = ParallelCalls(probe)
        self._probed: set[str] = set()
        self._head_start_is_over = False
        """Whether the first endpoint has had its time alone, so that any other may be chosen."""
        self._has_choice = len(history.order) > 1

    def next(self) -> str | None:
        """Return the next endpoint, or None if every endpoint was tried or does not answer.

        Each pass of the loop either chooses an endpoint, or waits for the result of one probe.
        """
        while self._untried:
            first = self._untried[0]
            if not self._has_choice or first in self._history.answered:
                return self._untried.pop(0)

            ready = [url for url in self._untried if url in self._history.answered]
            if ready and self._head_start_is_over:
                self._history.move_to_end(first)  # it was overtaken, so later requests try it last
                self._untried.remove(ready[0])
                return ready[0]

            # No endpoint can be chosen yet. The result of a probe makes one ready, or drops it from `_untried`.
            has_seen_trouble = bool(self.silent) or first in self._history.unanswered
            if self._head_start_is_over or has_seen_trouble:  # probe all endpoints
                self._head_start_is_over = True
                self._start_probes(self._untried)
                has_result = self._await_probe(within_s=None)
                if not has_result:
                    return None  # no probe is left to wait for
            else:  # give the first endpoint its head start
                self._start_probes([first])
                has_result = self._await_probe(within_s=ALONE_S)
                self._head_start_is_over = not has_result  # `ALONE_S` has passed in silence
        return None

    def reach(self, url: str) -> None:
        """Make sure that this endpoint answers.

        Raises:
            CtlError: `unreachable` if the endpoint does not answer. The caller may then try another endpoint.
        """
        if self._has_choice and self._lacks_probe_result(url):
            self._start_probes([url])
        # Wait for this endpoint's probe, which `next` may have started. Without a probe, it is assumed to answer.
        while url in self._probed and self._lacks_probe_result(url):
            has_result = self._await_probe(within_s=None)  # the result may be that of another endpoint
            if not has_result:
                break
        if url in self.silent:
            raise self.silent[url]

    def _lacks_probe_result(self, url: str) -> bool:
        return url not in self._history.answered and url not in self.silent

    def _start_probes(self, urls: Sequence[str]) -> None:
        unprobed = [url for url in urls if url not in self._probed and url not in self._history.answered]
        self._probed.update(unprobed)
        self._probes.add(unprobed)

    def _await_probe(self, within_s: float | None) -> bool:
        """Wait for the result of any probe, and record it. Return False if no result arrived within `within_s`."""
        arrival = self._probes.next(within_s)
        if arrival is None:
            return False
        url, error = arrival
        self._history.note(url, is_silent=error is not None)
        if error is not None:
            self.silent[url] = error
            if url in self._untried:
                self._untried.remove(url)
        return True
