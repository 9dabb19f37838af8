"""Advice for a node whose data directory is lost, was removed or is an older copy, and for a lost
quorum.

A node that was only stopped still has its vote, and is simply started. A node without its data
directory rejoins with a new incarnation, which only a quorum of the other voters can admit. Without
that quorum the old directories are needed.
Source: docs/rejoin.md.
"""

from __future__ import annotations

from shlex import quote
from typing import Final

from raftctl.advice import Hint
from raftctl.checks.diagnosis import DoctorInput
from raftctl.cluster.models import Membership, NodeStatus
from raftctl.cluster.observation import Absence, NodeReport, Observation
from raftctl.text import node_list

_NO_QUORUM: Final = "re-adding it empty needs a quorum of the other voters, which is not up; if a majority is destroyed: raftctl recover plan"

FOR_SILENT_LEADER: Final = (
    "if it has just failed, they elect another one by themselves; if this lasts, it leads, and only its endpoint is "
    "out of reach from here"
)
TO_RESTORE_ETCD: Final = "raftctl backup restore --from-survivor, which runs etcdutl and shows its plan first"
IF_ALL_CORRUPT: Final = "if no majority has sound data: raftctl backup restore FILE"
RESTORE_ALL: Final = 'restore a backup (docs/disaster.md, "Everything is gone")'
FROM_A_DATABASE: Final = (
    "start the members with their old data; if a majority is destroyed: raftctl backup restore FILE, with a snapshot "
    "or with a copy of a survivor's member/snap/db"
)
"""For etcd when nothing answers: a member that was started without a quorum does not."""


def is_older_copy(observed: Observation, status: NodeStatus) -> bool:
    """Whether a node lost entries that it acknowledged, and so perhaps votes. A node wiped by
    raftctl kept its vote.
    """
    if observed.is_new_incarnation(status):
        return False
    target = observed.replication(status.node_id)
    is_fenced = target is not None and target.state == "reverted" and status.recovering is None
    return is_fenced or status.is_older_copy


def is_retired(observed: Observation, node: NodeReport) -> bool:
    """Whether nothing answers at an endpoint that is no member's. While a member is silent, it may
    be another name of that.
    """
    is_silent = node.node_id is None and node.error is not None and node.error.code == "unreachable"
    return is_silent and observed.knows_members and all(observed.status(member) for member in observed.membership.nodes)


def to_add(status: NodeStatus) -> str:
    """Return the command that adds a node to the cluster."""
    return f"raftctl member add {_member(status)}"


def to_move(observed: Observation, status: NodeStatus) -> str:
    """Return how the others learn the new address of a member that moved for good.

    Without a leader no member can be changed. If the voters that did not move are no quorum, there
    will be none, and every node must be given the addresses while it is stopped.
    """
    if observed.leader is not None or _has_quorum_in_place(observed):
        return f"raftctl member set-address {_member(status)}"
    moved = [other for other in observed.statuses if observed.moved_from(other.node_id) is not None]
    words = " ".join(map(_member, moved))
    return f"stop every node, run on each: raft-engine set-address --config node.toml {words}; then start them"


def to_tell(node: int, moved: NodeStatus) -> str:
    """Return how a node learns of a move that it has missed."""
    return f"stop node {node}, run there: raft-engine set-address --config node.toml {_member(moved)}; then start it"


def _has_quorum_in_place(observed: Observation) -> bool:
    """Return whether enough voters are up at the addresses that their peers use."""
    there = [node for node in observed.membership.voters if observed.is_up(node) and observed.moved_from(node) is None]
    return len(there) > len(observed.membership.voters) // 2


def _member(status: NodeStatus) -> str:
    """Return `ID=RAFT,URL`, quoted for a shell."""
    return quote(f"{status.node_id}={status.advertised.raft or 'RAFT'},{status.advertised.management or 'URL'}")


def has_quorum_without(observed: Observation, node: int) -> bool:
    return len(observed.up_without(node)) > len(observed.membership.voters) // 2


def to_readmit(membership: Membership, node: int) -> str:
    """Return the command that lets a node rejoin with an empty data directory. A learner has no
    vote to lose.
    """
    if node in membership.learners and node not in membership.voters:
        return f"raftctl allow-next-revert --to {node}"
    return f"raftctl rejoin-node {node} --blank"


def for_missing_directory(observed: Observation, node: int) -> str:
    """For a running node whose data directory was moved or removed."""
    back = f"restore the data directory of node {node} and restart its process"
    if not has_quorum_without(observed, node):
        return f"{back}; {_NO_QUORUM}"
    return f"{back}; if it is lost, restart the process with an empty directory, then run {to_readmit(observed.membership, node)}"


def for_older_copy(observed: Observation, node: int) -> str:
    """For a node that lost acknowledged entries."""
    if not has_quorum_without(observed, node):
        return f"stop node {node} and restore the data directory that it used last; {_NO_QUORUM}"
    return f"stop node {node}, move its data directory away, start it with an empty one, then run {to_readmit(observed.membership, node)}"


