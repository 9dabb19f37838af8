"""`raftctl lock` up to the start of its command. tests/acceptance/test_lock.py has the processes."""

from __future__ import annotations

import threading
from unittest import mock

import httpx
import pytest

from raftctl.keys import locking
from raftctl.supervisor import lock_guard
from raftctl.supervisor.guarded_command import GuardedCommand
from tests.raftctl.fake_cluster import log_id, problem

pytestmark = pytest.mark.usefixtures("cluster")
PATH = "/v1/kv/k"
HELD = (b'{"holder": "ann@web1", "pid": 7, "id": "x"}', 5)

APPLIED = {"log_id": log_id(101), "revision": 5}


def writes(cluster) -> list[str]:
    return [method for method, *_ in cluster.mutations]


@pytest.mark.parametrize(
    "line",
    [
        "k true",
        "k true --dry-run",
        "k echo -- true",
        "k --",
        "-- nice true",
        "--ttl 5s -- nice true",
        "k --ttl 4s -- true",
        "k --ttl 25h -- true",
        "raftctl/lock -- true",
    ],
)
def test_a_wrong_line_sends_nothing(raftctl, cluster, line):
    raftctl(f"lock {line}", code=2)
    assert cluster.requests == []


def test_an_option_of_the_command_does_not_choose_the_format_of_an_error(raftctl):
    assert raftctl("lock k --wrong -- kubectl get pods -o json", code=2).err.startswith("error: ")


@pytest.mark.parametrize("how", ["", "--dry-run"])
def test_a_missing_program_does_not_wait_for_the_lock(raftctl, cluster, how):
    cluster.keys[b"k"] = HELD
    assert raftctl(f"lock k {how} -o json -- no-such-program", code=127).error["code"] == "command_not_found"
    assert cluster.mutations == []


def test_a_dry_run_runs_nothing_and_shows_no_argument(raftctl, cluster, tmp_path):
    result = raftctl(f"lock k --dry-run -o json -- touch {tmp_path}/secret")
    assert result.data == {"key": "k", "ttl_ms": 15000, "program": "touch", "held": False, "changed": True}
    assert not (tmp_path / "secret").exists()
    assert cluster.mutations == []


def test_a_dry_run_names_the_holder(raftctl, cluster):
    cluster.keys[b"k"] = HELD
    assert "ann@web1 (pid 7)" in raftctl("lock k --dry-run -- true").out


@pytest.mark.parametrize("how", ["", "--dry-run"])
def test_the_value_of_another_program_is_not_shown(raftctl, cluster, how):
    cluster.keys[b"k"] = (b"a password", 5)
    assert "password" not in raftctl(f"lock k --timeout 0 {how} -- true", code=6).err


def test_etcd_is_refused(raftctl, cluster):
    raftctl("lock k --engine etcd -- true", code=5)
    assert cluster.mutations == []


@pytest.mark.slow
def test_a_cluster_that_never_answers_is_given_up_without_a_timeout(raftctl, cluster):
    cluster.down = dict.fromkeys((1, 2, 3), httpx.ConnectError("refused"))
    raftctl("lock k -- true", code=4)


def test_a_waiter_outlasts_an_outage_but_not_its_credentials(raftctl, cluster):
    cluster.keys[b"k"] = HELD
    outage = [problem(503, "no_quorum")] * 60
    cluster.answers(PATH, *outage, problem(401, "unauthorized"), method="GET")
    raftctl("lock k -- true", code=12)


@pytest.mark.parametrize(
    ("poll", "code"),
    [(httpx.ConnectError("refused"), 12), (problem(401, "unauthorized"), 5)],
    ids=["silent", "foreign"],
)
def test_a_waiter_asks_again_whether_another_cluster_is_the_successor(raftctl, cluster, poll, code):
    """The waiter that goes on is ended by the refusal after that."""

    def other_cluster(_request):
        cluster.answers("/v1/status", *[poll] * 50, method="GET")
        return problem(409, "other_cluster")

    def take(_request):
        cluster.answers(PATH, *[other_cluster] * 9, problem(403, "forbidden"), method="GET")
        return problem(412, "precondition_failed")

    cluster.answers(PATH, take, method="PUT")
    raftctl("lock k -- true", code=code)


def test_an_outage_at_the_timeout_is_not_reported_as_a_held_lock(raftctl, cluster):
    cluster.keys[b"k"] = HELD
    cluster.answers(PATH, *[problem(503, "no_quorum")] * 1000, method="GET")
    error = raftctl("lock k --timeout 1s -o json -- true", code=None).error
    assert error["code"] == "no_quorum"
    assert "2 s" not in error["message"]  # the limit of the last request is not the user's


