"""Notification of an engine's progress and of leader changes:
raft_engine/api/leader_watch.py.
"""

from __future__ import annotations

import asyncio

import pytest

from raft_engine.api.leader_watch import LeaderChange, LeadershipWatch, Progresses, leader_changes
from raft_engine.errors import Stopped, WaitTimeout
from raft_engine.types.ids import NodeId, Term
from raft_engine.types.metrics import ServerState
from raft_engine.types.vote import Vote
from tests.core.builder import at
from tests.messages import mentions
from tests.runtime.scripted import Scene, turns

# -- progress --------------------------------------------------------------------------------------

POINTERS = {"log": "last_log", "committed": "committed", "applied": "applied", "snapshot": "snapshot", "purged": "purged"}


@pytest.mark.parametrize(("name", "field"), POINTERS.items())
async def test_a_pointer_is_read_and_waited_for_by_index_and_by_log_id(scene: Scene, name, field):
    progress = getattr(Progresses(scene.watch), name)
    by_index = asyncio.ensure_future(progress.wait_until_ge(3))
    by_log_id = asyncio.ensure_future(progress.wait_until_ge(at(2, 3)))
    await turns(10)
    await scene.settle(**{field: at(1, 4)})
    assert (at(1, 4), True, False) == (progress.get(), by_index.done(), by_log_id.done())
    scene.show(**{field: at(2, 3)})
    assert at(2, 3) == await by_log_id


async def test_a_vote_is_waited_for_by_term_and_by_vote(scene: Scene):
    progress = Progresses(scene.watch).vote
    by_term = asyncio.ensure_future(progress.wait_until_ge(2))
    by_vote = asyncio.ensure_future(progress.wait_until_ge(Vote(2, 1, True)))
    await turns(10)
    await scene.settle(vote=Vote(Term(2), NodeId(3), committed=False))
    assert (True, False) == (by_term.done(), by_vote.done())
    scene.show(vote=Vote(Term(2), NodeId(3), committed=True))
    assert Vote(Term(2), NodeId(3), committed=True) == await by_vote


async def test_a_wait_in_vain_says_for_what(scene: Scene):
    with pytest.raises(WaitTimeout, match="applied >= 7"):
        await Progresses(scene.watch).applied.wait_until_ge(7, timeout_s=0)


async def test_a_wait_ends_with_the_engine(scene: Scene):
    waiting = asyncio.ensure_future(Progresses(scene.watch).applied.wait_until_ge(7))
    await turns(10)
    scene.show(state=ServerState.SHUTDOWN)
    with pytest.raises(Stopped):
        await waiting


async def test_progress_is_followed_until_the_engine_ends(scene: Scene):
    async def follow() -> list[int]:
        return [applied.index async for applied in Progresses(scene.watch).applied]

    following = asyncio.ensure_future(follow())
    await turns(10)
    for what in ({"applied": at(1, 2)}, {"term": 9}, {"applied": at(1, 5)}, {"state": ServerState.SHUTDOWN}):
        await scene.settle(**what)
    assert [0, 2, 5] == await following


async def test_what_changes_while_the_follower_is_busy_is_not_missed(scene: Scene):
    progress = aiter(Progresses(scene.watch).applied)
    assert 0 == (await anext(progress)).index
    scene.show(applied=at(1, 2))
    assert 2 == (await anext(progress)).index


# -- who leads -------------------------------------------------------------------------------------


async def test_every_change_of_leader_is_reported_until_the_engine_ends(scene: Scene):
    async def follow() -> list[LeaderChange]:
        return [change async for change in leader_changes(scene.watch)]

    following = asyncio.ensure_future(follow())
    await turns(10)
    for what in (
        {"term": 1, "leader": NodeId(2)},
        {"applied": at(1, 2)},
        {"term": 2, "leader": None},
        {"term": 2, "leader": NodeId(2)},
        {"state": ServerState.SHUTDOWN, "leader": None},
    ):
        await scene.settle(**what)
    changes = [(0, None), (1, 2), (2, None), (2, 2), (2, None)]
    assert [LeaderChange(Term(term), leader) for term, leader in changes] == await following


async def test_the_beginning_and_the_end_of_leadership_are_reported_in_pairs(scene: Scene):
    calls: list[tuple[str, int]] = []

    async def start(term: Term) -> None:
        await asyncio.sleep(0)
        calls.append(("start", term))

    def stop(term: Term) -> None:
        calls.append(("stop", term))

    LeadershipWatch(scene.watch, start, stop)
    await turns(10)
    for what in (
        {"term": 1, "state": ServerState.LEADER, "applied": at(1, 2)},
        {"applied": at(1, 3)},
        {"term": 3, "applied": at(3, 4)},
        {"state": ServerState.FOLLOWER},
        {"term": 4, "state": ServerState.LEADER, "applied": at(4, 5)},
        {"state": ServerState.SHUTDOWN},
    ):
        await scene.settle(**what)
    assert [("start", 1), ("stop", 1), ("start", 3), ("stop", 3), ("start", 4), ("stop", 4)] == calls


async def test_a_callback_that_fails_does_not_end_the_watch(scene: Scene, caplog):
    calls: list[int] = []

    def start(term: Term) -> None:
        raise ValueError("an application's mistake")

    LeadershipWatch(scene.watch, start, calls.append)
    await turns(10)
    await scene.settle(term=1, state=ServerState.LEADER, applied=at(1, 2))
    await scene.settle(state=ServerState.FOLLOWER)
    assert [1] == calls
    assert mentions(caplog.text, "callback", "term 1")


async def test_a_closed_watch_calls_no_callback(scene: Scene):
    calls: list[int] = []
    watch = LeadershipWatch(scene.watch, calls.append, calls.append)
    await turns(10)
    await watch.close()
    await scene.settle(term=1, state=ServerState.LEADER, applied=at(1, 2))
    assert [] == calls


@pytest.mark.parametrize("end", [{"state": ServerState.FOLLOWER}, {"state": ServerState.SHUTDOWN}])
async def test_work_that_goes_on_until_it_is_cancelled_ends_with_the_term(scene: Scene, end):
    calls: list[str] = []

    async def work(term: Term) -> None:
        calls.append(f"begins {term}")
        try:
            await asyncio.Event().wait()
        finally:
            calls.append(f"ends {term}")

    LeadershipWatch(scene.watch, work, lambda term: calls.append(f"stop {term}"))
    await turns(10)
    await scene.settle(term=1, state=ServerState.LEADER, applied=at(1, 2))
    await scene.settle(**end)
    assert ["begins 1", "ends 1", "stop 1"] == calls


async def test_a_leader_starts_its_work_when_it_has_applied_what_was_acknowledged_before(scene: Scene):
    calls: list[int] = []
    LeadershipWatch(scene.watch, calls.append, calls.append)
    await turns(10)
    await scene.settle(term=2, state=ServerState.LEADER, applied=at(1, 7))
    assert [] == calls
    await scene.settle(applied=at(2, 9))
    assert [2] == calls


async def test_a_change_between_reading_metrics_and_version_is_not_missed():
    """The engine may run in another thread."""
    scene = Scene()
    read = scene.watch.current

    def changes_at_once():
        seen = read()
        if seen.leader is None:
            scene.show(leader=NodeId(2))
        return seen

    scene.watch.current = changes_at_once
    changes = leader_changes(scene.watch)
    async with asyncio.timeout(120):
        assert [None, 2] == [(await anext(changes)).leader, (await anext(changes)).leader]
