"""The cluster's lock: one run at a time from any machine, an end of its own, and a loss that is
noticed.
"""

from __future__ import annotations

import datetime as dt
import email.utils
import json
import time

import httpx
import pytest

from raft_engine.common.run_record import LOCK_KEY as KEY
from raftctl.errors import CtlError
from raftctl.runbook import lock as lock_module
from raftctl.runbook.journal import Journal
from raftctl.runbook.lock import ClusterLock, read_lock
from tests.messages import mentions
from tests.raftctl.fake_cluster import problem

PATH = "/v1/kv/raftctl/lock"


def blocking_run(client):
    held = read_lock(client)
    return held and held.blocking("")


def held_by(client, run: str) -> ClusterLock:
    lock = ClusterLock(client, run, "rejoin-node")
    lock.take()
    return lock


def test_a_second_run_gets_the_holder_place_begin_and_expiry_of_the_lock(cluster, client):
    held_by(client, "one")
    holder = read_lock(client).holder
    with pytest.raises(CtlError) as caught:
        held_by(client, "two")
    assert (6, ("no-lock",)) == (caught.value.exit_code, caught.value.rule_ids)
    for word in ("run one", holder.operator, holder.host, holder.since, holder.expires_at):
        assert word in caught.value.message
    assert "--override no-lock" in caught.value.hint


def test_it_is_free_again_when_it_was_given_back(cluster, client):
    held_by(client, "one").release()
    assert {} == cluster.keys
    assert blocking_run(client) is None
    held_by(client, "two")


@pytest.mark.parametrize("carried_out", [True, False])
def test_it_is_given_back_though_a_reply_was_lost(cluster, client, carried_out: bool):
    lock = held_by(client, "one")

    def lost(_request: httpx.Request) -> httpx.Response:
        if carried_out:
            cluster.keys.clear()
        raise httpx.ReadError("reset")

    cluster.answers(PATH, lost, method="DELETE")
    lock.release()
    assert {} == cluster.keys


@pytest.mark.parametrize("outcome", ["undone", "needs_attention"])
def test_what_a_run_of_this_machine_left_when_it_was_over_blocks_no_other_run(
    cluster, client, tmp_path, monkeypatch: pytest.MonkeyPatch, outcome: str
):
    monkeypatch.setenv("RAFTCTL_STATE", str(tmp_path))
    run = Journal.begin("drain-1")
    held_by(client, run.run_id)
    run.write("run_begun", command="drain")
    assert blocking_run(client) is not None
    run.write("run_ended", outcome=outcome)
    run.close()
    if outcome == "needs_attention":
        assert run.run_id in str(blocking_run(client))
        return
    assert blocking_run(client) is None
    held_by(client, "two")
    cluster.rewrite_lock(run="of-another-machine")
    assert blocking_run(client) is not None


def test_it_ends_by_itself_some_time_after_its_holder_died(cluster, client):
    held_by(client, "one")
    cluster.rewrite_lock(expires_at="2020-01-01T00:00:00Z")
    assert blocking_run(client) is None
    held_by(client, "two")
    assert "two" == read_lock(client).holder.run


def test_a_little_later_than_its_time_it_still_counts_because_clocks_differ(cluster, client):

    held_by(client, "one")
    cluster.rewrite_lock(expires_at=(dt.datetime.now(dt.UTC) - dt.timedelta(seconds=5)).isoformat())
    assert "run one" in str(blocking_run(client))


def test_of_two_runs_that_take_it_at_once_one_fails(cluster, client):
    def other_is_first(request: httpx.Request) -> httpx.Response:
        cluster.keys[KEY] = (request.content.replace(b'"two"', b'"one"').replace(b'"token":"', b'"token":"x'), 7)
        return problem(412, "precondition_failed")

    cluster.answers(PATH, other_is_first, method="PUT")
    with pytest.raises(CtlError, match="run one"):
        held_by(client, "two")


@pytest.mark.parametrize("carried_out", [True, False])
def test_a_lost_reply_is_looked_up(cluster, client, carried_out: bool):
    def lost(request: httpx.Request) -> httpx.Response:
        if carried_out:
            cluster.keys[KEY] = (request.content, 7)
        raise httpx.ReadError("reset")

    cluster.answers(PATH, lost, method="PUT")
    lock = held_by(client, "one")
    lock.renew()
    assert "one" == read_lock(client).holder.run


def ahead(cluster, seconds: float) -> None:
    """The nodes' clocks are so far ahead of this machine, except one that is a day behind."""
    for node, off in ((1, seconds), (2, -86400.0), (3, seconds)):
        date = email.utils.formatdate(time.time() + off, usegmt=True)
        cluster.answers("/livez", *[httpx.Response(200, headers={"date": date})] * 9, method="GET", node=node)


