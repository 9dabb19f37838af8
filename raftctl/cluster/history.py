"""The history of a cluster: the audit logs of its nodes, merged into one list.

Every node records the elections and changes of members that it sees; the leader's line is preferred,
as it has the cause and the exact time. These are ordered by term and index, whatever the clocks
say. An operator's action is recorded by the node that carried it out, and is placed by its time.
Source: docs/security.md (the audit log).
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final

import msgspec

from raftctl.text import are, listed, node_list

KINDS: Final = ("election", "members", "action", "start")
_CAUSES: Final = {
    "first": "the cluster was formed",
    "transfer": "node {} handed over",
    "requested": "an operator asked for the election",
    "reelected": "it led before, until a restart, a restore or a loss of quorum",
    "leader_removed": "node {}, the leader before, is no longer a voter",
    "leader_silent": "node {}, the leader before, had fallen silent or stepped down",
    "leader_unreachable": "node {}, the leader before, could not be reached",
}
_NAMES: Final = {
    "membership/learners": "member add",
    "membership/voters": "set voters",
    "membership/addresses": "member set-address",
    "new-cluster": "backup restore",
    "backup": "backup save",
}
_UNSHOWN: Final = frozenset({"expect", "expect_life", "expect_engine_run", "confirm_node", "confirm_cluster", "reason"})


class _Line(msgspec.Struct, frozen=True):
    """A line of an audit log, as far as it is used."""

    at: str
    node: int
    event: str
    id: str = ""
    who: str = ""
    operator: str = ""
    reason: str = ""
    run: str = ""
    method: str = ""
    path: str = ""
    command: str = ""
    asked: dict[str, object] = {}
    status: int = 0
    code: str = ""
    effective: dict[str, object] = {}
    version: str = ""
    granted: list[str] = []
    revoked: list[str] = []
    refuse: list[str] = []
    term: int = 0
    index: int = 0
    leader: int = 0
    before: int = 0
    cause: str = ""
    voters: list[int] = []
    learners: list[int] = []
    voters_before: list[int] = []
    learners_before: list[int] = []
    moved: list[int] = []
    readmitted: list[int] = []


class Event(msgspec.Struct, frozen=True, kw_only=True):
    """One event. `at`: by the clock of a node. `node`: the leader, or the node that acted.

    `cause`: of an election. `reason`: given by the operator. `outcome`: of an action: `done`,
    `accepted`, `unfinished`, or the code of its error.
    """

    at: str
    kind: str
    node: int
    what: str
    who: str | None = None
    cause: str | None = None
    reason: str | None = None
    run: str | None = None
    outcome: str | None = None
    term: int | None = None
    index: int | None = None


def merged(logs: Iterable[Iterable[Mapping[str, object]]]) -> list[Event]:
    """Return the events in the audit logs of several nodes, oldest first, each once."""
    lines = sorted((line for log in logs for line in _readable(log)), key=lambda line: line.at)
    ends = {line.id: line for line in lines if line.event == "end"}
    actions = [(line, ends.get(line.id)) for line in lines if line.event == "begin"]
    agreed: dict[tuple[int, int], _Line] = {}
    for line in sorted(lines, key=lambda line: line.node != line.leader):
        if line.event in {"leader_elected", "leader_changed", "membership_committed"}:
            agreed.setdefault((line.term, line.index), line)
    changes = [(begin, end) for begin, end in actions if end is not None and end.status < 300]
    # an election is asked for at one node and may be won by another, so its reply is the link
    by_term = {
        end.effective.get("term"): begin
        for begin, end in reversed(changes)
        if begin.path.endswith(("/elect", "/transfer-leader")) and isinstance(end.effective.get("term"), int)
    }
    changes = [(begin, end) for begin, end in changes if "/membership/" in begin.path or begin.path.endswith("-revert")]
    ordered: list[Event] = []
    for _, line in sorted(agreed.items(), key=lambda item: item[0], reverse=True):
        if line.index:
            during = (begin for begin, end in reversed(changes) if begin.node == line.node and begin.at <= line.at <= end.at)
            event = _by(_members(line), next(during, None))
        else:
            event = _by(_election(line), by_term.get(line.term) if line.cause in {"transfer", "requested", ""} else None)
        # a node that caught up has seen it late, and clocks differ
        ordered.append(msgspec.structs.replace(event, at=min(event.at, ordered[-1].at)) if ordered else event)
    others = [*(_action(*pair) for pair in actions if not _is_noise(*pair)), *_local_events(lines)]
    return list(heapq.merge(sorted(others, key=_time), reversed(ordered), key=_time))


def revoked_names(logs: Iterable[Iterable[Mapping[str, object]]]) -> frozenset[str]:
    """Return the owners whose credential was revoked. A change of role does not count."""
    return frozenset(
        name
        for log in logs
        for line in _readable(log)
        for name in {one.split()[-1] for one in line.revoked} - {one.split()[-1] for one in line.granted}
    )


def _time(event: Event) -> str:
    return event.at


def _readable(log: Iterable[Mapping[str, object]]) -> Iterator[_Line]:
    for raw in log:
        with suppress(msgspec.ValidationError):  # of a later version, or edited
            yield msgspec.convert(raw, _Line)


def _by(event: Event, asked: _Line | None) -> Event:
    """Return the event with the operator who asked for it. The name of a token is verified; that of
    the user is what raftctl said.
    """
    if asked is None:
        return event
    who = asked.who or asked.operator or "anonymous"
    return msgspec.structs.replace(event, who=who, reason=asked.reason or None, run=asked.run or None)


def _election(line: _Line) -> Event:
    cause = _CAUSES.get(line.cause, "the cause is known only to that node").format(line.before)
    what = f"node {line.leader} leads term {line.term}"
    return Event(at=line.at, kind="election", node=line.leader, what=what, cause=cause, term=line.term)


def _members(line: _Line) -> Event:
    before, now = {*line.voters_before, *line.learners_before}, {*line.voters, *line.learners}
    changes = {
        "added as learner": set(line.learners) - before,
        "promoted": set(line.voters) - set(line.voters_before),
        "demoted": set(line.learners) & set(line.voters_before) - set(line.voters),
        "began to catch up with a new data directory": set(line.learners) & set(line.voters) - set(line.learners_before),
        "removed": before - now,
        "given a new address": line.moved,
        "admitted with a new data directory": line.readmitted,
    }
    parts = [f"{node_list(sorted(nodes))} {change}" for change, nodes in changes.items() if nodes]
    what = "; ".join([*parts, are("voter", line.voters)])
    return Event(at=line.at, kind="members", node=line.leader, what=what, term=line.term, index=line.index)


def _is_noise(begin: _Line, end: _Line | None) -> bool:
    """Whether a request is only a detail of a command that has an event already."""
    is_repeated = begin.command and end is not None and end.code in {"precondition_failed", "not_leader"}
    return bool(is_repeated) or begin.path.startswith("/v1/backup/")


def _action(begin: _Line, end: _Line | None) -> Event:
    path = begin.path.removeprefix("/v1/").removeprefix("trigger/").removeprefix("node/")
    name = _NAMES.get(path, path.replace("membership/", "member remove "))
    asked = [f"{field}={_plain(value)}" for field, value in begin.asked.items() if field not in _UNSHOWN and _plain(value)]
    what = begin.command or " ".join([name, *asked, f"on node {begin.node}"])
    outcome = "unfinished" if end is None else end.code or ("accepted" if end.status == 202 else "done")
    return _by(Event(at=begin.at, kind="action", node=begin.node, what=what, outcome=outcome), begin)


def _plain(value: object) -> str:
    """Return a simple value of a request as text; nothing for a nested one."""
    if isinstance(value, list):
        return ",".join(map(str, value))
    return "" if isinstance(value, dict) else str(value).lower() if isinstance(value, bool) else str(value)


def _local_events(lines: Iterable[_Line]) -> Iterator[Event]:
    for line in lines:
        if line.event == "started":
            yield Event(at=line.at, kind="start", node=line.node, what=f"node {line.node} started, version {line.version}")
        elif line.event == "command":
            what = f"raft-engine {line.command} on stopped node {line.node}"
            yield _by(Event(at=line.at, kind="action", node=line.node, what=what, outcome="done"), line)
        elif line.event == "access":
            changes = {"granted": line.granted, "revoked": line.revoked, "refused the certificate": line.refuse}
            what = "; ".join(f"{verb} {listed(names)}" for verb, names in changes.items() if names)
            yield Event(at=line.at, kind="action", node=line.node, what=f"node {line.node} {what}", outcome="done")
