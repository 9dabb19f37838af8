"""Chooses the endpoint of the next attempt. Any node serves any request, so an endpoint is used until it fails."""

from __future__ import annotations

from collections.abc import Sequence

from raftctl.client.http_types import Reply
from raftctl.keys.retries import Call, Position, Retries


class Endpoints:
    """The URLs of a client. Threads share them without a lock, because a lost update only changes the order.

    Attributes:
        position: The latest revision that an endpoint has reported.
    """

    def __init__(self, urls: Sequence[str]) -> None:
        self._given = list(urls)
        self._failed: tuple[str, ...] = ()
        self.position = Position()

    @property
    def urls(self) -> list[str]:
        """All URLs, with those last that have failed last."""
        known, failed = self._list_urls(), self._failed
        return [url for url in known if url not in failed] + [url for url in failed if url in known] if failed else [*known]

    @property
    def have_worked(self) -> bool:
        return self.position != Position()

    def _list_urls(self) -> list[str]:
        return self._given

    def select_round(self, _call: Call) -> list[str]:
        """Return the URLs at which a call must have failed before it pauses or gives up."""
        return self.urls

    def choose(self, _call: Call, retries: Retries) -> str:
        """Return the best URL, and avoid those that the call has just tried."""
        return min(self.urls, key=retries.tried.__contains__)

    def cluster_at(self, _url: str) -> str:
        """Return the only cluster for which a URL may be used, or an empty string if the call decides."""
        return ""

    def note_reply(self, url: str, reply: Reply) -> None:
        """Learn from a reply. Only subclasses do."""

    def note_revision(self, cluster: str, revision: int, now: float) -> None:
        known = self.position
        self.position = Position(cluster, max(revision, known.revision if known.cluster == cluster else 0), now)

    def move_to_end(self, url: str) -> None:
        self._failed = (*(other for other in self._failed if other != url), url)
