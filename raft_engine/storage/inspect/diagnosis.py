"""Explains problems in a data directory: their consequence for votes and acknowledged entries, and
the next steps.

An incomplete write after all durable entries was never acknowledged. The next start drops that
write, so it is not a problem. Everything else that is missing or altered belongs to one of the
kinds below.
Source: docs/rejoin.md (what is lost with the log and with the vote); protocol-aware recovery (FAST
2018).
"""

from __future__ import annotations

import enum
from pathlib import Path
from shlex import quote
from typing import Any, Final, NamedTuple

from raft_engine.common.settings.deployment import SAVED_KEYS, command_line, here
from raft_engine.common.settings.service_layout import SERVICE
from raft_engine.errors import NewerFormat, StorageError
from raft_engine.storage.recovery_hints import SERVE_STOPPED
from raft_engine.types.ids import NodeId
from raft_engine.types.membership import Membership

Report = dict[str, Any]


class Part(enum.Enum):
    """The parts of a data directory."""

    IDENTITY = "identity"
    HARD_STATE = "hard_state"
    LOG = "log"
    SNAPSHOT = "snapshot"
    STATE_MACHINE = "state_machine"


class Kind(enum.Enum):
    """The consequences of a problem."""

    LOST_VOTE = "lost_vote"
    LOST_ENTRIES = "lost_entries"
    REBUILDABLE = "rebuildable"
    NEWER_FORMAT = "newer_format"
    UNREADABLE = "unreadable"


MEANS: Final = {
    Kind.LOST_VOTE: "the node has lost its vote: as a voter it could help to elect two leaders in one term",
    Kind.LOST_ENTRIES: "entries that the node acknowledged are lost or altered: as a voter it could help to elect a leader without them",
    Kind.REBUILDABLE: "vote and log are not affected: this part can be rebuilt",
    Kind.NEWER_FORMAT: "a later release wrote this file",
    Kind.UNREADABLE: "the operating system cannot read the file, so it was not checked",
}
_LOST_DATA: Final = "vote and log are not affected, but the data must come from another node: this node has no other copy"
_NEW_CLUSTER_FROM: Final = "raft-engine new-cluster --config node.toml --from"
_CORRECT_VERSION: Final = 'if no later release has run here, set "format" in {} to the version that this program knows'
"""No checksum covers the version of a JSON file, so a damaged number looks like a later format."""

_BY_PART: Final = {
    Part.IDENTITY: Kind.LOST_VOTE,
    Part.HARD_STATE: Kind.LOST_VOTE,
    Part.LOG: Kind.LOST_ENTRIES,
    Part.SNAPSHOT: Kind.LOST_ENTRIES,
    Part.STATE_MACHINE: Kind.REBUILDABLE,
}


def problem_of(error: StorageError, part: Part, kind: Kind | None = None) -> Report:
    """Return the report of a `StorageError`."""
    if isinstance(error, NewerFormat):
        kind = Kind.NEWER_FORMAT
    elif kind is None:
        kind = _BY_PART[part]
    return {
        "part": part.value,
        "kind": kind.value,
        "path": error.path,
        "offset": error.offset,
        "record": error.record,
        "message": error.message,
        "means": _LOST_DATA if (part, kind) == (Part.STATE_MACHINE, Kind.LOST_ENTRIES) else MEANS[kind],
    }


def unreadable(error: OSError, part: Part, path: Path) -> Report:
    """Return the report of a file that the operating system cannot read. A missing file is lost."""
    problem = StorageError(f"the file cannot be read: {error.strerror or error}", path=str(error.filename or path))
    return problem_of(problem, part, _BY_PART[part] if isinstance(error, FileNotFoundError) else Kind.UNREADABLE)


class _Commands(NamedTuple):
    """The commands for a data directory that depend on whether the node is a service.

    Attributes:
        saved_keys: The file to which the intact keys are saved.
    """

    move_away: str
    move_state_machine: str
    start: str
    start_without_engine: str
    saved_keys: str


def _commands_for(directory: Path) -> _Commands:
    if not here().is_service:
        has_name = directory.name not in {"", ".."}
        place = quote(str(directory if has_name else directory.resolve()))
        return _Commands(
            move_away=f"mv {place} {place}.lost",
            move_state_machine=f"mv {place}/sm {place}/sm.bad",
            start=command_line("raft-engine serve --config node.toml"),
            start_without_engine=command_line(SERVE_STOPPED),
            saved_keys="FILE",
        )
    # The directory of a service may be a link or a mount point, so its content is moved, not the directory.
    # The unit stays up on damage, so it is stopped first.
    place = quote(str(directory.resolve()))
    move_content = f"systemctl stop {SERVICE} && mkdir -m 700 {place}.lost && mv {place}/* {place}.lost"
    return _Commands(
        move_away=f"sudo sh -c {quote(move_content)}",
        move_state_machine=f"sudo mv {place}/sm {place}/sm.bad",
        start=f"sudo systemctl start {SERVICE}",
        start_without_engine=f"sudo systemctl start {SERVICE}",
        saved_keys=SAVED_KEYS,
    )


