"""Which threads a node uses inside an application: common/system/threads.py and service/state_machine.py."""

from __future__ import annotations

import asyncio
import itertools
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import raft_engine
from raft_engine import AsyncShared, EntryKind, Shared
from raft_engine.service import state_machine
from raft_engine.types.entry import make_entry
from tests.service.lottery import Lottery
from tests.service.services import Counter, Services


@pytest.mark.slow
async def test_a_node_works_without_the_default_executor(tmp_path):
    closed = ThreadPoolExecutor()
    closed.shutdown()
    asyncio.get_running_loop().set_default_executor(closed)
    services = Services(tmp_path, 2)
    members = {node: member.raft.replace("127.0.0.1", "localhost") for node, member in services.members.items()}
    try:
        await asyncio.gather(*(services.start(node, members=members, state_machine=Lottery()) for node in members))
        lottery = (await services.leader()).state_machine
        await lottery.draw()
        assert lottery.ticket == await lottery.look(lambda state: state.ticket)
    finally:
        await services.stop()


@pytest.mark.slow
def test_no_module_of_the_engine_calls_the_default_executor():
    call = re.compile(r"\bto_thread\(|run_in_executor\(\s*None|loop(\(\))?\.get(addr|name)info\(")
    assert [] == [path for path in Path(raft_engine.__file__).parent.rglob("*.py") if call.search(path.read_text())]


@pytest.mark.parametrize(("took_s", "slow_after_s", "quick_after_s"), [(0.03, 1, 10), (0.3, 3000, 4000)])
def test_a_slow_state_machine_returns_to_the_event_loop(tmp_path, monkeypatch, took_s, slow_after_s, quick_after_s):
    now = [0.0]

    class Slow(Counter):
        def apply(self, entries):
            now[0] += took_s
            return super().apply(entries)

    monkeypatch.setattr(state_machine, "monotonic", lambda: now[0])
    machine = state_machine.ServiceMachine(Slow(), tmp_path / "keys", has_own_loop=True)
    machine.apply([make_entry(1, 1, 1, EntryKind.NORMAL, b"1")])
    now[0] = slow_after_s
    assert machine.may_take_long()
    now[0] = quick_after_s
    assert not machine.may_take_long()


class Derived(Shared):
    pass


@pytest.mark.parametrize(("cls", "is_slow"), [(Shared, False), (AsyncShared, False), (Derived, True)])
def test_a_busy_machine_does_not_make_plain_shared_slow(tmp_path, monkeypatch, cls, is_slow):
    monkeypatch.setattr(state_machine, "monotonic", itertools.count().__next__)
    machine = state_machine.ServiceMachine(cls(), tmp_path / "keys", has_own_loop=True)
    machine.apply([make_entry(1, 1, 1, EntryKind.BLANK, b"")])
    assert machine.is_slow == is_slow
