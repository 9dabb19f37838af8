"""Nodes remember idempotency keys for two minutes, and refuse more than they can remember for that long."""

from __future__ import annotations

import asyncio
from functools import partial
from types import SimpleNamespace

import pytest

from raft_engine.kv import key_window
from raft_engine.lifecycle import bootstrap
from raft_engine.server import key_value_host
from raft_engine.store_access import window_keeper
from raft_engine.store_access.window_keeper import WindowKeeper
from tests.polling import DEADLINE_S, until
from tests.server.node_cluster import Cluster, hand_over, operations, verdict

pytestmark = pytest.mark.slow
LATEST, LIMIT = 16, 64


@pytest.fixture
def clock(monkeypatch):
    """The time of all nodes. Their keepers do nothing until `tick` is called."""
    clock = SimpleNamespace(now_s=0.0)
    monkeypatch.setattr(key_window, "KEYS_MIN", LATEST)
    monkeypatch.setattr(key_window, "KEYS_MAX", LIMIT + LATEST)
    monkeypatch.setattr(window_keeper, "TICK_S", 3600)
    monkeypatch.setattr(key_value_host, "WindowKeeper", partial(WindowKeeper, monotonic=lambda: clock.now_s))
    return clock


@pytest.fixture
async def start(tmp_path, clock):
    clusters = []

    async def start(size=1, kind="disk"):
        clusters.append(cluster := Cluster(tmp_path, size, 0))
        for path in map(cluster.files.path, cluster.files.addresses):
            path.write_text(f'{path.read_text()}[state_machine]\nkind = "{kind}"\n')
        await cluster.start()
        await cluster.settle()
        return cluster

    yield start
    for cluster in clusters:
        await cluster.stop()
        await cluster.http.aclose()


async def tick(cluster):
    """Let the keepers work until they have nothing more to do."""
    last = None
    while True:
        await cluster.settle()
        before, last = last, cluster.nodes[cluster.leader()].store.last_applied
        if before == last:
            return
        for node in cluster.nodes.values():
            await node.admission.window.measure()
            await node.admission.window.trim()


async def write(cluster, name, path="k", method="PUT", at=None, **headers):
    headers = {"Idempotency-Key": str(name)} | {name.replace("_", "-"): value for name, value in headers.items()}
    content = str(name).encode() if method == "PUT" else None
    return await cluster.ask(method, at or cluster.leader(), f"/v1/kv/{path}", content=content, headers=headers)


async def fill(cluster, count, first=0):
    """Make `count` keyed writes. The keepers get a turn after the second."""
    for number in range(first, first + count):
        (await write(cluster, number)).raise_for_status()
        if number == first + 1:
            await tick(cluster)
    await tick(cluster)


async def is_known(cluster, name):
    return (await write(cluster, name)).raise_for_status().json().get("duplicate", False)


def counts(cluster):
    return {node.store.remembered_count for node in cluster.nodes.values()}


@pytest.mark.parametrize("kind", ["disk", "memory"])
async def test_all_nodes_forget_a_key_after_two_minutes_whoever_leads(start, clock, kind):
    cluster = await start(3, kind)
    await fill(cluster, 20)
    clock.now_s = 60
    await fill(cluster, 30, first=20)
    await hand_over(cluster, cluster.follower())
    clock.now_s = 119
    await tick(cluster)
    assert (counts(cluster), await is_known(cluster, 0)) == ({50}, True)
    clock.now_s = 121
    await tick(cluster)
    assert (counts(cluster), await is_known(cluster, 20)) == ({30}, True)
    clock.now_s = 10_000
    await tick(cluster)
    assert (counts(cluster), await is_known(cluster, 34), await is_known(cluster, 33)) == ({LATEST}, True, False)


async def test_the_keeper_works_by_itself(start, clock, monkeypatch):
    monkeypatch.setattr(window_keeper, "TICK_S", 0.01)
    cluster = await start()
    for number in range(40):
        await write(cluster, number)
        await until(lambda number=number: number < 2 or cluster.nodes[1].store._has_long_window)
    assert counts(cluster) == {40}

    def has_forgotten():
        clock.now_s += 200
        return counts(cluster) == {LATEST}

    await until(has_forgotten)


