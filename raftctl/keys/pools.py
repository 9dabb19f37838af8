"""The pools of a client, one for each endpoint, so that a failure leaves the connections to the others alone."""

from __future__ import annotations

from collections.abc import Callable

from raft_engine.common.net.pool import Pool
from raft_engine.common.system.forks import PerProcess
from raftctl.client.transport import Exchange, Route


class Pools[P: Pool]:
    """Threads share the pools without a lock, because a lost update only costs a connection. A forked child has its own."""

    def __init__(self, create: Callable[[Route], P]) -> None:
        self._create = create
        self._by_url = PerProcess(dict[str, tuple[Route, P]])

    def get(self, exchange: Exchange) -> P:
        """Return the pool for a request. A renewed certificate or another proxy replaces the endpoint's pool."""
        by_url = self._by_url.get()
        found = by_url.get(exchange.url)
        if found is None or found[0] != exchange.route:
            self.drop_idle(exchange.url)
            found = by_url[exchange.url] = exchange.route, self._create(exchange.route)
        return found[1]

    def drop_idle(self, endpoint: str | None = None) -> None:
        """Close the idle connections to one endpoint, or to all."""
        for url, (_, pool) in self._by_url.get().copy().items():
            if endpoint in {None, url}:
                pool.drop_idle()
