"""The status of all members, requested concurrently, and the state of the quorum.

The nodes ask each other over their raft addresses, as members: no token of a client is passed on.
"""

from __future__ import annotations

import asyncio
from collections.abc import Container, Iterable, Mapping
from contextlib import suppress
from typing import Final

import msgspec

from raft_engine.common.alarm_codes import ACCEPTED_ALARMS, STEP_ALARMS
from raft_engine.common.limits import LAG_MAX, QUORUM_SILENT_MS_MAX
from raft_engine.core.quorum import majority
from raft_engine.errors import TransportError
from raft_engine.kv.store import Row
from raft_engine.management.control import NodeControl
from raft_engine.management.convert import metrics_of, status_body
from raft_engine.management.protocol import schema
from raft_engine.transport.member_status import StatusRefusedError
from raft_engine.types.ids import NodeId
from raft_engine.types.membership import Membership, NodeAddress
from raft_engine.types.metrics import ReplicationState, ServerState
from raft_engine.types.unreadable import UNREADABLE

MEMBER_ANSWERS_WITHIN_S: Final = 2.0
"""Each question opens a connection, so with TLS it takes three or four round trips."""
LIMITS: Final = schema.HealthLimits(LAG_MAX, QUORUM_SILENT_MS_MAX, sorted(ACCEPTED_ALARMS), sorted(STEP_ALARMS))

Answer = dict[str, object] | schema.MemberError
"""A member's status as it has sent it, or the reason why there is none."""


async def encoded_status(node: NodeControl) -> bytes:
    """Return the status of this node as JSON."""
    metrics = metrics_of(node)
    counts = await node.counts.read(node.store, node.cluster_id)
    return msgspec.json.encode(status_body(node, metrics, counts))


async def _ask(node: NodeControl, node_id: NodeId, address: NodeAddress) -> Answer:
    """Ask a member for its status. A failure becomes the answer."""
    try:
        async with asyncio.timeout(MEMBER_ANSWERS_WITHIN_S):
            status = await node.member.ask_status(node_id, address)
        return msgspec.json.decode(status, type=dict[str, object])
    except TimeoutError:
        return schema.MemberError("timed_out", f"no answer from {address.raft} in {MEMBER_ANSWERS_WITHIN_S:g} s")
    except TransportError as error:
        return schema.MemberError("unreachable", str(error), refused=isinstance(error, StatusRefusedError))
    except UNREADABLE as error:
        return schema.MemberError("malformed", f"{address.raft}: {error}")


async def poll_members(node: NodeControl, skipped: Container[NodeId] = ()) -> schema.Cluster:
    """Return the state of the cluster: the status of every member, and the quorum. Skipped members count as unreachable."""
    counts = await node.counts.read(node.store, node.cluster_id)
    metrics = metrics_of(node)
    view = status_body(node, metrics, counts)
    membership = metrics.membership.membership
    others = [node_id for node_id in sorted(membership.nodes) if node_id != node.node_id and node_id not in skipped]
    results = await asyncio.gather(*(_ask(node, node_id, membership.nodes[node_id]) for node_id in others))
    answers: dict[NodeId, Answer] = dict.fromkeys(membership.nodes, schema.MemberError("unreachable", "it was not asked"))
    answers.update(zip(others, results, strict=True))
    if node.node_id in membership.nodes:
        answers[node.node_id] = msgspec.to_builtins(view, str_keys=True)
    voters = set(membership.voter_ids())
    quorum = worst_quorum(membership, answers)
    first_members = node.member.identity.membership.nodes or node.member.forming.first.members
    return schema.Cluster(
        cluster=node.cluster,
        asked=node.node_id,
        view=view,
        members={
            node_id: _member(node.tls.secured(membership.nodes[node_id]), node_id in voters, answer)
            for node_id, answer in sorted(answers.items())
        },
        voters=quorum.voters,
        quorum=quorum.needed,
        reachable=quorum.reachable,
        failure_tolerance=max(0, quorum.reachable - quorum.needed),
        has_quorum=0 < quorum.needed <= quorum.reachable,
        limits=LIMITS,
        runs=_last_runs(counts.records),
        first_members={node_id: node.tls.secured(address).management for node_id, address in first_members.items()},
    )


