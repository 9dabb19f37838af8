"""Runs a command of `kubeadm.sh` that a person types, and reads the manifest for it (`script_files.py`).

    python -m raftctl.runbook.etcd.relay ssh root@HOST sh kubeadm.sh VERB [< FILE]

The command keeps the terminal, so that ssh can ask for a password. A typed command thus needs no earlier report of
its machine, which may be off when the command is printed.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from raft_engine.common.system.paths import is_file
from raftctl.errors import CtlError, os_errors_as
from raftctl.runbook.drivers.command import REPORT_LINE, ExitStatusError
from raftctl.runbook.etcd.script_files import QUESTION, run_answering
from raftctl.text import printable


def _run(words: Sequence[str], stdin: Path | None) -> str:
    """Run a command. Its report goes to stdout and all else to stderr, except for a question and its explanation."""
    output = ""
    with (
        os_errors_as("command_failed", f"{words[0]} cannot be run"),
        (stdin or Path(os.devnull)).open("rb") as source,
        subprocess.Popen(words, stdin=source, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process,  # noqa: S603 (as typed)
    ):
        for line in process.stdout or ():
            text = line.decode("utf-8", "replace")
            output += text
            if not QUESTION.search(output):
                (sys.stdout if REPORT_LINE.match(text) else sys.stderr).write(printable(text.rstrip("\r\n")) + "\n")
    if process.returncode != 0:
        raise ExitStatusError(words[0], process.returncode, output if QUESTION.search(output) else "")
    return output


if __name__ == "__main__":
    redirected = Path("/dev/stdin").resolve()  # each attempt reads the file from its beginning
    try:
        run_answering(partial(_run, sys.argv[1:]), redirected if is_file(redirected) else None, "that machine")
    except CtlError as error:
        sys.exit(error.message)
    except KeyboardInterrupt:
        sys.exit("interrupted")
