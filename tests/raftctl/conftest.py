"""What the tests of raftctl share: a mocked cluster, and a way to run the program in this
process.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from raftctl import deadline, signals
from raftctl.cli.program import run
from tests.raftctl.fake_cluster import FakeCluster, url
from tests.raftctl.killing import Clock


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
        ended = run([*line.split(), *more])
        out, err = self._capsys.readouterr()
        if code is not None:
            assert ended == code, f"raftctl {line}: {ended}\n{out}\n{err}"
        return Result(ended, out, err)


@pytest.fixture(autouse=True)
def _interruptible():
    """A run that ends hears no Ctrl-C any more; the process of the tests does."""
    with signals.restored():
        yield


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    """Time that passes only while raftctl sleeps, so that no test waits."""
    mine = Clock()
    monkeypatch.setattr(deadline, "time", mine)
    return mine


@pytest.fixture
def cluster():
    with FakeCluster().serving() as fake:
        yield fake


@pytest.fixture
def raftctl(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Program:
    config = tmp_path / "config.toml"
    endpoints = json.dumps([url(node) for node in (1, 2, 3)])
    config.write_text(f'current-context = "demo"\n[contexts.demo]\nendpoints = {endpoints}\n', "utf-8")
    monkeypatch.setenv("RAFTCTL_CONFIG", str(config))
    monkeypatch.setenv("RAFTCTL_STATE", str(tmp_path / "state"))
    monkeypatch.setenv("RAFTCTL_DEV_DIR", str(tmp_path / "dev"))
    for name in ("RAFTCTL_CONTEXT", "RAFTCTL_ENDPOINT", "RAFTCTL_TOKEN", "RAFTCTL_OUTPUT", "RAFTCTL_TIMEOUT"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("no_proxy", "*")
    return Program(capsys, config)
