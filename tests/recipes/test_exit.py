"""A lock outlasts a program's children and exit handlers, and then goes at once: recipes/calling/leaving.py."""

from __future__ import annotations

import asyncio
import sys

import pytest

from raft_engine import LockLost, Shared
from raft_engine.api.call_style import BLOCKING
from raft_engine.recipes.calling import leaving
from raft_engine.testing.replicated import Clock, in_memory
from tests.polling import DEADLINE_S
from tests.ports import free_ports

slow = pytest.mark.slow
PROGRAM = """
import atexit, multiprocessing, os, signal, sys, time
{first}
from raft_engine import Shared, sync
from raft_engine.recipes.calling import waiting

waiting.GRACE_S = 60
shared = {shared}
forking = multiprocessing.get_context("fork")
lock = shared.lock("job", ttl_s=600)

def report():
    print("held" if lock.inspect().holder else "free", flush=True)

def report_before_each_wait_for_a_child():
    join = multiprocessing.process.BaseProcess.join
    def reporting(child, *args):
        report()
        os.write(may_end, b".")
        join(child, *args)
    multiprocessing.process.BaseProcess.join = reporting

def work():
    os.read(wait_for_end, 1)

wait_for_end, may_end = os.pipe()
{body}
"""
CLIENT = "sync.connect(Shared, sys.argv[1], timeout_s=60)"
ORDERS = pytest.mark.parametrize("first", ["import multiprocessing.util", ""], ids=["imported before", "imported after"])
WORKER = """
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])  # or a daemon may be gone before Python waits for it
lock.acquire(); forking.Process(target=work).start(); report_before_each_wait_for_a_child()
"""


@pytest.fixture
async def run(started, tmp_path):
    """Runs a program beside a node. Returns the words that it has printed, and whether its lock is left."""
    services = await started(1, Shared)

    async def run_program(body, first="", shared=CLIENT):
        source = PROGRAM.format(first=first, body=body, shared=shared)
        words = sys.executable, "-W", "ignore::DeprecationWarning", "-c", source, services.url(1, "")
        pipe = asyncio.subprocess.PIPE
        program = await asyncio.create_subprocess_exec(*words, cwd=tmp_path, stdout=pipe, stderr=pipe)
        try:
            output, errors = await asyncio.wait_for(program.communicate(), DEADLINE_S)
        finally:
            if program.returncode is None:
                program.kill()
        assert (0, "") == (program.returncode, errors.decode())
        return output.decode().split(), "job" in services.rafts[1].state_machine.locks

    return run_program


@slow
@ORDERS
@pytest.mark.parametrize("body", [WORKER, WORKER.replace("work)", "work, daemon=True)")], ids=["worker", "daemon"])
async def test_a_lock_is_held_until_the_child_has_ended(run, first, body):
    assert (["held"], False) == await run(body, first)


@slow
@pytest.mark.parametrize(
    "children",
    [
        "pool = forking.Pool(1); pool.apply_async(work)",
        "manager = forking.Manager()",
        "import concurrent.futures as f; pool = f.ProcessPoolExecutor(1, forking); pool.submit(int)",
    ],
    ids=["pool", "manager", "executor"],
)
async def test_children_that_python_ends_leave_no_lock_behind(run, children):
    assert ([], False) == await run(f"lock.acquire(); {children}", "import multiprocessing.util")


@slow
@ORDERS
async def test_a_lock_is_left_to_expire_if_the_wait_for_a_child_is_given_up(run, first):
    child = "forking.Process(target=lambda: (os.close(may_end), work())).start()"  # it ends after its parent
    assert ([], True) == await run(f"lock.acquire(); {child}; multiprocessing.Process.__base__.join = lambda _: 0", first)


@slow
async def test_a_forked_process_does_not_wait_for_the_children_of_its_parent(run):
    body = """
forking.Process(target=work, daemon=True).start()
if not os.fork():
    atexit.unregister(multiprocessing.util._exit_function)  # it fails for inherited children
    sys.exit(not lock.acquire())
print(os.wait()[1])
"""
    assert (["0"], False) == await run(body)


@slow
@ORDERS
async def test_a_member_keeps_its_engine_for_a_lock_until_the_child_has_ended(run, first, tmp_path):
    members = {1: f"127.0.0.1:{free_ports(1)[0]}"}
    member = f"sync.open_raft('own', node_id=1, members={members}, state_machine=Shared).state_machine"
    output, _ = await run(f"import logging; logging.disable(); {WORKER}", first, member)
    assert ["held"] == output
    assert [*tmp_path.glob("own/snapshots/*")], "the member has not stopped cleanly"


@slow
async def test_an_earlier_exit_handler_still_holds_the_lock_and_may_release_it(run):
    handler = "atexit.register(lambda: (report(), lock.release(), report()))"
    assert (["held", "free"], False) == await run("lock.acquire()", handler)


def test_a_release_after_the_one_at_the_exit_reports_no_loss(monkeypatch):
    monkeypatch.setattr(leaving, "UNRELEASED", uses := set())
    lock = in_memory(Shared).lock("job")
    lock.acquire()
    uses.add(lock._holder)
    try:
        leaving._at_exit()
        assert lock.inspect().holder is None
        lock.release()
    finally:
        leaving.ENDING.clear()


def test_a_loss_is_reported_even_if_the_exit_allows_no_new_thread(monkeypatch):
    def refuse(*_):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    clock = Clock()
    lock = in_memory(Shared, clock).lock("job", ttl_s=600)
    lock.acquire()
    clock.advance(601)
    monkeypatch.setattr(BLOCKING, "start", refuse)
    with pytest.raises(LockLost):
        lock.release()
