"""Reboots a node's machine, and runs an operator's command on it, over ssh and for both engines.

Nothing here asks whose machine it is. Callers first stop the node with the driver `ssh`, which checks that.

The command does not depend on raftctl, because a package manager must not be cut off by a lost connection or a
Ctrl-C. It writes to a file on the machine, the machine enforces its time limit, and a lock on that file tells any
later raftctl whether it still runs. Its text travels on standard input, because `sudo` logs its arguments.

Source: random(4) (boot_id); flock(1); timeout(1).
"""

from __future__ import annotations

import math
from pathlib import Path
from typing import Final

from raft_engine.common.system.paths import exists
from raftctl.errors import CtlError, ignoring
from raftctl.runbook.drivers.command import last_lines
from raftctl.runbook.drivers.remote import Result, run_on
from raftctl.runbook.framework import AWAITS_OPERATOR, Run
from raftctl.text import human_seconds, printable

_BOOT_ID: Final = "/proc/sys/kernel/random/boot_id"
_REBOOT_ONCE: Final = f'[ "$(cat {_BOOT_ID})" != "$1" ] || exec systemctl reboot'
"""Reboots the machine if its boot id is still `$1`, so that a resumed run never starts a second reboot."""

_LOG: Final = "/var/log/raftctl-command.log"
_LOGIN_S: Final = 60.0
"""The time that a login and the end of a command may take, beyond the time limit that the machine enforces."""
_BUSY: Final = 75
_TIMED_OUT: Final = 124
_AWAIT: Final = f'[ ! -e {_LOG} ] || exec flock -w "$1" -E {_BUSY} {_LOG} true'
"""Waits for at most `$1` seconds until no command runs."""
_CHECK: Final = "timeout 10 flock --version > /dev/null && exec sh -n"
_RUN: Final = f"""
(umask 077 && : >> {_LOG}) && exec 9>> {_LOG} && flock 9 && : > {_LOG} || exit
timeout -k 10 "$1" sh -c 'eval "$(cat)"' >> {_LOG} 2>&1 9>&-
status=$?
tail -n 20 {_LOG}
echo "$status" >&2
"""
"""Runs the text on standard input for at most `$1` seconds. The last word on stderr is its exit status, which ssh
could not tell from its own. A daemon that the command starts inherits neither the lock nor the connection.
"""


class Host:
    """The machine of one node. `limit_s` is the time limit for the command, and again for the reboot."""

    def __init__(self, run: Run, node: int, name: str, limit_s: float) -> None:
        self.name = name
        self._run = run
        self._node = node
        self._limit_s = limit_s

    def _shell(self, verb: str, script: str, argument: str = "", *, text: str = "", limit_s: float = 0.0) -> Result:
        """Run a script as root, and return its result, even a failure. `text` is a command for its standard input."""
        # The braces make a text that arrives incomplete a syntax error.
        stdin = f"{{ {text}\n}}\n".encode("utf-8", "surrogateescape") if text else b""
        words = ["sh", "-c", script, "sh", argument]
        what = f"{verb} of node {self._node}"
        return run_on(self.name, words, what, stdin=stdin, limit_s=limit_s + _LOGIN_S, poll=self._run.poll, check=False)

    def _output(self, what: str, result: Result) -> str:
        if result.status != 0:
            raise CtlError("command_failed", f"{what} on {self.name} failed{last_lines(result.stdout + result.stderr)}")
        return result.stdout

    # -- the operator's command ----------------------------------------------------------------------

    def check_command(self, text: str) -> None:
        """Check the syntax of a command, and that the machine has the tools to run it."""
        self._output("the check of the command", self._shell("check", _CHECK, text=text))

    def await_command(self, limit_s: float) -> None:
        """Return once no command runs that any raftctl has started.

        Raises:
            CtlError: `needs_operator` if one still runs after `limit_s`.
        """
        result = self._shell("wait", _AWAIT, "0")
        if result.status == _BUSY and limit_s:
            self._run.note(f"a command still runs on {self.name}; waiting for at most {human_seconds(limit_s)}")
            result = self._shell("wait", _AWAIT, str(math.ceil(limit_s)), limit_s=limit_s)
        if result.status == _BUSY:
            raise CtlError(AWAITS_OPERATOR, f"a command of --while-stopped still runs on {self.name}, and writes to {_LOG}")
        self._output("the wait for the command", result)

    def run_command(self, text: str) -> None:
        """Run a command, and show the end of its output.

        Raises:
            CtlError: `command_failed` if it fails or reaches the time limit; otherwise as for `run_on`.
        """
        limit = human_seconds(self._limit_s)
        self._run.note(f"running the command on {self.name} for at most {limit}; its output is in {_LOG}")
        result = self._shell("command", _RUN, str(math.ceil(self._limit_s)), text=text, limit_s=self._limit_s)
        output = self._output("the start of the command", result)
        for line in output.splitlines():
            self._run.quote(printable(line))
        status = printable(result.stderr.strip().rpartition("\n")[2])
        if status != "0":
            how = f"was ended after {limit}" if status == str(_TIMED_OUT) else f"failed with exit status {status}"
            raise CtlError("command_failed", f"the command on {self.name} {how}{last_lines(output)}")

    # -- the reboot ----------------------------------------------------------------------------------

    def _boot_id(self) -> str:
        """Return the id that the kernel draws at each boot."""
        return self._output("reading the boot id", self._shell("check", f"cat {_BOOT_ID}")).strip()

    def runs_raftctl(self) -> bool:
        """Return whether this process runs on the machine."""
        own = Path(_BOOT_ID)
        return exists(own) and own.read_text("ascii").strip() == self._boot_id()

    def reboot(self, old_boot_id: str) -> None:
        """Request the reboot, and return when the machine has a new boot id.

        Raises:
            CtlError: `command_failed` if the machine refuses; `needs_operator` if it has not booted in time.
        """
        self._run.note(f"rebooting {self.name}, and waiting for at most {human_seconds(self._limit_s)}")
        with ignoring("connection_lost", "unreachable"):  # a reboot may end the connection before any reply
            self._output("the reboot", self._shell("reboot", _REBOOT_ONCE, old_boot_id))
        self.await_boot_id(other_than=old_boot_id)

    def await_boot_id(self, other_than: str = "") -> str:
        """Return the boot id once the machine tells it, and it is not `other_than`.

        Raises:
            CtlError: `needs_operator` if that does not happen in time.
        """
        again = self._run.poll(self._limit_s, every_s=2.0)
        while True:
            try:
                if (boot_id := self._boot_id()) not in {"", other_than}:
                    return boot_id
                why = "it still runs, and its node stays stopped because the reboot may be pending"
            except CtlError as error:
                if error.code == "lock_lost":
                    raise
                why = error.message
            if not again():
                message = f"{self.name} has not booted again within {human_seconds(self._limit_s)}"
                raise CtlError(AWAITS_OPERATOR, message, reasons=[why])
