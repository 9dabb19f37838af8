"""Rates, histories and events from a series of observations.

The module does no I/O. Its input is the observations and their times.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from raft_engine.common.texts.wording import voter_sets
from raftctl.checks.health import health_of
from raftctl.cluster.client_load import Load
from raftctl.cluster.models import NodeStatus, index_of
from raftctl.cluster.observation import NO_NODE, NodeReport, Observation
from raftctl.cluster.wording import replication_state
from raftctl.views.cluster import note_of

HISTORY: Final = 60
"""Length of a history in samples: a minute at the default interval."""
_BLOCKS: Final = "▁▂▃▄▅▆▇█"
_PLAIN: Final = "_.-~=+*#"
"""The bars of a sparkline, from the lowest to the highest, with and without Unicode."""


class NodeSample(msgspec.Struct, frozen=True, kw_only=True):
    """One node in one sample. Rates are in entries per second since the last sample, and are None if unknown."""

    node: int | None
    role: str
    state: str
    term: int | None
    applied: int | None
    applied_per_s: float | None
    lag: int | None
    last_ack_ms_ago: float | None
    note: str


class Sample(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster at one moment. `changes` has the events since the last sample, as text."""

    cluster: str | None
    leader: int | None
    term: int
    voters: int
    up: int
    failure_tolerance: int
    condition: str
    committed: int
    committed_per_s: float | None
    last_quorum_acked_ms_ago: float | None
    nodes: Sequence[NodeSample]
    changes: Sequence[str]
    load: Load | None = None


class Sampler:
    """Turns successive observations into samples, and keeps the last minute."""

    def __init__(self) -> None:
        self._last: Observation | None = None
        self._last_at_s = 0.0
        self.rates: deque[float] = deque(maxlen=HISTORY)
        self.lags: dict[int, deque[float]] = {}

    def take(self, at_s: float, observed: Observation, load: Load | None = None) -> Sample:
        """Return the sample for an observation. `at_s` is the time of the observation on a monotonic clock."""
        before = self._last
        passed_s = at_s - self._last_at_s
        committed = _committed(observed)
        rate = None if before is None else _rate(_committed(before), committed, passed_s)
        self.rates.append(max(0.0, rate or 0.0))
        nodes = [_node_sample(observed, before, passed_s, report) for report in observed.nodes]
        self._record_lags(nodes)
        leader = observed.leader
        quorum = observed.quorum
        self._last = observed
        self._last_at_s = at_s
        return Sample(
            cluster=observed.cluster or None,
            leader=observed.leader_id,
            term=observed.term,
            voters=quorum.voters,
            up=quorum.reachable,
            failure_tolerance=quorum.tolerance,
            condition=health_of(observed).condition.value,
            committed=committed or 0,
            committed_per_s=rate,
            last_quorum_acked_ms_ago=leader.last_quorum_acked_ms_ago if leader is not None else None,
            nodes=nodes,
            changes=list(changes(before, observed)) if before is not None else [],
            load=load,
        )

    def _record_lags(self, nodes: Sequence[NodeSample]) -> None:
        for sample in nodes:
            if sample.node is not None:
                history = self.lags.setdefault(sample.node, deque(maxlen=HISTORY))
                history.append(float(sample.lag or 0))


def _node_sample(observed: Observation, before: Observation | None, passed_s: float, report: NodeReport) -> NodeSample:
    status = report.status
    node = report.node_id or NO_NODE
    replication = observed.replication(node)
    is_lag_unknown = replication is not None and not replication.is_measured  # the leader knows no entry of the node
    lag = None
    if not is_lag_unknown:
        lag = observed.lag(node)
    status_before = None
    if before is not None:
        status_before = before.status(node)
    applied = _applied(status)
    return NodeSample(
        node=report.node_id,
        role=observed.role(node),
        state=observed.state(report),
        term=status.term if status is not None else None,
        applied=applied,
        applied_per_s=_rate(_applied(status_before), applied, passed_s),
        lag=lag,
        last_ack_ms_ago=replication.last_ack_ms_ago if replication is not None else None,
        note=_note(observed, report),
    )


def _applied(status: NodeStatus | None) -> int | None:
    return index_of(status.applied) if status is not None else None


def _note(observed: Observation, report: NodeReport) -> str:
    """Return the note of a node, without the URL of a failed request."""
    if report.error and report.error.cause:
        return report.error.cause
    text, _tone = note_of(observed, report)
    return text


def _committed(observed: Observation) -> int | None:
    """The highest committed index that any node reports, or None if no node answers."""
    return max((index_of(status.committed) for status in observed.statuses), default=None)


def _rate(before: int | None, now: int | None, passed_s: float) -> float | None:
    if before is None or now is None or passed_s <= 0:
        return None
    return (now - before) / passed_s


def changes(before: Observation, now: Observation) -> Iterator[str]:
    """Yield the events between two observations, as text."""
    if _leadership(before) != _leadership(now):
        leader = now.leader
        yield f"node {leader.node_id} leads term {leader.term}" if leader else f"no leader (latest term {now.term})"
    for report in now.nodes:
        if report.node_id is not None:
            yield from _changes_of(report.node_id, before, now)
    if before.membership.configs != now.membership.configs or before.membership.learners != now.membership.learners:
        yield voter_sets(now.membership.configs)
    yield from _new_alarms(before, now)


def _new_alarms(before: Observation, now: Observation) -> Iterator[str]:
    alarms_before = {(status.node_id, alarm.code) for status in before.statuses for alarm in status.alarms}
    for status in now.statuses:
        for alarm in status.alarms:
            if (status.node_id, alarm.code) not in alarms_before:
                yield f"alarm of node {status.node_id}: {alarm.code}: {alarm.detail}"


def _leadership(observed: Observation) -> tuple[int, int] | None:
    leader = observed.leader
    return (leader.node_id, leader.term) if leader is not None else None


def _changes_of(node: int, before: Observation, now: Observation) -> Iterator[str]:
    old_state = _state(before, node)
    new_state = _state(now, node)
    is_about_leadership = "leader" in {old_state, new_state}  # `changes` has a line of its own for that
    if before.report(node) is None:
        yield f"node {node} is new: {new_state}"
    elif old_state != new_state and not is_about_leadership:
        yield f"node {node} is {new_state}, was {old_state}"

    old_replication = before.replication(node)
    new_replication = now.replication(node)
    if old_replication is not None and new_replication is not None and old_replication.state != new_replication.state:
        yield f"node {node} is {replication_state(new_replication.state)}"


def _state(observed: Observation, node: int) -> str:
    report = observed.report(node)
    return observed.state(report) if report is not None else "unreachable"


def sparkline(values: Sequence[float], width: int, *, full: float, unicode: bool) -> str:
    """Return the last `width` values as a line of small bars.

    The highest bar stands for the largest value, or for `full` if all values are smaller.
    """
    shown = list(values)[-width:] if width > 0 else []
    bars = _BLOCKS if unicode else _PLAIN
    highest = max([*shown, full])
    top_level = len(bars) - 1
    levels = [round(value / highest * top_level) for value in shown]
    return "".join(bars[min(top_level, level)] for level in levels)
