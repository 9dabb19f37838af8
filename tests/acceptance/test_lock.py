"""`raftctl lock` on real nodes and processes: the command has ended before the lock can pass on."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
import uuid
from contextlib import closing
from pathlib import Path
from unittest import mock

import pytest

from raftctl.cli import program
from raftctl.client.transport import NoReplyError
from raftctl.keys import Keys, LockBusy
from raftctl.keys.threads import ThreadDriver
from tests.acceptance.cluster import DEADLINE_S, QUICK, Cluster, Running
from tests.acceptance.gate import Gate
from tests.polling import wait_until
from tests.ports import free_ports
from tests.processes_of_command import has_ended, parent_of, pid_in

pytestmark = pytest.mark.slow

STUBBORN = "trap '' TERM; sleep 1000 & echo $! > {}; wait"
"""Only SIGKILL ends it, and the process that it names is a child of the command."""
UNTIL_TOLD = "echo $$ > {0}; until [ -e {0}.go ]; do sleep 0.02; done"


class Job:
    """One key, and the raftctls that want it."""

    def __init__(self, directory: Path) -> None:
        self.key = f"jobs/{uuid.uuid4().hex}"
        self.pid_file = directory / "pid"
        self.started: list[Running] = []

    def start(self, cluster: Cluster, line: str, *options: str) -> Running:
        self.started.append(cluster.start_raftctl("lock", self.key, *options, "--", "sh", "-c", line.format(self.pid_file)))
        return self.started[-1]

    def start_waiter(self, cluster: Cluster, line: str) -> Running:
        """Start a raftctl, and return when it says that it waits."""
        waiter = self.start(cluster, line)
        assert any("waiting" in one for one in iter(waiter.stderr.readline, ""))
        return waiter

    @property
    def pid(self) -> int:
        return pid_in(self.pid_file)

    def finish(self) -> None:
        Path(f"{self.pid_file}.go").touch()


@pytest.fixture
def job(tmp_path):
    job = Job(tmp_path)
    yield job
    job.finish()
    for running in job.started:
        running.kill()
        running.communicate(timeout=DEADLINE_S)


def code_of(running: Running) -> int:
    running.communicate(timeout=DEADLINE_S)
    return running.returncode


def failing_if_alive(pid: int) -> str:
    return f"! grep -qs '^State:.[^ZX]' /proc/{pid}/status"


def test_input_output_and_exit_code_are_those_of_the_command(shared, job):
    line = 'cat; echo "$RAFTCTL_LOCK_KEY $*" >&2; exit 42'
    ran = shared.raftctl("lock", job.key, "-o", "json", "--", "sh", "-c", line, "sh", "-o", "--", stdin="a\x1b\0b", code=42)
    assert (ran.stdout, ran.stderr) == ("a\x1b\0b", f"{job.key} -o --\n")
    assert shared[1].read(job.key) is None


def test_holders_take_turns_and_their_tokens_grow(shared, job):
    line = "echo $RAFTCTL_LOCK_REVISION >> {0}; sleep 0.1; echo $RAFTCTL_LOCK_REVISION >> {0}"
    assert [code_of(one) for one in [job.start(shared, line) for _ in range(4)]] == [0] * 4
    tokens = [int(one) for one in job.pid_file.read_text().split()]
    assert tokens == sorted(tokens)
    assert len(set(tokens)) == 4


@pytest.mark.parametrize("timeout", ["0", "300ms"])
def test_a_held_lock_names_its_holder_at_the_timeout(shared, job, timeout):
    holder = job.start(shared, UNTIL_TOLD)
    assert job.pid
    error = shared.raftctl("lock", job.key, "--timeout", timeout, "-o", "json", "--", "true", code=6).error
    assert error["code"] == "locked"
    assert f"pid {holder.pid}" in error["message"]
    job.finish()
    assert code_of(holder) == 0


@pytest.mark.sampled(3)
@pytest.mark.parametrize("name", ["TERM", "INT", "HUP", "QUIT", "USR1", "USR2"])
def test_a_signal_reaches_the_command_and_the_lock_is_released(shared, job, name):
    holder = job.start(shared, f"trap 'exit 7' {name}; {UNTIL_TOLD}")
    assert job.pid
    holder.send_signal(signal.Signals[f"SIG{name}"])
    assert code_of(holder) == 7
    assert shared[1].read(job.key) is None


@pytest.mark.parametrize(
    ("number", "code"), [(signal.SIGTERM, 130), (signal.SIGINT, -signal.SIGINT), (signal.SIGHUP, -signal.SIGHUP)]
)
def test_a_signal_ends_a_waiter(shared, job, number, code):
    shared.put(job.key, b"another program's")
    waiter = job.start_waiter(shared, UNTIL_TOLD)
    waiter.send_signal(number)
    assert code_of(waiter) == code
    assert shared[1].read(job.key) == b"another program's"
    assert not job.pid_file.exists()


def test_it_runs_as_cron_runs_it(shared, job):
    """There is no terminal, no locale and no input, and a signal is ignored. The command gets all that unchanged."""
    bare = {"PATH": "/usr/bin:/bin", "HOME": shared.environment()["HOME"]}

    def printed(*before: str) -> set[str]:
        command = ["nohup", *before, "sh", "-c", "env; grep -E '^Sig(Ign|Blk)' /proc/self/status"]
        ran = subprocess.run(
            command, env=bare, stdin=subprocess.DEVNULL, capture_output=True, text=True, start_new_session=True, check=True
        )
        assert ran.stderr == ""
        return set(ran.stdout.splitlines())

    locked = printed(sys.executable, "-m", "raftctl", "-e", shared.followers()[0].url, "lock", job.key, "--")
    assert {line.partition("=")[0] for line in locked ^ printed()} == {"RAFTCTL_LOCK_KEY", "RAFTCTL_LOCK_REVISION"}


@pytest.mark.parametrize("method", ["PUT", "PATCH", "DELETE"])
def test_a_lost_reply_costs_nothing(shared, job, capfd, method):
    send, lost = ThreadDriver.send, []

    async def losing(self, attempt):
        reply = await send(self, attempt)
        if attempt.method == method and not lost:
            lost.append(reply.status)
            raise NoReplyError("lost")
        return reply

    with mock.patch.dict(os.environ, shared.environment(), clear=True), mock.patch.object(ThreadDriver, "send", losing):
        assert program.run(["lock", job.key, "--ttl", "1h", "--", "echo", "ran"]) == 0
    out, err = capfd.readouterr()
    assert (lost, out) == ([200], "ran\n")
    assert "warning" not in err
    assert shared[1].read(job.key) is None


def test_an_interrupt_during_the_creation_leaves_no_lock(shared, job):
    send, interrupts = ThreadDriver.send, [KeyboardInterrupt]

    async def interrupted(self, attempt):
        reply = await send(self, attempt)
        if attempt.method == "PUT" and interrupts:
            raise interrupts.pop()
        return reply

    with mock.patch.dict(os.environ, shared.environment(), clear=True), mock.patch.object(ThreadDriver, "send", interrupted):
        assert program.run(["lock", job.key, "--ttl", "1h", "--", "true"]) == 130
    assert shared[1].read(job.key) is None


def test_a_leftover_keeps_the_lock_and_is_named_despite_quiet(shared, job):
    holder = job.start(shared, "sleep 1000 & echo $! > {}; exit 3", "--quiet")
    waiter = job.start(shared, failing_if_alive(job.pid))
    assert (code_of(holder), code_of(waiter)) == (3, 0)
    assert f"sleep (pid {job.pid})" in holder.communicate()[1]


def test_a_key_that_is_deleted_between_two_renewals_gives_9(shared, job):
    holder = job.start(shared, UNTIL_TOLD, "--ttl", "1h")
    assert job.pid
    shared.raftctl("kv", "delete", job.key, "--override", "held-locks")
    job.finish()
    assert code_of(holder) == 9


def test_a_holder_learns_of_its_loss_without_a_renewal(shared, job):
    holder = job.start(shared, UNTIL_TOLD, "--ttl", "1h")
    assert job.pid
    shared.put(job.key, b"another program's")
    assert code_of(holder) == 9
    assert shared[1].read(job.key) == b"another program's"


def test_the_client_and_the_command_exclude_each_other(shared, job):
    with Keys(shared.followers()[0].url) as keys:
        with keys.lock(job.key):
            waiter = job.start_waiter(shared, UNTIL_TOLD)
        assert job.pid
        with pytest.raises(LockBusy, match=f"pid {waiter.pid}"), keys.lock(job.key, wait_s=0):
            pass


def test_the_command_of_a_killed_raftctl_ends_first(shared, job):
    holder = job.start(shared, STUBBORN, "--ttl", "5s")
    waiter = job.start_waiter(shared, failing_if_alive(job.pid))
    holder.kill()
    assert code_of(waiter) == 0


@pytest.mark.full
def test_the_command_of_a_frozen_raftctl_ends_first(shared, job):
    holder = job.start(shared, STUBBORN, "--ttl", "5s")
    waiter = job.start_waiter(shared, failing_if_alive(job.pid))
    holder.send_signal(signal.SIGSTOP)
    assert code_of(waiter) == 0
    shared.put(job.key, b"the next holder's")
    holder.send_signal(signal.SIGCONT)
    assert code_of(holder) == 9
    assert shared[1].read(job.key) == b"the next holder's"


@pytest.mark.full
@pytest.mark.parametrize("with_raftctl", [False, True], ids=["alone", "with raftctl"])
def test_the_command_of_a_killed_guard_ends_first(shared, job, with_raftctl):
    holder = job.start(shared, STUBBORN, "--ttl", "5s")
    waiter = job.start_waiter(shared, failing_if_alive(job.pid))
    guard = parent_of(parent_of(job.pid))
    if with_raftctl:
        holder.kill()
    os.kill(guard, signal.SIGKILL)
    assert code_of(waiter) == 0
    assert code_of(holder) == (-signal.SIGKILL if with_raftctl else 9)


@pytest.mark.full
def test_the_command_of_a_cut_off_raftctl_ends_first(make_cluster, job):
    cluster = make_cluster(1)
    with closing(Gate(*free_ports(1), cluster[1].management_port, threading.Event())) as gate:
        url = f"http://127.0.0.1:{gate.port}"
        cluster.begin({"1": {"raft": cluster[1].raft_address, "management": url}})
        holder = job.start(cluster, STUBBORN, "--ttl", "5s", "-e", url, "-o", "json")
        pid = job.pid
        gate.hold_at = b"HTTP"
        reply = cluster[1].client.get(f"/v1/kv/{job.key}?wait=50s", headers={"If-None-Match": "*"})
        assert (reply.status_code, has_ended(pid)) == (404, True)
        assert code_of(holder) == 9
        assert json.loads(holder.communicate()[1])["code"] == "lock_lost"


@pytest.mark.full
def test_a_deleted_key_stops_the_command(shared, job):
    holder = job.start(shared, STUBBORN, "--ttl", "5s")
    pid = job.pid
    shared.raftctl("kv", "delete", job.key, "--override", "held-locks")
    assert code_of(holder) == 9
    assert has_ended(pid)


@pytest.mark.full
@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_holder_and_waiter_outlive_their_only_endpoint(make_cluster, job, fault):
    cluster = make_cluster(**QUICK)
    cluster.begin()
    leader, survivor = cluster.leader(), cluster.followers()[0]
    environment = cluster.environment(RAFTCTL_ENDPOINT=leader.url, RAFTCTL_REQUEST_TIMEOUT="5s")
    with mock.patch.object(cluster, "environment", return_value=environment):
        holder = job.start(cluster, UNTIL_TOLD)
        waiter = job.start_waiter(cluster, failing_if_alive(job.pid))
    getattr(leader, fault)()
    cluster.leader(among=[node.node_id for node in cluster if node is not leader])
    applied = survivor.status()["applied"]["index"]
    wait_until(lambda: survivor.status()["applied"]["index"] >= applied + 4 or holder.poll(), "four renewals")
    job.finish()
    assert (code_of(holder), code_of(waiter)) == (0, 0)
