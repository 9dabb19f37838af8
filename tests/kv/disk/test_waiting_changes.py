"""The changes that a list takes from the layers: raft_engine/kv/disk/waiting_changes.py."""

from __future__ import annotations

import random

from raft_engine.kv.disk import waiting_changes
from raft_engine.kv.disk.waiting_changes import BEYOND_KEYS, KeyOrder, WaitingChanges


def layer(items):
    return items, KeyOrder(items)


def test_a_range_has_the_newest_changes_of_one_moment(monkeypatch):
    monkeypatch.setattr(waiting_changes, "RUN_KEYS", 5)
    chance = random.Random(0)
    layers, model = [layer({})], {}

    def draw_key(least):
        return bytes(chance.choices(b"\0ab\xff", k=chance.randint(least, 3)))

    for revision in range(300):
        if chance.random() < 0.03:
            layers.insert(0, layer({}))
        prefix = draw_key(0)
        start, end = prefix + draw_key(0)[:1], prefix + BEYOND_KEYS
        waiting = WaitingChanges(layers, [prefix])
        wanted = {key: item for key, item in model.items() if start <= key < end}
        for _ in range(chance.randrange(9)):
            key = draw_key(1)
            layers[0][0][key] = model[key] = chance.choice([None, (b"v", revision)])
        assert waiting.between(start, end) == wanted
    assert WaitingChanges(layers, [b""]).merged() == model


def test_a_few_keys_are_copied_without_the_others():
    _, order = layer({b"few/1": None} | {b"other/%d" % number: None for number in range(3000)})
    assert order.copy_for([b"few/"]) == {b"few/1": None}


def test_a_batch_that_arrives_during_the_search_is_copied_whole(monkeypatch):
    items, order = layer({b"k1": (b"old", 1)})
    batch = {b"k1": (b"new", 2), b"k2": (b"new", 2)}
    search = order.between
    monkeypatch.setattr(order, "between", lambda *bounds: items.update(batch) or search(*bounds))
    assert order.copy_for([b"k"]) == batch
