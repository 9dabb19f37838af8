"""Takes the chance out of elections among the engines in the process of a test.

With random timeouts, a test that is wrong for one of three leaders fails in every third run at
most. Here the nodes time out in a fixed order, and `--leaders 3,1,2` tries a test with another one.
"""

from __future__ import annotations

from functools import wraps
from random import Random

import pytest

from raft_engine.api.raft import Raft

POSITIONS = (0.0, 0.6, 0.9)
"""Where the timeouts of the first, the second and the third node lie within the configured range."""
POSITION_OF_OTHERS = 0.95
SPREAD = 0.05
"""How much each timeout varies, so that two nodes at the same position do not split their votes for ever."""


def node_ids(text: str) -> list[int]:
    return [int(number) for number in text.split(",")]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--leaders", type=node_ids, default="1,2,3", metavar="IDS", help="the order in which nodes time out")


@pytest.fixture(autouse=True, scope="session")
def ordered_timeouts(pytestconfig):
    positions, start = dict(zip(pytestconfig.option.leaders, POSITIONS, strict=False)), Raft.start.__func__

    @wraps(start)
    async def start_in_order(cls, config, me, *, random=None, **options):
        position, chance = positions.get(me.node_id, POSITION_OF_OTHERS), Random()
        return await start(cls, config, me, random=random or (lambda: position + SPREAD * chance.random()), **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Raft, "start", classmethod(start_in_order))
        yield
