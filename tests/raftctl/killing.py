"""Killing raftctl in this process: from a chosen point on it can neither send nor write, as after
kill -9.

A point is a moment between two effects on the world: before a request that changes something, after
it (its reply is lost), before a journal record, after it, and in the middle of it (a torn line).
Reads change nothing, so a death around one is the same death as after the effect before it.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from typing import Any

import pytest

from raftctl.client.http import Http
from raftctl.runbook import journal
from raftctl.runbook.journal import runs_path
from tests.raftctl.fake_cluster import FakeCluster


class Killed(BaseException):
    """The process is dead. No code of the program catches this."""


class Clock:
    """Time that goes by only in calls of `sleep`; in place of the module `time`."""

    def __init__(self) -> None:
        self.now = 1000.0

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.now += seconds


class Killer:
    """Counts the points, and kills at one of them: by its number, or by its name, as
    `after node/stop-raft`, with `#2` for the second of that name (None: never).
    """

    def __init__(self, raftctl: Callable[..., Any], monkeypatch: pytest.MonkeyPatch) -> None:
        self._raftctl = raftctl
        self.at: int | str | None = None
        self.counts_records = True
        self.count = 0
        self.dead = False
        self.where: list[str] = []
        send, write = Http.send, journal._write_all

        def sending(http: Http, method: str, url: str, **more: Any) -> Any:
            if self.dead:
                raise Killed
            if method == "GET":
                return send(http, method, url, **more)
            path = url.split("/v1/")[1].split("?", maxsplit=1)[0]
            self._point(f"before {path}")
            reply = send(http, method, url, **more)
            self._point(f"after {path}")
            return reply

        def writing(handle: int, line: bytes) -> None:
            if self.dead:
                raise Killed
            name = line.split(b'"event":"')[1].split(b'"')[0].decode()
            self._point(f"before record {name}")
            self._point(f"in record {name}", lambda: os.write(handle, line[: len(line) // 2]))
            write(handle, line)
            self._point(f"after record {name}")

        monkeypatch.setattr(Http, "send", sending)
        monkeypatch.setattr(journal, "_write_all", writing)

    def around(self, what: str, act: Callable[[], Any]) -> Any:
        """Do something to the world that is neither a request nor a record, with a point before and
        after it.
        """
        if self.dead:
            raise Killed
        self._point(f"before {what}")
        result = act()
        self._point(f"after {what}")
        return result

    def _point(self, where: str, last_act: Callable[[], object] = lambda: None) -> None:
        if " record " in where and not self.counts_records:
            return
        self.where.append(where)
        if self.at in {self.count, where, f"{where}#{self.where.count(where)}"}:
            last_act()
            self.dead = True
            raise Killed
        self.count += 1

    def again(self, at: int | str | None = None) -> None:
        """Another process begins."""
        self.at, self.count, self.dead = at, 0, False
        self.where = []

    def kills(self, line: str, at: int | str | None) -> bool:
        """Run a command line that dies at a point; return whether it did, or succeeded before."""
        self.again(at)
        try:
            self._raftctl(line)
        except Killed:
            return True
        return False

    def go_on(self, verb: str, code: int | None = 0) -> Any:
        """Let another process resume or abort the only run."""
        self.again()
        return self._raftctl(f"runs {verb} {the_run().run_id} -o json", code=code)

    def end_with(self, verb: str, cluster: FakeCluster, no_way_back: str | None = None) -> str | None:
        """Resume or abort the run that died; return `done`, `undone`, or None if it had not begun.

        Args:
            no_way_back: the reason for which an abort may be refused. The run is then resumed.
        """
        if not any(run.records for run in journal.read_runs()):
            assert cluster.mutations == []
            return None
        if verb == "abort" and the_run().outcome == "done":
            self.go_on("abort", code=5)
        elif verb == "abort":
            ended = self.go_on("abort", code=None)
            assert cluster.all_run()
            if ended.code == 0:
                assert the_run().outcome == "undone"
                return "undone"
            assert (ended.code, no_way_back is None) == (9, False), ended.err
            assert no_way_back in ended.error["message"].partition("cannot be rolled back, because ")[2]
            assert "runs abort" not in ended.error["hint"]
            run_id = the_run().run_id
            assert self._raftctl(f"runs show {run_id} -o json").data["next"] == [f"raftctl runs resume {run_id}"]
        self.go_on("resume")
        assert (the_run().outcome, the_run().broken_at) == ("done", None)
        return "done"


def the_run() -> Any:
    (run,) = journal.read_runs()
    return run


def dies(killer: Killer, line: str, at: int | str) -> bool:
    """Run a command on a machine that is lost at a point; return whether it got that far."""
    if died := killer.kills(line, at):
        shutil.rmtree(runs_path())
    killer.again()
    return died


def expire(cluster) -> None:
    cluster.rewrite_lock(expires_at="2020-01-01T00:00:00Z")
