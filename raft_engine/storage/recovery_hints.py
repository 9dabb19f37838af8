"""The two safe ways to recover a node that lost durable data, in one sentence each.

A rebuild that keeps the vote needs the hard state; a return with a new incarnation needs nothing of
the old directory.
Described in docs/rejoin.md.
"""

from __future__ import annotations

from typing import Final

from raft_engine.types.hints import Hint, run

_OTHER_WAYS: Final = Hint(
    "or restore the whole directory as it was when the node stopped", run("if a majority is lost", "raftctl recover plan")
)
REBUILD_NODE_HINT: Final = Hint(
    run("the node's vote is kept, so it can be rebuilt from the others: start it with", "raft-engine serve --stopped"),
    run("then", "raftctl rejoin-node NODE"),
    _OTHER_WAYS,
)
NEW_INCARNATION_HINT: Final = Hint(
    "let the node return with a new incarnation: move this directory away, start the node with an empty one",
    run("then", "raftctl rejoin-node NODE --blank"),
    _OTHER_WAYS,
)
