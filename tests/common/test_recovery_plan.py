"""A plan is read as it was written, or refused."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raft_engine.common.recovery_plan import (
    UnreadablePlanError,
    decode_plan,
    encode_plan,
)
from tests.common.recovery_plans import PLAN


def test_a_plan_is_read_as_it_was_written():
    assert decode_plan(encode_plan(PLAN)) == PLAN
    assert PLAN.survivor(1) == PLAN.survivors[0]
    assert PLAN.survivor(2) is None


def test_it_may_be_formatted_anew_but_not_changed():
    document = json.loads(encode_plan(PLAN))
    assert decode_plan(json.dumps(document, sort_keys=True).encode()) == PLAN
    document["plan"]["chosen"] = 2
    with pytest.raises(UnreadablePlanError, match="was changed"):
        decode_plan(json.dumps(document).encode())


def test_a_later_format_is_named_as_such():
    document = json.loads(encode_plan(PLAN)) | {"format": 9}
    with pytest.raises(UnreadablePlanError, match=r"format 9\b.*format 1\b"):
        decode_plan(json.dumps(document).encode())


@given(st.binary(max_size=80), st.integers(0, 2000))
def test_anything_else_is_refused_in_one_way(data, at):
    whole = encode_plan(PLAN)
    for candidate in (data, whole[: at % len(whole)], whole[: at % len(whole)] + data):
        with pytest.raises(UnreadablePlanError):
            decode_plan(candidate)
    for document in (b"[" * 100_000, b"null", b"7", b'{"format": 1, "sha256": "", "plan": {}}'):
        with pytest.raises(UnreadablePlanError):
            decode_plan(document)
