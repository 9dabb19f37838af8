"""A query leaves no key in a defaultdict: recipes/definition/defaultdicts.py."""

from collections import defaultdict
from dataclasses import dataclass, field

import pytest

from raft_engine import Replicated, command, query
from raft_engine.testing.memory_cluster import MemoryCluster


@dataclass
class Shelf:
    counts: defaultdict[str, int] = field(default_factory=lambda: defaultdict(int))


class Shop(Replicated):
    flat: defaultdict[str, int] = defaultdict(int)  # noqa: RUF012
    made: dict[str, dict[str, int]] = defaultdict(lambda: defaultdict(int))  # noqa: RUF012
    listed: dict[str, list[defaultdict[str, int]]]
    shelves: dict[str, Shelf]
    _vague: dict

    def __init__(self):
        super().__init__()
        self._vague = {"a": defaultdict(int)}

    @command
    def fill(self) -> None:
        self.flat["known"] += 1
        self.made["a"]["known"] += 1
        self.listed = {"empty": [], "a": [defaultdict(int, known=1)]}
        self.shelves["a"] = Shelf(defaultdict(int, known=1))
        self._vague["a"]["known"] += 1

    @query
    def counts(self, key: str, fails: bool = False) -> list[int]:
        places = [self.flat, self.made["a"], self.listed["a"][0], self.shelves["a"].counts, self._vague["a"]]
        found = [place[key] for place in places]
        self.made[key][key]
        if fails:
            raise LookupError(key)
        return found


@pytest.fixture
def cluster():
    cluster = MemoryCluster({1: Shop})
    cluster.client(Shop).fill()
    return cluster


def test_a_missing_key_reads_as_its_default_and_is_not_inserted(cluster):
    before = cluster.snapshot(1)
    assert [cluster.client(Shop).counts(key) for key in ("known", "missing")] == [[1] * 5, [0] * 5]
    assert cluster.snapshot(1) == before


def test_a_query_that_fails_leaves_no_key_either(cluster):
    before = cluster.snapshot(1)
    with pytest.raises(LookupError):
        cluster.client(Shop).counts("missing", fails=True)
    assert cluster.snapshot(1) == before


def test_look_leaves_no_key(cluster):
    assert cluster.client(Shop).look(lambda shop: shop.flat["missing"]) == 0
    assert cluster.nodes[1].flat == {"known": 1}


def test_a_defaultdict_that_a_command_puts_into_a_plain_dict_gets_no_key():
    class Votes(Replicated):
        by_poll: dict[str, dict[str, int]]

        @command
        def vote(self, poll: str, choice: str) -> None:
            self.by_poll.setdefault(poll, defaultdict(int))[choice] += 1

    cluster = MemoryCluster({1: Votes})
    cluster.client(Votes).vote("lunch", "soup")
    assert cluster.client(Votes).look(lambda votes: votes.by_poll["lunch"]["salad"]) == 0
    assert cluster.nodes[1].by_poll == {"lunch": {"soup": 1}}
