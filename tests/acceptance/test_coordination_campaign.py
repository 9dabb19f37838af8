"""A short round of the coordination campaign, and the proof that the campaign finds each planted bug."""

from __future__ import annotations

import pytest

from tests.campaigns.coordination.oracles import violations
from tests.campaigns.coordination.planted import BUGS, NEEDED_FAULT, tree_with
from tests.campaigns.coordination.rounds import SHORT, Step, play

pytestmark = pytest.mark.full

SEEDS = range(1, 4)
"""A busy machine can hide a bug from one round."""
EARLIER_SYMPTOM = {"keeps_its_token": "the request has a token that this node does not know"}
"""A client that fails with this error ends the round, perhaps before the oracle has anything to judge."""


@pytest.mark.slow
def test_a_short_round_keeps_every_promise(tmp_path):
    assert violations(play(tmp_path, 1, SHORT)) == []


@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_found(tmp_path, name):
    source = tree_with(BUGS[name], tmp_path / "source")
    steps = [Step(NEEDED_FAULT[name])] if name in NEEDED_FAULT else SHORT
    found = []
    for seed in SEEDS:
        found += violations(play(tmp_path / str(seed), seed, steps, source))
        if any(one.startswith(f"{BUGS[name].by}: ") for one in found):
            return
        if name in EARLIER_SYMPTOM and any(EARLIER_SYMPTOM[name] in one for one in found):
            return
    pytest.fail(f"{BUGS[name].by} has not found the bug; the other findings are {found}")
