"""Common uses of an embedded engine: shared data, locks, work that only the leader does, and state
machines written as classes.
"""

from raft_engine.recipes.leading import while_leading
from raft_engine.recipes.locks import LockBusy, LockLost
from raft_engine.recipes.replicated import NotYetSupported, Replicated, command, query
from raft_engine.recipes.shared import AsyncShared, Shared
from raft_engine.recipes.shared_state import Claim, LockInfo
from raft_engine.recipes.styles import Awaited

__all__ = [
    "AsyncShared",
    "Awaited",
    "Claim",
    "LockBusy",
    "LockInfo",
    "LockLost",
    "NotYetSupported",
    "Replicated",
    "Shared",
    "command",
    "query",
    "while_leading",
]
