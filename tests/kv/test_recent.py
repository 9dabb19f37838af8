"""The window of the latest changes."""

from __future__ import annotations

import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raft_engine.kv import recent
from raft_engine.kv.commands import PUT, Check, Condition, Delete, Put, encode_operations, encode_put
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.kv.recent import ChangeWindow, OutsideWindowError, changes_in
from raft_engine.types.entry import EntryKind, make_entry

KEYS = st.sampled_from([b"a", b"b", b"c"])
CONDITIONS = st.sampled_from([None, None, Condition(absent=True), Condition(revision=1)])
OPERATIONS = st.one_of(
    st.builds(Put, KEYS, st.binary(max_size=2), CONDITIONS),
    st.builds(Delete, KEYS, CONDITIONS),
    st.builds(Check, KEYS, st.none()),
)
COMMANDS = st.builds(encode_operations, st.lists(OPERATIONS, min_size=1, max_size=3), st.sampled_from([None, None, b"once"]))


def store_with_window() -> MemoryStore:
    store = MemoryStore()
    store._change_window = ChangeWindow(0)
    return store


def apply(store: MemoryStore, commands: list[bytes], first: int | None = None) -> None:
    numbered = enumerate(commands, first or store.last_applied.index + 1)
    store.apply([make_entry(1, 1, index, EntryKind.NORMAL, data) for index, data in numbered])


@pytest.mark.slow
@given(st.lists(st.lists(COMMANDS | st.just(b"no command"), min_size=1, max_size=4), max_size=5))
def test_the_changes_lead_to_the_state_and_the_listener_learns_their_keys(batches):
    store = store_with_window()
    window = store._change_window
    advances = []
    window.listener = advances.append
    copy = {}
    for batch in batches:
        apply(store, batch)
        after, upto, groups = advances.pop()
        changed = set()
        for revision, record in enumerate(window.read(after, upto)[0], after + 1):
            for change in changes_in(record) if record else ():
                copy[change.key] = (change.value, revision) if change.kind == PUT else None
                changed.add(change.key)
        assert changed == {key for keys in groups for key in keys}
        assert [copy.get(key) for key in (b"a", b"b", b"c")] == [store.get(key) for key in (b"a", b"b", b"c")]


def test_entries_that_were_left_out_are_a_gap():
    store = store_with_window()
    apply(store, [encode_put(b"k", b"")])
    apply(store, [encode_put(b"k", b"")], first=5)
    assert 1 == len(store._change_window.read(4, 5)[0])
    with pytest.raises(OutsideWindowError):
        store._change_window.read(1, 5)


def test_a_batch_that_is_larger_than_the_window_is_kept(monkeypatch):
    monkeypatch.setattr(recent, "PART_BYTES", 1)
    monkeypatch.setattr(recent, "WINDOW_BYTES", 10)
    store = store_with_window()
    for _ in range(2):
        apply(store, [encode_put(b"k", bytes(100))] * 2)
    assert (2, 4) == (store._change_window.after, store._change_window.upto)


@pytest.mark.slow
@pytest.mark.parametrize("value_bytes", [0, 5000])
def test_the_memory_of_a_window_stays_within_its_size(monkeypatch, value_bytes):
    monkeypatch.setattr(recent, "PART_BYTES", 16 * 1024)
    monkeypatch.setattr(recent, "WINDOW_BYTES", 512 * 1024)
    store = store_with_window()
    tracemalloc.start()
    try:
        while store.last_applied.index < 2 * recent.WINDOW_BYTES // (100 + value_bytes):
            apply(store, [encode_put(b"k", bytes(value_bytes))])
        with_window, _ = tracemalloc.get_traced_memory()
        store._change_window = None
        without, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert recent.WINDOW_BYTES / 2 < with_window - without <= recent.WINDOW_BYTES