def _last_runs(records: Iterable[Row]) -> list[schema.RunResult]:
    """Return the last five runs in the records of commands, without the people and the reasons that those name.

    A run that was resumed or aborted has a record for each command. It has the first one's start, and the last one's result.
    """
    runs: dict[str, schema.RunResult] = {}
    for _key, value, _revision in sorted(records, key=lambda row: row[2]):
        with suppress(*UNREADABLE):  # the command was no run, or raftctl has not written the key
            run = msgspec.json.decode(value, type=schema.RunResult)
            is_aborted = run.outcome == "done" and b'"command":"runs abort ' in value  # the outcome is that of the command
            began_at = runs.pop(run.run, run).began_at
            runs[run.run] = schema.RunResult(run.run, began_at, run.ended_at, "undone" if is_aborted else run.outcome)
    return list(runs.values())[-5:]


class Quorum(msgspec.Struct, frozen=True):
    """One voter set: its size, its majority, and the number of voters that run and are not cut off from the leader."""

    voters: int = 0
    needed: int = 0
    reachable: int = 0


class _Target(msgspec.Struct, frozen=True):
    """A member in a leader's `replication`."""

    state: str = ""


class _Status(msgspec.Struct, frozen=True):
    """The parts of a member's status that are needed for the quorum."""

    incarnation: str = ""
    state: str = ""
    term: int = 0
    recovering: object = None
    excluded: str | None = None
    replication: dict[NodeId, _Target] | None = None
    stalled_members: tuple[NodeId, ...] = ()

    @property
    def takes_part(self) -> bool:
        """Whether the node acknowledges writes according to its own status: not while it is
        stopped, excluded or recovering.
        """
        return self.state != ServerState.SHUTDOWN.value and self.recovering is None and self.excluded is None


def _parsed_status(answer: Answer) -> _Status | None:
    if isinstance(answer, schema.MemberError):
        return None
    try:
        return msgspec.convert(answer, _Status, str_keys=True)
    except msgspec.ValidationError:
        return None


def worst_quorum(membership: Membership, answers: Mapping[NodeId, Answer]) -> Quorum:
    """Return the state of the voter set that can lose the fewest nodes. A joint configuration needs
    a majority in each set.
    """
    statuses = {node_id: status for node_id, answer in answers.items() if (status := _parsed_status(answer)) is not None}
    cut_off = _cut_off(statuses.values())
    running = {(node_id, status.incarnation) for node_id, status in statuses.items() if status.takes_part}
    reachable = {(node_id, incarnation) for node_id, incarnation in running if node_id not in cut_off}
    quorums = []
    for voter_set in membership.configs:
        voters = voter_set.items()  # pairs of node id and incarnation, so a node with another incarnation does not count
        quorums.append(Quorum(voters=len(voters), needed=majority(len(voters)), reachable=len(reachable & voters)))
    return min(quorums, key=lambda quorum: quorum.reachable - quorum.needed, default=Quorum())


def _cut_off(statuses: Iterable[_Status]) -> set[NodeId]:
    """Return the nodes that any leader has fenced, or that the leader of the latest term cannot
    reach or finds stalled. These nodes cannot acknowledge writes.
    """
    leaders = [status for status in statuses if status.state == ServerState.LEADER.value]
    latest_term = max((status.term for status in leaders), default=0)
    cut_off: set[NodeId] = set()
    for leader in leaders:
        cut_off |= _targets_in(ReplicationState.FENCED, leader)
        if leader.term == latest_term:
            cut_off |= _targets_in(ReplicationState.UNREACHABLE, leader)
            cut_off.update(leader.stalled_members)
    return cut_off


def _targets_in(state: ReplicationState, leader: _Status) -> set[NodeId]:
    """Return the nodes for which a leader reports this state of replication."""
    targets = leader.replication or {}
    return {node_id for node_id, target in targets.items() if target.state == state.value}


def _member(address: NodeAddress, voter: bool, answer: Answer) -> schema.Member:
    parsed = _parsed_status(answer)
    return schema.Member(
        raft=address.raft,
        management=address.management,
        voter=voter,
        status=None if isinstance(answer, schema.MemberError) else answer,
        error=answer if isinstance(answer, schema.MemberError) else None,
        excluded=None if parsed is None else parsed.excluded,
    )
