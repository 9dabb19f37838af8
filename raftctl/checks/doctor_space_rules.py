"""Rules of `raftctl doctor` about disk space: which nodes lack it, and what takes it. `space_advice` has the fixes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from raft_engine.common.limits import BULK_RESERVE_BYTES
from raftctl.advice import Advice, Command
from raftctl.checks.diagnosis import Diagnosis, DoctorInput, Rule, Severity
from raftctl.checks.leader_fitness import space_needed_bytes
from raftctl.checks.limits import SPACE_RESERVE_BYTES
from raftctl.checks.space_advice import removable_bytes, space_of, to_free_space
from raftctl.cluster.models import NodeStatus, Reserve
from raftctl.cluster.observation import Observation
from raftctl.cluster.wording import STORE_IS_FULL
from raftctl.text import human_bytes

_HEADROOM_BYTES_MIN: Final = 32 * 2**20
"""`doctor` warns of a node that has less than this above its reserve, or less than a tenth of the size of its keys."""
_NOTICEABLE_BYTES: Final = 2**20


class _Shortage(NamedTuple):
    severity: Severity
    evidence: str


def short_of_space(observed: Observation) -> list[NodeStatus]:
    """Return the nodes that the rule `disk` reports."""
    return [status for status in observed.statuses if _shortage(status) is not None]


def fix_for_disk(facts: DoctorInput, status: NodeStatus) -> Advice:
    """Return how to free space on a node."""
    return to_free_space(facts, status, short_of_space(facts.now))


def _shortage(status: NodeStatus) -> _Shortage | None:
    free = status.free_bytes
    if free is None:
        return None
    if status.over_quota:
        return _Shortage(Severity.BAD, "has reached its disk quota")
    has_free = f"has {human_bytes(free)} of free disk space"
    if status.full_disk is not None:
        return _Shortage(Severity.BAD, has_free)
    if status.reserve is None:
        needed = space_needed_bytes(status)
        consumer = "its log" if status.snapshot_is_point else "a snapshot"
        severity = Severity.BAD if free < SPACE_RESERVE_BYTES else Severity.WARN
        return _Shortage(severity, f"{has_free}, but {consumer} needs {human_bytes(needed)}") if free < needed else None
    if shortage := _near_reserve(status.reserve, status.data_bytes or 0):
        return shortage
    if free < BULK_RESERVE_BYTES:  # the node's own files have unused space, but that serves only writes
        return _Shortage(Severity.WARN, f"{has_free}, but a snapshot transfer needs {human_bytes(BULK_RESERVE_BYTES)}")
    return None


def _near_reserve(reserve: Reserve, data_bytes: int) -> _Shortage | None:
    its_reserve = f"its reserve of {human_bytes(reserve.reserve_bytes)}"
    if not reserve.has_space:
        return _Shortage(Severity.BAD, f"has reached {its_reserve}, with {human_bytes(reserve.available_bytes)} left")
    headroom = reserve.available_bytes - reserve.reserve_bytes
    evidence = f"has only {human_bytes(headroom)} left above {its_reserve}"
    if reserve.keeps_log:
        return _Shortage(Severity.WARN, f"{evidence}, and its automatic snapshots or purges are off")
    return _Shortage(Severity.WARN, evidence) if headroom < max(_HEADROOM_BYTES_MIN, data_bytes // 10) else None


def _breakdown(facts: DoctorInput, status: NodeStatus) -> str:
    """Return what takes a node's space, the largest part first. A part that is empty or unknown is left out."""
    space = space_of(facts, status)
    sizes = {
        "log": space.log_bytes,
        "state" if status.application else "database": space.state_bytes,
        "snapshots": space.snapshot_bytes,
        "retired data": space.retired_bytes,
        "files outside this node's data": space.other_bytes or 0,
    }
    largest_first = sorted(sizes, key=lambda name: -sizes[name])
    parts = [f"{name} {human_bytes(sizes[name])}" for name in largest_first if sizes[name]]
    if not parts:
        return "it does not report what takes the space"
    unknown_rest = " (it does not report the rest)" if space.other_bytes is None else ""
    return f"in use: {', '.join(parts)}{unknown_rest}{_explain_database(status)}"


def _explain_database(status: NodeStatus) -> str:
    """Return why the database is larger than the sum that `kv usage` shows, or "" if the sizes hardly differ."""
    if status.application or status.data_bytes is None or status.file_bytes - status.data_bytes < _NOTICEABLE_BYTES:
        return ""
    return (
        f"; the keys and values take {human_bytes(status.data_bytes)} of the database, and the rest is mostly its index "
        "and partly empty pages; deleting keys that were written at about the same time frees whole pages"
    )


def _store_full(facts: DoctorInput) -> Iterator[Diagnosis]:
    leader = facts.now.leader
    if leader is None or not facts.now.is_store_full:
        return
    full_voters = (
        status for status in facts.now.statuses if status.is_at_reserve and status.node_id in facts.now.membership.voters
    )
    yield Diagnosis(Severity.BAD, STORE_IS_FULL, fix_for_disk(facts, next(full_voters, leader)))


def _disk(facts: DoctorInput) -> Iterator[Diagnosis]:
    for status in facts.now.statuses:
        if (shortage := _shortage(status)) is not None:
            evidence = f"{shortage.evidence}; {_breakdown(facts, status)}"
            yield Diagnosis(shortage.severity, evidence, fix_for_disk(facts, status), node=status.node_id)


def _retired(facts: DoctorInput) -> Iterator[Diagnosis]:
    for node in facts.retired:
        if (size_bytes := removable_bytes(facts, node)) is not None:
            evidence = f"keeps {human_bytes(size_bytes)} of old data that the cluster no longer needs"
            yield Diagnosis(Severity.INFO, evidence, Command("retired remove", node=node), node=node)


RULES: Final[Mapping[str, Rule]] = {"store-full": _store_full, "disk": _disk, "retired": _retired}
