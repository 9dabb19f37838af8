"""Reports to other members the status of a node whose engine is stopped or has failed.

A running engine does this over its transport. Without this module, `/v1/cluster` would show such a
node as unreachable, and would not say why the node stopped.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from raft_engine.errors import TransportError
from raft_engine.transport.tcp import TcpTransport

logger = logging.getLogger("raft_engine.node")


class StoppedStatus:
    """Serves the status while the engine is stopped, on a transport that `make` returns."""

    def __init__(self, make: Callable[[], TcpTransport]) -> None:
        self._make = make
        self._transport: TcpTransport | None = None

    async def open(self) -> None:
        """Listen at the raft address, if that is possible."""
        await self.close()
        transport = self._make()
        try:
            await transport.start(None)
        except TransportError as error:
            logger.warning("members cannot ask this node for its status while its engine is stopped: %s", error)
            return
        self._transport = transport

    async def close(self) -> bool:
        """Release the address. Return whether it was open."""
        transport = self._transport
        self._transport = None
        if transport is None:
            return False
        await transport.close()
        return True
