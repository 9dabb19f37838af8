"""top: rates, lag, load and events of the cluster, refreshed continuously."""

from __future__ import annotations

import os
import sys
import time
from collections import deque
from contextlib import nullcontext
from typing import Annotated

import msgspec

from raftctl.cluster.client_load import Load, LoadMeter
from raftctl.cluster.observation import Observation
from raftctl.commands.options import option
from raftctl.config.durations import parse_duration
from raftctl.deadline import timeout_means
from raftctl.errors import ExitCode
from raftctl.runbook.lock import current_run
from raftctl.runbook.past_runs import latest_resumable_run_id
from raftctl.session import Session, no_answer_error
from raftctl.views.cluster import run_lines
from raftctl.views.dashboard import Screen, lines, plain_line
from raftctl.views.samples import Sample, Sampler

_EVENTS_MAX = 200


@timeout_means(None)
def top(
    session: Session,
    interval: Annotated[str, option("--interval TIME", "Time between samples.")] = "1s",
    count: Annotated[int | None, option("--count N", "Stop after this many samples.", min=1)] = None,
) -> None:
    """Show write rate, lag, load by credential and events, live. Press q to quit.

    Piped output has one line per sample. For JSON, add -o json or -o jsonl. With --count, the exit code is
    4 if no node answers the last poll.
    """
    every_s = max(0.05, parse_duration(interval, "--interval"))
    on_screen = sys.stdout.isatty() and session.output.for_people and os.environ.get("TERM") != "dumb"
    sampler = Sampler()
    meter = LoadMeter()
    recent_events: deque[str] = deque(maxlen=_EVENTS_MAX)
    poll_count = 0
    try:
        with Screen(color=session.output.colors_stdout) if on_screen else nullcontext() as screen:
            while True:
                begun = time.monotonic()
                observed = session.client.observe()
                sample = sampler.take(begun, observed, _load(session, observed, meter))
                recent_events.extend(f"{time.strftime('%H:%M:%S')}  {text}" for text in sample.changes)
                _show(session, screen, observed, sample, sampler, recent_events)
                poll_count += 1
                if poll_count == count:
                    if not observed.statuses:
                        raise no_answer_error(observed)
                    return
                elapsed_s = time.monotonic() - begun
                has_quit = _pause(screen, max(0.0, every_s - elapsed_s))
                if has_quit:
                    return
    except KeyboardInterrupt:
        session.exit_code = ExitCode.INTERRUPTED


def _load(session: Session, observed: Observation, meter: LoadMeter) -> Load | None:
    if observed.is_etcd:
        return None
    asked_at_s = time.monotonic()
    metrics = session.engine.poll_metrics([status.node_id for status in observed.statuses])
    return meter.take(asked_at_s, observed, metrics)


def _pause(screen: Screen | None, seconds: float) -> bool:
    """Wait for the next sample, and return whether the user has quit meanwhile. Only a screen reads keys."""
    if screen is None:
        time.sleep(seconds)
        return False
    return screen.wait(seconds)


def _show(
    session: Session,
    screen: Screen | None,
    observed: Observation,
    sample: Sample,
    sampler: Sampler,
    recent_events: deque[str],
) -> None:
    output = session.output
    run = current_run(session, observed)
    advice = run_lines(run, observed, latest_resumable_run_id(session, observed)) if observed.statuses else []
    lines_about_run = [str(output.aim(one)) for one in advice]
    if screen is None:
        data = msgspec.to_builtins(sample) | {"run": msgspec.to_builtins(run)}
        line = "; ".join([plain_line(sample), *lines_about_run])
        output.show_one_of_many("top", data, f"{time.strftime('%H:%M:%S')}  {line}", name=sample.condition)
        return
    size = os.get_terminal_size(sys.stdout.fileno())
    is_utf8 = (sys.stdout.encoding or "").lower().replace("-", "") == "utf8"
    screen.draw(
        lines(
            sample,
            sampler,
            list(recent_events),
            width=size.columns,
            height=size.lines,
            unicode=is_utf8,
            runs=lines_about_run,
        )
    )
