"""What holds for all tests."""

from __future__ import annotations

import atexit
import fcntl
import gc
import os
import signal
import socket
import sys
import tempfile
from contextlib import suppress
from types import SimpleNamespace

import pytest
from hypothesis import HealthCheck, settings

from raft_engine.common.net import lookups
from raft_engine.common.system import pacer
from raft_engine.common.system.forks import PerProcess
from raftctl.advice import Advice, Command
from raftctl.command_table import reaches_cluster
from tests.links import through_link
from tests.names import Resolver

pytest_plugins = ["tests.jitter", "tests.leaders", "tests.skips", "tests.tiers"]

# A shell's background job, and so a CI that is one, is begun with Ctrl-C ignored, and its children
# inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)
if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN:  # under nohup; unlike SIG_IGN, a handler does not outlast exec
    signal.signal(signal.SIGHUP, lambda *_: None)

# No test may depend on the developer's own configuration of raftctl.
_CONFIG_HOME = tempfile.TemporaryDirectory(prefix="config-")
os.environ["XDG_CONFIG_HOME"] = _CONFIG_HOME.name
atexit.register(_CONFIG_HOME.cleanup)

# No deadline, as a busy machine is no failure.
settings.register_profile(
    "all",
    deadline=None,
    derandomize=False,
    suppress_health_check=[HealthCheck.function_scoped_fixture, HealthCheck.too_slow],
)
settings.register_profile("quick", settings.get_profile("all"), max_examples=25, derandomize=True, database=None)


def _refuse_formatting(advice: Advice | Command, _format: str) -> str:
    """Fail if raftctl formats a command into a string, where it does not get the options of the cluster."""
    is_ours = sys._getframe(1).f_globals["__name__"].startswith("raftctl.")
    commands = [one for one in Advice(advice).commands if one.program == Command.program and reaches_cluster(one.path)]
    assert not (is_ours and commands), f"{commands} is formatted into a string"
    return str(advice)


Advice.__format__ = Command.__format__ = _refuse_formatting


def pytest_configure(config: pytest.Config) -> None:
    """In a tier, a property gets few examples, and always the same ones."""
    settings.load_profile("quick" if config.option.tier else "all")


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Keep the garbage collector off the modules and collected tests: they live until the end."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector):
    """Let workers collect a module in turn, so that one compiles it and the others load that."""
    if not isinstance(collector, pytest.Module):
        return (yield)
    with collector.path.open("rb") as source:
        with suppress(OSError):  # a file system without such locks only costs time
            fcntl.flock(source, fcntl.LOCK_EX)
        return (yield)


@pytest.fixture
def tmp_path(tmp_path):
    """The directory of a test, reached through a symbolic link, as the data of a service is."""
    return through_link(tmp_path)


@pytest.fixture(autouse=True)
def _no_earlier_read():
    """A long read of one test must not show in the status of the next test's nodes."""
    pacer.ReadPacer.progressed_at = float("-inf")


@pytest.fixture(autouse=True)
def _no_member_search(monkeypatch):
    """A client for keys asks for no status in the background, which a scripted server or a later test would get."""
    monkeypatch.setattr("raftctl.keys.member_search._Timer.add", lambda _timer, _search: None)


@pytest.fixture
def pauses(monkeypatch):
    """The pacers that ended a step, once for each. None of them pauses."""
    found = []
    monkeypatch.setattr(pacer.Pacer, "pause", lambda self: found.append(self))  # noqa: PLW0108 (must bind as a method)
    return found


@pytest.fixture
def endless_pauses(monkeypatch):
    """Every pacer pauses for an hour, unless it is hurried."""
    monkeypatch.setattr(pacer, "DEMAND", SimpleNamespace(factor=float("inf")))
    monkeypatch.setattr(pacer, "STEP_MIN_S", 0)
    monkeypatch.setattr(pacer, "PAUSE_MAX_S", 3600)


@pytest.fixture
def resolver(monkeypatch):
    """A stand-in for the system's resolver, in a process that has looked up no name yet."""
    stand_in = Resolver()
    monkeypatch.setattr(socket, "getaddrinfo", stand_in.getaddrinfo)
    monkeypatch.setattr(lookups, "_names", PerProcess(dict))
    yield stand_in
    stand_in.answer()
