"""Runs `raft-engine` and `raftctl` as real processes that cost little to start.

Each is forked from a server process that has imported both programs (`loaded`). The child makes its
log segments small, keeps the free pages of its database for longer, polls less often and, on request,
takes one layer of the protection against damage out.

The engine has no switch for that, so one of its functions is replaced. The layers are:

- 1: The checksums of the database's pages. Without this layer, a flipped bit in the index hides a key.
- 2: Leaving service after damage. Without this layer, a node with the alarm keeps serving.
- 3: Acting on a comparison of states. Without this layer, an outdated page still gives old values after the
  comparison.
"""

from __future__ import annotations

import logging
import multiprocessing
import os
import sys
import tempfile
import threading
from pathlib import Path
from unittest import mock

from tests.polling import DEADLINE_S

SEGMENT_BYTES = 8192
POLL_S = 0.35
"""The shortest pause between two polls of raftctl, which would otherwise take a third of the CPU time."""
LAYERS = {
    1: ("raft_engine.kv.sqlite.connections.has_checksums", lambda *_: False),
    2: ("raft_engine.runtime.loop.EngineLoop.set_damage", lambda *_: None),
    3: ("raft_engine.server.damage_watch.DamageWatch.blame", lambda *_: None),
}
"""What is replaced to take a layer out: checksums of pages, leaving service, acting on a comparison."""

tempfile.tempdir = "/tmp"
_FORKS = multiprocessing.get_context("forkserver")
_FORKS.set_forkserver_preload(["tests.campaigns.damage.loaded"])


class Program:
    """A running program. Its standard error is appended to `log`, and its output goes to `log` + `.out`."""

    def __init__(self, words, log: Path, environment: dict[str, str], without: int | None) -> None:
        self._log, self._out = log, log.with_name(f"{log.name}.out")
        self._log_from = log.stat().st_size if log.exists() else 0
        self._process = _FORKS.Process(target=_run, args=([*map(str, words)], log, self._out, environment, without))
        self._process.start()

    @property
    def code(self) -> int | None:
        return self._process.exitcode

    @property
    def out(self) -> str:
        return self._out.read_text("utf-8", "replace")

    @property
    def err(self) -> str:
        return self._log.read_bytes()[self._log_from :].decode("utf-8", "replace")

    def wait(self) -> Program:
        self._process.join(2 * DEADLINE_S)
        assert self.code is not None, f"the program does not end:\n{self.err[-2000:]}"
        return self

    def terminate(self) -> None:
        self._process.terminate()
        self.wait()

    def kill(self) -> None:
        self._process.kill()
        self.wait()


def _run(words, log, out, environment, without):
    from raft_engine.commands import program as engine
    from raft_engine.kv.disk import layer_writer
    from raft_engine.storage.directory.data_dir import DataDir
    from raftctl.cli import program as raftctl
    from raftctl.deadline import Deadline

    detach()
    os.chdir(log.parent)
    os.dup2(os.open(out, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), 1)
    os.dup2(os.open(log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), 2)
    for name in [name for name in os.environ if name.startswith(("RAFTCTL_", "XDG_"))]:
        del os.environ[name]
    os.environ.update(environment)
    again = Deadline.again
    Deadline.again = lambda deadline, every_s=0: again(deadline, max(every_s, POLL_S))
    DataDir.__init__.__kwdefaults__["segment_bytes"] = SEGMENT_BYTES
    layer_writer.VACUUM_PAGES, layer_writer.VACUUM_S = 1, 0
    if without is not None:
        mock.patch(*LAYERS[without]).start()
    code = {"raft-engine": engine, "raftctl": raftctl}[words[0]].run(words[1:])
    logging.shutdown()  # writes the last lines; a forked child does not do so by itself
    sys.exit(int(code))


def detach() -> None:
    """Give this process a session of its own, as a service manager does, and end it with its parent.

    Linux shares the CPU between sessions, so a job is not starved by its own nodes either.
    """
    os.setsid()
    threading.Thread(target=_end_with_parent, daemon=True).start()


def _end_with_parent():
    multiprocessing.parent_process().join()
    os._exit(1)
