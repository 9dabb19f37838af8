"""Local data does not outlive its state unnoticed: "Keep a cache" in docs/classes.md, testing/outdated_answers.py."""

from __future__ import annotations

import functools
import itertools
import random
import re
import uuid
from typing import ClassVar

import pytest

from raft_engine import Replicated, command, query
from raft_engine.runtime.loop import EngineLoop
from raft_engine.testing import replicated
from raft_engine.testing.replicated import check_replicated
from tests.polling import DEADLINE_S
from tests.samples import sections

slow = pytest.mark.slow


def from_the_guide(*edits):
    [source] = re.findall(r"```python\n(.*?)```", sections("classes.md")["Keep a cache"], re.DOTALL)
    for old, new in edits:
        assert old in source
        source = source.replace(old, new)
    found = {"__name__": __name__, "Replicated": Replicated, "command": command, "query": query}
    exec(source, found)
    return found["RankedStock"]


EMPTIED_BY_COMMANDS = ("self.revision += 1", "self.ranked_revision = -1")


class Flags(Replicated):
    users: dict[str, list[str]]

    @command
    def allow(self, flag: str, users: list[str]) -> None:
        self.users[flag] = users


class EmptiedCache(Flags):
    raft_local = ("name", "cache")

    def __init__(self):
        super().__init__()
        self.name = "any"
        self.cache = {}

    @command
    def allow(self, flag: str, users: list[str]) -> None:
        self.users[flag] = users
        self.cache.clear()

    @query
    def is_on(self, flag: str, user: str) -> bool:
        if (flag, user) not in self.cache:
            self.cache[flag, user] = user in self.users.get(flag, ())
        return self.cache[flag, user]


class CachedProperty(Flags):
    raft_local = ("total",)

    @functools.cached_property
    def total(self):
        return sum(map(len, self.users.values()))

    @command
    def allow(self, flag: str, users: list[str]) -> None:
        self.users[flag] = users
        vars(self).pop("total", None)

    @query
    def count(self) -> int:
        return self.total


class CacheOfCommands(Replicated):
    raft_local = ("cache",)
    prices: dict[str, int]
    charged: int

    def __init__(self):
        super().__init__()
        self.cache = {}

    @command
    def set_price(self, name: str, price: int) -> None:
        self.prices[name] = price
        self.cache.clear()

    @command
    def sell(self, name: str) -> None:
        self.charged += self.cache.setdefault(name, self.prices.get(name, 0))


class AboutTheProcess(Flags):
    """Its queries differ between the nodes, and none of them is outdated."""

    raft_local = ("name", "applied_here", "hits", "upper", "dice")
    ticks: ClassVar = itertools.count()

    def __init__(self):
        super().__init__()
        self.name = uuid.uuid4()
        self.applied_here = 0
        self.hits = 0
        self.upper = {}
        self.dice = random.Random(next(self.ticks))

    @command
    def allow(self, flag: str, users: list[str]) -> None:
        self.users[flag] = users
        self.applied_here += 1

    @query
    def served_by(self) -> uuid.UUID:
        return self.name

    @query
    def load(self) -> int:
        return self.applied_here

    @query
    def hit(self) -> int:
        self.hits += 1
        return self.hits

    @query
    def time(self) -> int:
        return next(self.ticks) // 5

    @query
    def is_sampled(self, _flag: str) -> bool:
        return self.dice.random() < 0.5

    @query
    def shown(self, flag: str) -> list[str]:
        return [self.upper.setdefault(user, user.upper()) for user in self.users.get(flag, ())]


@pytest.fixture
def _one_process(monkeypatch):
    monkeypatch.setattr(replicated, "with_two_hash_seeds", lambda _: [])


@slow
@pytest.mark.usefixtures("_one_process")
@pytest.mark.parametrize(
    ("cls", "finding"),
    [
        (EmptiedCache, r"is_on\(.*\) gives an old answer on node 2, because of the local attribute cache"),
        (CachedProperty, "the local attribute total"),
        (from_the_guide(EMPTIED_BY_COMMANDS), "the local attribute ranked_revision"),
        (CacheOfCommands, "charged differs"),
    ],
    ids=["a dict", "a property", "the guide's class without its revision", "read by commands"],
)
def test_the_check_finds_a_cache_that_commands_empty(cls, finding):
    with pytest.raises(AssertionError, match=rf"{finding}.*revision number.*#keep-a-cache"):
        check_replicated(cls, runs=3)


@slow
@pytest.mark.usefixtures("_one_process")
@pytest.mark.parametrize("cls", [from_the_guide(), AboutTheProcess])
def test_the_check_accepts_local_data_that_cannot_be_outdated(cls):
    check_replicated(cls, runs=3)


@pytest.fixture
def cut_off(monkeypatch):
    """The ids of the nodes that neither get nor send messages."""
    nodes = set()
    receive = EngineLoop.message_received

    def receive_unless_cut_off(loop, sender, message):
        if nodes.isdisjoint((loop._engine.state.me.node_id, sender.node_id)):
            receive(loop, sender, message)

    monkeypatch.setattr(EngineLoop, "message_received", receive_unless_cut_off)
    return nodes


@slow
@pytest.mark.parametrize(
    ("edits", "scarcest_on_follower"), [([], "pears"), ([EMPTIED_BY_COMMANDS], "figs")], ids=["the guide", "no revision"]
)
async def test_only_a_revision_keeps_a_cache_right_on_a_follower_that_catches_up(
    edits, scarcest_on_follower, cut_off, started
):
    services = await started(3, from_the_guide(*edits))
    leader = await services.leader()
    follower = services.rafts[leader.node_id % 3 + 1]
    await leader.state_machine.add("figs", 1)
    await leader.state_machine.add("pears", 2)
    assert ["figs"] == await follower.state_machine.scarcest(1)

    cut_off.add(follower.node_id)
    await leader.state_machine.add("figs", 5)
    written = leader.metrics().committed.index
    await leader.trigger.snapshot(wait_s=DEADLINE_S)
    await leader.trigger.purge_log(written, strict=True, wait_s=DEADLINE_S)
    cut_off.clear()
    await follower.wait(DEADLINE_S).metrics(lambda seen: seen.applied.index >= written, "the snapshot")

    assert ["pears"] == await leader.state_machine.scarcest(1)
    assert [scarcest_on_follower] == await follower.state_machine.scarcest(1)
