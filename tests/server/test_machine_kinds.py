"""No entrance lets the store apply an application's log, or the reverse: raft_engine/lifecycle/kind_guard.py."""

from __future__ import annotations

import sys
from contextlib import asynccontextmanager

import msgspec
import pytest

from raft_engine import BEFORE_LOG, AsyncShared, EntryKind, LogId, open_raft
from raft_engine.common.recovery_plan import EntryId, RecoveryPlan, Survivor
from raft_engine.errors import InitializeError, StorageError, WouldLose, WrongDirectory
from raft_engine.kv.commands import encode_put
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.disk.offline_store import KEY_VALUE_STATE
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.lifecycle.kind_guard import KIND_FILE
from raft_engine.lifecycle.new_cluster import Site, begin_with_backup, follow_plan, locked, opened
from raft_engine.lifecycle.offline_backup import save_offline
from raft_engine.server.key_value_host import KeyValueHost
from raft_engine.server.node import Node
from raft_engine.server.node_config import load_node_config
from raft_engine.service.host import ApplicationHost
from raft_engine.service.new_cluster import state_kind_of
from raft_engine.service.served_class import ServedHost
from raft_engine.storage.interface import DurableStateMachine
from raft_engine.storage.log_reading import last_readable
from tests.polling import until
from tests.server.node_files import Files
from tests.service.services import Counter

pytestmark = pytest.mark.slow
QUICK = {"election_timeout_min_ms": 40, "election_timeout_max_ms": 80, "heartbeat_interval_ms": 10}
PUT = encode_put(b"key", b"value")


class Subclass(MemoryStore):
    pass


class Wrapper:
    """Keeps a store on disk, a few objects deep and under the file name that `serve` uses."""

    def __init__(self, directory):
        self.parts = {"stores": [DiskStore(directory)]}

    def applied(self):
        return self.parts["stores"][0].applied()

    def apply(self, entries):
        return self.parts["stores"][0].apply(entries)

    def snapshot(self):
        return self.parts["stores"][0].snapshot()

    def restore(self, chunks, last_log_id):
        self.parts["stores"][0].restore(chunks, last_log_id)


class Tally(Counter):
    """Takes the store's commands, but has no store."""

    check = None

    def _add(self, entry):
        self.value += entry.kind == EntryKind.NORMAL


class Namesake(Counter, DurableStateMachine):
    """Has a file of its own with the name of the store's database."""

    def __init__(self, directory):
        super().__init__()
        self.file = directory / "state-1.db"

    def applied(self):
        return msgspec.json.decode(self.file.read_bytes(), type=LogId) if self.file.exists() else BEFORE_LOG

    def apply(self, entries):
        self.file.write_bytes(msgspec.json.encode(entries[-1].log_id))
        return super().apply(entries)

    def make_durable(self):
        return 1


@pytest.fixture(autouse=True)
def own_path(monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path])


@asynccontextmanager
async def running(files, machine, node_id=1, *, host=None, reports_kind=True):
    """Yield a node with the store of `serve` ("disk" or "memory"), or with a class."""
    config = msgspec.structs.replace(load_node_config(files.path(node_id)), listen_management="")
    # A snapshot at the stop would leave no directory that has only a log.
    config = msgspec.structs.replace(config, raft=msgspec.structs.replace(config.raft, snapshot_logs_since_last=0))
    if isinstance(machine, str):
        config, host = msgspec.structs.replace(config, state_machine=machine), KeyValueHost()
    host = host or ApplicationHost(machine)
    node = await Node.open(config, host)
    if not reports_kind:
        node.member.kind.announced = ""
    try:
        yield node
    finally:
        await node.close()
        if machine is Wrapper:
            host.handle.state_machine.parts["stores"][0].close()


async def fill(files, machine, writes, *, is_purged=False):
    """Give node 1 a cluster of its own with these writes. A replicated class writes by itself."""
    async with running(files, machine) as node:
        await node.member.forming.init({1: files.addresses[1]})
        await until(lambda: node.raft.is_leader)
        for data in writes:
            await node.raft.client_write(data)
        await until(lambda: node.raft.metrics().applied.index >= 2 + (machine is AsyncShared))
        if is_purged:
            await node.raft.trigger.snapshot()
            await node.raft.trigger.purge_log(node.raft.metrics().snapshot.index)


# -- the entrances to a directory ------------------------------------------------------------------


async def start(files, machine, host=None):
    async with running(files, machine, host=host) as node:
        await until(lambda: node.raft.is_leader)
        await node.raft.barrier()


