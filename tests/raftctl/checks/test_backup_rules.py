"""Which node makes a backup, and how old the last backup is."""

from __future__ import annotations

import datetime as dt

import pytest

from raft_engine.common.backup_record import BackupRecord, RecordedLogId
from raftctl.checks.backup_rules import CLOCK_TOLERANCE_S, age_check, age_s, sources, why_not
from raftctl.errors import CtlError
from tests.raftctl.fake_cluster import log_id
from tests.raftctl.polls import BLANK, DAMAGED, MIB, OLDER_COPY, RECOVERING, STOPPED, cases, poll

ALARM = {"alarms": [{"code": "disk_low"}]}
RECORD = BackupRecord(
    taken_at="2026-01-01T00:00:00Z",
    last_log_id=RecordedLogId(1, 1, 9),
    size_bytes=100,
    sha256="5a",
    host="h",
    path="/b/x",
    cluster_id="c",
)


def order(observed, *, stale=False):
    return [status.node_id for status in sources(observed, stale=stale, failed={})]


def after(seconds):
    return RECORD.time + dt.timedelta(seconds=seconds)


@cases(
    "observed, expected",
    {
        "less lag first": (poll(replication={2: {"lag": 1}}), [3, 2, 1]),
        "a lagging follower before the leader": (poll(leader=3, replication={1: {"lag": 9}}), [2, 1, 3]),
        "the leader before a node with an alarm": (poll(leader=3, own={1: ALARM}), [2, 3, 1]),
        "a node with an alarm before a removed one": (
            poll(leader=3, membership={"configs": [[2, 3]]}, own={2: ALARM}),
            [3, 2, 1],
        ),
    },
)
def test_the_best_source_of_a_backup_comes_first(observed, expected):
    assert order(observed) == expected


def test_a_stale_backup_comes_from_the_node_that_has_applied_most():
    observed = poll(own={1: ALARM | {"applied": log_id(102)}, 3: {"applied": log_id(101)}})
    assert order(observed, stale=True) == [1, 3, 2]


def test_of_equally_recent_nodes_a_follower_makes_the_stale_backup():
    assert order(poll(), stale=True) == [2, 3, 1]


@cases(
    "fields, words",
    {
        "stopped": (STOPPED, "engine"),
        "failed": ({"fatal": "disk"}, "engine"),
        "blank": (BLANK, "no data"),
        "nothing is applied": ({"applied": None}, "no data"),
        "recovering": (RECOVERING, "recovering"),
        "an older copy": (OLDER_COPY, "excluded"),
        "another incarnation": ({"incarnation": "e" * 32}, "excluded"),
    },
)
def test_a_node_without_usable_data_makes_no_backup(fields, words):
    observed = poll(own={3: fields})
    assert words in why_not(observed, observed.status(3))


def test_the_node_of_an_application_needs_space_for_its_snapshot():
    polls = [poll(own={3: {"application": "a", "free_bytes": free}}) for free in (16 * MIB - 1, 16 * MIB, None)]
    assert [3 in order(observed) for observed in polls] == [False, True, True]


@pytest.mark.parametrize(
    ("fields", "advised"), [({}, "raftctl doctor"), (DAMAGED, "raftctl backup save FILE --skip-damaged")]
)
def test_a_partial_backup_is_advised_only_for_damaged_data(fields, advised):
    with pytest.raises(CtlError) as error:
        sources(poll(1, own={1: fields}), stale=False, failed={1: "unreadable"})
    assert str(error.value.hint.commands[-1]) == advised


@pytest.mark.parametrize(("seconds", "age"), [(-5, 0), (0, 0), (5, 5)])
def test_the_age_of_a_backup_is_never_negative(seconds, age):
    assert age_s(RECORD, after(seconds)) == age


@pytest.mark.parametrize(
    ("seconds", "condition"),
    [(-CLOCK_TOLERANCE_S - 1, "degraded"), (-CLOCK_TOLERANCE_S, "ok"), (60, "ok"), (61, "degraded")],
)
def test_a_backup_may_be_neither_too_old_nor_dated_far_ahead(seconds, condition):
    assert age_check(RECORD, 60, after(seconds), "c").condition == condition


@pytest.mark.parametrize(("cluster_id", "condition"), [("c", "ok"), ("", "ok"), ("d", "degraded")])
def test_a_backup_of_an_earlier_cluster_does_not_count(cluster_id, condition):
    assert age_check(RECORD, None, after(0), cluster_id).condition == condition
