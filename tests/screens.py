"""What every screen of a routine change must satisfy."""

from __future__ import annotations

import contextlib
import os
import pty
import re
import subprocess
import sys
import termios

from raftctl.output.folding import pieces

NOTATION = re.compile(
    r"(?<!until )T\d+-N\d+|\[\d+(, \d+)*\]|\{\d+(,\d+)*\}| -> (?!\d{3} )|\b(replicate|probe)\)|state replicate|\bprobe$",
    re.MULTILINE,
)


def on_terminal(line: str, environment: dict[str, str], answer: str = "\x04") -> tuple[int, str]:
    """Run raftctl on a terminal of 80 x 24; return the exit code and what stays on it. The default answer declines."""
    ours, theirs = pty.openpty()
    termios.tcsetwinsize(theirs, (24, 80))
    environment = {name: value for name, value in environment.items() if name != "COLUMNS"} | {"NO_COLOR": "1"}
    with subprocess.Popen(
        [sys.executable, "-m", "raftctl", *line.split()], stdin=theirs, stdout=theirs, stderr=theirs, env=environment
    ) as process:
        os.close(theirs)
        os.write(ours, answer.encode())
        shown = b""
        with contextlib.suppress(OSError):  # the other side is closed
            while data := os.read(ours, 4096):
                shown += data
    os.close(ours)
    return process.returncode, left_on_screen(_with_echo_at_question(shown.decode(), answer))


def _with_echo_at_question(shown: str, answer: str) -> str:
    """Move the echo of an answer that was typed ahead to where a person would have typed it."""
    echo = answer.replace("\n", "\r\n")
    return shown.removeprefix(echo).replace("to continue: ", f"to continue: {echo}") if shown.startswith(echo) else shown


def left_on_screen(shown: str) -> str:
    """Return the output without the status lines that were erased."""
    return re.sub(r"[^\r\n]*\r +\r", "", shown).replace("\r\n", "\n")


def assert_fits(shown: str) -> None:
    """It fits 80 x 24 below the command line, in plain words. Only a command or path is wider."""
    lines = shown.splitlines()
    assert all(
        len(line) <= 80 or len(pieces(line)) == 1 or line.startswith(("raftctl ", "raft-engine ")) for line in lines
    ), shown
    assert sum(max(1, -(-len(line) // 80)) for line in lines) <= 23, shown
    assert not NOTATION.search(shown), shown
