"""Replaces connections after a change of the TLS settings.

The links are replaced one after the other, and each new connection is opened before the old
connection is closed. So no leader loses its followers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from typing import Final

from raft_engine.common.system.tasks import wait_set
from raft_engine.transport.credentials import NodeTls
from raft_engine.transport.dialing import Link
from raft_engine.transport.listener import Listener
from raft_engine.transport.reporting import LogOnce
from raft_engine.types.ids import NodeId

RETRY_S: Final = 10.0
"""The delay before a link that could not be renewed is tried again."""


class Renewal:
    """Renews the connections of one transport. `run` never returns."""

    def __init__(self, tls: NodeTls, links: Callable[[], Iterable[Link]], listener: Listener, log: LogOnce) -> None:
        self._links = links
        self._listener = listener
        self._log = log
        self._wanted = asyncio.Event()
        tls.on_change = self._wanted.set
        tls.on_peer = self._on_peer
        tls.links = lambda: {link.peer.node_id: link.uses_tls for link in links() if link.connection is not None}

    def _on_peer(self, node_id: NodeId) -> None:
        """Handle a node that has connected with TLS. The link to that node can use TLS, too."""
        for link in self._links():
            if link.peer.node_id == node_id:
                link.note_peer_speaks_tls()
                if link.is_outdated:
                    self._wanted.set()

    async def run(self) -> None:
        while True:
            await self._wanted.wait()
            self._wanted.clear()
            is_done = await self._renew()
            self._listener.drop_distrusted()
            if is_done:
                continue
            # Try again after the delay, or as soon as something changes.
            await wait_set(self._wanted, RETRY_S)
            self._wanted.set()

    async def _renew(self) -> bool:
        """Renew all outdated links. Return whether that was possible."""
        is_done = True
        for link in list(self._links()):
            if link.is_outdated and (why := await link.renew()):
                is_done = False
                self._log.warn(
                    "a connection could not switch to the new TLS settings and keeps the earlier ones", why, link.peer
                )
        return is_done
