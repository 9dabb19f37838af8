"""An interactive bash on a terminal of its own, for tests of job control."""

from __future__ import annotations

import os
import re
import select
import subprocess
import termios
from pathlib import Path

from tests.polling import DEADLINE_S

CTRL_C = "\x03"
CTRL_Z = "\x1a"
DEFAULT_SIGNALS = ("env", "--default-signal")
"""Tests that run in the background or under nohup inherit ignored signals."""


class InteractiveShell:
    def __init__(self, directory: Path, environment: dict[str, str]) -> None:
        self._terminal, theirs = os.openpty()
        self._unread = ""
        self._bash = subprocess.Popen(
            [*DEFAULT_SIGNALS, "setsid", "--ctty", "bash", "--norc", "--noediting", "+o", "history", "-bi"],
            cwd=directory,
            env=environment | {"PS1": "[exit $?] ", "LC_ALL": "C"},
            stdin=theirs,
            stdout=theirs,
            stderr=theirs,
        )
        os.close(theirs)
        self.exit_code()
        self.type("stty -echo noflsh\n")
        self.exit_code()

    def type(self, text: str) -> None:
        os.write(self._terminal, text.encode())

    def resize(self) -> None:
        termios.tcsetwinsize(self._terminal, (30, 100))

    def expect(self, pattern: str) -> str:
        """Read up to the next match, and return the match."""
        while not (found := re.search(pattern, self._unread)):
            assert select.select([self._terminal], [], [], DEADLINE_S)[0], f"{pattern!r} is not in {self._unread!r}"
            self._unread += os.read(self._terminal, 4096).decode(errors="replace")
        self._unread = self._unread[found.end() :]
        return found[0]

    def exit_code(self) -> int:
        """Wait for the next prompt, and return the exit code that it shows."""
        return int(self.expect(r"(?<=\[exit )\d+(?=\] )"))

    def close(self) -> None:
        """Hang up, which also ends the jobs."""
        os.close(self._terminal)
        self._bash.wait(DEADLINE_S)
