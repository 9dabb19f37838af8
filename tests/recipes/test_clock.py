"""Members with wrong clocks: raft_engine/recipes/calling/clock.py."""

from __future__ import annotations

import sys
import time
from types import SimpleNamespace

import httpx
import pytest

from raft_engine import Replicated, command, connect, reset_time
from raft_engine.api.exactly_once import OPEN
from raft_engine.recipes import member
from raft_engine.recipes.calling.clock import not_ahead
from raft_engine.server.node import Node
from raft_engine.server.node_config import load_node_config
from raft_engine.service.served_class import ServedHost
from raft_engine.testing.memory_cluster import MemoryCluster
from tests.server.node_files import Files
from tests.service.services import Services

FUTURE_MS = 10**13


class Timed(Replicated):
    @command
    def now(self) -> int:
        return self.now_ms


@pytest.mark.parametrize("data", [OPEN, b"", b"\xc1\x04x", Timed.encode("now", {}, now_ms=FUTURE_MS)])
def test_only_exact_calls_are_corrected(data):
    assert data == not_ahead(data)


@pytest.mark.slow
async def test_the_leader_corrects_the_time_of_a_follower(tmp_path, monkeypatch):
    monkeypatch.setattr(member, "time", SimpleNamespace(time_ns=lambda: FUTURE_MS * 10**6))
    services, before_ms = Services(tmp_path, 2, Timed), time.time() * 1000
    try:
        await services.start_without_ticks()
        assert before_ms <= await services.rafts[2].state_machine.now() < FUTURE_MS
    finally:
        await services.stop()


@pytest.mark.slow
async def test_a_time_in_the_future_is_an_alarm_until_it_is_reset(started):
    services = await started(1, machine=Timed)
    timed = connect(Timed, services.url(1, ""), timeout_s=120)

    async def alarms():
        async with httpx.AsyncClient(verify=False, trust_env=False, timeout=120) as client:
            return [alarm["code"] for alarm in (await client.get(services.url(1, "/v1/status"))).json()["alarms"]]

    await services.rafts[1].client_write(Timed.encode("now", {}, now_ms=FUTURE_MS), forward=True)
    assert (FUTURE_MS, ["time_ahead"]) == (await timed.now(), await alarms())
    await reset_time(timed)
    assert (True, []) == (await timed.now() < FUTURE_MS, await alarms())


@pytest.mark.slow
async def test_a_class_that_serve_runs_has_the_alarm_too(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path])
    host = ServedHost(f"{__name__}:Timed")
    node = await Node.open(load_node_config(Files(tmp_path, bootstrap=True).path(1)), host)
    try:
        await node.member.forming.settled()
        assert host.alarms(()) == ()
        await host.handle.client_write(Timed.encode("now", {}, now_ms=FUTURE_MS), forward=True, timeout_s=120)
        assert [alarm.code for alarm in host.alarms(())] == ["time_ahead"]
    finally:
        await node.close()


@pytest.mark.parametrize("moved_ms", [-5000, 5000])
def test_a_reset_only_goes_back_and_is_replayed(moved_ms):
    cluster = MemoryCluster({1: Timed})
    before_ms = cluster.client(Timed).now()
    cluster.clock.now_ms += moved_ms
    reset_time(cluster.client(Timed))
    assert before_ms + min(moved_ms, 0) == cluster.restarted(Timed, None).now_ms
