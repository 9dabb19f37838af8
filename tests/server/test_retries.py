"""An engine whose disk has failed starts again by itself: lifecycle/member.py and lifecycle/retries.py."""

from __future__ import annotations

import asyncio
import errno
import os
import shutil
from contextlib import ExitStack, asynccontextmanager

import pytest

from raft_engine.api.raft import Raft
from raft_engine.errors import StorageFailed
from raft_engine.lifecycle import retries
from raft_engine.recipes import while_leading
from raft_engine.server.key_value_host import KeyValueHost
from raft_engine.server.node import Node
from raft_engine.server.node_config import load_node_config
from raft_engine.storage.identity import Copied
from raft_engine.types.bootstrap import BootstrapState
from raft_engine.types.log_id import LogId
from tests.polling import until
from tests.runtime.scripted import turns
from tests.server.node_files import Files, failing, running
from tests.service.services import Counter, Services

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(retries, "PAUSE_MIN_S", 0.02)


@pytest.fixture
async def node(tmp_path):
    async with running(Files(tmp_path, bootstrap=True), 1) as (node,):
        await node.member.forming.settled()
        await until(lambda: node.raft and node.raft.is_leader)
        await node.raft.barrier()
        yield node


async def fail_a_write(node):
    with pytest.raises(StorageFailed):
        await node.raft.barrier()
    await until(lambda: node.raft is None)


async def end_of_retries(node):
    await until(lambda: not node.member._tasks or node.raft)


def test_pauses_double_up_to_a_limit_and_begin_anew_after_a_calm(monkeypatch):
    monkeypatch.setattr(retries, "PAUSE_MIN_S", 4)
    pauses = retries.Pauses()
    assert [pauses.next_s() for _ in range(4)] == [4, 8, 16, 30]
    monkeypatch.setattr(retries, "CALM_S", -30)
    assert [pauses.next_s() for _ in range(2)] == [30, 4]


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EIO])
async def test_a_node_returns_with_its_switches_when_its_disk_works_again(node, number):
    node.raft.enable(elect=False)
    await node.raft.barrier()
    with failing("pwrite", number):
        await fail_a_write(node)
        await until(lambda: "opening" in node.fatal)
        assert [alarm.detail for alarm in node.member.last_metrics.alarms] == [node.fatal]
    await until(lambda: node.raft and not node.raft.metrics().runtime_flags.enable_elect)
    assert node.fatal is None


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EIO])
async def test_a_failed_sync_is_final(node, number):
    with failing("fdatasync", number):
        await fail_a_write(node)
    await end_of_retries(node)
    assert node.raft is None


@pytest.mark.parametrize("action", ["stop", "wipe"])
async def test_an_operator_ends_the_retries(node, monkeypatch, action):
    monkeypatch.setattr(retries, "PAUSE_MIN_S", 3600)
    with failing("pwrite", errno.ENOSPC):
        await fail_a_write(node)
    await (node.stop_raft() if action == "stop" else node.member.wipe(LogId(99, 1, 99), "its disk fails"))
    await end_of_retries(node)
    assert node.raft is None


async def test_a_node_that_stays_starts_when_its_disk_can_be_read(tmp_path, monkeypatch):
    def fail(_host):
        raise StorageFailed("reading failed", error_name="SQLITE_IOERR_READ")

    config = load_node_config(Files(tmp_path, bootstrap=True).path(1))
    with monkeypatch.context() as disk:
        disk.setattr(KeyValueHost, "_open_store", fail)
        node = await Node.open(config, KeyValueHost(), asyncio.Event(), stays_on_damage=True, ends_on_failure=True)
    try:
        assert (node.fatal, node.alarms, node.has_failed) == ("reading failed", (), False)
        await until(lambda: node.raft and node.raft.is_leader)
    finally:
        await node.close()


@asynccontextmanager
async def service(files, *, stays=True):
    config = load_node_config(files.path(1))
    node = await Node.open(config, KeyValueHost(), asyncio.Event(), ends_on_failure=True, stays_on_full_disk=stays)
    try:
        yield node
    finally:
        await node.close()


async def until_it_leads(node):
    await until(lambda: node.raft and node.raft.is_leader)
    await node.raft.barrier()


