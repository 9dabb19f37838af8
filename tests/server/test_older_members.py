"""A node names the members whose release is too old: lifecycle/older_members.py."""

from __future__ import annotations

import pytest

from raft_engine.common.installer.differences import is_unsupported
from raft_engine.lifecycle import older_members
from raft_engine.server.node import Node
from raft_engine.transport import handshake
from tests.polling import until
from tests.server.node_files import Files, running

pytestmark = pytest.mark.slow


def too_old(node):
    return [alarm.detail.partition(",")[0] for alarm in node.alarms if alarm.code == "member_too_old"]


async def test_the_alarm_lasts_until_the_member_returns_with_a_release_that_fits(tmp_path, monkeypatch):
    files = Files(tmp_path, 2, bootstrap=True)
    monkeypatch.setattr(handshake, "__version__", "")
    monkeypatch.setattr(Node, "version", "0.8.0")
    async with running(files, 1) as [first]:
        async with running(files, 2):
            await until(lambda: too_old(first))
            assert too_old(first) == ["node 2 runs version 0.8.0"]
        monkeypatch.setattr(Node, "version", "0.9.0")
        asked = []
        monkeypatch.setattr(
            older_members, "is_unsupported", lambda version: asked.append(version) or is_unsupported(version)
        )
        async with running(files, 2):
            await until(lambda: "0.9.0" in asked)
            assert too_old(first) == []
