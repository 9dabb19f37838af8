"""The released paths of the modules keep working: raft_engine/recipes/released_paths.py."""

from __future__ import annotations

import importlib
import pickle
import subprocess
import sys

import pytest

from raft_engine import recipes
from raft_engine.recipes.definition.calls import origin_of
from raft_engine.recipes.released_paths import PRESENT_BY_RELEASED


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
        ("calls", "Method"),
        ("state", "State"),
        ("codec", "Codec"),
        ("announcing", "Announcer"),
        ("remote", "RemoteClient"),
    ],
)
def test_a_released_path_gives_the_present_module(old, name):
    module = importlib.import_module(f"raft_engine.recipes.{old}")
    assert module is getattr(recipes, old) is sys.modules[getattr(module, name).__module__]


@pytest.mark.slow
@pytest.mark.parametrize(
    "program",
    [
        "from raft_engine.recipes.encoding import encode",
        "from raft_engine.recipes.remote import connect",
        "from raft_engine.recipes import endpoints; endpoints.Access",
        "import sys, raft_engine.recipes; sys.modules['raft_engine.recipes.calls']; assert 'aiohttp' not in sys.modules",
    ],
)
def test_a_released_path_can_be_the_first_import(program):
    subprocess.run([sys.executable, "-c", program], check=True)


@pytest.mark.parametrize("released", PRESENT_BY_RELEASED)
def test_every_released_path_leads_to_a_module(released):
    assert importlib.import_module(released).__spec__.name == PRESENT_BY_RELEASED[released]


@pytest.mark.parametrize(
    "origin",
    [
        "exact:CannotKeep",
        "calls:NotYetSupported",
        "calls:NoSuchCall",
        "calls:NotPlain",
        "calls:UnknownCall",
        "admission:PlainOnly",
        "replaying:MissingAttribute",
        "waiting:OverdueError",
        "locks:LockLost",
        "locks:LockBusy",
    ],
)
def test_an_error_is_stored_under_its_released_name(origin):
    module, name = origin.split(":")
    cls = getattr(getattr(recipes, module), name)
    assert origin_of(cls("text")) == f"raft_engine.recipes.{origin}"
    assert pickle.loads(pickle.dumps(cls)) is cls
