"""`raft.backup()`: a file with everything acknowledged, for any state machine and from any node."""

from __future__ import annotations

import asyncio
import hashlib
import io
import threading

import pytest

from raft_engine.api.backup import PIECE_BYTES
from raft_engine.errors import Refused, SnapshotDeferred, Stopped, StorageError
from raft_engine.storage.backup_format import BackupReader
from raft_engine.types.outcomes import RefusalCode
from tests.runtime.cluster import Words


def words_in(data: bytes) -> tuple[BackupReader, list[str]]:
    backup = BackupReader(io.BytesIO(data).read, "file")
    machine = Words()
    machine.restore(backup.chunks(), backup.snapshot.last_log_id)
    return backup, machine.words


async def test_every_node_makes_one_that_holds_what_was_acknowledged(cluster, leader):
    for number, raft in enumerate(cluster.rafts.values()):
        written = await leader.client_write(b"word %d" % number)
        with await raft.backup() as backup:
            data = b"".join(await asyncio.to_thread(list, backup))
        found, words = words_in(data)
        assert words == [f"word {n}" for n in range(number + 1)]
        assert found.description == backup.description
        assert found.description.last_log_id >= written.log_id
        assert found.description.current
        assert found.description.state_machine == "tests.runtime.cluster.Words"
        assert (backup.size_bytes, backup.sha256) == (len(data), hashlib.sha256(data).hexdigest())


async def test_any_part_of_it_can_be_read(alone):
    await alone.client_write(b"w" * 1000)
    with await alone.backup() as backup:
        data = b"".join(backup)
        for begin in range(0, len(data) + 20, 7):
            for count in (1, 40, 500, len(data)):
                assert backup.read(begin, count) == data[begin : begin + count]


async def test_verifying_it_is_paced(alone, pauses):
    await alone.client_write(b"w")
    await alone.trigger.snapshot()
    pauses.clear()
    with await alone.backup():
        assert pauses


@pytest.mark.slow
async def test_it_stays_readable_while_newer_snapshots_replace_its_own(trio):
    leader = await trio.leader()
    await leader.client_write(b"x" * 3 * PIECE_BYTES, timeout_s=120)
    backup = await leader.backup()
    pieces = iter(backup)
    data = next(pieces)
    for number in range(6):
        await leader.client_write(b"later %d" % number)
        assert (await leader.trigger.snapshot()).observed
    data += b"".join(pieces)
    found, words = words_in(data)
    assert words == ["x" * 3 * PIECE_BYTES]
    assert (found.description.cluster, len(found.description.cluster_id)) == ("raft", 32)
    assert found.description.state_machine == "tests.runtime.cluster.Words"
    backup.close()
    with pytest.raises(StorageError, match="released"):
        backup.read(len(data) - 100, 10)


@pytest.mark.slow
async def test_without_a_quorum_there_is_only_a_stale_one(cluster, leader):
    await leader.client_write(b"word")
    await cluster.stop(*(node_id for node_id in cluster.ids if node_id != leader.node_id))
    with pytest.raises(Refused):
        await leader.backup(timeout_s=0.5)
    with await leader.backup(stale=True) as backup:
        assert not backup.description.current
        assert words_in(b"".join(backup))[1] == ["word"]


async def test_a_state_machine_may_put_it_off(make):
    class Busy(Words):
        def snapshot(self):
            raise SnapshotDeferred

    leader = await (await make(1, make_machine=Busy)).leader()
    with pytest.raises(Refused) as refused:
        await leader.backup()
    assert refused.value.code is RefusalCode.SNAPSHOT_DEFERRED


class Gated(Words):
    """Gives its snapshot when the gate is opened."""

    def __init__(self) -> None:
        super().__init__()
        self.gate = threading.Event()

    def snapshot(self):
        def chunks():
            self.gate.wait()
            yield b"[]"

        return chunks()


@pytest.mark.parametrize("timeout_s", [None, 60])
async def test_a_timeout_of_the_store_reaches_the_caller(alone, monkeypatch, timeout_s):
    def time_out(*_):
        raise TimeoutError

    await alone.client_write(b"word")
    monkeypatch.setattr("raft_engine.api.backup.read_chunks", time_out)
    with pytest.raises(TimeoutError):
        await alone.backup(timeout_s=timeout_s)


async def test_a_caller_that_timed_out_gets_an_error_and_the_next_a_backup(make):
    cluster = await make(1, make_machine=Gated)
    leader = await cluster.leader()
    with pytest.raises(Refused, match=r"0\.1 s") as refused:
        await leader.backup(timeout_s=0.1)
    assert refused.value.code is RefusalCode.TIMED_OUT
    cluster.machines[1].gate.set()
    with await leader.backup() as backup:
        assert words_in(b"".join(backup))[1] == []


@pytest.mark.slow
async def test_it_ends_with_its_engine(trio):
    leader = await trio.leader()
    await leader.client_write(b"word")
    backup = await leader.backup()
    await trio.stop(leader.node_id)
    with pytest.raises(StorageError, match="released"):
        backup.read(backup.size_bytes - 100, 10)
    with pytest.raises(Stopped):
        await leader.backup()
