"""Plants a fault inside raftctl, at a step of a run or at a request to etcd.

The places are `step-STEP` (the journal has recorded its beginning), `read-STEP` (its first request that
changes nothing), `stream-STEP` (its download of a snapshot) and `change-STEP-METHOD` (its first request of
each kind that changes something).
The file `places` lists those that the run has passed, and a file `fault.PLACE` names what happens there.
"""

from __future__ import annotations

import os
import signal
import threading
from pathlib import Path

from raftctl.client.etcd.channel import Channels
from raftctl.errors import CtlError
from raftctl.runbook.framework import Run


def plant(folder: Path) -> None:
    """Call this in the process of raftctl, before it starts."""
    write, call, lock = Run.write, Channels._call, threading.Lock()
    stream = Channels.stream
    passed: set[str] = set()
    step = ""

    def fault_at(place: str) -> str:
        with lock:
            if not step or place in passed:
                return ""
            passed.add(place)
        with (folder / "places").open("a", encoding="utf-8") as places:
            places.write(f"{place}\n")
        fault = folder / f"fault.{place}"
        return fault.rename(folder / "hit").read_text("utf-8") if fault.exists() else ""

    def faulty_write(run, event, /, **more):
        nonlocal step
        write(run, event, **more)
        if event in {"step_begun", "step_done", "step_failed"}:
            step = more["step"] if event == "step_begun" else ""
            if fault := fault_at(f"step-{step}"):
                signal.raise_signal(signal.SIGKILL if fault == "killed" else signal.SIGINT)

    def faulty_call(channels, url, method, *arguments, is_change):
        is_lock = method == "KV/Txn"  # it is the same request before every step, so one step stands for all
        place = f"change-{'lock' if is_lock else step}-{method.partition('/')[2]}" if is_change else f"read-{step}"
        fault = fault_at(place)
        if fault == "fails-before":
            raise CtlError("unreachable", f"{url}: Connection refused")
        reply = call(channels, url, method, *arguments, is_change=is_change)
        if fault == "killed":
            os.kill(os.getpid(), signal.SIGKILL)
        if fault == "fails-after":
            raise CtlError("outcome_unknown", f"{url} did not reply")
        return reply

    def faulty_stream(channels, url, method, *, within_s):
        fault = fault_at(f"stream-{step}")
        if fault == "fails-before":
            raise CtlError("unreachable", f"{url}: Connection refused")
        for message in stream(channels, url, method, within_s=within_s):
            yield message
            if fault == "killed":
                os.kill(os.getpid(), signal.SIGKILL)
            if fault == "fails-after":
                raise CtlError("unreachable", f"{url} closed the connection")

    Run.write, Channels._call, Channels.stream = faulty_write, faulty_call, faulty_stream


def replace_after_plan(replacements: dict[Path, Path]) -> None:
    """Make raftctl move each file to its new path just before a run's first step. Call this like `plant`."""
    forward = Run.forward

    def replace_and_go_on(run):
        for source, target in replacements.items():
            source.replace(target)
        forward(run)

    Run.forward = replace_and_go_on
