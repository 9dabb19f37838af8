"""raftctl or a node in a process of its own, forked from one that has already imported both.

Imports take most of the CPU time of a short command and of a short-lived node, and the tests start thousands of them.
The commands of the manual's pages are not forked, so those tests also cover the start of the program.
"""

from __future__ import annotations

import gc
import logging
import math
import multiprocessing
import os
import pkgutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from multiprocessing.connection import Connection, wait
from multiprocessing.util import get_temp_dir
from pathlib import Path
from typing import Self
from unittest import mock

import raftctl
from raft_engine.__main__ import main as engine_main
from raftctl.__main__ import main
from tests.polling import DEADLINE_S

_SERVER = multiprocessing.get_context("forkserver")
_STATUS = threading.Lock()
"""Each start reads the status of all processes. Of two threads that read one at the same time, the second gets 255."""
_MODULES = [one.name for one in pkgutil.walk_packages(raftctl.__path__, "raftctl.")]
_LIBRARIES = (
    *("anyio", "certifi", "cryptography.x509", "encodings.idna", "httpcore", "tomli", "tomlkit", "typer.rich_utils"),
    *("pydantic.fields", "pydantic.main", "pydantic.type_adapter", "typer._adapters", "zoneinfo", "_strptime"),
    *("grpc", "yaml"),
)
"""What raftctl imports only when it needs it. The server passes over a module that does not exist."""
_ENGINE = (
    *("raft_engine.commands.program", "raft_engine.server.node", "raft_engine.server.key_value_host"),
    *("raft_engine.service.served_class", "raft_engine.management.http.server", "uvloop"),
)

_SOCKET_DIRECTORY_MAX = 70
"""The server listens on a socket below the temporary directory, and the path of a socket has at most 107 bytes."""


def preload(*modules: str) -> None:
    """Name further modules that the server imports. Call this before the first command."""
    _MODULES.extend(modules)
    _SERVER.set_forkserver_preload([*_MODULES, *_LIBRARIES, *_ENGINE, __name__])


def _enter(argv: list[str], env: dict[str, str], cwd: Path, stdin: str) -> None:
    gc.freeze()  # a collection would copy every page of the server
    os.dup2(os.open(stdin, os.O_RDONLY), 0)
    sys.stdin = open(0, encoding="utf-8", closefd=False)  # noqa: SIM115 (open until the process ends)
    os.chdir(cwd)
    os.environ.clear()
    os.environ.update(env)
    sys.argv = argv
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a campaign in the background inherits SIG_IGN


def _command(words, env, output: Connection, errors: str | None, before, cwd, stdin: str) -> None:
    os.dup2(output.fileno(), 1)
    os.dup2(os.open(errors, os.O_WRONLY | os.O_APPEND) if errors else 1, 2)
    output.close()
    _enter(["raftctl", *words], env, cwd, stdin)
    if before is not None:
        before()
    main()


def _node(words, env, log: Path, cwd: Path) -> None:
    os.setsid()
    os.dup2(os.open(log, os.O_WRONLY | os.O_APPEND), 1)
    os.dup2(1, 2)
    _enter(["raft-engine", *words], env, cwd, os.devnull)
    try:
        sys.exit(engine_main())
    finally:
        logging.shutdown()  # writes the last lines; a forked process runs no exit handlers


class _Process:
    """A forked process, with the methods of `subprocess.Popen` that the tests use."""

    def __init__(self, target: Callable[..., None], *arguments: object) -> None:
        # At its exit, Python ends a daemon, but would wait for any other process that a failed test has left.
        self._process = _SERVER.Process(target=target, args=arguments, daemon=True)
        with _STATUS:
            self._process.start()
        self.pid = self._process.pid

    def poll(self) -> int | None:
        with _STATUS:
            return self._process.exitcode

    def wait(self, timeout: float = math.inf) -> int:
        """Return the exit code, or the negative number of the signal that ended the process."""
        end = time.monotonic() + timeout
        while (code := self.poll()) is None:
            if time.monotonic() > end:
                raise subprocess.TimeoutExpired(f"process {self.pid}", timeout)
            wait([self._process.sentinel], timeout=1)  # another thread may read the status first
        return code

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


class ForkedNode(_Process):
    """A running `raft-engine` in a session of its own. Its output is appended to `log`."""

    def __init__(self, words: Sequence[str], log: Path, cwd: Path) -> None:
        log.touch()
        super().__init__(_node, list(words), dict(os.environ), log, cwd)


class Forked(_Process):
    """A running command. `lines` is its standard output, with its standard error unless `errors` names a file.

    Args:
        before: A picklable function that the new process calls first, for example to plant a fault.
        stdin: The name of the file that is the command's standard input.
    """

    def __init__(
        self,
        words: Sequence[str],
        env: Mapping[str, str],
        before: Callable[[], object] | None = None,
        errors: str | None = None,
        cwd: Path = Path(),
        stdin: str = os.devnull,
    ) -> None:
        reading, writing = _SERVER.Pipe(duplex=False)
        with reading, writing:
            super().__init__(_command, [*map(str, words)], dict(env), writing, errors, before, cwd, stdin)
            self.lines = os.fdopen(os.dup(reading.fileno()), encoding="utf-8", errors="replace")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.kill()
        self.wait()
        self.lines.close()


def run(
    words: Sequence[str],
    env: Mapping[str, str],
    before: Callable[[], object] | None = None,
    *,
    cwd: Path = Path(),
    stdin: str = "",
) -> subprocess.CompletedProcess[str]:
    """Run a command to its end. A command that hangs is killed, and the exit code shows that."""
    with tempfile.NamedTemporaryFile() as errors, tempfile.NamedTemporaryFile() as given:
        Path(given.name).write_text(stdin, "utf-8")
        with Forked(words, env, before, errors.name, cwd, given.name) as command:
            limit = threading.Timer(4 * DEADLINE_S, command.kill)
            limit.start()
            try:
                printed, code = command.lines.read(), command.wait()
            finally:
                limit.cancel()
        return subprocess.CompletedProcess(words, code, printed, Path(errors.name).read_text("utf-8"))


preload()
if len(os.fsencode(tempfile.gettempdir())) > _SOCKET_DIRECTORY_MAX:
    with mock.patch.object(tempfile, "tempdir", "/tmp"):
        get_temp_dir()  # multiprocessing keeps the first answer
