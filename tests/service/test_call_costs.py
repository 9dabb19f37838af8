"""A member does no needless work for a call."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from raft_engine import AsyncShared
from raft_engine.recipes.program import Program
from raft_engine.service.handle import ServiceRaft
from raft_engine.service.local_results import LocalResults
from tests.polling import until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("steady_clock")]


@pytest.fixture
async def raft(started):
    raft = await (await started(1, AsyncShared())).leader()
    await until(lambda: raft.state_machine.raft_state.is_recorded)
    for _ in range(2):
        await raft.state_machine.counter("a").add(1)
    return raft


@pytest.mark.parametrize(("owner", "name"), [(LocalResults, "begin"), (Program, "missing_in")])
async def test_a_leader_neither_prepares_to_forward_nor_compares_programs_again(raft, monkeypatch, owner, name):
    monkeypatch.setattr(owner, name, Mock(side_effect=AssertionError))
    assert await raft.state_machine.counter("a").add(1) == 3


async def test_a_member_does_not_watch_for_leadership_if_all_addresses_are_known(started, monkeypatch):
    services = await started(1)
    await services.leader()
    await services.stop()
    monkeypatch.setattr(ServiceRaft, "on_leader_change", watch := Mock())
    await services.start()
    watch.assert_not_called()
