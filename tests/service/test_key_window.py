"""A key-value store in `open_raft` has the same window of idempotency keys as one in `raft-engine serve`."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from raft_engine import Overloaded
from raft_engine.kv import key_window
from raft_engine.kv.commands import encode_put
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.service import host
from raft_engine.store_access import window_keeper
from tests.lifecycle.trio import Trio
from tests.polling import DEADLINE_S, until

pytestmark = pytest.mark.slow
LATEST, LIMIT = 16, 32


class Stores(Trio):
    def settings(self, node_id):
        return {"state_machine": MemoryStore}


def keyed(name):
    return encode_put(b"k", b"%r" % name, idempotency_key=b"%r" % name)


async def test_the_window_lasts_two_minutes_and_refuses_only_new_keys_when_it_is_full(tmp_path, monkeypatch):
    clock, keepers = SimpleNamespace(now_s=0.0), {}

    def keeper_on_clock(raft, store):
        keepers[raft.node_id] = window_keeper.WindowKeeper(raft, store, lambda: clock.now_s)
        return keepers[raft.node_id]

    monkeypatch.setattr(key_window, "KEYS_MIN", LATEST)
    monkeypatch.setattr(key_window, "KEYS_MAX", LIMIT + LATEST)
    monkeypatch.setattr(window_keeper, "TICK_S", 0.01)
    monkeypatch.setattr(host, "WindowKeeper", keeper_on_clock)
    stores = Stores(tmp_path)
    await stores.start()
    try:
        leader = await stores.leader()
        follower = stores.rafts[min(stores.rafts.keys() - {leader.node_id})]

        async def write(data):
            return (await follower.client_write(data, timeout_s=DEADLINE_S, forward=True)).result

        first = await write(keyed(0))
        await write(keyed(1))
        await until(lambda: all(raft.state_machine._has_long_window for raft in stores.rafts.values()))
        for number in range(2, LIMIT):
            await write(keyed(number))
        await until(lambda: all(keeper.is_full for keeper in keepers.values()))
        leader = await stores.leader()

        with pytest.raises(Overloaded):
            await leader.client_write(keyed("new"))
        answers = []

        async def forward(raft):
            raft._close.__self__._take_forwarded(keyed("new"), answers.append)

        await leader.run(forward)
        assert [answer.code for answer in answers] == ["overloaded"]
        assert (await write(keyed(0))).revision == first.revision
        await write(encode_put(b"k", b"without a key"))

        clock.now_s = 121
        await until(lambda: {raft.state_machine.remembered_count for raft in stores.rafts.values()} <= {LATEST, LATEST + 1})
        await write(keyed("new"))
    finally:
        await stores.stop()