@pytest.mark.parametrize(
    ("stays", "call", "ends"), [(True, "pwrite", False), (True, "fdatasync", True), (False, "pwrite", True)]
)
async def test_a_service_that_stays_on_a_full_disk_ends_only_if_it_cannot_retry(tmp_path, stays, call, ends):
    async with service(Files(tmp_path, bootstrap=True), stays=stays) as node:
        await until_it_leads(node)
        with failing(call, errno.ENOSPC):
            await fail_a_write(node)
        await until(lambda: node.has_failed or node.raft)
        assert node.has_failed == ends


@pytest.mark.parametrize("call", ["pwrite", "fsync"])
async def test_a_start_on_a_full_disk_is_counted_when_there_is_space(tmp_path, call):
    files = Files(tmp_path, bootstrap=True)
    async with service(files) as node:
        await until_it_leads(node)
    with ExitStack() as full_disk:
        full_disk.enter_context(failing(call, errno.ENOSPC))
        async with service(files) as node:
            assert ("ENOSPC" in node.fatal, node.boot_count) == (True, 1)
            full_disk.close()
            await until_it_leads(node)
            assert (node.boot_count, node.has_failed) == (2, False)


async def test_a_copy_is_recognised_on_a_full_disk(tmp_path):
    files = Files(tmp_path, bootstrap=True)
    async with service(files) as node:
        await until_it_leads(node)
    shutil.copytree(files.directory(1).rename(tmp_path / "original"), files.directory(1))
    with failing("pwrite", errno.ENOSPC):
        async with service(files) as node:
            assert node.data_dir.identity.copied is Copied.MOVED


async def test_an_engine_that_starts_while_its_cluster_is_formed_gets_the_first_entry(tmp_path, monkeypatch):
    files, start, has_opened_log = Files(tmp_path), Raft.start, asyncio.Event()

    async def start_late(*arguments, **options):
        has_opened_log.set()
        await until(lambda: node.member.bootstrap_state is BootstrapState.STARTED)
        await turns(10)
        return await start(*arguments, **options)

    async with running(files, 1) as (node,):
        await node.stop_raft()
        monkeypatch.setattr("raft_engine.lifecycle.forming.REPLY_FLUSH_S", 0)
        monkeypatch.setattr(Raft, "start", start_late)
        starting = asyncio.create_task(node.start_raft())
        await has_opened_log.wait()
        await asyncio.gather(starting, node.member.forming.init(files.addresses))
        assert node.raft.voter_ids == [1]


@pytest.mark.parametrize("is_object", [False, True])
async def test_an_application_hears_of_a_full_disk_and_goes_on_afterwards(tmp_path, is_object):
    terms = asyncio.Queue()
    raft = await Services(tmp_path, 1, Counter() if is_object else Counter).open(1)
    leading = asyncio.ensure_future(while_leading(raft, terms.put))
    try:
        await terms.get()
        await raft.client_write(b"1")
        with failing("pwrite", errno.ENOSPC):
            with pytest.raises(StorageFailed):
                await raft.client_write(b"10")
            with pytest.raises(StorageFailed) as failure:
                await raft.wait_closed()
            assert (failure.value.may_pass, raft.is_closed) == (True, False)
        await until(terms.qsize)
        assert (await raft.client_write(b"2")).result == 3
    finally:
        await raft.shutdown()
        await leading


async def test_an_engine_starts_again_after_its_state_machine_failed_to_close(node, monkeypatch):
    def close_and_fail():
        node.store.close()
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    with monkeypatch.context() as patch:
        patch.setattr(node.member, "release_state_machine", close_and_fail)
        await node.stop_raft()
    await node.start_raft()
    assert node.raft is not None


async def test_a_stopped_node_still_listens_for_members_after_its_state_machine_failed_to_open(node, monkeypatch):
    await node.stop_raft()
    monkeypatch.setattr(node.member, "make_state_machine", lambda: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        await node.start_raft()
    _reader, writer = await asyncio.open_connection(*node.member.listen_raft.rsplit(":", 1))
    writer.close()
    await writer.wait_closed()


async def test_a_service_ends_after_a_failure_without_a_message(tmp_path, monkeypatch):
    def fail():
        raise RuntimeError

    async with service(Files(tmp_path, bootstrap=True)) as node:
        await until_it_leads(node)
        monkeypatch.setattr(node.member, "make_state_machine", fail)
        with failing("pwrite", errno.ENOSPC):
            await fail_a_write(node)
        await end_of_retries(node)
        assert node.has_failed
