"""Hints that change a node's settings, tokens or certificates, worded for the way in which the node is deployed.

A service gets these files from the cluster's directory. `raftctl cluster apply` overwrites tokens and certificates that
were replaced on the machine, but keeps a setting that was edited there.
"""

from __future__ import annotations

from typing import Final

from raft_engine.common.settings.deployment import KEPT_EDIT, here
from raft_engine.types.hints import Hint, HintStep, run

_APPLY: Final = "raftctl cluster apply"


def to_deliver(*steps: str | HintStep, by_hand: str) -> str:
    """Return `steps` followed by `cluster apply` for a service, and `by_hand` for any other node."""
    return Hint(*steps, run("then", _APPLY)) if here().is_service else by_hand


def to_change_settings(edit: str, by_hand: str = "") -> str:
    """Return how a setting is changed.

    Args:
        edit: What to change. The sentence ends with the file, as in "remove X from every node.toml".
        by_hand: The step after the edit, for a node that is no service.
    """
    if here().is_service:
        return Hint(run(f"{edit} in the cluster's directory, then", _APPLY), KEPT_EDIT)
    return f"{edit}, {by_hand}" if by_hand else edit


def to_restore_files(by_hand: str) -> str:
    """Return how credentials that cannot be loaded are corrected."""
    return Hint(run("to deliver the files of the cluster's directory", _APPLY)) if here().is_service else by_hand
