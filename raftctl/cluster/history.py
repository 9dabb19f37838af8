"""The history of a cluster: the records of commands and the audit logs of its nodes, merged into one list.

Every node records the elections and changes of members that it sees; the leader's line is preferred, as it
has the cause and the exact time. These events are ordered by term and index, whatever the clocks say. An
operator's action is recorded by the node that carried it out, and is placed by its time. Every event has the
time that was recorded; `clock_conflicts` says where those times contradict each other.

raftctl sends the typed command with each request, followed by an invocation id that is the same for all
requests of that command, so that the requests become one event. Each request of a runbook's run is an event of its own.
The command's record has that id too. The record is replicated, but the audit log has the author that a node has verified.

`history` warns if recorded times contradict each other by more than 5 seconds.

Source: docs/security.md (the audit log).
"""

from __future__ import annotations

import heapq
import itertools
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Final, NamedTuple

import msgspec

from raft_engine.common.history_keys import HISTORY_PREFIX
from raftctl.cluster.command_record import UNFINISHED, CommandRecord
from raftctl.text import are, human_seconds, listed, node_list

KINDS: Final = ("election", "members", "action", "start", "outage")
ID_SEPARATOR: Final = " # "
"""Separates a typed command from the id of its invocation."""
_AGREED: Final = frozenset({"leader_elected", "leader_changed", "membership_committed"})
"""The events that all nodes record, and that have a place in the Raft log: elections and changes of members."""
_ON_ONE_NODE: Final = ("/snapshot", "/purge-log", "/runtime-config")
"""The requests whose command line may not say on which nodes the command acts."""
_CAUSES: Final = {
    "first": "the cluster was formed",
    "transfer": "node {} handed over",
    "requested": "an operator asked for the election",
    "reelected": "re-elected after a restart, a restore or a loss of quorum",
    "leader_removed": "the previous leader, node {}, is no longer a voter",
    "leader_silent": "the previous leader, node {}, stopped responding or stepped down",
    "leader_unreachable": "the previous leader, node {}, was unreachable",
}
"""The text for each cause of an election. `{}` stands for the previous leader."""
_NAMES: Final = {
    "membership/learners": "member add",
    "membership/voters": "set voters",
    "membership/addresses": "member set-address",
    "membership/finish-upgrade": "finish-upgrade",
    "new-cluster": "backup restore",
    "backup": "backup save",
    "backup-stream": "backup save",
}
"""The names of requests in the history, by their shortened paths."""
_DEFAULTS: Final = (("abort", False), ("stale", False))
"""Fields of a request that are not shown if they have this value."""
_UNSHOWN: Final = frozenset({"expect", "expect_life", "expect_engine_run", "confirm_node", "confirm_cluster", "reason"})
"""Fields of a request that are never part of its description."""


class _Line(msgspec.Struct, frozen=True):
    """The fields of an audit log line that raftctl uses.

    A request has two lines with the same `id`, whose `event` is `begin` and `end`. Each kind of line has only
    some of the fields. In an election, `before` is the previous leader. `asked` has the parameters of a request, and
    `effective` has what its reply reported.
    """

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
    changed: bool = True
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
    member: int = 0
    silent_ms: int = 0

    @property
    def position(self) -> tuple[int, int]:
        """The place of an agreed event in the Raft log. An election has the index 0, and so comes first in its term."""
        return self.term, self.index

    @property
    def is_by_leader(self) -> bool:
        return self.node == self.leader

    @property
    def invocation(self) -> str:
        """The id of the command that has sent a request. It is empty if the client sent none."""
        _typed, separator, invocation = self.command.rpartition(ID_SEPARATOR)
        return invocation if separator else ""


class _Request(NamedTuple):
    """The lines of one request. `end` is None if the node has recorded no outcome."""

    begin: _Line
    end: _Line | None


