"""Common uses of an embedded engine: shared data, locks, work that only the leader does, and state
machines written as classes.
"""

import sys

from raft_engine.recipes.clock import reset_time
from raft_engine.recipes.deploying import prepare_deploy
from raft_engine.recipes.leading import while_leading
from raft_engine.recipes.locks import LockBusy, LockLost
from raft_engine.recipes.replicated import NotYetSupported, Replicated, command, query
from raft_engine.recipes.shared import AsyncShared, Shared
from raft_engine.recipes.shared_state import Claim, LockInfo
from raft_engine.recipes.styles import Awaited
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

# Programs and stored names may use the paths that these modules had up to 0.4.0. The imports above
# have loaded all of them.
_NEW_NAME_BY_OLD = {"hints": "annotations", "conforming": "coercion", "encoding": "plain", "conversion": "from_plain"}
for _old in ("exact", "kinds", "fields", "names", *_NEW_NAME_BY_OLD):
    _module = sys.modules[f"{__name__}.values.{_NEW_NAME_BY_OLD.get(_old, _old)}"]
    globals()[_old] = _module
    sys.modules[f"{__name__}.{_old}"] = _module
