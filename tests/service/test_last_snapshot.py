"""The snapshot at a clean stop: service/last_snapshot.py."""

from __future__ import annotations

import asyncio
import itertools
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from raft_engine import RaftError
from raft_engine.errors import Damaged
from raft_engine.service import last_snapshot
from raft_engine.storage.log_reading import newest_snapshot
from tests.loopback import free_members
from tests.polling import DEADLINE_S, until
from tests.recipes.versions import as_of_0_9
from tests.service.lottery import Lottery, edited
from tests.service.services import REPLAYING, Counter, node_of

pytestmark = pytest.mark.slow

AT_EXIT = """
import sys, threading
from raft_engine.sync import open_raft
from tests.service.services import Counter

def refuse(thread):
    raise RuntimeError("can't create new thread at interpreter shutdown")

open_raft(sys.argv[1], node_id=1, members={1: sys.argv[2]}, state_machine=Counter).write(b"7", timeout_s=60)
threading.Thread.start = refuse
"""


class OnItsLoop(Counter):
    def snapshot(self):
        asyncio.get_running_loop()
        return super().snapshot()


def saved(directory):
    found = newest_snapshot(directory)
    return found and int(b"".join(found[1]))


async def after_a_write(started, **options):
    services = await started(1, **options)
    raft = await services.leader()
    await raft.client_write(b"7")
    return services, raft


async def test_a_follower_first_applies_the_entries_that_it_has(started, monkeypatch):
    monkeypatch.setattr(last_snapshot, "CATCH_UP_S", DEADLINE_S)
    services = await started()
    leader = await services.leader()
    index = (await leader.client_write(b"7", forward=True)).log_id.index
    follower = services.rafts[leader.node_id % 3 + 1]
    await follower.wait(DEADLINE_S).metrics(lambda seen: seen.last_log.index >= index, "the entry")
    await services.stop(follower.node_id)
    assert 7 == saved(services.directory(follower.node_id))
    monkeypatch.setattr(last_snapshot, "CATCH_UP_S", 0)


async def test_the_snapshot_has_every_write_that_was_acknowledged_during_the_stop(started):
    services, raft = await after_a_write(started)
    sums = []

    async def write():
        with suppress(RaftError):
            while True:
                sums.append((await raft.client_write(b"1")).result)

    writer = asyncio.create_task(write())
    await until(lambda: sums)
    await services.stop()
    await writer
    assert saved(services.directory(1)) >= sums[-1]


async def test_an_operators_stop_saves_an_object_on_its_own_loop(started):
    services, raft = await after_a_write(started, machine=OnItsLoop())
    await node_of(raft).stop_raft()
    assert 7 == saved(services.directory(1))


def test_the_exit_of_the_interpreter_saves_the_state(tmp_path):
    words = [sys.executable, "-c", AT_EXIT, tmp_path / "data", free_members(1)[1].raft]
    subprocess.run(words, cwd=Path(__file__).parents[2], check=True)
    assert 7 == saved(tmp_path / "data")


async def test_a_node_that_takes_snapshots_only_on_request_takes_none(started):
    services, _ = await after_a_write(started, config=REPLAYING)
    await services.stop()
    assert saved(services.directory(1)) is None


async def test_a_damaged_state_is_not_saved(started):
    services, raft = await after_a_write(started, machine=Counter())
    node_of(raft).store.known_damage.record_error(Damaged("a file is altered", path="sm"))
    await until(lambda: raft._loop.damage)
    await services.stop()
    assert saved(services.directory(1)) is None


@pytest.mark.parametrize("fault", ["raises", "hangs", "never ends", "stub"])
async def test_a_snapshot_that_fails_leaves_the_log_to_the_next_start(started, monkeypatch, caplog, fault):
    monkeypatch.setattr(last_snapshot, "LIMIT_S", 0.1)
    services, raft = await after_a_write(started)
    over = threading.Event()
    faults = {
        "raises": lambda: 1 / 0,
        "hangs": over.wait,
        "never ends": lambda: itertools.repeat(b""),
        "stub": lambda: iter([b""]),
    }
    raft.state_machine.snapshot = faults[fault]
    await services.stop()
    over.set()
    assert "without a new snapshot" in caplog.text
    await services.start()
    assert 7 == await (await services.leader()).read(lambda counter: counter.value)


@pytest.mark.parametrize("has_written", [False, True])
async def test_other_code_that_has_only_replayed_commands_without_fingerprints_saves_nothing(started, has_written):
    services = await started(1, machine=as_of_0_9(Lottery), config=REPLAYING)
    await (await services.leader()).state_machine.draw()
    await services.stop()
    await services.start(1, state_machine=edited)
    lottery = (await services.leader()).state_machine
    await (lottery.draw() if has_written else lottery.look(id))
    await services.stop()
    assert has_written == (newest_snapshot(services.directory(1)) is not None)