class Event(msgspec.Struct, frozen=True, kw_only=True):
    """One event of the history.

    Attributes:
        at: The time, by the clock of a node, or of the operator's machine if it comes from a record.
        node: The leader, or the node that acted or was silent. It is 0 for a command that only its record shows.
        verified: Whether `who` is the name of a credential, which a node has verified.
        cause: The cause of an election.
        reason: The reason that the operator gave.
        outcome: The outcome of an action: `done`, `accepted`, `incomplete`, `unfinished`, or the code of the action's
            error.
        invocation: The id that a command shares with its steps.
        recorded: Whether the cluster has a record of the command. If the command has ended, the record gives `ended_at`.
        command: For a step of a run, the command that was typed.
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
    command: str | None = None
    verified: bool = False
    invocation: str | None = None
    recorded: bool = False
    ended_at: str | None = None


class ClockConflict(NamedTuple):
    """Two records whose times contradict their order: `later` happened after `earlier`."""

    earlier: str
    earlier_node: int
    later: str
    later_node: int

    def __str__(self) -> str:
        earlier, later = (at[:19].replace("T", " ") for at in (self.earlier, self.later))
        return (
            f"the recorded times disagree: node {self.later_node} recorded {later} after node {self.earlier_node} "
            f"had recorded {earlier}; because a clock was wrong, events may be out of order, and --since may miss some"
        )


def merged(logs: Iterable[Iterable[Mapping[str, object]]], records: Iterable[CommandRecord] = ()) -> list[Event]:
    """Return the events in the records and in the audit logs of several nodes, oldest first, each once."""
    lines = _lines_by_time(logs)
    requests = _requests_in(lines)
    in_raft_order = _agreed_events(lines, requests)
    actions = _with_records([*map(_action, _by_command(requests))], records, requests)
    others = [*actions, *_local_events(lines), *_changes_of_access(lines)]
    others.sort(key=lambda event: event.at)
    # Unlike a sort by time, the merge keeps the order of the Raft log even where a wrong clock contradicts it.
    return list(heapq.merge(others, in_raft_order, key=lambda event: event.at))


def _with_records(actions: Sequence[Event], records: Iterable[CommandRecord], requests: Sequence[_Request]) -> list[Event]:
    """Return the actions and the recorded commands. A command that both show is one event, with the audit log's text."""
    audited = {one.invocation: one for one in actions if one.command is None}
    authors = {request.begin.invocation: request.begin for request in requests}
    commands = {}
    for record in records:
        event = audited.get(record.invocation) or _recorded_command(record, authors.get(record.invocation))
        outcome = event.outcome if record.outcome == UNFINISHED and not record.run else record.outcome
        commands[record.invocation] = msgspec.structs.replace(
            event, outcome=outcome, recorded=True, ended_at=record.ended_at or None
        )
    return [*commands.values(), *(one for one in actions if one.command is not None or one.invocation not in commands)]


def _recorded_command(record: CommandRecord, request: _Line | None) -> Event:
    """Return the event of a record. `request` is any audited request of the same command."""
    event = Event(
        at=record.began_at,
        kind="action",
        node=request.node if request else 0,
        what=record.command,
        who=record.operator,
        reason=record.reason or None,
        run=record.run or None,
        outcome=record.outcome,
        invocation=record.invocation,
    )
    return _with_operator(event, request)


def last_loss_of_logs(logs: Iterable[Iterable[Mapping[str, object]]]) -> str:
    """Return when a member last left or lost its disk, or the cluster was restored or recovered. It is "" if never."""
    lines = _lines_by_time(logs)
    restores = [end for begin, end in _succeeded(_requests_in(lines)) if begin.path == "/v1/new-cluster"]
    recoveries = [line for line in lines if line.event == "command" and line.command == "new-cluster"]
    losses = [
        line
        for line in _one_line_per_event(lines)
        if line.readmitted or {*line.voters_before, *line.learners_before} - {*line.voters, *line.learners}
    ]
    return max((line.at for line in (*restores, *recoveries, *losses)), default="")