class _KeyRescue(NamedTuple):
    """The two steps that carry the intact keys over to a new cluster, if no other node has the data."""

    save: str
    restore: str


def _key_rescue(directory: Path, saved_keys: str) -> _KeyRescue:
    backup = command_line("raft-engine backup", directory, saved_keys, "--skip-damaged")
    new_cluster = command_line(_NEW_CLUSTER_FROM, saved_keys)
    return _KeyRescue(
        save=f"save the intact keys: {backup}",
        restore=f"then restore that or an earlier backup: {new_cluster}",
    )


def next_steps(problems: list[Report], directory: Path, node_id: NodeId | None, membership: Membership | None) -> list[str]:
    """Return the steps that solve all these problems, in order, as commands where possible.

    Args:
        membership: The newest membership that the directory is known to hold, if there is one.
    """
    kinds = {Kind(problem["kind"]) for problem in problems}
    parts = {Part(problem["part"]) for problem in problems}
    if Part.IDENTITY in parts:
        node_id = None  # the file may be that of another node
    node = str(node_id) if node_id is not None else "NODE"
    commands = _commands_for(directory)
    if Kind.UNREADABLE in kinds:
        return [
            "find the cause first: check the mounts, the owner and mode of the files, and the kernel log (dmesg)",
            f"then repeat: {command_line('raft-engine inspect', directory)}",
        ]
    if Kind.NEWER_FORMAT in kinds:
        too_new = [problem["path"] for problem in problems if Kind(problem["kind"]) is Kind.NEWER_FORMAT]
        return [
            "install the version that wrote this directory, or a later one",
            *(_CORRECT_VERSION.format(path) for path in too_new if path.endswith(".json")),
        ]
    if kinds == {Kind.REBUILDABLE} and parts == {Part.STATE_MACHINE}:
        return [
            f"stop the node, then: {commands.move_state_machine}",
            "start it: the state machine is rebuilt from the full snapshot and the log",
        ]
    rescue = _key_rescue(directory, commands.saved_keys)
    if membership is None or _can_rejoin(node_id, membership):
        return _rejoin_steps(kinds, parts, node, commands, rescue)
    return _steps_without_rejoin(kinds, parts, node, membership, commands, rescue)


def _steps_without_rejoin(
    kinds: set[Kind], parts: set[Part], node: str, membership: Membership, commands: _Commands, rescue: _KeyRescue
) -> list[str]:
    """Return the steps for a voter that the other nodes cannot rebuild."""
    if kinds == {Kind.REBUILDABLE} and parts == {Part.SNAPSHOT}:
        return [f"after the next write, replace the snapshot of the running node: raftctl trigger snapshot --node {node}"]
    if len(membership.voter_ids()) == 1:
        only_voter = "this node is the only voter, so no other voter has its data:"
        if Part.IDENTITY not in parts:
            return [only_voter, rescue.save, rescue.restore]
        return [
            only_voter,
            "if it still runs, stop it and inspect again, because a clean stop repairs the identity",
            rescue.save,
            f"{commands.move_away}, and keep that",
            rescue.restore,
        ]
    return [
        "the other voter has no quorum alone, so it cannot rebuild this node:",
        "stop both nodes, then follow docs/disaster.md: raftctl recover plan",
    ]


def _rejoin_steps(kinds: set[Kind], parts: set[Part], node: str, commands: _Commands, rescue: _KeyRescue) -> list[str]:
    """Return the steps by which the other nodes rebuild this node."""
    if Kind.LOST_VOTE in kinds:
        return [
            "the vote is lost, so the node has to return with an empty directory:",
            f"{commands.move_away}, and keep that until the cluster is healthy again",
            f"start the node with an empty directory: {commands.start}",
            f"raftctl rejoin-node {node}",
        ]
    if Kind.LOST_ENTRIES not in kinds:  # only rebuildable parts are damaged
        return [f"with the node running: raftctl rejoin-node {node}"]
    steps = [
        "the vote is intact, and the node gets the rest from the other nodes:",
        f"start the process with its engine stopped: {commands.start_without_engine}",
        f"raftctl rejoin-node {node}",
    ]
    if Part.STATE_MACHINE in parts:
        steps += [f"if no other node has the data, {rescue.save}", rescue.restore]
    return steps


def _can_rejoin(node_id: NodeId | None, membership: Membership) -> bool:
    """Return whether the others can rebuild the node. They cannot if it is, or may be, one of too few voters."""
    voters = membership.voter_ids()
    if not voters or membership.allows_rejoin:
        return True
    return node_id is not None and node_id not in voters
