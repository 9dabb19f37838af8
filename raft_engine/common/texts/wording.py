"""Phrases that the messages of nodes and of raftctl share, such as lists of nodes."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final
lazy from datetime import datetime

from raft_engine.common.texts.quantities import human_bytes

KEPT_FOR_UNDO: Final = "the node has not caught up, so its wipe may still be undone"
KEPT_UNTIL_MEMBER: Final = "the node is not a running member with a leader"
"""The reasons to keep retired data that `discard` overrides. raftctl recognises them, so their words must not change."""


def listed(items: Iterable[object]) -> str:
    """Return `1, 2 and 3`, or `none`."""
    words = [str(item) for item in items]
    if len(words) < 2:
        return words[0] if words else "none"
    return f"{', '.join(words[:-1])} and {words[-1]}"


def node_list(ids: Iterable[int], one: str = "", several: str = "") -> str:
    """Return `node 2` or `nodes 2 and 3`, followed by the verb that agrees: `one` or `several`."""
    numbers = list(ids)
    if len(numbers) > 1:
        return f"nodes {listed(numbers)} {several}".rstrip()
    subject = f"node {numbers[0]}" if numbers else "no node"
    return f"{subject} {one}".rstrip()


def voter_sets(configs: Iterable[Iterable[int]], learners: Iterable[int] = ()) -> str:
    """Return `voters 1, 2 and 3 (learners: 4)`, and during a change `voters 1 and 2, changing to 1, 2 and 3`."""
    voters = ", changing to ".join(listed(sorted(config)) for config in configs)
    others = sorted(learners)
    return f"voters {voters or 'none'}" + (f" (learners: {listed(others)})" if others else "")


def to_make_space(free_bytes: int, needed_bytes: int) -> str:
    """Return the advice for a node whose disk is full, if a purge does not help."""
    if free_bytes >= needed_bytes:
        return f"the disk has {human_bytes(free_bytes)} free, so check the quota and the inodes (df -i)"
    lacking = human_bytes(needed_bytes - free_bytes)
    return (
        f"enlarge the disk by {lacking}, or delete that much of files that belong to no node; "
        "then purge again unless the node returns by itself"
    )


def utc_text(moment: datetime) -> str:
    """Return a time in UTC as audit logs, journals and records hold it. Such texts sort by time."""
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")
