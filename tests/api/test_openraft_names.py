"""Every name that docs/migrating.md gives for one of openraft exists."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

import raft_engine
from raft_engine import errors
from raft_engine.api.pending_write import PendingWrite
from raft_engine.api.raft import Raft
from raft_engine.api.trigger import Trigger
from raft_engine.api.wait import Wait

PAGE = (Path(__file__).resolve().parents[2] / "docs" / "migrating.md").read_text("utf-8")
OPENRAFT = PAGE.partition("## From PySyncObj")[0]
ROWS = [line.split("|")[1:-1] for line in OPENRAFT.splitlines() if line.startswith("| ") and "---" not in line]
NAMES = sorted({name for row in ROWS for name in re.findall(r"`([A-Za-z_.]+)`", row[1])} - {"here"})
HOMES = {"Raft": Raft, "Trigger": Trigger, "Wait": Wait, "PendingWrite": PendingWrite}
MADE_AT_START = {"Raft.progress", "Raft.state_machine"}


def test_names_are_found_on_the_page():
    assert NAMES


@pytest.mark.parametrize("name", NAMES)
def test_a_name_of_the_page_exists(name: str):
    home, _, member = name.partition(".")
    if not member:
        assert hasattr(raft_engine, name) or hasattr(errors, name)
    elif name in MADE_AT_START:
        assert f"self.{member} = " in Path(Raft.__init__.__code__.co_filename).read_text("utf-8")
    else:
        assert hasattr(HOMES[home], member)
