"""The released paths of the modules keep working: raft_engine/management/__init__.py."""

from __future__ import annotations

import importlib
import sys

import pytest

from raft_engine import management


@pytest.mark.parametrize(
    ("old", "name"),
    [
        ("access", "Role"),
        ("conditions", "read_preconditions"),
        ("forwarded_keys", "needs_leader"),
        ("log_throttle", "Recent"),
        ("log_writer", "LogWriter"),
        ("problems", "malformed"),
        ("proxies", "client_address"),
        ("request_response", "Reply"),
        ("schema", "Status"),
        ("store_reads", "read_off_loop"),
    ],
)
def test_a_released_path_gives_the_present_module(old, name):
    module = importlib.import_module(f"raft_engine.management.{old}")
    assert module is getattr(management, old) is sys.modules[getattr(module, name).__module__]