def _lines_by_time(logs: Iterable[Iterable[Mapping[str, object]]]) -> list[_Line]:
    return sorted((line for log in logs for line in _readable(log)), key=lambda line: line.at)


def _requests_in(lines: Sequence[_Line]) -> list[_Request]:
    ends = {line.id: line for line in lines if line.event == "end"}
    return [_Request(line, ends.get(line.id)) for line in lines if line.event == "begin"]


def _succeeded(requests: Iterable[_Request]) -> list[tuple[_Line, _Line]]:
    return [(begin, end) for begin, end in requests if end is not None and end.status < 300]


def _agreed_events(lines: Sequence[_Line], requests: Sequence[_Request]) -> list[Event]:
    """Return the elections and the changes of members, each with the operator who asked for it."""
    succeeded = _succeeded(requests)
    request_by_term = _requested_terms(succeeded)
    member_requests = [(begin, end) for begin, end in succeeded if _may_change_members(begin.path)]
    events = []
    for line in _one_line_per_event(lines):
        is_election = not line.index  # only a change of members records the index of an entry
        if is_election:
            may_be_requested = line.cause in {"transfer", "requested", ""}  # a follower's line has an empty cause
            request = request_by_term.get(line.term) if may_be_requested else None
            events.append(_with_operator(_election(line), request))
        else:
            request = _request_in_progress(line, member_requests)
            events.append(_with_operator(_change_of_members(line), request))
    return events


def _may_change_members(path: str) -> bool:
    return "/membership/" in path or path.endswith("-revert")


def _request_in_progress(line: _Line, requests: Iterable[tuple[_Line, _Line]]) -> _Line | None:
    """Return the `begin` line of the latest request that the node was serving when it wrote `line`."""
    in_progress = [begin for begin, end in requests if begin.node == line.node and begin.at <= line.at <= end.at]
    return in_progress[-1] if in_progress else None


def _requested_terms(succeeded: Iterable[tuple[_Line, _Line]]) -> dict[int, _Line]:
    """Return the first request that led to each term.

    An election is requested at one node and may be won by another, so the term in the reply links the two.
    """
    first_requests: dict[int, _Line] = {}
    for begin, end in succeeded:
        term = end.effective.get("term")
        if begin.path.endswith(("/elect", "/transfer-leader")) and isinstance(term, int):
            first_requests.setdefault(term, begin)
    return first_requests


def _by_command(requests: Iterable[_Request]) -> list[list[_Request]]:
    """Group the requests of each typed command. A step of a run, or a request of another client, stays alone."""
    groups: dict[str, list[_Request]] = {}
    for request in requests:
        if _is_noise(request.begin, request.end):
            continue
        is_grouped = ID_SEPARATOR in request.begin.command and not request.begin.run
        key = request.begin.command if is_grouped else request.begin.id
        groups.setdefault(key, []).append(request)
    return list(groups.values())


def _one_line_per_event(lines: Sequence[_Line]) -> list[_Line]:
    """Return one line for each election and change of members, in the order of the Raft log."""
    by_position: dict[tuple[int, int], _Line] = {}
    # The first line of an event wins: that of the leader, or else the earliest one of a follower.
    leaders_first = sorted(lines, key=lambda line: (not line.is_by_leader, line.at))
    for line in leaders_first:
        if line.event in _AGREED:
            by_position.setdefault(line.position, line)
    return [by_position[position] for position in sorted(by_position)]


def clock_conflicts(logs: Iterable[Iterable[Mapping[str, object]]], tolerance_s: float) -> list[ClockConflict]:
    """Return the places at which time goes backwards by more than `tolerance_s`."""
    conflicts = []
    for earlier, later in _pairs_in_known_order([list(_readable(log)) for log in logs]):
        with suppress(ValueError, TypeError):  # the line was edited
            backwards = datetime.fromisoformat(earlier.at) - datetime.fromisoformat(later.at)
            if backwards.total_seconds() > tolerance_s:
                conflicts.append(ClockConflict(earlier.at, earlier.node, later.at, later.node))
    return list(dict.fromkeys(conflicts))


