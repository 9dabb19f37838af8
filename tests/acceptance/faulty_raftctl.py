"""Plants one fault at one place of a run, in the process of raftctl.

A place is `STEP/CALL`: each call of a driver, the request for an early copy, and the first request of each step. All places that
the run passes are written to a log, so a run without a fault lists them, also those of a new step.
"""

from __future__ import annotations

import functools
import os
import re
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

from raftctl.client.cluster_client import HttpClusterClient
from raftctl.cluster.models import ActionReply, WipeReply
from raftctl.errors import CtlError
from raftctl.runbook.apply import delivery
from raftctl.runbook.builtin import rejoin, rejoin_blank
from raftctl.runbook.drivers import command, host, ssh
from raftctl.runbook.drivers.remote import Result, run_on
from raftctl.runbook.framework import Run
from raftctl.runbook.steps import catch_up

FAULTS = ("fails before", "fails after", "pretends", "machine off", "killed before", "killed after")
PRETENDED = {
    "stop_raft": ActionReply(action="stop_raft", node=0, changed=True, observed=True),
    "start_raft": ActionReply(action="start_raft", node=0, changed=True, observed=True),
    "wipe": WipeReply("retired-20260101T000000Z"),
    "early_copy": None,
}
"""The calls of the driver http and the request for an early copy, with the reply of one that does nothing and reports success."""
CALLS = {
    HttpClusterClient: (
        *PRETENDED,
        *("retire", "barrier", "allow_next_revert", "transfer_leader", "set_runtime_config", "digests"),
        *("init", "add_learner", "set_voters", "remove_member"),
    ),
}
"""The requests of steps, by client."""
STOPPING = ("stop_raft", "retire")
"""The requests that stop an engine. Like the stand-ins for service managers, they first run the program `$BEFORE_STOP`."""
WAIT_S = 8.0
"""In place of the long waits for an effect that a fault has prevented."""


def is_driver_call(place):
    return place.partition("/")[2] in {*PRETENDED, "$stop", "$wipe", "$start", "$install", "$wait", "$command", "$reboot"}


class Fault:
    """Knows the present step, and lets the fault happen once."""

    def __init__(self, log, place, fault, pid_file):
        self._log, self._place, self._fault, self._pid_file = Path(log), place, fault, Path(pid_file)
        self._step, self._passed, self._is_off = "", set(), False

    def enter(self, original, run, step, *, undo=False):
        self._step = "" if undo else re.sub(r"-\d+$", "", step.name)  # each case has another node
        original(run, step, undo=undo)

    def call(self, name, act, pretended, failure):
        """Carry out one call, unless the fault is here."""
        if self._is_off and name.startswith("$"):
            raise CtlError("command_failed", "ssh: no route to host")
        place = f"{self._step}/{name}"
        is_first = not any(one.startswith(f"{self._step}/") for one in self._passed)
        if not self._step or place in self._passed or not (is_first or is_driver_call(place)):
            return act()
        self._passed.add(place)
        with self._log.open("a") as log:
            log.write(f"{place}\n")
        if place != self._place:
            return act()
        if self._fault == "pretends":
            return pretended
        if self._fault == "machine off":
            self._is_off = True
            self._switch_off()
            return self.call(name, act, pretended, failure)
        if self._fault.endswith("after"):
            act()
        if self._fault.startswith("killed"):
            os.kill(os.getpid(), signal.SIGKILL)
        is_lost = self._fault == "fails after" and not name.startswith("$")
        raise CtlError("reply_lost" if is_lost else failure, "the test lets it fail")

    def _switch_off(self):
        with suppress(OSError, IndexError):
            pid = int(self._pid_file.read_text().split()[0])
            has_lock = any(link.resolve() == self._pid_file.resolve() for link in Path(f"/proc/{pid}/fd").iterdir())
            if has_lock:  # else the file names a process that has ended
                os.kill(pid, signal.SIGKILL)


def plant(directory, log, place, fault, pid_file, *, wait_s=WAIT_S, bug=None):
    """Prepare this process. `pid_file` names the process of the node whose machine goes off."""
    os.chdir(directory)
    if bug is not None:
        bug()
    _install(Fault(log, place, fault, pid_file))
    command.SEEN_S = catch_up.STALL_S = rejoin_blank.ADMIT_S = rejoin.FOLLOW_S = wait_s


def _install(fault):
    def request(name, original, client, *arguments, **options):
        def act():
            if name in STOPPING:
                subprocess.run([os.environ["BEFORE_STOP"], str(arguments[0])], check=True)
            return original(client, *arguments, **options)

        return fault.call(name, act, PRETENDED.get(name), "storage_failed")

    def run_words(words, where, *arguments, **options):
        act = functools.partial(original_run_words, words, where, *arguments, **options)
        return fault.call(f"${where.split()[0]}", act, "", "command_failed")

    def over_ssh(host, words, what, **options):
        act = functools.partial(run_on, host, words, what, **options)
        return fault.call(f"${what.split()[0]}", act, Result(0, "", ""), "connection_lost")

    delivery.run_on = ssh.run_on = host.run_on = over_ssh
    for client, names in CALLS.items():
        for name in names:
            setattr(client, name, functools.partialmethod(functools.partial(request, name, getattr(client, name))))
    original_enter, original_run_words = Run._enter, command.run_words
    Run._enter = lambda run, step, undo=False: fault.enter(original_enter, run, step, undo=undo)
    command.run_words = run_words
