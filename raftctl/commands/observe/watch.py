"""watch: events of all nodes as they happen."""

from __future__ import annotations

import time
from typing import Annotated, Any

from raft_engine.common.status_reply import Hinted
from raftctl.advice import see
from raftctl.client.event_watch import KINDS, Event, Watch, sentence
from raftctl.client.replies import converted
from raftctl.cluster.node_hints import advice_of
from raftctl.cluster.observation import Observation
from raftctl.commands.options import OnlyNodeOption, option
from raftctl.config.durations import parse_duration
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError, ExitCode, usage
from raftctl.output.document import now
from raftctl.output.reader import ending_with_reader
from raftctl.output.tables import Tone
from raftctl.session import Session
from raftctl.text import printable


@timeout_means(None)
def watch(
    session: Session,
    node: OnlyNodeOption = None,
    kind: Annotated[
        list[str] | None,
        option("--kind KIND", "Kind of event to show, such as leader, term, membership or replication; repeatable."),
    ] = None,
    count: Annotated[int | None, option("--count N", "Stop after this many events.", min=1)] = None,
    seconds: Annotated[str | None, option("--for TIME", "Stop after this time.")] = None,
) -> None:
    """Show events as they happen.

    Events include elections, membership changes, snapshots, alarms and lost connections. The output begins
    with each node's current state. With -o json or -o jsonl, each event is a JSON document on one line.
    """
    unknown = [word for word in kind or [] if word not in KINDS]
    if unknown:
        raise usage(f"--kind {unknown[0]} is not one of {', '.join(KINDS)}")
    client = session.client  # loading the client does not count towards --for
    deadline = None if seconds is None else _start_time_limit(session, seconds)
    observed = session.observe()
    nodes = _nodes_to_watch(observed, node)
    watcher = Watch(client)
    for one in nodes:
        watcher.listen_to(one)
    shown = 0
    try:
        with ending_with_reader():
            for event in watcher.events(deadline):
                if kind and event.kind not in kind:
                    continue
                _show(session, event)
                shown += 1
                if shown == count:
                    return
    except KeyboardInterrupt:
        session.exit_code = ExitCode.INTERRUPTED
    finally:
        watcher.close()


def _start_time_limit(session: Session, typed: str) -> float:
    """Start the time of `--for`, and return its end on the monotonic clock."""
    for_s = parse_duration(typed, "--for")
    ends_at = time.monotonic() + for_s
    session.deadline.begin(for_s, "--for")
    return ends_at


def _nodes_to_watch(observed: Observation, node: int | None) -> list[int]:
    known = [report.node_id for report in observed.nodes if report.node_id is not None and report.management]
    if node is None:
        return known
    if node not in known:
        message = f"there is no node {node}; known nodes: {', '.join(map(str, known))}"
        raise CtlError("node_not_found", message, hint=see("nodes"))
    return [node]


def _turn_hint_into_advice(alarm: dict[str, Any], node: int) -> None:
    """Replace the hint in the fields of an alarm with advice, whose commands can get the options of the cluster."""
    alarm["hint"] = advice_of(converted(alarm, Hinted, f"node {node}"))
    alarm.pop("hint_steps", None)  # the output has the same commands in `hint_commands`


def _show(session: Session, event: Event) -> None:
    tones = {"leader": Tone.STRONG, "alarm": Tone.BAD, "connection": Tone.WARN, "status": Tone.DIM}
    output = session.output
    at = now()
    time_of_day = at[11:23]  # HH:MM:SS.mmm
    line = f"{time_of_day}  node {event.node}  {event.kind:<11}  {sentence(event)}"
    fields = dict(event.data)
    if event.kind == "alarm" and fields.get("hint"):
        _turn_hint_into_advice(fields, event.node)
        if fields.get("raised", True):
            line += printable(f" (fix: {output.aim(fields['hint'])!s})")
    data = {"node": event.node, "event": event.kind, "id": event.event_id, "data": fields}
    output.show_one_of_many("event", data, output.line(line, tones.get(event.kind, Tone.PLAIN)), name=event.kind)
