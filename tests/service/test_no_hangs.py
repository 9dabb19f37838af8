"""Calls that cannot be served end with an error: at shutdown, after a fork, in the wrong thread."""

from __future__ import annotations

import asyncio
import errno
import inspect
import os
import pickle
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import raft_engine
from raft_engine import NotAdmitted, Refusal, RefusalCode, Stopped, errors
from raft_engine.recipes import Shared, while_leading
from raft_engine.runtime.cross_thread import Home
from raft_engine.service.engine_thread import EngineThread
from raft_engine.sync import open_raft
from tests.ports import free_ports
from tests.service.services import CONFIG, Counter, Services

ROOT = Path(__file__).parents[2]
ERRORS = [kind for kind in vars(errors).values() if isinstance(kind, type) and issubclass(kind, errors.RaftError)]


def alone(path, machine=Counter, **options):
    members = options.pop("members", None) or {1: f"127.0.0.1:{free_ports(1)[0]}"}
    return open_raft(path, node_id=1, members=members, state_machine=machine, config=CONFIG, **options)


@pytest.mark.parametrize("kind", ERRORS)
def test_errors_can_be_pickled(kind):
    if issubclass(kind, errors.Refused):
        error = kind(Refusal(RefusalCode.NOT_LEADER, "detail", 2, hint="hint"))
    elif issubclass(kind, errors.StorageError):
        error = kind("detail", path="data/1", offset=7)
    else:
        error = kind("code", "detail")
    again = pickle.loads(pickle.dumps(error))
    assert (kind, str(error), vars(error)) == (type(again), str(again), vars(again))


def test_a_pickled_storage_failure_keeps_the_name_of_its_cause():
    error = errors.StorageFailed("full")
    error.__cause__ = OSError(errno.ENOSPC, "full")
    assert "ENOSPC" == pickle.loads(pickle.dumps(error)).error_name


@pytest.mark.slow
async def test_work_that_an_ending_loop_drops_or_cancels_raises_stopped():
    async def home_of_thread() -> Home:
        return Home()

    async def for_ever() -> None:
        begun.set()
        await asyncio.Event().wait()

    thread, begun = EngineThread(), threading.Event()
    home = await thread.run(home_of_thread)
    waiting = asyncio.create_task(home.run(for_ever))
    await asyncio.to_thread(begun.wait)
    await asyncio.gather(*(asyncio.to_thread(thread.stop) for _ in range(3)))
    for call in (waiting, home.run(for_ever), thread.run(for_ever), asyncio.to_thread(thread.call, for_ever)):
        with pytest.raises(Stopped):
            await call
    assert home.loop.is_closed()


@pytest.mark.slow
def test_several_threads_shut_down_while_others_call(tmp_path):
    raft = alone(tmp_path / "1")
    raft.write(b"1")

    def read_until_stopped() -> None:
        while True:
            raft.read(lambda counter: counter.value)

    with ThreadPoolExecutor(7) as pool:
        readers = [pool.submit(read_until_stopped) for _ in range(4)]
        assert [None] * 3 == [ending.result() for ending in [pool.submit(raft.shutdown) for _ in range(3)]]
        assert {Stopped} == {type(reader.exception()) for reader in readers}


@pytest.mark.slow
def test_a_blocking_call_from_the_engine_is_refused(tmp_path):
    async def blocking(_engine) -> None:
        raft.write(b"1")

    with alone(tmp_path / "1") as raft:
        with pytest.raises(RuntimeError, match="must not call the engine"):
            raft.read(lambda _: raft.read(lambda counter: counter.value))
        with pytest.raises(RuntimeError, match="wait for itself"):
            raft.run(blocking)
        assert 1 == raft.write(b"1").result


@pytest.mark.slow
def test_a_forked_child_keeps_neither_directory_nor_port(tmp_path):
    members = {1: f"127.0.0.1:{free_ports(1)[0]}"}
    program = f"""
import os, sys
from raft_engine.sync import open_raft
from tests.service.services import Counter
raft = open_raft(sys.argv[1], node_id=1, members={members!r}, state_machine=Counter)
raft.write(b"5")
if os.fork() == 0:
    try:
        raft.is_leader
    except RuntimeError as error:
        print(error, flush=True)
sys.stdin.read()
os._exit(0)
"""
    words = [sys.executable, "-c", program, str(tmp_path / "1")]
    with subprocess.Popen(words, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as parent:
        assert "forked" in parent.stdout.readline()
        os.kill(parent.pid, signal.SIGKILL)
        parent.wait()
        with alone(tmp_path / "1", members=members) as raft:  # the child lives until its input ends
            assert 6 == raft.write(b"1").result


@pytest.mark.slow
def test_a_locked_directory_leads_to_connect(tmp_path):
    with alone(tmp_path / "1"), pytest.raises(errors.DirectoryLocked, match=r"raft_engine\.connect"):
        alone(tmp_path / "1")


@pytest.mark.slow
def test_an_empty_directory_beside_the_nodes_data_is_refused_with_the_cause(tmp_path):
    with alone(tmp_path / "first") as raft:
        raft.write(b"1")
    with pytest.raises(errors.WrongDirectory, match="first holds data"):
        alone(tmp_path / "second")
    with alone(tmp_path / "third", wait_s=0) as raft, pytest.raises(NotAdmitted, match="first holds data"):
        raft.write(b"1", timeout_s=60)


@pytest.mark.full
def test_gevent_is_refused_in_words(tmp_path):
    pytest.importorskip("gevent")
    program = """
from gevent import monkey; monkey.patch_all()
from raft_engine.sync import open_raft
open_raft("data", node_id=1, members={1: "127.0.0.1:1"}, state_machine=object)
"""
    ended = subprocess.run(
        [sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False
    )
    assert "use raft_engine.sync.connect here" in ended.stderr.splitlines()[-1]


@pytest.mark.slow
async def test_a_replicated_class_is_one_object_for_all_engines(tmp_path):
    services = Services(tmp_path, 2, Shared)
    await services.start(1, wait_s=0)
    early = services.rafts[1].state_machine
    await services.start(2)
    try:
        await services.rafts[2].state_machine.counter("hits").add()
        await early.counter("hits").add()
        assert {"hits": 2} == early.counters
    finally:
        await services.stop()


@pytest.mark.slow
def test_work_without_asyncio_ends_with_its_term(tmp_path):
    seen = []

    def work(token: int) -> None:
        seen.append((token, raft.is_leader, raft.leads(token)))
        if len(seen) > 2:
            raft.shutdown()
            return
        raft.run(elect_again)
        seen.append((token, raft.is_leader, raft.leads(token)))

    async def elect_again(engine) -> None:
        term = engine.metrics().term
        await engine._close.__self__.node.stop_raft()
        await engine._close.__self__.node.start_raft()
        await engine.wait(60).metrics(lambda now: now.applied.term > term, "a new term")

    with alone(tmp_path / "1") as raft:
        while_leading(raft, work)
    first, second = seen[0][0], seen[2][0]
    assert [(first, True, True), (first, False, False), (second, True, True)] == seen
    assert first < second


def test_both_kinds_of_open_raft_have_the_same_parameters():
    assert inspect.signature(raft_engine.open_raft).parameters == inspect.signature(open_raft).parameters