def _pairs_in_known_order(logs: Sequence[Sequence[_Line]]) -> Iterator[tuple[_Line, _Line]]:
    """Yield pairs of lines of which the first is known to have been written before the second.

    The order is known within the log of one node, from one leader's record to the next leader's record, and
    from a leader's record to a follower's record of the same event. A follower may record an event late, so
    its record says nothing about later events on other nodes.
    """
    for log in logs:
        yield from itertools.pairwise(log)
    records = [line for log in logs for line in log if line.event in _AGREED]
    leader_records = {line.position: line for line in _one_line_per_event(records) if line.is_by_leader}
    yield from itertools.pairwise(leader_records.values())
    for line in records:
        if leader_record := leader_records.get(line.position):
            yield leader_record, line


def revoked_names(logs: Iterable[Iterable[Mapping[str, object]]]) -> frozenset[str]:
    """Return the owners whose credential was revoked. A change of role does not count."""
    names: set[str] = set()
    for log in logs:
        for line in _readable(log):
            names |= _owners(line.revoked) - _owners(line.granted)
    return frozenset(names)


def _owners(credentials: Iterable[str]) -> set[str]:
    """Return the owners of credentials. The owner's name is the last word of each."""
    return {one.split()[-1] for one in credentials}


class Departures(NamedTuple):
    """The nodes that a change of members has taken out, and that no later change has added again.

    Attributes:
        removed: The nodes that have voted, or whose removal an operator has asked for.
        withdrawn: The other nodes. They were only learners, and a run has taken them out in its rollback, or the
            history lacks the request.
    """

    removed: set[int]
    withdrawn: set[int]


def departures(logs: Iterable[Iterable[Mapping[str, object]]]) -> Departures:
    """Return the nodes that have left the cluster, according to the audit logs of several nodes."""
    lines = _lines_by_time(logs)
    requests = _succeeded(_requests_in(lines))
    member_requests = [(begin, end) for begin, end in requests if _may_change_members(begin.path)]
    is_removed: dict[int, bool] = {}
    have_voted: set[int] = set()
    for line in _one_line_per_event(lines):
        have_voted.update(line.voters_before)
        members_after = {*line.voters, *line.learners}
        for node in {*line.voters_before, *line.learners_before} - members_after:
            request = _request_in_progress(line, member_requests)
            is_removed[node] = node in have_voted or (request is not None and not request.run)
            have_voted.discard(node)
        for node in members_after:  # a node may have been added again
            is_removed.pop(node, None)
    removed = {node for node in is_removed if is_removed[node]}
    return Departures(removed, withdrawn=is_removed.keys() - removed)


def _readable(log: Iterable[Mapping[str, object]]) -> Iterator[_Line]:
    for raw in log:
        with suppress(msgspec.ValidationError):  # the line comes from a later version, or was edited
            yield msgspec.convert(raw, _Line)


def _with_operator(event: Event, request: _Line | None) -> Event:
    """Return the event with the operator who asked for it.

    The name of a token is preferred, because the node has verified it. The user name is only what raftctl
    reported.
    """
    if request is None:
        return event
    who = request.who or request.operator or "anonymous"
    reason = request.reason or None
    return msgspec.structs.replace(event, who=who, verified=bool(request.who), reason=reason, run=request.run or None)


def _election(line: _Line) -> Event:
    cause = _CAUSES.get(line.cause, "the cause is known only to that node").format(line.before)
    what = f"node {line.leader} leads term {line.term}"
    return Event(at=line.at, kind="election", node=line.leader, what=what, cause=cause, term=line.term)


