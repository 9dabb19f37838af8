"""The released paths of the modules in recipes/values keep working: raft_engine/recipes/__init__.py."""

from __future__ import annotations

import importlib
import subprocess
import sys

import pytest

from raft_engine import recipes
from raft_engine.recipes.calls import origin_of
from raft_engine.recipes.values.exact import CannotKeep


@pytest.mark.parametrize(
    ("old", "name"),
    [
        ("exact", "Writer"),
        ("kinds", "SortedSet"),
        ("fields", "declared_fields"),
        ("names", "Names"),
        ("hints", "hints_of"),
        ("conforming", "conformed"),
        ("encoding", "encode"),
        ("conversion", "convert"),
    ],
)
def test_a_released_path_gives_the_present_module(old, name):
    module = importlib.import_module(f"raft_engine.recipes.{old}")
    assert module is getattr(recipes, old) is sys.modules[getattr(module, name).__module__]


@pytest.mark.slow
def test_a_released_path_can_be_the_first_import():
    subprocess.run([sys.executable, "-c", "from raft_engine.recipes.encoding import encode"], check=True)


def test_an_error_is_stored_under_its_released_name():
    assert "raft_engine.recipes.exact:CannotKeep" == origin_of(CannotKeep())
