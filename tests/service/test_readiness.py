"""/readyz of a node inside an application."""

from __future__ import annotations

import asyncio
import threading

import httpx
import pytest

from tests.service.services import Counter, Services

pytestmark = pytest.mark.slow


async def test_a_node_that_returns_is_ready_when_it_has_applied_what_it_missed(tmp_path):
    may_apply = threading.Event()

    class Slow(Counter):
        def may_take_long(self):
            return True

        def apply(self, entries):
            if any(entry.data == b"7" for entry in entries):
                assert may_apply.wait(120)
            return super().apply(entries)

    services = Services(tmp_path)
    await services.start()
    leader = await services.leader()
    away = next(node_id for node_id, raft in services.rafts.items() if raft is not leader)
    await services.stop(away)
    await leader.client_write(b"7", timeout_s=120, forward=True)
    try:
        await services.start(away, state_machine=Slow)
        await services.rafts[away].wait().metrics(lambda seen: seen.leader is not None, "a leader")
        async with httpx.AsyncClient(timeout=60) as client, asyncio.timeout(120):
            assert (await client.get(services.url(away, "/readyz"))).status_code == 503
            may_apply.set()
            while (await client.get(services.url(away, "/readyz"))).status_code != 200:
                pass
    finally:
        may_apply.set()
        await services.stop()