def _change_of_members(line: _Line) -> Event:
    voters, learners = set(line.voters), set(line.learners)
    voters_before, learners_before = set(line.voters_before), set(line.learners_before)
    members_before = voters_before | learners_before
    # A node that returns with a new data directory is in both sets: its old incarnation still votes, and its new one learns.
    returning = learners & voters
    only_learners = learners - returning
    changes = {
        "added as learner": learners - members_before,
        "promoted": voters - voters_before,
        "demoted": only_learners & voters_before,
        "began to catch up with a new data directory": returning - learners_before,
        "removed": members_before - (voters | learners),
        "given a new address": line.moved,
        "admitted with a new data directory": line.readmitted,
    }
    parts = [f"{node_list(sorted(nodes))} {change}" for change, nodes in changes.items() if nodes]
    what = "; ".join([*parts, are("voter", line.voters)])
    return Event(at=line.at, kind="members", node=line.leader, what=what, term=line.term, index=line.index)


def _is_noise(begin: _Line, end: _Line | None) -> bool:
    """Whether a request is only a detail of a command, and must not count toward the command's event."""
    if begin.path.startswith(f"/v1/kv/{HISTORY_PREFIX.decode()}"):
        return True  # the write of a record only tells who the author is
    if begin.path.startswith("/v1/kv"):
        # A write that was refused in this way has changed nothing, and a command may send it again.
        return end is not None and end.code in {"precondition_failed", "not_leader"}
    if begin.path == "/v1/barrier":
        # A `member` command may first append an entry to test the quorum. If the test fails, no change follows.
        return begin.command.startswith("member ")
    # These requests are about a backup that exists. The request that created it is the event.
    return begin.path.startswith("/v1/backup/")


def _action(requests: Sequence[_Request]) -> Event:
    """Return the event for the requests of one command."""
    first = requests[0].begin
    served = _served(requests)
    changed_nothing = all(end is not None and end.status == 200 and not end.changed for _begin, end in served)
    event = Event(
        at=first.at,
        kind="action",
        node=served[0].begin.node,
        what=_action_text(first, served) + (" (nothing to change)" if changed_nothing and not first.run else ""),
        outcome=_overall_outcome(served),
        command=_typed_command(first) if _is_step_of_run(first) else None,
        invocation=first.invocation or None,
    )
    return _with_operator(event, first)


def _action_text(first: _Line, served: Sequence[_Request]) -> str:
    """Return what an action did: the command as it was typed, or else a description of its first request."""
    typed = _typed_command(first)
    if _is_step_of_run(first) or not typed:
        return _described(first)
    if first.path.startswith("/v1/backup"):
        return f"{typed} began"  # no node learns whether the file was saved
    if _leaves_nodes_unnamed(typed, first.path):
        nodes = sorted({request.begin.node for request in served})
        return f"{typed} on {node_list(nodes)}"
    return typed


def _typed_command(begin: _Line) -> str:
    """Return a request's command without the id of its invocation. It is empty if the client sent no command."""
    return begin.command.rpartition(ID_SEPARATOR)[0] or begin.command


def _is_step_of_run(begin: _Line) -> bool:
    return bool(begin.run) and ID_SEPARATOR in begin.command


def _served(requests: Sequence[_Request]) -> Sequence[_Request]:
    """Return the requests that no node has refused with `not_leader`, or all requests if each was refused in this way."""
    not_redirected = [request for request in requests if request.end is None or request.end.code != "not_leader"]
    return not_redirected or requests


def _leaves_nodes_unnamed(typed: str, path: str) -> bool:
    """Return whether a typed command acts on single nodes without saying on which."""
    return path.endswith(_ON_ONE_NODE) and "--node" not in typed.split()


