"""The clock and the records of expiring keys: raft_engine/kv/expiry.py and common/ttl_keys.py."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raft_engine.common.ttl_keys import TTL_MAX_S, TtlRecord, encode_record, is_ttl_bookkeeping, record_key, record_of
from raft_engine.kv.expiry import AgeClock


def is_due(clock, revision, ttl_s):
    return clock.due_at_s(revision, round(ttl_s * 1000)) <= clock.now_s


@given(st.lists(st.tuples(st.sampled_from(["write", "sample", "forget", "restart"]), st.integers(0, 12)), max_size=60))
def test_no_revision_is_due_before_its_ttl_has_passed(steps):
    clock, now_s, written_at_s = AgeClock(), 0.0, []
    for step, quarters in steps:
        now_s += quarters / 4
        if step == "write":
            written_at_s.append(now_s)
        elif step == "sample":
            clock.sample(len(written_at_s), now_s)
        elif step == "restart":
            clock = AgeClock(clock.ages())
        else:
            clock.forget()
        for revision, at_s in enumerate(written_at_s, 1):
            assert not is_due(clock, revision, now_s - at_s + 0.001)


def test_time_before_the_first_sample_of_a_revision_does_not_count():
    clock = AgeClock()
    clock.sample(1, 0)
    clock.sample(2, 1)
    assert (is_due(clock, 1, 1), is_due(clock, 2, 1), is_due(clock, 3, 1)) == (True, False, False)


@pytest.mark.parametrize(("jump_s", "counted_s"), [(3600, 1), (-3600, 0)])
def test_a_jump_of_time_counts_for_at_most_a_second(jump_s, counted_s):
    clock = AgeClock()
    clock.sample(1, 5000)
    clock.sample(1, 5000 + jump_s)
    assert clock.now_s == counted_s


def test_an_index_that_goes_back_makes_every_revision_new():
    clock = AgeClock()
    for applied, now_s in [(9, 0), (9, 1), (4, 2)]:
        clock.sample(applied, now_s)
    assert not any(is_due(clock, revision, 1) for revision in range(1, 10))


@pytest.mark.slow
def test_the_longest_ttl_is_exact_while_older_samples_are_dropped():
    clock, day = AgeClock(), int(TTL_MAX_S)
    for second in range(1, day + 3000):
        clock.sample(second, second)
        if second > day:
            assert is_due(clock, 1, day)
            assert (is_due(clock, second - day, day), is_due(clock, second - day + 1, day)) == (True, False)
    assert len(clock._indexes) < day + 1100


@pytest.mark.slow
def test_a_day_is_saved_in_few_samples_and_hourly_restarts_add_little_delay():
    clock, day = AgeClock(), int(TTL_MAX_S)
    for second in range(1, day + 1):
        clock.sample(second, second)
        if second % 3600 == 0:
            clock = AgeClock(clock.ages())
            clock.sample(second, second)
    assert len(clock.ages()) < 450
    for age_s in range(1, day, 97):
        assert not is_due(clock, day - age_s, age_s + 0.001)
        assert is_due(clock, day - age_s, age_s - max(1, age_s / 32))


@given(st.binary(min_size=1, max_size=1024), st.integers(1, 86_400_000), st.integers(0, 2**63 - 1))
def test_a_record_is_read_only_under_its_own_key(key, ttl_ms, revision):
    record = TtlRecord(key, ttl_ms, revision)
    assert record_of(record_key(key), encode_record(record)) == record
    assert record_of(record_key(key + b"x"), encode_record(record)) is None


@given(st.binary())
def test_other_values_are_no_records(value):
    assert record_of(record_key(b"a"), value) is None


def test_the_stored_form_of_a_record():
    assert record_key(b"a") == b"raftctl/ttl/ca978112ca1bbdcafac231b39a23dc4d"
    assert encode_record(TtlRecord(b"a", 1500, 12)) == b'{"key_base64":"YQ==","ttl_ms":1500,"revision":12}'


def test_only_the_flag_and_the_records_are_bookkeeping():
    keys = [b"raftctl/ttl", record_key(b"a"), b"raftctl/ttls", b"raftctl/lock", b"ttl"]
    assert list(filter(is_ttl_bookkeeping, keys)) == keys[:2]
