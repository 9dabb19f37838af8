"""Runs programs for the rehearsal, and turns their failures into its one kind of error."""

from __future__ import annotations

import shlex
import subprocess
import time
from collections.abc import Callable
from typing import Any, Final

DEADLINE_S: Final = 300
CLEAN_ENVIRONMENT: Final = ("env", "-i", "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LANG=C.UTF-8")


class Failure(Exception):
    """The rehearsal does not pass. The message says why."""


def require(condition: object, otherwise: str) -> None:
    if not condition:
        raise Failure(otherwise)


def attempt(*words: object, timeout_s: float = DEADLINE_S) -> subprocess.CompletedProcess[str]:
    """Run a program, and leave its exit code to the caller."""
    command = [str(word) for word in words]
    try:
        return subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, errors="replace", timeout=timeout_s, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Failure(f"cannot run {command[0]}: {error}") from error


def run(*words: object, timeout_s: float = DEADLINE_S) -> str:
    """Return the output of a program that must succeed."""
    ran = attempt(*words, timeout_s=timeout_s)
    require(ran.returncode == 0, f"{shlex.join(ran.args)} exited with {ran.returncode}:\n{ran.stdout[-2000:]}{ran.stderr}")
    return ran.stdout


def wait_until(condition: Callable[[], Any], what: str, pause_s: float = 0.1) -> Any:
    """Return the first true result of `condition`."""
    end = time.monotonic() + DEADLINE_S
    while not (result := condition()):
        require(time.monotonic() < end, f"waited {DEADLINE_S} s in vain until {what}")
        time.sleep(pause_s)
    return result
