"""A wrong argument raises in the caller, and the engine goes on: raft_engine/api/arguments.py."""

from __future__ import annotations

import asyncio
import inspect
import math
from contextlib import suppress
from decimal import Decimal
from types import SimpleNamespace

import pytest

from raft_engine import Expectation, HardState, LogId, NodeAddress, PeerId, RaftError, sync
from raft_engine.api.trigger import Trigger
from raft_engine.service.handle import ServiceRaft
from raft_engine.types.metrics import RuntimeFlags
from tests.loopback import free_members
from tests.service.services import CONFIG, Counter

pytestmark = pytest.mark.slow

PEER = PeerId(2, "2" * 32)
NOWHERE = NodeAddress("127.0.0.1:1")
VALUES = [
    *(None, True, -1, 2**70, 2.5, math.nan, math.inf, Decimal(2), "5", "\ud800", b"x", bytearray(b"1"), object(), print),
    *([None, "a"], [[1]], {1: 2}, LogId(1, 1, 2), PEER, Expectation("1", [], 5, 5), RuntimeFlags("yes"), HardState(5)),
    *({PEER: "127.0.0.1:1"}, {2: NOWHERE}, {PeerId("2", 2): NOWHERE}, {PeerId(2**70, "2" * 32): NOWHERE}),
    *(
        {PeerId(3, "short"): NOWHERE},
        {PEER: NodeAddress("")},
        {PEER: NodeAddress("127.0.0.1:99999")},
        {1: NodeAddress(5)},
        {1: NodeAddress("\ud800")},
    ),
]
RIGHT = {
    "blocking": False,
    "data": b"1",
    "datas": [b"1"],
    "done": id,
    "function": id,
    "lease": False,
    "marker": b"",
    "start": id,
    "stop": id,
    "to": 1,
    "upto": 2,
    "version": 0,
    "wait_ms": 1000,
    "timeout_s": 1,
}
"""The other arguments of a call."""
LEFT_OUT = {"start", "shutdown", "fail", "exclude", "follow", "use_for_state_machine", "session"}
"""These methods start or end an engine, or need another state machine."""
CALLS = [
    (owner, name)
    for owner in (ServiceRaft, Trigger)
    for name, method in inspect.getmembers(owner, inspect.isfunction)
    if not name.startswith("_") and name not in LEFT_OUT and len(inspect.signature(method).parameters) > 1
]


@pytest.fixture
async def raft(started):
    raft = await (await started(1, Counter())).leader()
    await raft.client_write_many([b"1"] * 5)
    await raft.trigger.snapshot()
    return raft


@pytest.mark.parametrize(("owner", "name"), CALLS)
async def test_no_argument_stops_the_engine(raft, owner, name):
    method = getattr(raft.trigger if owner is Trigger else raft, name)
    parameters = inspect.signature(method).parameters
    right = {parameter: RIGHT[parameter] for parameter in parameters if parameter in RIGHT}
    for parameter in parameters:
        inspect.signature(method).bind(**right | {parameter: None})
        for value in VALUES:
            with suppress(TypeError, ValueError, RaftError):
                if inspect.isawaitable(result := method(**right | {parameter: value})):
                    await result
            await asyncio.sleep(0)
            assert raft.fatal is None, (parameter, value)
    await raft.client_write(b"1")


@pytest.mark.parametrize("own_thread", [False, True])
async def test_a_write_with_a_wrong_option_is_not_applied(started, own_thread):
    raft = await (await started(1, Counter if own_thread else Counter())).leader()
    for options in ({"timeout_s": "5"}, {"timeout_s": "5", "forward": True}, {"expect": {"term": 1}}):
        with pytest.raises(TypeError, match=next(iter(options))):
            await raft.client_write(b"1", **options)
    with pytest.raises(TypeError, match="timeout_s"):
        await raft.client_write_many([b"1"], timeout_s="5")
    assert (await raft.client_write(b"0")).result == 0


async def test_values_of_similar_types_work(raft):
    assert (await raft.trigger.purge_log(2.0, 0)).effective["upto"] == 2
    assert (await raft.trigger.purge_log(math.inf, None, wait_s=math.inf)).effective["upto"] == raft.metrics().snapshot.index
    expect = SimpleNamespace(term=None, leader=1.0, membership_log_id=None, last_log_id=None)
    assert (await raft.barrier(iter(()), marker=bytearray(b"m"), expect=expect)).acked_by == (1,)
    await raft.change_membership(range(1, 2), add_learners=[(PEER, NOWHERE)], blocking=0)
    assert raft.learner_ids == [2]


async def test_a_recorder_with_wrong_parameters_is_logged(raft, caplog):
    raft.record_with(lambda: None)
    await raft.change_membership(add_learners={PEER: NOWHERE}, blocking=False)
    await raft.client_write(b"1")
    assert "record_with" in caplog.text


def test_a_blocking_caller_gets_the_error(tmp_path):
    with sync.open_raft(tmp_path, node_id=1, members=free_members(1), state_machine=Counter, config=CONFIG) as raft:
        written = raft.write(b"1")
        with pytest.raises(TypeError, match="upto must be an integer, not LogId; pass its index"):
            raft.run(lambda raft: raft.trigger.purge_log(written.log_id))
        assert raft.write(b"1").result == 2


async def test_the_text_no_grants_no_permission(raft):
    with pytest.raises(TypeError, match="allow must be True or False"):
        await raft.trigger.allow_next_revert(2, "no")
