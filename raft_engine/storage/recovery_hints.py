"""The two safe ways to recover a node that lost durable data, in one sentence each.

A rebuild that keeps the vote needs the hard state; a return with a new incarnation needs nothing of
the old directory.
Described in docs/rejoin.md.
"""

from __future__ import annotations

from itertools import takewhile
from pathlib import Path
from typing import Final

from raft_engine.common.settings.deployment import here
from raft_engine.errors import Damaged, StorageError, StorageFailed
from raft_engine.types.hints import Hint, HintStep, run, steps_of

SERVE_STOPPED: Final = "raft-engine serve --stopped --config node.toml"
_REJOIN: Final = ("raftctl", "rejoin-node", "NODE")
_OTHER_WAYS: Final = Hint(
    "or restore the whole directory as it was when the node stopped", run("if a majority is lost", "raftctl recover plan")
)
REBUILD_NODE_HINT: Final = Hint(
    run("the node's vote is kept, so it can be rebuilt from the others: start it with", SERVE_STOPPED),
    run("then", "raftctl rejoin-node NODE"),
    _OTHER_WAYS,
)
NEW_INCARNATION_HINT: Final = Hint(
    "let the node return with a new incarnation: move this directory away (add .lost to its name), start the node with an empty one",
    run("then", "raftctl rejoin-node NODE"),
    "if the cluster has fewer than three voters, follow the steps of raft-engine inspect instead",
    _OTHER_WAYS,
)


def run_here(text: str, name: str, *arguments: object) -> HintStep:
    """Like `run`, for a command of `raft-engine` that must fit this machine."""
    return HintStep(text, here().fit(run(text, name, *arguments).command))


def with_hint(error: Damaged, hint: str) -> Damaged:
    """Return the same error with another hint."""
    return Damaged(error.message, path=error.path, offset=error.offset, hint=hint, record=error.record)


def for_node(hint: str, node_id: int) -> Hint:
    """Return the hint with this id in place of the placeholder `NODE`, and with commands that fit this machine."""
    steps = []
    for step in steps_of(hint):
        command = [str(node_id) if word == "NODE" else word for word in step.command]
        steps.append(HintStep(step.text, here().fit(command)))
    return Hint(*steps)


def name_node(error: BaseException, node_id: int) -> None:
    """Put the node's id into the hint of an error, because the stores write their hints without knowing it."""
    if isinstance(error, StorageError | StorageFailed) and error.hint:
        error.hint = for_node(error.hint, node_id)
        detail = error.detail if isinstance(error, StorageError) else error.message
        error.args = (f"{detail}; hint: {error.hint}",)


def for_stopped_engine(hint: str, node_id: int, directory: Path) -> Hint | None:
    """Adapt the hint of a failed start to a node whose process keeps running without its engine.

    Return None if the hint advises something other than a rebuild. An empty hint is treated as advice to rebuild.
    """
    steps = steps_of(hint)
    if hint == NEW_INCARNATION_HINT:  # the vote is lost, so all steps are still needed
        return for_node(hint, node_id)
    advises_rebuild = any(step.command == _REJOIN for step in steps)
    if steps and not advises_rebuild:
        return None
    # The process need not be started, so the commands are replaced. The text before the first command stays.
    explanation = takewhile(lambda step: not step.command, steps)
    return Hint(
        *explanation,
        run("rebuild this node from the others", "raftctl rejoin-node", node_id),
        run_here("if the cluster has fewer than three voters, follow the steps of", "raft-engine inspect", directory),
        run("if you have repaired its files", "raftctl member start", node_id),
    )
