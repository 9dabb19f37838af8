"""How a node closes: server/node.py."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock

import pytest

from tests.server.node_files import Files


@pytest.mark.slow
@pytest.mark.parametrize("error", [asyncio.CancelledError, RuntimeError])
async def test_a_node_releases_its_directory_and_ports_after_an_interrupted_hand_over(tmp_path, error):
    files = Files(tmp_path)
    node = await files.open(1)
    node.member.hand_over = AsyncMock(side_effect=error)
    with pytest.raises(error):
        await node.close()
    assert node.raft is None
    reopened = await files.open(1)
    await reopened.close()
