"""What `serve --state-machine` refuses: raft_engine/service/served_class.py."""

from __future__ import annotations

import sys

import pytest

from raft_engine import ConfigError
from raft_engine.recipes import Shared
from raft_engine.service.served_class import load_class, state_kind_named
from raft_engine.types.log_id import BEFORE_LOG


@pytest.fixture(autouse=True)
def own_path(monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path])


def test_shared_needs_no_module():
    assert Shared is load_class("Shared") is load_class("raft_engine.recipes:Shared")


@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("shop.Shop", "neither MODULE:CLASS"),
        ("app/shop.py:Shop", "neither MODULE:CLASS"),
        ("no_such_module:Shop", "PYTHONPATH"),
        ("json:Shop", "attribute 'Shop'"),
        ("json:JSONDecoder", "derived from Replicated"),
    ],
)
def test_what_is_no_state_machine_is_refused(name, words):
    with pytest.raises(ConfigError, match=words):
        load_class(name)


class InDirectory:
    def __init__(self, directory):
        self.directory = directory

    def applied(self):
        return BEFORE_LOG

    apply = snapshot = restore = None


def test_a_new_cluster_gives_the_class_its_directory_as_serve_does(tmp_path):
    with state_kind_named(f"{__name__}:InDirectory").open(tmp_path) as machine:
        assert machine.inner.directory == tmp_path
