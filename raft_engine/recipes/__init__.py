"""Common uses of an embedded engine: shared data, locks, work that only the leader does, and state
machines written as classes.
"""

from raft_engine.errors import LockBusy, LockLost
from raft_engine.recipes.calling.clock import reset_time
from raft_engine.recipes.definition.styles import Awaited
from raft_engine.recipes.deploying import prepare_deploy
from raft_engine.recipes.leading import while_leading
from raft_engine.recipes.replicated import NotYetSupported, Replicated, command, query
from raft_engine.recipes.shared import AsyncShared, Shared
from raft_engine.recipes.shared_state import Claim, LockInfo
from raft_engine.recipes.watching import Changes, watch

__all__ = [
    "AsyncShared",
    "Awaited",
    "Changes",
    "Claim",
    "LockBusy",
    "LockInfo",
    "LockLost",
    "NotYetSupported",
    "Replicated",
    "Shared",
    "command",
    "prepare_deploy",
    "query",
    "reset_time",
    "watch",
    "while_leading",
]