@pytest.mark.parametrize("seconds", [-600.0, 600.0])
def test_an_operator_whose_clock_is_wrong_neither_takes_a_lock_nor_loses_his(cluster, client, seconds: float):
    held_by(client, "one")
    right = json.loads(cluster.keys[KEY][0])["expires_at"]
    ahead(cluster, seconds)  # seen from a machine whose clock is wrong
    cluster.rewrite_lock(expires_at=(dt.datetime.fromisoformat(right) + dt.timedelta(seconds=seconds)).isoformat())
    with pytest.raises(CtlError, match="run one") as caught:
        held_by(client, "two")
    assert caught.value.code == "locked"
    cluster.keys.clear()
    held_by(client, "two")
    until = dt.datetime.fromisoformat(json.loads(cluster.keys[KEY][0])["expires_at"])
    assert abs((until - dt.datetime.now(dt.UTC)).total_seconds() - seconds - lock_module.TTL_S) < 60


def test_one_wrong_clock_of_two_does_not_date_the_lock(client, monkeypatch):
    monkeypatch.setattr(client, "clocks", lambda _nodes: {1: (0.0, 1.0), 2: (86400.0, 86401.0)})
    assert lock_module.ClusterClock(client).now() - dt.datetime.now(dt.UTC) < dt.timedelta(hours=1)


def test_it_is_renewed_when_a_quarter_of_its_time_is_over(cluster, client, clock):
    lock = held_by(client, "one")
    writes = len(cluster.mutations)
    clock.sleep(20)
    lock.keep()
    assert writes == len(cluster.mutations)
    clock.sleep(20)
    lock.keep()
    assert writes + 1 == len(cluster.mutations)


@pytest.mark.parametrize("gone", [True, False])
def test_a_lost_lock_is_noticed_at_the_next_renewal(cluster, client, clock, gone: bool):
    lock = held_by(client, "one")
    if gone:
        cluster.keys.clear()
    else:
        cluster.rewrite_lock(run="two", token="other")
    clock.sleep(60)
    with pytest.raises(CtlError) as caught:
        lock.keep()
    assert "lock_lost" == caught.value.code
    assert "runs resume one" in caught.value.hint
    lock.release()
    assert gone or "two" == read_lock(client).holder.run


def test_without_a_quorum_it_is_neither_lost_nor_renewed(cluster, client, clock):
    lock = held_by(client, "one")
    cluster.lead(None)
    clock.sleep(600)
    lock.keep()
    cluster.lead(2, 3)
    clock.sleep(60)
    lock.keep()
    assert "one" == read_lock(client).holder.run


def test_a_new_run_does_not_begin_without_a_quorum(cluster, client):
    cluster.lead(None)
    with pytest.raises(CtlError):
        held_by(client, "one")


def test_a_run_that_goes_on_does_and_takes_it_when_there_is_a_quorum_again(cluster, client, clock):
    held_by(client, "one")
    cluster.lead(None)
    again = ClusterLock(client, "one", "rejoin-node")
    again.take(resuming=True)
    cluster.lead(2, 3)
    again.keep()
    clock.sleep(60)
    again.keep()
    again.release()
    assert {} == cluster.keys


def test_a_run_goes_on_though_a_leader_alone_cannot_have_a_read_confirmed(cluster, client):
    held_by(client, "one")
    for node in (1, 2, 3):
        cluster.answers(PATH, problem(504, "timed_out"), method="GET", node=node)
    ClusterLock(client, "one", "rejoin-node").take(resuming=True)


def test_no_other_run_is_blamed_for_a_lock_that_a_proxy_may_have_taken(cluster, client):
    cluster.answers(PATH, *[httpx.Response(502, html="<html>Bad Gateway</html>")] * 99, method="PUT")
    with pytest.raises(CtlError) as caught:
        ClusterLock(client, "one", "rejoin-node").take()
    assert (caught.value.code, int(caught.value.exit_code)) == ("unclear_answer", 7)
    assert mentions(caught.value.message, "http://127.0.0.1", "PUT", 502)
    assert mentions(caught.value.message, "cluster lock", "120 s")


def test_a_run_takes_over_what_its_dead_process_left_only_on_this_machine(cluster, client):
    held_by(client, "one")
    ClusterLock(client, "one", "rejoin-node").take(resuming=True)
    cluster.rewrite_lock(host="elsewhere")
    with pytest.raises(CtlError, match="on elsewhere"):
        ClusterLock(client, "one", "rejoin-node").take(resuming=True)


def test_it_can_be_taken_by_force_and_the_former_holder_notices(cluster, client, clock):
    first = held_by(client, "one")
    ClusterLock(client, "two", "rejoin-node").take(force=True)
    clock.sleep(60)
    with pytest.raises(CtlError, match="run two"):
        first.keep()


def test_a_key_that_is_not_ours_counts_as_expired(cluster, client):
    cluster.keys[KEY] = (b"somebody's value", 5)
    held_by(client, "one")
    assert json.loads(cluster.keys[KEY][0])["run"] == "one"


def test_a_resumed_run_keeps_the_lock_if_a_renewal_of_its_dead_process_commits_late(cluster, client, monkeypatch):
    held_by(client, "one")
    resumed, put = ClusterLock(client, "one", "rejoin-node"), client.kv_put

    def overtaken(*arguments, **options):
        monkeypatch.setattr(client, "kv_put", put)
        cluster.rewrite_lock()
        return put(*arguments, **options)

    monkeypatch.setattr(client, "kv_put", overtaken)
    resumed.keep()
    assert resumed.is_held
