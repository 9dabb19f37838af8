"""A follower that needs the leader's state, and cannot take what it gets: runtime/snapshot_transfers.py."""

from __future__ import annotations

import pytest

from raft_engine.errors import Damaged
from raft_engine.kv.disk import received_file
from raft_engine.kv.disk.file_transfer import HeldDatabase
from raft_engine.runtime import snapshot_transfers
from raft_engine.storage import snapshot_files
from raft_engine.storage.files import Files
from tests.kv.database_files import execute
from tests.polling import until

pytestmark = pytest.mark.slow


async def catches_up(cluster, follower):
    await cluster.settle()
    assert (cluster.nodes[follower].store.get(b"b")[0], cluster.alarms(follower).keys()) == (b"2", set())


async def test_after_a_rejected_file_the_leader_sends_rows_and_checks_itself(behind, monkeypatch):
    cluster, follower = behind
    closed, close = [], HeldDatabase.close_rejected
    monkeypatch.setattr(HeldDatabase, "close_rejected", lambda held: closed.append(close(held)))
    for number in cluster.nodes:
        execute(cluster.database(number), "CREATE TABLE other(x)")
    await cluster.start(follower)
    await catches_up(cluster, follower)
    await until(lambda: closed)
    assert (cluster.nodes[follower].data_dir.snapshots.newest().is_point, len(closed)) == (False, 1)


@pytest.mark.parametrize("damage", [None, "a flipped bit on the way", "a deleted row"])
async def test_the_receiver_reads_the_file_again_unless_its_pages_and_the_senders_check_are_clean(
    behind, monkeypatch, damage
):
    def read_after_the_check(held, offset, count):
        held.begin_digest()
        held._digest.value.exception()
        data = read(held, offset, count)
        return data[:-1] + bytes([data[-1] ^ 1]) if damage == "a flipped bit on the way" else data

    cluster, follower = behind
    checked, read, check = [], HeldDatabase.read, received_file.check_database
    monkeypatch.setattr(HeldDatabase, "read", read_after_the_check)
    monkeypatch.setattr(received_file, "check_database", lambda *arguments: checked.append(1) or check(*arguments))
    if damage == "a deleted row":
        execute(cluster.database(cluster.leader()), "DELETE FROM items WHERE key = ?", b"b")
    findings = cluster.nodes[cluster.leader()].scrub.damage
    with monkeypatch.context() as unaware:  # a leader that knows of its damage hands over, and sends nothing more
        unaware.setattr(findings, "_update", lambda: None)
        await cluster.start(follower)
        await until(lambda: checked or cluster.nodes[follower].raft.metrics().snapshot.index)
    findings._update()
    await until(lambda: cluster.nodes[follower].store.get(b"b"))
    assert bool(checked) == bool(damage)


async def test_a_second_rejection_is_an_alarm_and_a_pause(behind, monkeypatch):
    def refuse(*_, **__):
        raise Damaged("it is bent", path="it")

    cluster, follower = behind
    paused, is_paused = [], snapshot_transfers.SnapshotTransfers._is_paused
    monkeypatch.setattr(snapshot_transfers, "PAUSE_MS", (3_600_000.0,) * 2)
    monkeypatch.setattr(
        snapshot_transfers.SnapshotTransfers, "_is_paused", lambda *both: paused.append(is_paused(*both)) or paused[-1]
    )
    monkeypatch.setattr("raft_engine.kv.disk.received_file.check_database", refuse)
    monkeypatch.setattr(snapshot_files, "check_snapshot", refuse)
    await cluster.start(follower)
    await until(lambda: sum(paused) > 2)
    [alarm] = cluster.nodes[follower].raft.metrics().alarms
    assert (alarm.code, alarm.detail.endswith("it is damaged: it is bent")) == ("snapshot_rejected", True)


async def test_a_node_that_returns_does_not_wait_for_the_pause_of_its_earlier_failures(behind, monkeypatch):
    cluster, follower = behind
    paused, is_paused = [], snapshot_transfers.SnapshotTransfers._is_paused
    monkeypatch.setattr(snapshot_transfers, "PAUSE_MS", (3_600_000.0,) * 2)
    monkeypatch.setattr(
        snapshot_transfers.SnapshotTransfers, "_is_paused", lambda *both: paused.append(is_paused(*both)) or paused[-1]
    )
    with monkeypatch.context() as full:
        full.setattr(Files, "free_bytes", lambda _, path: 1000 if f"n{follower}" in path.parts else 10**10)
        await cluster.start(follower)
        await until(lambda: sum(paused) > 2)
        await cluster.nodes[follower].member.stop_raft()  # as for a wipe
    await cluster.nodes[follower].member.start_raft()
    await catches_up(cluster, follower)


async def test_a_follower_without_space_says_so_and_waits(behind, monkeypatch):
    cluster, follower = behind
    with monkeypatch.context() as full:
        full.setattr(Files, "free_bytes", lambda _, path: 1000 if f"n{follower}" in path.parts else 10**10)
        await cluster.start(follower)
        await until(
            lambda: any("free disk space" in alarm.detail for alarm in cluster.nodes[follower].raft.metrics().alarms)
        )
    await catches_up(cluster, follower)
    assert cluster.nodes[follower].data_dir.snapshots.newest().is_point
