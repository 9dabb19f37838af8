"""The engine's errors keep the names that sessions have stored: raft_engine/recipes/definition/calls.py."""

from __future__ import annotations

import pickle

import pytest

from raft_engine import LockBusy, LockLost, NotYetSupported, Shared
from raft_engine.recipes.calling.waiting import OverdueError
from raft_engine.recipes.definition.calls import NoSuchCall, UnknownCall, origin_of
from raft_engine.recipes.values.exact import CannotKeep


@pytest.mark.parametrize(
    ("module", "cls"),
    [
        ("exact", CannotKeep),
        ("calls", NotYetSupported),
        ("calls", NoSuchCall),
        ("calls", UnknownCall),
        ("waiting", OverdueError),
        ("locks", LockLost),
        ("locks", LockBusy),
    ],
)
def test_an_error_is_stored_and_found_under_its_released_name(module, cls):
    origin = f"raft_engine.recipes.{module}:{cls.__name__}"
    assert origin == origin_of(cls("text"))
    error = Shared.counter_add.result_again(origin).error
    assert cls is type(error) is type(pickle.loads(pickle.dumps(error)))
