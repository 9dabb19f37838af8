"""Times to live, lines of callers and watches: raft_engine/recipes/calling/waiting.py."""

from __future__ import annotations

import pytest

from raft_engine.api.call_style import AWAITED
from raft_engine.recipes.calling.waiting import Place, deadline_after, ttl_in_ms
from tests.recipes.virtual_time import Job, at, in_virtual_time, now

TEN_YEARS_S = 10 * 365 * 86400


@pytest.mark.parametrize(("ttl_s", "ttl_ms"), [(0.0001, 1), (1, 1000), (TEN_YEARS_S, TEN_YEARS_S * 1000)])
def test_a_ttl_of_up_to_ten_years_is_rounded_up_to_milliseconds(ttl_s, ttl_ms):
    assert ttl_ms == ttl_in_ms(ttl_s)


@in_virtual_time
async def test_a_caller_is_not_first_while_the_one_before_it_stays():
    with Place("topic", AWAITED), Place("topic", AWAITED) as second:
        assert (False, 3) == (await second.until_first(deadline_after(3)), now())


@in_virtual_time
async def test_a_caller_is_first_as_soon_as_the_one_before_it_leaves():
    at(1, Place("topic", AWAITED).leave)
    with Place("topic", AWAITED) as second:
        assert (True, 1) == (await second.until_first(deadline_after(3)), now())


@in_virtual_time
async def test_a_watch_does_not_wait_for_the_current_result_or_after_its_deadline():
    job = Job()
    watch = job.shared.raft_watch_lock("job", "waiter.1")
    await watch.now()
    await watch.next(deadline_after(0) - 5)
    assert [0, 0] == [sent.arguments["wait_s"] for sent in job.client.sent]
