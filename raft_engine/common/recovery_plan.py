"""The plan for a new cluster after the loss of a majority.

`raftctl recover plan` writes the plan, and `raft-engine new-cluster` executes it. The file is JSON
with a checksum over the content, so it may be reformatted but not changed.
"""

from __future__ import annotations

import hashlib
import json
from typing import Any, Final

import msgspec

FORMAT: Final = 1
PLAN_BYTES_MAX: Final = 4 * 1024 * 1024


class EntryId(msgspec.Struct, frozen=True, order=True):
    """Term, proposing leader and index of an entry, ordered as votes see them."""

    term: int
    node_id: int
    index: int

    def __str__(self) -> str:
        return f"T{self.term}-N{self.node_id}.{self.index}" if self.index else "-"


class Start(msgspec.Struct, frozen=True):
    """The last known start of a node, which the engine calls a `Boot`.

    Attributes:
        number: Counts the node's starts on its data directory.
        name: A random name of this start. An older copy of the directory repeats the numbers, but not the names.
    """

    node_id: int
    incarnation: str
    number: int
    name: str


class Survivor(msgspec.Struct, frozen=True):
    """A node whose data directory still exists, as the node reported it. `last` is its last
    readable entry.
    """

    node_id: int
    incarnation: str
    boot_count: int
    last: EntryId


class Member(msgspec.Struct, frozen=True):
    """Where a node of the old cluster was reached."""

    node_id: int
    raft: str
    management: str


class Lost(msgspec.Struct, frozen=True):
    """A node that the operator declared lost."""

    node_id: int
    reason: str


class RecoveryPlan(msgspec.Struct, frozen=True, kw_only=True):
    """The log of `chosen` becomes a new cluster that continues after `base`.

    The other survivors join the new cluster with empty directories.

    Attributes:
        starts: The last known boot of every node of the old cluster, which distinguishes a
            restarted node from one that never stopped.
        skips_damaged: Whether the keys that are damaged on the chosen node are left out.
    """

    cluster: str
    old_cluster_id: str
    new_cluster_id: str
    made_at: str
    chosen: int
    base: EntryId
    survivors: tuple[Survivor, ...]
    lost: tuple[Lost, ...]
    members: tuple[Member, ...] = ()
    starts: tuple[Start, ...] = ()
    skips_damaged: bool = False

    def survivor(self, node_id: int) -> Survivor | None:
        return next((survivor for survivor in self.survivors if survivor.node_id == node_id), None)


class UnreadablePlanError(ValueError):
    """The data is not a plan, or was changed."""


def encode_plan(plan: RecoveryPlan) -> bytes:
    """Return the content of a plan's file."""
    content = msgspec.to_builtins(plan)
    return json.dumps({"format": FORMAT, "sha256": _checksum(content), "plan": content}, indent=2).encode() + b"\n"


def decode_plan(data: bytes) -> RecoveryPlan:
    """Return the plan in the content of a file.

    Raises:
        UnreadablePlanError: The content is not a plan, has another format, or was changed.
    """
    try:
        outer: Any = json.loads(data)
        stored_format = outer["format"]
        content = outer["plan"]
        checksum = outer["sha256"]
        plan = msgspec.convert(content, RecoveryPlan) if stored_format == FORMAT else None
    except (ValueError, KeyError, TypeError, RecursionError) as error:
        is_report = '"identity"' in data[:PLAN_BYTES_MAX].decode("utf-8", "replace")
        what = "the report of a node" if is_report else "not a recovery plan"
        raise UnreadablePlanError(f"it is {what}; raftctl recover plan --to FILE writes a plan") from error
    if plan is None:
        raise UnreadablePlanError(f"it is a plan of format {stored_format}, but this program reads format {FORMAT}")
    if checksum != _checksum(content):
        raise UnreadablePlanError("the plan was changed since it was written; create it again: raftctl recover plan")
    return plan


def _checksum(content: object) -> str:
    return hashlib.sha256(json.dumps(content, sort_keys=True, separators=(",", ":")).encode()).hexdigest()
