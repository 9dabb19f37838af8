"""No snapshot drops data that it cannot store: recipes/definition/unstorable.py."""

from __future__ import annotations

import json
import logging
import queue
import sqlite3
import threading
from collections import defaultdict, deque
from contextlib import asynccontextmanager, closing
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raft_engine import ConfigError, Refused, Replicated, command, open_raft
from raft_engine.testing.memory_cluster import MemoryCluster
from raft_engine.types.log_id import BEFORE_LOG
from tests.loopback import free_members
from tests.service.services import node_of


class Account:
    def __init__(self):
        self.guard = threading.Lock()
        self.balance = 0

    def deposit(self):
        with self.guard:
            self.balance += 1
        return self.balance


def bank(first, use, local=()):
    class Bank(Replicated):
        raft_local = local

        def __init__(self):
            super().__init__()
            self.held = first()

        @command
        def run(self):
            return use(self.held)

    return Bank


def after_a_command(cls):
    cluster = MemoryCluster({1: cls})
    cluster.client(cls).run()
    return cluster


@asynccontextmanager
async def running(directory, members, machine):
    raft = await open_raft(directory, node_id=1, members=members, state_machine=machine)
    try:
        yield raft
    finally:
        await raft.shutdown()


def deposit_by_name(accounts):
    return accounts.setdefault("ann", Account()).deposit()


DATA = {
    "objects with locks": (dict, deposit_by_name),
    "a helper with a lock": (Account, Account.deposit),
    "a queue": (queue.Queue, lambda held: held.put(1)),
    "closures of commands": (list, lambda held: held.append(lambda: held)),
    "names of locks": (dict, lambda held: held.update(ann=threading.Lock())),
    "a deletion": (lambda: {"ann": Account()}, dict.clear),
}


@pytest.mark.parametrize("case", DATA)
def test_data_fails_the_snapshot_with_both_remedies(case):
    cluster = after_a_command(bank(*DATA[case]))
    with pytest.raises(TypeError, match=r"Bank\.held: .*plain data.*raft_local"):
        cluster.snapshot(1)


@pytest.mark.parametrize("case", DATA)
def test_raft_local_lets_the_snapshot_pass(case):
    assert after_a_command(bank(*DATA[case], local=("held",))).snapshot(1)


def test_a_function_that_a_command_chooses_is_data():
    class Chooser(Replicated):
        @command
        def run(self):
            self.rounding = round

    with pytest.raises(TypeError, match=r"Chooser\.rounding"):
        after_a_command(Chooser).snapshot(1)


LAYERS = [
    (lambda inner: [print, inner], lambda outer: outer[1]),
    (lambda inner: (inner,), lambda outer: outer[0]),
    (lambda inner: deque([inner]), lambda outer: outer[0]),
    (lambda inner: defaultdict(list, key=inner), lambda outer: outer["key"]),
    (lambda inner: SimpleNamespace(log=logging.getLogger("app"), inner=inner), lambda outer: outer.inner),
]


@given(st.lists(st.sampled_from(LAYERS), max_size=5))
def test_data_at_any_depth_is_noticed_and_reset(layers):
    def first():
        value = Account()
        for wrap, _ in layers:
            value = wrap(value)
        return value

    def deposit(value):
        for _, unwrap in reversed(layers):
            value = unwrap(value)
        return value.deposit()

    cls = bank(first, deposit)
    cluster = MemoryCluster({1: cls})
    _, empty = cluster.snapshot(1)
    for _ in range(3):
        assert 1 == cluster.client(cls).run()
        with pytest.raises(TypeError, match=r"Bank\.held"):
            cluster.snapshot(1)
        cluster.nodes[1].restore(empty, BEFORE_LOG)


@pytest.mark.parametrize("first", [threading.Lock, threading.RLock, threading.Condition, logging.getLogger])
def test_a_lock_or_logger_keeps_every_snapshot(first):
    cluster = after_a_command(bank(first, bool))
    assert cluster.snapshot(1)
    assert "" == cluster.nodes[1]._raft_why_log_is_safer()


@pytest.mark.parametrize("first", [Account, threading.Event, lambda: print, lambda: {"json": json.dumps}])
def test_a_value_without_new_data_prevents_only_the_snapshot_of_a_stop(first):
    cluster = after_a_command(bank(first, bool))
    assert cluster.snapshot(1)
    assert "held" in cluster.nodes[1]._raft_why_log_is_safer()


@pytest.mark.parametrize("local", [(), ("held",)])
def test_the_callbacks_of_the_process_survive_a_restore(local):
    cluster = after_a_command(bank(dict, bool, local))
    node = cluster.nodes[1]
    node.held["paid"] = [print]
    node.restore(cluster.snapshot(1)[1], BEFORE_LOG)
    assert {"paid": [print]} == node.held
    assert bool(local) == (node._raft_why_log_is_safer() == "")


def test_a_database_is_neither_dropped_nor_given_the_log_twice():
    with closing(sqlite3.connect(":memory:")) as database:
        cls = bank(lambda: database, lambda held: held.execute("create table paid (amount)").rowcount)
        cluster = MemoryCluster({1: cls})
        _, empty = cluster.snapshot(1)
        cluster.client(cls).run()
        with pytest.raises(TypeError, match=r"Bank\.held"):
            cluster.snapshot(1)
        with pytest.raises(ConfigError, match=r"Bank\.held"):
            cluster.nodes[1].restore(empty, BEFORE_LOG)


@pytest.mark.slow
@pytest.mark.parametrize(
    "cls", [bank(dict, deposit_by_name), bank(Account, Account.deposit), bank(dict, deposit_by_name, ("held",))]
)
async def test_clean_stops_keep_every_deposit(tmp_path, cls):
    members = free_members(1)
    for balance in (1, 2):
        async with running(tmp_path, members, cls) as raft:
            assert balance == await raft.state_machine.run()


@pytest.mark.slow
async def test_a_node_with_the_alarm_keeps_its_log_and_restarts_its_engine(tmp_path):
    machine = bank(Account, Account.deposit)()
    async with running(tmp_path, free_members(1), machine) as raft:
        await machine.run()
        with pytest.raises(Refused):
            await raft.trigger.snapshot()
        seen = await raft.wait().metrics(lambda seen: "Bank.held" in str(seen.alarms), "the alarm")
        assert BEFORE_LOG == seen.snapshot == seen.purged
        await node_of(raft).stop_raft()
        await node_of(raft).start_raft()
        assert 2 == await machine.run()
