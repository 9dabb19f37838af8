"""Logs why a link cannot connect, on every node, whether or not the node leads.

The core of a leader logs the loss of an established connection. This log is about the attempts that fail afterwards.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from raft_engine.transport.reporting import logger
from raft_engine.types.ids import NodeId

QUIET_S = 1.0
"""A shorter failure is not logged, because nodes that start or stop together miss each other for a moment."""
WARNINGS_MAX: Final = 5
"""The most warnings about one peer within `PERIOD_S`, for an error that keeps changing."""
PERIOD_S: Final = 300.0


class LinkLog:
    """Logs the address and the error of one peer whenever they change, and the end of a failure that it has logged."""

    def __init__(self, node_id: NodeId, address: str, now: Callable[[], float] = time.monotonic) -> None:
        self._node_id = node_id
        self._address = address
        self._now = now
        self._down_since = now()
        self._logged = ""
        """The last warning about the present failure, or ""."""
        self._warned_at: deque[float] = deque(maxlen=WARNINGS_MAX)

    def failed(self, reason: str, ips: Sequence[str]) -> None:
        """Note that an attempt has failed. `ips` are the addresses to which the peer's name resolved."""
        now = self._now()
        if now < self._down_since + QUIET_S:
            return
        warning = f"no connection to {self._peer(ips)}: {reason}"
        is_flooding = len(self._warned_at) == WARNINGS_MAX and now < self._warned_at[0] + PERIOD_S
        if warning == self._logged or is_flooding:
            return
        self._logged = warning
        self._warned_at.append(now)
        logger.warning("%s", warning, extra={"node": self._node_id})

    def connected(self) -> None:
        if self._logged:
            logger.info("connected to %s", self._peer(()), extra={"node": self._node_id})
        self._logged = ""

    def lost(self) -> None:
        """Note that an established connection has ended."""
        self._down_since = self._now()

    def _peer(self, ips: Sequence[str]) -> str:
        host = self._address.rpartition(":")[0].strip("[]")
        resolved = sorted(set(ips) - {host})  # sorted, because name servers rotate their answers
        remark = f" ({', '.join(resolved)})" if resolved else ""
        return f"node {self._node_id} at {self._address}{remark}"