def test_a_lock_that_expired_before_its_first_renewal_starts_nothing(raftctl, cluster, tmp_path):
    cluster.answers(PATH, problem(412, "precondition_failed"), method="PATCH")
    raftctl(f"lock k --timeout 0 -- touch {tmp_path}/ran", code=6)
    assert not (tmp_path / "ran").exists()
    assert writes(cluster) == ["PUT", "PATCH"]


@pytest.mark.slow
def test_a_failed_release_keeps_the_exit_code_of_the_command(raftctl, cluster):
    cluster.answers(PATH, *[problem(503, "no_quorum")] * 100, method="DELETE")
    assert "was not released" in raftctl("lock k -- sh -c", "exit 42", code=42).err


@pytest.mark.slow
@pytest.mark.parametrize("program", ["true", "false"])
def test_a_release_that_finds_the_key_gone_is_a_loss(raftctl, cluster, program):
    cluster.answers(PATH, problem(412, "precondition_failed"), method="DELETE")
    assert raftctl(f"lock k --ttl 1h -o json -- {program}", code=9).error["code"] == "lock_lost"


@pytest.mark.slow
def test_a_poll_that_finds_the_key_gone_as_the_command_ends_is_a_loss(raftctl, cluster, monkeypatch):
    told = threading.Event()
    monkeypatch.setattr(GuardedCommand, "stop", lambda _self: told.set())
    monkeypatch.setattr(GuardedCommand, "wait", lambda *_, **__: 0 if told.wait(60) else 1)
    cluster.answers(PATH, *[problem(404, "key_not_found")] * 2, method="GET")  # one read precedes the write
    raftctl("lock k --ttl 1h -- true", code=9)


@pytest.mark.slow
def test_a_repeated_release_proves_no_loss(raftctl, cluster):
    cluster.answers(PATH, problem(504, "timeout"), problem(412, "precondition_failed"), method="DELETE")
    assert "already gone" in raftctl("lock k --ttl 1h -- true").err


@pytest.mark.slow
def test_a_late_release_proves_no_loss(raftctl, cluster, monkeypatch):
    def answer_late(_request):
        monkeypatch.setattr("raftctl.keys.lease.now", lambda: lock_guard.now() + 3600)
        return problem(412, "precondition_failed")

    cluster.answers(PATH, answer_late, method="DELETE")
    assert "already gone" in raftctl("lock k --ttl 1h -- true").err


@pytest.mark.slow
def test_a_renewal_leaves_a_failed_node(raftctl, cluster):
    cluster.answers(PATH, *[problem(500, "fatal")] * 100, method="PATCH", node=1)
    raftctl("lock k -- true")
    asked = [node for method, node, *_ in cluster.mutations if method == "PATCH"]
    assert asked[0] == 1 != asked[-1]


@pytest.mark.slow
def test_a_hanging_renewal_does_not_delay_the_work_of_a_frozen_guard(raftctl, cluster, monkeypatch):
    """raftctl's clock is far ahead, so the guard never acts. The renewal ends only after the command."""
    times = [2 * lock_guard.now() + 10_000]
    for module in ("keys.lease", "supervisor.guarded_command"):
        monkeypatch.setattr(f"raftctl.{module}.now", lambda: times[-1])
    ended = threading.Event()

    def confirm(_request):
        times.append(times[0] + 0.21 * 15)
        return httpx.Response(200, json=APPLIED)

    def hang(_request):
        times.append(times[0] + 0.91 * 15)
        ended.wait()
        raise httpx.ReadTimeout("timed out")

    cluster.answers(PATH, confirm, hang, method="PATCH")
    try:
        raftctl("lock k --ttl 15s -- sleep 1000", code=9)
    finally:
        ended.set()


def test_a_key_of_another_program_draws_no_advice_to_wait(raftctl, cluster):
    cluster.keys[b"k"] = (b"a setting", 5)
    error = raftctl("lock k --timeout 0 -- true", code=6).err
    assert "--expiring" in error
    assert "longer" not in error


def test_an_interrupt_between_the_acquisition_and_the_command_leaves_no_lock(raftctl, cluster, monkeypatch):
    monkeypatch.setattr(GuardedCommand, "__init__", mock.Mock(side_effect=KeyboardInterrupt))
    raftctl("lock k -- true", code=130)
    assert writes(cluster) == ["PUT", "PATCH", "DELETE"]


def test_the_lock_and_its_guard_agree_on_the_time_of_a_loss():
    assert locking.LOST_AT == lock_guard.TERMINATE_AT
