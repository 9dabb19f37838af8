"""The report on a data directory as text."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

from raft_engine.commands.entries import entry_report
from raft_engine.common.texts.quantities import human_bytes
from raft_engine.common.texts.text import printable
from raft_engine.types.entry import Entry, EntryKind
from raft_engine.types.membership import Membership, decode_membership

Report = dict[str, Any]
_NAMES_MAX: Final = 5
_HEX_DIGITS_MAX: Final = 64
_PROBLEM_LABELS: Final = {
    "lost_vote": "LOST VOTE",
    "lost_entries": "LOST ENTRIES",
    "rebuildable": "damaged",
    "newer_format": "newer format",
    "unreadable": "unreadable",
}


def log_id_text(value: Report | None) -> str:
    return "-" if value is None else f"entry {value['index']} of term {value['term']}"


def report_lines(report: Report) -> list[str]:
    """Return the whole report."""
    snapshots = [_snapshot(snapshot) for snapshot in report["snapshots"] or ()]
    lines = [
        *_head_lines(report),
        *_vote_lines(report["hard_state"]),
        *_log_lines(report["log"]),
        *_contact_lines(report["contact"]),
        *(_row("snapshot", text) for text in snapshots or ["-"]),
        *_state_machine_lines(report["state_machine"], report["unverified"]),
        *(_row("retired", _retired_directory(each)) for each in report["retired"]),
        *(_row("note", note) for note in report["notes"]),
    ]
    return [printable(line) for line in (*lines, *_verdict_lines(report))]


def entry_line(entry: Entry) -> str:
    """Return one entry: `1180  term 5, leader 1  normal  put 'color' (4 bytes)`."""
    report = entry_report(entry)
    content = _content(entry, report)
    what = report["kind"] if content is None else f"{report['kind']}  {content}"
    return f"{report['index']:>10}  {_written_by(report)}  {printable(what)}"


def _content(entry: Entry, report: Report) -> str | None:
    """Return what an entry holds, in words or else in hex. Return None if it has no data."""
    if "command" in report:
        return "; ".join(map(_operation, report["command"]["operations"]))
    if entry.kind == EntryKind.MEMBERSHIP:
        return _members(decode_membership(entry.data))
    if not report["data_bytes"]:
        return None
    digits = report["data_hex"]
    ellipsis = "…" if len(digits) > _HEX_DIGITS_MAX else ""
    return f"{report['data_bytes']} bytes {digits[:_HEX_DIGITS_MAX]}{ellipsis}"


def _written_by(entry_or_run: Report) -> str:
    """Return the term and the leader of an entry, or of a run of entries that one leader wrote."""
    leader = f"leader {entry_or_run['node_id']}" if entry_or_run["node_id"] else "no leader"
    return f"term {entry_or_run['term']}, {leader}"


def _members(membership: Membership) -> str:
    """Return a membership in words: `voters 1, 2; changing to 1, 3; learners 4`."""
    # Only a joint membership has a second set of voters.
    voter_sets = zip(("voters", "changing to"), membership.configs, strict=False)
    parts = []
    for name, ids in [*voter_sets, ("learners", membership.learners)]:
        if ids:
            listed = ", ".join(map(str, sorted(ids)))
            parts.append(f"{name} {listed}")
    return "; ".join(parts) or "no voters"


def _operation(operation: Report) -> str:
    text = f"{operation['op']} {operation['key']!r}"
    if operation["op"] == "put":
        text += f" ({operation['value_bytes']} bytes)"
    if operation["condition"] is not None:
        text += f" if {operation['condition']}"
    return text


def _row(name: str, text: str) -> str:
    return f"{name:<14} {text}"


def _head_lines(report: Report) -> list[str]:
    directory = report["path"]
    if report["running_process"] is not None:
        directory += f" (process {report['running_process']} has it open)"
    lines = [_row("directory", directory)]
    identity = report["identity"]
    if identity is None:
        return [*lines, _row("identity", "-")]
    who = f"node {identity['node_id']} of cluster {identity['cluster']!r}, incarnation {identity['incarnation']}"
    lines += [_row("identity", who), _row("", f"process starts: {identity['boot_count']}; state: {identity['birth']}")]
    lines += [_row("", f"replaces cluster {cluster_id}") for cluster_id in identity["replaces"]]
    if identity["excluded"]:
        lines.append(_row("excluded", identity["excluded"]))
    return lines


def _vote_lines(hard_state: Report | None) -> list[str]:
    if hard_state is None:
        return [_row("vote", "-")]
    vote = hard_state["vote"]
    recovery = hard_state["recovery"]
    text = f"term {vote['term']}"
    if vote["node_id"]:
        text += f", for node {vote['node_id']}"
    if vote["committed"]:
        text += ", the leader of that term"
    lines = [_row("vote", text)]
    if recovery is not None:
        lines.append(_row("recovering", f"until its log holds {log_id_text(recovery['until'])}: {recovery['reason']}"))
    return lines


def _log_lines(log: Report | None) -> list[str]:
    if log is None:
        return [_row("log", "-")]
    last = log["last"]
    extent = f"entries {log['first_index']} to {last['index']}" if log["first_index"] is not None else "no entries"
    if not log["is_complete"]:
        extent += " are readable, later ones are not"
    lines = [_row("log", f"{extent}; purged up to {log_id_text(log['purged'])}")]
    lines += _runs_lines(log["runs"], last["index"] if last is not None else 0)
    lines += [_row("", _segment(segment)) for segment in log["segments"]]
    return lines


def _runs_lines(runs: list[Report], last_index: int) -> list[str]:
    """Return a row for each log run.

    A run ends before the next one begins, or else at `last_index`.
    """
    rows = []
    for position, run in enumerate(runs):
        is_last = position == len(runs) - 1
        end = last_index if is_last else runs[position + 1]["first_index"] - 1
        rows.append(_row("", f"{run['first_index']} to {end}: {_written_by(run)}"))
    return rows


def _contact_lines(contact: Report | None) -> list[str]:
    if contact is None:
        return []
    return [_row("last in sync", f"{contact['at']}, with the leader (node {contact['leader']})")]


def _segment(segment: Report) -> str:
    used = human_bytes(segment["used_bytes"])
    size = human_bytes(segment["size_bytes"])
    text = f"{segment['file']}  {segment['records']} entries, {used} of {size} used"
    return text if segment["is_whole"] else text + ", the rest is damaged"


def _snapshot(snapshot: Report) -> str:
    size = "a checkpoint (the state machine has the data)" if snapshot["is_point"] else human_bytes(snapshot["size_bytes"])
    text = f"up to {log_id_text(snapshot['last_log_id'])}, {size}"
    return text if snapshot["is_whole"] else text + ", damaged"


def _state_machine_lines(state_machine: Report | None, unverified: list[str]) -> list[str]:
    if unverified:
        return [_row("state machine", f"an application's files, not verified: {', '.join(unverified[:_NAMES_MAX])}")]
    if state_machine is None:
        return [_row("state machine", "nothing on disk")]
    size = human_bytes(state_machine["size_bytes"])
    if "applied" not in state_machine:
        return [_row("state machine", f"{state_machine['file']}, {size}, unreadable")]
    applied = log_id_text(state_machine["applied"])
    keys = f"{state_machine['keys']} keys" if "keys" in state_machine else "damaged"
    return [_row("state machine", f"applied {applied}, {keys}, {size}")]


def _retired_directory(retired: Report) -> str:
    text = f"{retired['name']}, {human_bytes(retired['size_bytes'])}"
    return f"{text}: {retired['reason']}" if retired["reason"] else text


def _verdict_lines(report: Report) -> list[str]:
    problems = report["problems"]
    if not problems and report["unverified"]:
        return [
            "the engine's files are intact",
            "the application's files were not verified: only the application can read them",
        ]
    if not problems:
        return ["intact: every checksum was verified"]
    lines = [f"{len(problems)} {'problem' if len(problems) == 1 else 'problems'}:"]
    for problem in problems:
        lines += [
            f"- {_label(problem)}: {problem['message']}",
            f"  where: {_place(problem)}",
            f"  means: {problem['means']}",
        ]
    if report["running_process"] is not None:
        lines.append("the node is running: stop it and inspect again before you act on this report")
    return [*lines, "what to do:", *(f"  {step}" for step in report["next"])]


def _label(problem: Report) -> str:
    if problem["part"] == "state_machine" and problem["kind"] == "lost_entries":
        return "LOST DATA"
    return _PROBLEM_LABELS[problem["kind"]]


def _place(problem: Report) -> str:
    place = str(Path(problem["path"]))
    if problem["record"] is not None:
        place += f", entry {problem['record']}"
    return place if problem["offset"] is None else f"{place}, byte {problem['offset']}"
