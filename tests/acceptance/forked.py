"""raftctl in a process of its own, forked from one that has already imported it.

Imports take most of the CPU time of a short command, and a campaign runs thousands of commands.
"""

from __future__ import annotations

import gc
import multiprocessing
import os
import pkgutil
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from multiprocessing.connection import Connection, wait
from pathlib import Path
from typing import Self

import raftctl
from raftctl.__main__ import main

_SERVER = multiprocessing.get_context("forkserver")
_STATUS = threading.Lock()
"""Each start reads the status of all processes. Of two threads that read one at the same time, the second gets 255."""
_MODULES = [one.name for one in pkgutil.walk_packages(raftctl.__path__, "raftctl.")]
_LIBRARIES = (
    *("anyio", "certifi", "cryptography.x509", "encodings.idna", "httpcore", "tomli", "tomlkit", "typer.rich_utils"),
    *("pydantic.fields", "pydantic.main", "pydantic.type_adapter", "typer._adapters", "zoneinfo", "_strptime"),
)
"""What raftctl imports only when it needs it. The server passes over a module that does not exist."""


def preload(*modules: str) -> None:
    """Name the modules that the server imports besides raftctl. Call this before the first command."""
    _SERVER.set_forkserver_preload([*_MODULES, *_LIBRARIES, __name__, *modules])


def _child(words, env, output: Connection, errors: str | None, before) -> None:
    gc.freeze()  # a collection would copy every page of the server
    os.dup2(output.fileno(), 1)
    os.dup2(os.open(errors, os.O_WRONLY) if errors else 1, 2)
    output.close()
    os.environ.clear()
    os.environ.update(env)
    sys.argv = ["raftctl", *words]
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a campaign in the background inherits SIG_IGN
    if before is not None:
        before()
    main()


class Forked:
    """A running command. `lines` is its standard output, with its standard error unless `errors` names a file.

    Args:
        before: A picklable function that the new process calls first, for example to plant a fault.
    """

    def __init__(
        self,
        words: Sequence[str],
        env: Mapping[str, str],
        before: Callable[[], object] | None = None,
        errors: str | None = None,
    ) -> None:
        reading, writing = _SERVER.Pipe(duplex=False)
        with reading, writing:
            self._process = _SERVER.Process(target=_child, args=([*words], dict(env), writing, errors, before))
            with _STATUS:
                self._process.start()
            self.lines = os.fdopen(os.dup(reading.fileno()), encoding="utf-8", errors="replace")
        self.pid = self._process.pid

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.send_signal(signal.SIGKILL)
        self.wait()
        self.lines.close()

    def send_signal(self, number: int) -> None:
        if self._exit_code() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def wait(self) -> int:
        """Return the exit code, or the negative number of the signal that ended the process."""
        while (code := self._exit_code()) is None:
            wait([self._process.sentinel], timeout=1)  # another thread may read the status first
        return code

    def _exit_code(self) -> int | None:
        with _STATUS:
            return self._process.exitcode


def run(
    words: Sequence[str], env: Mapping[str, str], before: Callable[[], object] | None = None
) -> subprocess.CompletedProcess[str]:
    """Run a command to its end."""
    with tempfile.NamedTemporaryFile() as errors, Forked(words, env, before, errors.name) as command:
        printed = command.lines.read()
        return subprocess.CompletedProcess(words, command.wait(), printed, Path(errors.name).read_text("utf-8"))


preload()
