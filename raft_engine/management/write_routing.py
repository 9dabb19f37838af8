"""Decides whether a client's write of keys is forwarded, waits for its admission, or goes to the engine at once.

The fast path (`http/fast_slots.py`) and the route (`routes/kv.py`) both ask `route_write`, and differ only in how they
wait. Every write passes here, so the module is compiled, and its answers are plain constants.
"""

from __future__ import annotations

from typing import Final

from raft_engine.store_access.admission import Admission
from raft_engine.store_access.forwarded_keys import KeyForwarder

SUBMIT: Final = 0
"""Give the write to this node's engine, without waiting first."""
FORWARD: Final = 1
"""Pass the write to the leader, which decides on its admission."""
ASK_ADMISSION: Final = 2
"""The write may not fit on the disks or into the window of idempotency keys, so `Admission.admit` decides."""


def route_write(data: bytes, forwarder: KeyForwarder | None, admission: Admission | None) -> int:
    """Return the next step of a write. A write that is to be submitted is charged to the reserve.

    Args:
        forwarder: None if this write must not be forwarded.
        admission: None if the node runs an application's state machine.
    """
    if forwarder is not None and forwarder.has_other_leader:
        return FORWARD
    if admission is None:
        return SUBMIT
    if admission.window.is_full:
        return SUBMIT if admission.admits(data) else ASK_ADMISSION
    reserve = admission.reserve
    if reserve is None:
        return SUBMIT
    reserve.credit_bytes -= len(data)  # as in `admits`, which saves the call
    if reserve.credit_bytes >= 0 or reserve.admits(data):
        return SUBMIT
    return ASK_ADMISSION