async def test_a_cluster_without_keyed_writes_gets_no_entries(start, clock):
    cluster = await start()
    await cluster.put("k", b"v")
    last = cluster.nodes[1].store.last_applied
    clock.now_s = 1000
    await tick(cluster)
    assert cluster.nodes[1].store.last_applied == last


async def test_a_full_window_refuses_only_new_keys(start, clock):
    cluster = await start(3)
    await fill(cluster, LIMIT - 1)
    assert (await write(cluster, "last")).status_code == 200
    await tick(cluster)
    batch = {"json": operations(("k", b"v")), "headers": {"Idempotency-Key": "batch"}}
    refused = [
        await write(cluster, "new"),
        await write(cluster, "new", "k?forward=proxy", at=cluster.follower()),
        await write(cluster, "new", method="DELETE"),
        await cluster.ask("POST", cluster.leader(), "/v1/kv", **batch),
    ]
    assert [*map(verdict, refused)] == [(503, "overloaded")] * 4
    assert await is_known(cluster, 0)
    assert (await write(cluster, 0, "k?forward=proxy", at=cluster.follower())).json()["duplicate"]
    assert verdict(await write(cluster, 0, "other")) == (422, "idempotency_key_reused")
    assert (await cluster.ask("GET", cluster.leader(), "/v1/kv/k")).content == b"last"
    await cluster.put("k", b"without a key")
    clock.now_s = 121
    await tick(cluster)
    assert (await write(cluster, "new")).status_code == 200


async def test_a_full_window_serves_locks_without_forgetting_a_young_key(start):
    cluster = await start()
    await fill(cluster, LIMIT)
    for number in range(7):
        taken = await write(cluster, f"take {number}", "lock?ttl=60s", if_none_match="*")
        revision = taken.raise_for_status().json()["revision"]
        (await write(cluster, f"release {number}", "lock", "DELETE", if_match=f'"{revision}"')).raise_for_status()
    assert verdict(await write(cluster, "too many", "lock?ttl=60s", if_none_match="*")) == (503, "overloaded")
    assert await is_known(cluster, 0)


@pytest.mark.parametrize("kind", ["disk", "memory"])
async def test_a_restarted_leader_refuses_nothing_and_keeps_its_keys_for_two_minutes(start, clock, kind):
    cluster = await start(1, kind)
    await fill(cluster, LIMIT)
    await cluster.stop()
    clock.now_s = 100
    await cluster.start()
    await tick(cluster)
    assert (await write(cluster, "new")).status_code == 200
    clock.now_s = 219
    await tick(cluster)
    assert await is_known(cluster, 0)
    clock.now_s = 221
    await tick(cluster)
    assert counts(cluster) == {LATEST}


async def test_the_keys_of_an_installed_snapshot_count_as_young(start, clock):
    cluster = await start(3)
    await fill(cluster, 2)
    clock.now_s = 1000
    await tick(cluster)
    behind = cluster.follower()
    store, keeper = cluster.nodes[behind].store, cluster.nodes[behind].admission.window
    await fill(cluster, 40, first=2)
    await asyncio.to_thread(store.restore, list(store.snapshot()), store.last_applied)
    store._keys_added = keeper._samples[0].keys_added  # as if it had got those keys only with the snapshot
    await hand_over(cluster, behind)
    await keeper.trim()
    await tick(cluster)
    assert counts(cluster) == {40}


async def test_a_node_that_misses_the_first_trim_gets_the_long_window_with_a_snapshot(start):
    cluster = await start(3)
    behind = cluster.follower()
    await cluster.stop(behind)
    await fill(cluster, 20)
    for node in cluster.nodes.values():
        await node.raft.trigger.snapshot(wait_s=DEADLINE_S)
        await node.raft.trigger.purge_log(node.raft.metrics().snapshot.index, wait_s=DEADLINE_S)
    await cluster.start(behind)
    await cluster.settle()
    await fill(cluster, 5, first=20)
    assert counts(cluster) == {25}


async def test_the_window_stays_short_until_the_upgrade_is_finished(start, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(bootstrap, "LEVEL", 0)
        cluster = await start()
    await fill(cluster, 30)
    assert counts(cluster) == {LATEST}
    (await cluster.ask("POST", 1, "/v1/membership/finish-upgrade")).raise_for_status()
    await tick(cluster)
    await fill(cluster, 30, first=30)
    assert counts(cluster) == {LATEST + 30}
