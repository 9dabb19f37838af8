"""What the tests of raftctl share: a mocked cluster, and a way to run the program in this
process.
"""

from __future__ import annotations

import json
import os
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from raftctl import deadline, signals
from raftctl.cli import program
from raftctl.client import parallel, progress
from raftctl.client.http import Http
from raftctl.keys import threads as key_threads
from raftctl.keys.engine_client import EngineClient
from raftctl.runbook import lock
from raftctl.runbook.builtin import replace_node
from raftctl.runbook.steps import catch_up, digest_proof, early_copy
from tests.default_config import as_default
from tests.raftctl.declared import ROOT
from tests.raftctl.fake_cluster import FakeCluster, url
from tests.raftctl.killing import Clock, Killer


@dataclass
class Result:
    code: int
    out: str
    err: str

    @property
    def document(self) -> Any:
        return json.loads(self.out)

    @property
    def data(self) -> Any:
        return self.document["data"]

    @property
    def error(self) -> Any:
        return json.loads(self.err)


class Program:
    """raftctl with a context for the fake cluster."""

    def __init__(self, capsys: pytest.CaptureFixture[str], config: Path) -> None:
        self._capsys = capsys
        self.config = config

    def __call__(self, line: str, *more: str, code: int | None = 0) -> Result:
        """Run one command line, split at spaces; the exit code must be `code` (None: any)."""
        self._capsys.readouterr()
        ended = program.run([*line.split(), *more])
        out, err = self._capsys.readouterr()
        if code is not None:
            assert ended == code, f"raftctl {line}: {ended}\n{out}\n{err}"
        return Result(ended, out, err)


@pytest.fixture(autouse=True)
def _interruptible(request: pytest.FixtureRequest):
    """Let Ctrl-C end the tests. raftctl takes it for its own, which would only fail the test that happens to run.

    A module that sends signals itself sets `SENDS_SIGNALS`.
    """
    with signals.restored(), pytest.MonkeyPatch.context() as patch:
        handler = mock.Mock(wraps=signals.interrupt)
        if not getattr(request.module, "SENDS_SIGNALS", False):
            patch.setattr(signals, "interrupt", handler)
        yield
    if handler.called:
        raise KeyboardInterrupt


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    """Time that passes only while raftctl sleeps, so that no test waits."""
    mine = Clock()
    for module in (deadline, progress, lock, catch_up, digest_proof, early_copy, replace_node, key_threads):
        monkeypatch.setattr(module, "time", mine)
    return mine


@pytest.fixture
def among_fakes(clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    """Prepare raftctl for fake clusters. A test that serves one itself needs this fixture, or `killer`.

    The commands are built once, as building takes as long as running. Other tests load them on
    demand, as the program does. Journals are not synced, as no machine crashes here. A fake node
    answers a probe at once, so a pause of the test's process must not make it seem slow. Nothing
    changes on a fake node as real time passes, so raftctl waits on the `clock`.
    """
    monkeypatch.setattr(parallel, "ALONE_S", 600)
    monkeypatch.setattr("raftctl.keys.threads.ThreadDriver.uses_pools", False)  # the fake nodes stand behind httpx
    monkeypatch.setattr(program, "root", lambda: ROOT)
    monkeypatch.setattr(os, "fsync", lambda _descriptor: None)


@pytest.fixture
def killer(raftctl: Program, among_fakes: None, monkeypatch: pytest.MonkeyPatch) -> Killer:
    return Killer(raftctl, monkeypatch)


@pytest.fixture
def cluster(request: pytest.FixtureRequest, among_fakes: None):
    """A `FakeCluster`, or the subclass that the test's module names as `CLUSTER`."""
    with getattr(request.module, "CLUSTER", FakeCluster)().serving() as fake:
        yield fake
    assert fake.sins == []


@pytest.fixture
def threads(cluster: FakeCluster):
    """Let raftctl call the fake nodes from threads, for a test in which a node hangs.

    A call that raftctl no longer awaits must end here, or it would reach the cluster of the next test.
    """
    with ThreadPoolExecutor(parallel.AT_ONCE_MAX) as pool, mock.patch.object(parallel, "in_background", pool.submit):
        yield


@pytest.fixture
def screen(raftctl, monkeypatch):
    """Run a command on a terminal, answer no by default, and return the exit code and the screen."""

    def run(line, answer=""):
        monkeypatch.setenv("COLUMNS", "80")
        monkeypatch.setenv("NO_COLOR", "1")
        monkeypatch.setenv("TERM", "dumb")
        monkeypatch.setattr("sys.stdin", SimpleNamespace(isatty=lambda: True, readline=lambda: answer))
        monkeypatch.setattr("sys.stdout.isatty", lambda: True)
        monkeypatch.setattr("sys.stderr.isatty", lambda: True)
        result = raftctl(line, code=None)
        return result.code, result.out + result.err

    return run


@pytest.fixture
def client(cluster: FakeCluster):
    """A client that has looked at the cluster."""
    client = EngineClient(Http(request_timeout_s=5.0), [url(node) for node in (1, 2, 3)])
    client.observe()
    yield client
    client.close()


@pytest.fixture
def raftctl(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Program:
    config = tmp_path / "config.toml"
    endpoints = json.dumps([url(node) for node in (1, 2, 3)])
    config.write_text(f'current-context = "demo"\n[contexts.demo]\nendpoints = {endpoints}\n', "utf-8")
    for name, value in as_default(config).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("RAFTCTL_STATE", str(tmp_path / "state"))
    monkeypatch.setenv("RAFTCTL_DEV_DIR", str(tmp_path / "dev"))
    for name in ("RAFTCTL_CONTEXT", "RAFTCTL_ENDPOINT", "RAFTCTL_TOKEN", "RAFTCTL_OUTPUT", "RAFTCTL_TIMEOUT"):
        monkeypatch.delenv(name, raising=False)
    for name in [name for name in os.environ if name.startswith("ETCDCTL_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("no_proxy", "*")
    return Program(capsys, config)
