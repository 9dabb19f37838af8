"""Chooses the endpoint of the next attempt. Any node serves any request, so an endpoint is used until it fails."""

from __future__ import annotations

from collections.abc import Container, Sequence


class Endpoints:
    """The URLs of a client. Threads share them without a lock, because a lost update only changes the order.

    Args:
        spares: URLs that may never be reachable, such as the nodes behind a balancer. An attempt there can take its
            whole timeout. So they are tried only while no other URL accepts connections, and one at a time.
    """

    def __init__(self, urls: Sequence[str], spares: Sequence[str] = ()) -> None:
        self._order = (*urls, *spares)
        self._spares = set(spares)
        self._unreachable: set[str] = set()
        self._is_spare_due = False

    @property
    def urls(self) -> list[str]:
        """The URLs without the spares, with those last that have failed last."""
        return [url for url in self._order if url not in self._spares]

    def copy(self) -> Endpoints:
        urls = self.urls
        return Endpoints(urls, [url for url in self._order if url not in urls])

    def is_spare(self, url: str) -> bool:
        return url in self._spares

    def choose(self, tried: Container[str]) -> str:
        """Return the best URL, and avoid those that the call has just tried."""
        wants_spare, self._is_spare_due = self._is_spare_due, False
        return min(self._order, key=lambda url: (self.is_spare(url) != wants_spare, url in tried))

    def note_answer(self, url: str) -> None:
        self._spares.discard(url)
        self._unreachable.discard(url)

    def note_unreachable(self, url: str) -> None:
        self._unreachable.add(url)
        self._is_spare_due = not self.is_spare(url) and self._unreachable.issuperset(self.urls)

    def move_to_end(self, url: str) -> None:
        self._order = (*(other for other in self._order if other != url), url)
