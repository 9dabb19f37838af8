"""Runs events in the lab, and prints their table.

The lab is Kubernetes on the hosts of the rehearsal: a control plane, CoreDNS, and three workers with containerd, a kubelet
and kube-proxy. Every namespace enforces the Pod Security level `restricted`. An operator types the commands of
docs/kubernetes.md, while a pod writes. After each event, no acknowledged write may be missing, the writer must not have
given up, and `doctor` must find no problem. `build/rehearsal-kubernetes/` keeps the commands, their output and the logs.
docs/internals/testing.md lists what the lab cannot show.
"""

# ruff: noqa: T201 (this is a command, and printing is what it does)

from __future__ import annotations

import json
import time
from typing import Final

from tests.rehearsal.checks import SHOWN_MAX, is_problem
from tests.rehearsal.kubernetes.events import EVENTS, WITHOUT_KEYS, neighbours
from tests.rehearsal.kubernetes.lab import LOGS, RAFTCTL, Lab
from tests.rehearsal.programs import Failure, require

ROW: Final = "{:<18}{:>8}{:>8}{:>15}  {}"


def run_events(lab: Lab, names: list[str]) -> None:
    """Stop at the first event that fails, because the later ones need a healthy cluster."""
    print(f"Commands and logs are kept in {LOGS}/.\n")
    print(ROW.format("event", "time", "writes", "longest pause", "result"))
    try:
        for name in names:
            _run_event(lab, name)
    finally:
        lab.keep_logs()
    print("\nPassed.")


def _run_event(lab: Lab, name: str) -> None:
    lab.refresh()
    if lab.writer.exists():
        lab.writer.begin_report()
    first_release = neighbours.state_of_first_release(lab)
    began = time.monotonic()
    try:
        result = EVENTS[name](lab)
        took = f"{time.monotonic() - began:.0f} s"
        lab.operator.type(f"{RAFTCTL} health --wait --timeout 4m")
        writes, pause, problems = ("-", "-", []) if name in WITHOUT_KEYS else _check_writes(lab)
        problems += _problems_of_doctor(lab)
        if first_release and neighbours.state_of_first_release(lab) != first_release:
            problems.append("the first release has changed")
    except Failure as failure:
        raise Failure(f"the event {name} failed: {failure}") from failure
    print(ROW.format(name, took, writes, pause, "FAILED" if problems else result))
    require(not problems, "\n- ".join([f"the event {name} failed:", *problems]))


def _check_writes(lab: Lab) -> tuple[str, str, list[str]]:
    """Return the number of the event's writes, its longest pause, and the writer's problems."""
    require(lab.writer.exists(), "it has left no writer")
    lab.writer.wait_for_progress()
    report = lab.writer.report()
    return str(report.writes), f"{report.longest_pause_s:.2f} s", report.problems[:SHOWN_MAX]


def _problems_of_doctor(lab: Lab) -> list[str]:
    findings = json.loads(lab.operator.type(f"{RAFTCTL} doctor -o json || test $? = 10"))["data"]["findings"]
    return [f"doctor finds {one['rule']}: {one['evidence']}" for one in findings if is_problem(one)]
