"""Stand-ins for `ssh` and `sudo` that run the command on this machine. The rehearsal uses the real programs."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

SSH = """\
while [ "${1#-}" != "$1" ]; do shift; done
export SSH_HOST="$1"
shift
login="${0%/*}/$SSH_HOST.sh"
[ ! -f "$login" ] || . "$login"
exec sh -c "$*"
"""
SUDO = """\
[ "$1" != -n ] || shift
[ "$1" != -u ] || { export SUDO_AS="$2"; shift 2; }
exec "$@"
"""


def program(directory: Path, name: str, script: str) -> None:
    (directory / name).write_text(f"#!/bin/sh\n{script}")
    (directory / name).chmod(0o755)


def install(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Put the stand-ins on `PATH`. A login reads `directory/HOST.sh`, and a command sees `$SSH_HOST` and `$SUDO_AS`."""
    directory.mkdir(exist_ok=True)
    program(directory, "ssh", SSH)
    program(directory, "sudo", SUDO)
    monkeypatch.setenv("PATH", f"{directory}{os.pathsep}{os.environ['PATH']}")