def for_new_incarnation(observed: Observation, node: int) -> str:
    """For a node that runs with an empty data directory."""
    if has_quorum_without(observed, node):
        return to_readmit(observed.membership, node)
    return (
        f"restore the data directory of node {node} as it was when the node stopped, and restart its process; {_NO_QUORUM}"
    )


def for_silent_node(observed: Observation, node: int) -> str:
    """For a node that does not answer: perhaps it is only stopped."""
    start = "start or restart its process with its old data directory"
    if not has_quorum_without(observed, node):
        return f"{start}; {_NO_QUORUM}"
    return f"{start}; only if that is lost, start it with an empty one, then run {to_readmit(observed.membership, node)}"


def no_leader(observed: Observation) -> tuple[str, str]:
    """Return that no node leads, and what to do. An election is suggested only if a quorum is
    up.
    """
    quorum = observed.quorum
    if not quorum.voters and observed.has_other_cluster:
        return "no node of the expected cluster leads, and a node of another one answers", "see: raftctl doctor"
    if not quorum.voters:
        return "no node leads", "see: raftctl doctor"
    if quorum.unknown:
        return "no polled node leads, and not all were polled in time", "use a longer --timeout"
    if not quorum.reached:
        text = f"no node leads: {quorum.reachable} of {quorum.voters} voters up, {quorum.needed} needed"
        return text, f"no election can succeed without a quorum: {to_restore_quorum(observed)}; see: raftctl doctor"
    if doubt := observed.doubt_of_lost_leader:
        return f"no node that answers leads; {doubt}", f"{FOR_SILENT_LEADER}; see: raftctl doctor"
    if observed.is_etcd:
        return "no node leads", "members of etcd elect a leader by themselves; if none does, check their logs and links"
    moved = [status for status in observed.statuses if observed.moved_from(status.node_id) is not None]
    if moved and not _has_quorum_in_place(observed):
        numbers = node_list([status.node_id for status in moved])
        return f"no node leads, as peers use old addresses of {numbers}", to_move(observed, moved[0])
    return "no node leads", "see: raftctl status; raftctl elect --node N starts an election"


def to_restore_quorum(observed: Observation, *, without: int | None = None) -> str:
    """Return how to bring back the missing voters.

    Args:
        without: this voter is not expected back.
    """
    down = [
        node
        for node in observed.membership.voters
        if node != without and observed.absence(node) not in {None, Absence.UNKNOWN}
    ]
    silent = [node for node in down if observed.status(node) is None]
    if observed.is_etcd:
        return f"start {node_list(silent)} with the old data directory; if a majority is destroyed: {TO_RESTORE_ETCD}"
    lost = [node for node in down if _is_lost(observed, node)]
    ill = [node for node in down if node not in silent and node not in lost]
    had = "its old data directory" if len(silent) == 1 else "their old data directories"
    answering = [status for status in observed.statuses if status.node_id in ill]
    parts = [_to_count_again(observed, status) for status in answering if status.stopped]  # the quickest way
    if silent:
        parts.append(f"start {node_list(silent)} with {had}")
    parts += [_to_count_again(observed, status) for status in answering if not status.stopped]
    if lost:
        parts.append(
            f"restore the data directory of node {' or '.join(map(str, lost))} as it was when the node stopped, and restart its "
            "process; once there is a quorum, the others can rejoin with an empty one"
        )
    if silent or lost:
        parts.append("if a majority is destroyed: raftctl recover plan")
    return "; ".join(parts)


def _to_count_again(observed: Observation, status: NodeStatus) -> str:
    """For a voter that answers and has its data directory. `doctor` may have no finding of its own
    about it, as that of a run takes their place.
    """
    node, why = status.node_id, observed.absence(status.node_id)
    if status.fatal is not None:
        return f"remove the cause of the failure of node {node}, and restart its process"
    if status.stopped:
        runs = [one.run for one in observed.statuses if one.run is not None and one.run.running and node in one.run.nodes]
        return f"restart the process of node {node} to start its stopped engine{', unless a run is still at work' if runs else ''}"
    if why is Absence.UNREACHED:
        return f"check the link from the leader to node {node}"
    return f"node {node} {why}, see raftctl status"


def _is_lost(observed: Observation, node: int) -> bool:
    status = observed.status(node)
    if status is None:
        return False
    return status.directory_gone or observed.is_new_incarnation(status) or is_older_copy(observed, status)


def to_begin(facts: DoctorInput) -> Hint:
    """Return what to do if all nodes that answer are empty."""
    if facts.living_cluster is not None:
        return facts.living_cluster.hint
    if facts.known_cluster:
        return f"if the data of cluster {facts.known_cluster[:8]} are lost, {RESTORE_ALL}; to begin empty: raftctl init"
    if len(facts.now.nodes) == 1:  # an empty node does not know that it was a member
        return "if it is a member that lost its disk, ask another member: raftctl doctor -e URL; otherwise: raftctl init"
    return "raftctl init"
