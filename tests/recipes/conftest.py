"""Fixtures for all tests of this directory."""

import pytest

from raft_engine.api import session
from raft_engine.recipes.calling import once
from tests.polling import DEADLINE_S
from tests.service.conftest import started
from tests.steady_clock import steady_clock

__all__ = ["started", "steady_clock"]


@pytest.fixture(autouse=True)
def patient_calls(monkeypatch):
    """Keeps a slow member from changing the outcome of a call."""

    monkeypatch.setattr(once, "WITHIN_S", DEADLINE_S)
    monkeypatch.setattr(session, "ATTEMPT_S", DEADLINE_S / 4)  # only attempts with equal limits share a request