async def serve_class(files, machine):
    await start(files, machine, ServedHost(f"{__name__}:{machine.__name__}"))


async def embed(files, machine):
    raft = await open_raft(files.directory(1), node_id=1, members=files.addresses, cluster="demo", state_machine=machine)
    await raft.shutdown()


async def start_later(files, _machine):
    config = msgspec.structs.replace(load_node_config(files.path(1)), listen_management="")
    node = await Node.open(config, KeyValueHost(), starts_engine=False)
    try:
        await node.start_raft()
    finally:
        await node.close()


def kind_of(machine):
    return KEY_VALUE_STATE if isinstance(machine, str) else state_kind_of(machine)


def site_of(files):
    return Site(files.directory(1), "demo", 1, files.addresses[1])


async def recover(files, machine):
    with locked(site_of(files)) as (identity, _, _):
        last = last_readable(files.directory(1))
        survivor = Survivor(1, identity.incarnation, identity.boot_count, EntryId(last.term, last.node_id, last.index))
        unused = dict.fromkeys(RecoveryPlan.__struct_fields__, ())
        ids = {"old_cluster_id": identity.cluster_id, "new_cluster_id": "a" * 32}
        plan = RecoveryPlan(**unused | ids | {"chosen": 1, "survivors": (survivor,), "base": EntryId(99, 1, 999)})
        follow_plan(site_of(files), kind_of(machine), plan, identity)


STORES = [(start, "disk"), (start, "memory"), (start_later, "disk"), (embed, MemoryStore), (recover, "disk")]
REPLICATED = [(entrance, AsyncShared) for entrance in (serve_class, embed, recover)]
APPLICATIONS = [*REPLICATED, *((entrance, Counter) for entrance in (serve_class, embed, recover))]
DIRECTORIES = {
    # the state machine, its writes, the entrances that refuse the directory, and those that do so without a mark
    "store": ("disk", [PUT], APPLICATIONS, APPLICATIONS),
    "store without writes": ("disk", [], APPLICATIONS, APPLICATIONS),
    "store with bad entries": ("disk", [b"1", PUT, b"2"], APPLICATIONS, APPLICATIONS),
    "store in memory": ("memory", [b"1", PUT], APPLICATIONS, REPLICATED),
    "embedded store": (MemoryStore, [PUT], APPLICATIONS, REPLICATED),
    "custom": (Counter, [b"1"], STORES, STORES),
    "replicated": (AsyncShared, [], STORES, STORES),
    "subclass": (Subclass, [b"1"], STORES, []),
    "wrapper": (Wrapper, [PUT, b"1"], STORES, []),
    "user of the store's commands": (Tally, [PUT], STORES, []),
    "namesake": (Namesake, [b"1"], STORES, []),
}


def data_in(directory):
    return {file: file.read_bytes() for part in ("sm", "snapshots") for file in (directory / part).glob("*")}


@pytest.mark.sampled(5)
@pytest.mark.parametrize("is_purged", [False, True], ids=["log", "snapshot"])
@pytest.mark.parametrize("is_marked", [True, False], ids=["marked", "released"])
@pytest.mark.parametrize("name", DIRECTORIES)
async def test_a_directory_opens_only_with_its_own_kind(tmp_path, name, is_marked, is_purged):
    own, writes, refusing, refusing_unmarked = DIRECTORIES[name]
    files = Files(tmp_path, raft=QUICK)
    directory = files.directory(1)
    await fill(files, own, writes, is_purged=is_purged)
    assert is_purged == any((directory / "snapshots").glob("*"))
    if not is_marked:
        (directory / KIND_FILE).unlink(missing_ok=True)
    before = data_in(directory), last_readable(directory)
    for entrance, machine in refusing if is_marked else refusing_unmarked:
        with pytest.raises(WrongDirectory, match="--state-machine"):
            await entrance(files, machine)
    assert (data_in(directory), last_readable(directory)) == before
    await start(files, own)
    if own is not Wrapper:  # nothing would close its store
        await recover(files, own)
        assert (directory / KIND_FILE).exists()
    await start(files, own)


@pytest.mark.parametrize("machine", [MemoryStore, Subclass, Wrapper])
async def test_an_application_built_on_the_store_takes_over_its_directory(tmp_path, machine):
    files = Files(tmp_path)
    await fill(files, "disk", [PUT])
    await start(files, machine)
    await start(files, "disk")


