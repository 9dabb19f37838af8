"""An application's log can be purged if it starts on a full disk, or if its state machine finds the disk full."""

from __future__ import annotations

import asyncio
import errno
import shutil
import sqlite3
from contextlib import closing, suppress
from functools import partial
from unittest.mock import Mock

import httpx
import pytest

from raft_engine.errors import Fatal, RaftError, StorageFailed
from raft_engine.lifecycle import retries
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.files import SyncError
from tests.polling import until
from tests.server.node_files import failing
from tests.service.services import Counter, SavedCounter, Services, node_of

pytestmark = pytest.mark.slow

STAY = "RAFT_ENGINE_STAY_ON_FULL_DISK"


def raising(number=errno.ENOSPC, kind=OSError):
    def fail(*_arguments):
        raise kind(number, "no space")

    return fail


def fill_database(*_arguments):
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript("PRAGMA max_page_count = 1; CREATE TABLE items(key)")


@pytest.fixture
async def begin(tmp_path, monkeypatch):
    """Start counters at 8, whose snapshots cover several segments. Only a purge starts a failed engine."""
    monkeypatch.setenv(STAY, "1")
    monkeypatch.setattr(retries, "PAUSE_MIN_S", 3600)
    monkeypatch.setattr("raft_engine.server.node.DataDir", partial(DataDir, segment_bytes=8192, prepare_ahead=False))
    started = []

    async def begin(machine=Counter, count=1):
        started.append(services := Services(tmp_path, count, machine))
        await services.start()
        for _ in range(8):
            await add_one(services)
        await services.rafts[1].trigger.snapshot()
        return services

    yield begin
    await started[0].stop()


async def add_one(services):
    return (await services.rafts[1].client_write(b"1".rjust(3000), forward=True)).result


async def purge(services):
    """Return the reply of node 1, and whether its first segment is gone."""
    first = min(services.directory(1).glob("log/*.seg"))
    async with httpx.AsyncClient(verify=False, trust_env=False, timeout=60) as http:
        reply = await http.post(services.url(1, "/v1/trigger/purge-log?wait=30s"), json={"upto": 999})
    return reply.json(), not first.exists()


async def fail_in(services, method, fail):
    raft = services.rafts[1]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(raft.state_machine, method, fail)
        with suppress(RaftError):
            await raft.client_write(b"1", forward=not raft.is_leader)
            await raft.trigger.snapshot()
        await until(lambda: node_of(raft).raft is None and not node_of(raft).member._lock.locked())


async def open_on_full_disk(services, caplog):
    opening = asyncio.ensure_future(services.start())
    await until(lambda: opening.done() or "open_raft waits until the engine" in caplog.text)
    assert not opening.done()
    return opening


@pytest.mark.parametrize(
    ("method", "fail", "count"),
    [
        ("apply", raising(errno.EDQUOT), 1),
        ("apply", fill_database, 1),
        ("snapshot", raising(), 1),
        ("make_durable", raising(), 3),
    ],
)
async def test_a_new_instance_continues_after_the_purge(begin, method, fail, count):
    services = await begin(SavedCounter, count)
    await fail_in(services, method, fail)
    assert not services.rafts[1].is_closed
    reply, _ = await purge(services)
    assert reply["effective"]["freed_bytes"]
    assert await add_one(services) == 10


@pytest.mark.parametrize(("is_object", "stays"), [(True, "1"), (False, "")])
async def test_a_state_machine_that_may_not_continue_gets_the_space_for_a_restart(begin, monkeypatch, is_object, stays):
    monkeypatch.setenv(STAY, stays)
    services = await begin(Counter() if is_object else Counter)
    await fail_in(services, "apply", raising())
    reply, has_freed = await purge(services)
    assert (has_freed, services.rafts[1].is_closed, "restart the process" in reply["hint"]) == (True, True, True)
    await services.stop()
    await services.start(state_machine=Counter)
    assert await add_one(services) == 10


@pytest.mark.parametrize("fail", [raising(errno.EIO), raising(kind=SyncError), raising(kind=StorageFailed)])
async def test_other_failures_of_the_state_machine_stay_refused(begin, fail):
    services = await begin()
    await fail_in(services, "apply", fail)
    reply, has_freed = await purge(services)
    assert (reply["code"], has_freed) == ("fatal", False)


@pytest.mark.parametrize("call", ["os.pwrite", "__init__", "restore"])
async def test_open_raft_returns_after_the_purge(begin, monkeypatch, caplog, call):
    services = await begin()
    await services.stop()
    with monkeypatch.context() as patch:
        patch.setattr(call if "." in call else f"tests.service.services.Counter.{call}", raising())
        opening = await open_on_full_disk(services, caplog)
    assert (await purge(services))[1]
    await opening
    assert await add_one(services) == 9


async def test_open_raft_raises_unless_it_is_asked_to_stay(begin, monkeypatch):
    services = await begin()
    await services.stop()
    monkeypatch.delenv(STAY)
    with failing("pwrite", errno.ENOSPC), pytest.raises(StorageFailed, match=STAY):
        await services.start()
    with pytest.raises(OSError, match=STAY):
        await services.start(state_machine=raising())


@pytest.mark.parametrize("error", [ZeroDivisionError, Fatal])
async def test_the_wait_ends_with_a_failure_that_space_does_not_repair(begin, monkeypatch, caplog, error):
    services = await begin()
    await services.stop()
    monkeypatch.setattr(retries.Pauses, "next_s", lambda _pauses: 0.02)
    with failing("pwrite", errno.ENOSPC):
        opening = await open_on_full_disk(services, caplog)
        if error is Fatal:
            shutil.rmtree(services.directory(1) / "log")
        else:
            monkeypatch.setattr(Counter, "__init__", Mock(side_effect=error))
    with pytest.raises(error):
        await opening


async def test_a_cancelled_wait_releases_the_directory(begin, caplog):
    services = await begin(Counter())
    await services.stop()
    with failing("pwrite", errno.ENOSPC):
        opening = await open_on_full_disk(services, caplog)
        opening.cancel()
        await asyncio.wait([opening])
    await services.start(state_machine=Counter)
    assert await add_one(services) == 9
