"""The client for the key-value store: `Keys` for threads, and `AsyncKeys` for asyncio.

The imports are lazy, because raftctl's commands use this package and must start quickly.
"""

lazy from raft_engine.errors import (
    AccessDenied,
    ConfigError,
    ForwardToLeader,
    LockBusy,
    LockLost,
    OutcomeUnknown,
    Overloaded,
    PreconditionFailed,
    RaftError,
    Refused,
    Rejected,
    TransportError,
)
lazy from raftctl.keys.awaited import AsyncKeys
lazy from raftctl.keys.awaited_blocks import AsyncLock
lazy from raftctl.keys.blocking import Keys
lazy from raftctl.keys.blocks import Lock
lazy from raftctl.keys.errors import Unavailable
lazy from raftctl.keys.following import Change, Update, Updates
lazy from raftctl.keys.items import AsyncItems, Items
lazy from raftctl.keys.values import Check, Delete, Item, Put

__all__ = [
    "AccessDenied",
    "AsyncItems",
    "AsyncKeys",
    "AsyncLock",
    "Change",
    "Check",
    "ConfigError",
    "Delete",
    "ForwardToLeader",
    "Item",
    "Items",
    "Keys",
    "Lock",
    "LockBusy",
    "LockLost",
    "OutcomeUnknown",
    "Overloaded",
    "PreconditionFailed",
    "Put",
    "RaftError",
    "Refused",
    "Rejected",
    "TransportError",
    "Unavailable",
    "Update",
    "Updates",
]