async def test_a_database_from_a_mistaken_start_does_not_decide(tmp_path):
    files = Files(tmp_path)
    await fill(files, Counter, [b"1"])
    (files.directory(1) / KIND_FILE).unlink()
    DiskStore(files.directory(1) / "sm").close()
    with pytest.raises(WrongDirectory):
        await start(files, "disk")
    await start(files, Counter)


@pytest.mark.parametrize("is_purged", [False, True])
async def test_an_offline_backup_refuses_an_applications_directory(tmp_path, is_purged):
    files = Files(tmp_path)
    await fill(files, Counter, [b"1"], is_purged=is_purged)
    with pytest.raises(StorageError, match="only the application"):
        save_offline(files.directory(1), tmp_path / "backup")


PAIRS = [("disk", PUT, Counter), (Counter, b"1", "disk")]


@pytest.mark.parametrize(("own", "data", "other"), PAIRS)
async def test_a_restore_keeps_the_kind_of_the_backup(tmp_path, own, data, other):
    files, backup = Files(tmp_path), tmp_path / "backup"
    await fill(files, own, [data])
    async with running(files, own) as node:
        await until(lambda: node.raft.is_leader)
        with await node.raft.backup() as made:
            backup.write_bytes(b"".join(made))

    def restore(machine):
        with locked(site_of(files)) as found, opened(backup) as read:
            begin_with_backup(site_of(files), kind_of(machine), read, "backup", found.identity)

    with pytest.raises(WouldLose):
        restore(other)
    restore(own)
    with pytest.raises(WrongDirectory):
        await start(files, other)
    await start(files, own)


# -- a log from other nodes ------------------------------------------------------------------------


async def add(leader, node):
    await until(lambda: leader.raft.is_leader)
    await leader.raft.barrier()
    await leader.raft.change_membership(add_learners={node.member.me: node.advertised}, blocking=False)


async def catch_up(leader, node):
    await until(lambda: node.cluster_id and node.raft.metrics().applied == leader.raft.metrics().last_log)


async def test_two_kinds_form_no_cluster(tmp_path):
    files = Files(tmp_path, 2)
    async with running(files, "disk") as first, running(files, Counter, 2):
        with pytest.raises(InitializeError, match="same state machine"):
            await first.member.forming.init(files.addresses)


@pytest.mark.parametrize("is_wiped", [False, True], ids=["blank", "wiped"])
@pytest.mark.parametrize(("own", "data", "other"), PAIRS)
async def test_an_empty_node_of_another_kind_gets_no_log(tmp_path, caplog, own, data, other, is_wiped):
    files = Files(tmp_path, 2)
    await fill(files, own, [data])
    async with running(files, own) as leader:
        if is_wiped:
            async with running(files, own, 2) as node:
                await add(leader, node)
                await catch_up(leader, node)
                await node.stop_raft()
                await leader.raft.barrier()
                await node.member.wipe(leader.raft.metrics().last_log, "test")
            await leader.raft.trigger.allow_next_revert(2)
        async with running(files, other, 2) as node:
            with pytest.raises(InitializeError, match="same state machine"):
                await leader.member.forming.identify(2, node.advertised.raft)
            if not is_wiped:
                await add(leader, node)
            await until(lambda: "same state machine" in caplog.text)
            assert node.raft.metrics().last_log == BEFORE_LOG
        async with running(files, own, 2) as node:
            await catch_up(leader, node)


@pytest.mark.parametrize("is_purged", [False, True], ids=["log", "snapshot"])
@pytest.mark.parametrize(("own", "data", "other"), [(Counter, b"1", "disk"), ("disk", PUT, AsyncShared)])
async def test_the_data_of_a_leader_that_reports_no_kind_is_checked(tmp_path, own, data, other, is_purged):
    files = Files(tmp_path, 2)
    await fill(files, own, [data], is_purged=is_purged)
    async with running(files, own, reports_kind=False) as leader:
        async with running(files, other, 2) as node:
            await add(leader, node)
            await until(lambda: node.raft is None)
            assert node.member.last_metrics.applied.index < 3
        async with running(files, own, 2) as node:
            await catch_up(leader, node)


@pytest.mark.parametrize(("writes", "reports_kind"), [([b"1"], True), ([b"1", PUT], False), ([PUT, b"1"], False)])
async def test_a_bad_entry_stops_no_store(tmp_path, writes, reports_kind):
    files = Files(tmp_path, 2)
    await fill(files, "disk", writes)
    async with running(files, "disk", reports_kind=reports_kind) as leader, running(files, "disk", 2) as node:
        await add(leader, node)
        await catch_up(leader, node)
