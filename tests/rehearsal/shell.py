"""The shell of the operator, a user without root who reaches the nodes with ssh and has sudo."""

from __future__ import annotations

import copy
import json
import shlex
import shutil
import subprocess
import time
from pathlib import Path
from typing import Any, Final

from tests.rehearsal.hosts import Host
from tests.rehearsal.programs import require

AS_OPERATOR: Final = ("setpriv", "--reuid=op", "--regid=op", "--init-groups", "--reset-env", "env", "LANG=C.UTF-8")
LAPTOP: Final = Path(__file__).parents[1] / "laptop"
ON_A_LAPTOP: Final = "PYTHONPATH=/opt/laptop"


class Shell:
    """Types each command once, without a terminal. An unexpected exit code fails the rehearsal."""

    def __init__(self, computer: Host, transcript: Path) -> None:
        self._computer = computer
        self._transcript = transcript
        self._enter = "cd"
        self.home = computer.path(self.type("pwd").strip())
        shutil.copytree(LAPTOP, computer.path("/opt/laptop"), dirs_exist_ok=True)

    def colleague(self) -> Shell:
        """Return a shell with the same programs and ssh key, but with an empty home, and so without a context."""
        other, home = copy.copy(self), self.type("mktemp --directory").strip()
        other.home, other._enter = self._computer.path(home), f"HOME={home} && cd"
        return other

    def at(self, computer: Host) -> Shell:
        """Return the user's shell on another computer, with the same transcript."""
        return Shell(computer, self._transcript)

    def type(self, line: str, code: int = 0) -> str:
        """Return the output of a command on the operator's computer, whose Python lacks what only Linux has."""
        return self._run(line, code, ON_A_LAPTOP).stdout

    def type_in_linux(self, line: str) -> str:
        return self._run(line, 0).stdout

    def _run(self, line: str, code: int, *variables: str) -> subprocess.CompletedProcess[str]:
        self._record(f"{time.strftime('%T', time.gmtime())} $ {line}\n")
        ran = self._computer.attempt(*AS_OPERATOR, *variables, "bash", "--login", "-c", f"{self._enter} && {line}")
        self._record(ran.stdout + ran.stderr)
        require(ran.returncode == code, f"{line} exited with {ran.returncode}:\n{ran.stdout}{ran.stderr}")
        return ran

    def type_on(self, host: Host, line: str) -> str:
        return self.type(f"ssh {host.address} {shlex.quote(line)}")

    def data(self, line: str, code: int = 0) -> Any:
        """Return the field `data` of raftctl's result."""
        return json.loads(self.type(f"{line} -o json", code))["data"]

    def error(self, line: str, code: int) -> Any:
        """Return the error of a raftctl that must fail."""
        printed = self._run(f"{line} -o json", code, ON_A_LAPTOP).stderr
        return json.loads(printed[printed.index("{") :])

    def _record(self, text: str) -> None:
        with self._transcript.open("a", encoding="utf-8") as transcript:
            transcript.write(text)
