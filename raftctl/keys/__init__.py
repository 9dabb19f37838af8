"""The client for the key-value store: `Keys` for threads, and `AsyncKeys` for asyncio.

Each name is imported on first use (PEP 562), because raftctl's commands use this package and must start quickly.
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from raft_engine.errors import (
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
    from raftctl.keys.awaited import AsyncKeys
    from raftctl.keys.awaited_blocks import AsyncLock
    from raftctl.keys.blocking import Keys
    from raftctl.keys.blocks import Lock
    from raftctl.keys.errors import Unavailable
    from raftctl.keys.following import Change, Update, Updates
    from raftctl.keys.items import AsyncItems, Items
    from raftctl.keys.values import Check, Delete, Item, Put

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
_MODULES = (
    "raftctl.keys.values",
    "raft_engine.errors",
    "raftctl.keys.errors",
    "raftctl.keys.following",
    "raftctl.keys.blocking",
    "raftctl.keys.awaited",
)
"""The modules in which the names are sought, in this order."""

if not TYPE_CHECKING:  # a type checker would accept any name

    def __getattr__(name: str) -> object:
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return next(getattr(module, name) for module in map(import_module, _MODULES) if hasattr(module, name))

    def __dir__() -> list[str]:
        return __all__