def _overall_outcome(requests: Iterable[_Request]) -> str:
    """Return the outcome of a command: its last failure, or else its last success.

    If a request was repeated with the same path on the same node, only its last attempt counts.
    """
    last_attempts = {(begin.path, begin.node): _outcome(end) for begin, end in requests}
    outcomes = list(last_attempts.values())
    failures = [outcome for outcome in outcomes if outcome not in {"done", "accepted"}]
    return failures[-1] if failures else outcomes[-1]


def _outcome(end: _Line | None) -> str:
    if end is None:
        return UNFINISHED
    if end.code:
        return end.code
    return "accepted" if end.status == 202 else "done"


def _described(begin: _Line) -> str:
    """Describe a step of a run, or the request of a client that sent no command.

    For example, a request to `/v1/trigger/purge-log` becomes `purge-log upto=1200 on node 2`.
    """
    path = begin.path.removeprefix("/v1/").removeprefix("trigger/").removeprefix("node/")
    fallback_name = path.replace("membership/", "member remove ")  # the path that removes node 3 is `membership/3`
    name = _NAMES.get(path, fallback_name)
    non_default = {field: value for field, value in begin.asked.items() if (field, value) not in _DEFAULTS}
    texts = {field: _plain(value) for field, value in non_default.items() if field not in _UNSHOWN}
    asked = [f"{field}={text}" for field, text in texts.items() if text]
    return " ".join([name, *asked, f"on node {begin.node}"])


def _plain(value: object) -> str:
    """Return a simple value of a request as text. A nested value gives an empty string."""
    if isinstance(value, list):
        return ",".join(map(str, value))
    if isinstance(value, dict):
        return ""
    return str(value).lower() if isinstance(value, bool) else str(value)


def _local_events(lines: Iterable[_Line]) -> Iterator[Event]:
    for line in lines:
        if line.event == "started":
            yield Event(at=line.at, kind="start", node=line.node, what=f"node {line.node} started, version {line.version}")
        elif line.event == "member_silent":
            what = f"node {line.member} has not answered the leader for {human_seconds(line.silent_ms / 1000)}"
            yield Event(at=line.at, kind="outage", node=line.member, what=what)
        elif line.event == "no_leader":
            what = f"node {line.node} has had no leader for {human_seconds(line.silent_ms / 1000)}"
            yield Event(at=line.at, kind="outage", node=line.node, what=what)
        elif line.event == "member_back":
            what = f"node {line.member} answers again, after {human_seconds(line.silent_ms / 1000)}"
            yield Event(at=line.at, kind="outage", node=line.member, what=what)
        elif line.event == "command":
            what = f"raft-engine {line.command} on stopped node {line.node}"
            yield _with_operator(Event(at=line.at, kind="action", node=line.node, what=what, outcome="done"), line)


def _changes_of_access(lines: Iterable[_Line]) -> Iterator[Event]:
    """Yield one event for the nodes that loaded the same change of their files."""
    lines_by_change: dict[str, list[_Line]] = {}
    for line in lines:
        if line.event == "access":
            lines_by_change.setdefault(_access_text(line), []).append(line)
    for change, lines_of_change in lines_by_change.items():
        for round_lines in _rounds(lines_of_change):
            first = round_lines[0]
            nodes = node_list(sorted(line.node for line in round_lines))
            yield Event(at=first.at, kind="action", node=first.node, what=f"{nodes} {change}", outcome="done")


def _access_text(line: _Line) -> str:
    changes = {"granted": line.granted, "revoked": line.revoked, "refused the certificate": line.refuse}
    return "; ".join(f"{verb} {listed(names)}" for verb, names in changes.items() if names)


def _rounds(lines: Iterable[_Line]) -> list[list[_Line]]:
    """Split the lines of equal changes into rounds. If a node loads the same change again, a new round begins."""
    rounds: list[list[_Line]] = [[]]
    for line in lines:
        if any(earlier.node == line.node for earlier in rounds[-1]):
            rounds.append([])
        rounds[-1].append(line)
    return rounds
