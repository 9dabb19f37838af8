"""Decides whether a client's write of keys is forwarded, waits for the disk reserve, or goes to the engine at once.

The fast path (`http/fast_slots.py`) and the route (`routes/kv.py`) both ask `route_write`, and differ only in how they
wait. Every write passes here, so the module is compiled, and its answers are plain constants.
"""

from __future__ import annotations

from typing import Final

from raft_engine.store_access.forwarded_keys import KeyForwarder
from raft_engine.store_access.reserve import Reserve

SUBMIT: Final = 0
"""Give the write to this node's engine, without waiting first."""
FORWARD: Final = 1
"""Pass the write to the leader, whose own reserve judges it."""
ASK_RESERVE: Final = 2
"""The write may not fit on the disks, so `Reserve.admit` decides."""


def route_write(data: bytes, forwarder: KeyForwarder | None, reserve: Reserve | None) -> int:
    """Return the next step of a write. A write that is to be submitted is charged to the reserve.

    Args:
        forwarder: None if this write must not be forwarded.
        reserve: None if the node keeps no reserve.
    """
    if forwarder is not None and forwarder.has_other_leader:
        return FORWARD
    if reserve is None:
        return SUBMIT
    reserve.credit_bytes -= len(data)  # as in `admits`, which saves the call
    if reserve.credit_bytes >= 0 or reserve.admits(data):
        return SUBMIT
    return ASK_RESERVE
