"""Durations and numbers as people type them: raft_engine/common/texts/quantities.py."""

from __future__ import annotations

import contextlib

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raft_engine.common.texts.quantities import seconds, whole_number
from tests.properties import examples


@pytest.mark.parametrize(
    ("written", "meant"),
    [
        ("300", 300),
        (300, 300),
        (0.5, 0.5),
        ("500ms", 0.5),
        ("5 min", 300),
        ("5m", 300),
        ("90 seconds", 90),
        ("1h30m", 5400),
        ("1 h 30 min", 5400),
        (" 1.5H ", 5400),
        ("2 days", 172_800),
        ("1 week", 604_800),
    ],
)
def test_a_duration_is_what_its_writer_means(written, meant):
    assert seconds(written) == meant


@pytest.mark.parametrize(
    "written", ["", "soon", "5x", "1,5h", "-3s", "1m1h", "1 5", "5 minutes ago", True, -1, float("nan"), float("inf")]
)
def test_what_is_no_duration_is_refused_with_examples(written):
    with pytest.raises(ValueError, match=r"is not a duration; write 500ms, 30s, 5m, 1h30m"):
        seconds(written)


@pytest.mark.parametrize(("written", "meant"), [("0", 0), ("1200", 1200), (" 7 ", 7), ("10_000", 10_000)])
def test_a_whole_number(written, meant):
    assert whole_number(written) == meant


@pytest.mark.parametrize("written", ["1.000", "10,000", "1'000", "1 000"])
def test_a_grouped_number_is_refused_as_it_may_mean_two(written):
    with pytest.raises(ValueError, match=r"is ambiguous; write 10?000 if that is meant"):
        whole_number(written)


@pytest.mark.parametrize("written", ["", "latest", "1.5", "-1", "1_0", "\u0661"])
def test_what_is_no_whole_number_is_refused(written):
    with pytest.raises(ValueError, match="whole number"):
        whole_number(written)


@pytest.mark.slow
@settings(max_examples=examples(300))
@given(st.text(max_size=20))
def test_any_text_is_a_duration_or_refused(text):
    with contextlib.suppress(ValueError):
        assert 0 <= seconds(text) < float("inf")
