"""The guard of `raftctl lock` ends its command in time, on real processes and without a cluster.

A renewal that is dated back stands for the time that has passed, so no test waits for a ttl.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from raftctl.errors import CtlError
from raftctl.supervisor import lock_guard
from raftctl.supervisor.guarded_command import GuardedCommand, Stopped, check_can_start
from raftctl.supervisor.lock_guard import now
from tests.polling import DEADLINE_S, wait_until
from tests.processes_of_command import has_ended, parent_of, pid_in

pytestmark = pytest.mark.slow

TTL_S = 10_000.0
STUBBORN = "trap 'echo >> term' TERM; echo $$ > pid; while :; do sleep 0.05; done"
"""Notes each SIGTERM, and goes on."""
WORKER = """
import os, signal, time
signal.signal(signal.SIGTERM, lambda *_: os.write(os.open("term", os.O_WRONLY | os.O_CREAT | os.O_APPEND), b"x"))
with open("pid", "w") as file:
    file.write(str(os.getpid()))
while os.path.exists("worker"):
    time.sleep(0.01)
open("clean", "w").close()
"""
"""Notes each SIGTERM, and finishes when its file is deleted."""
UNTIL_STARTED = "echo $$ > first; until [ -s pid ]; do sleep 0.01; done"
WRAPPED = {
    "shell": "./worker; true",
    "pipe": "./worker | cat",
    "session": "setsid -w sh -c './worker; true'; true",  # as `su -c` does
    "daemon": "setsid -f ./worker; exec sleep 1000",
}


@pytest.fixture
def start(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    worker = tmp_path / "worker"
    worker.write_text(f"#!{sys.executable} -IS{WORKER}")
    worker.chmod(0o755)
    made = []

    def started(*command: str, renewed_at: float | None = None, ttl_s: float = TTL_S) -> GuardedCommand:
        made.append(GuardedCommand(command if len(command) > 1 else ["sh", "-c", *command], ttl_s))
        made[-1].start({}, now() if renewed_at is None else renewed_at)
        return made[-1]

    yield started
    worker.unlink(missing_ok=True)
    for guarded in made:
        if not guarded._is_closed:
            guarded.close()


def outcome_of(guarded: GuardedCommand):
    return guarded.wait(until=now() + DEADLINE_S)


def let_pass(guarded: GuardedCommand, share: float) -> None:
    """Tell only the guard that this share of the ttl has passed."""
    lock_guard.send(guarded._orders, "renewed", now() - share * TTL_S)


@pytest.mark.parametrize(("line", "code"), [("true", 0), ("exit 42", 42), ("kill -KILL $$", 137)])
def test_the_exit_code_is_reported(start, line, code):
    assert outcome_of(start(line)) == code


def test_sigterm_comes_at_70_percent(start):
    guarded = start("trap 'echo > term; exit 0' TERM; echo $$ > pid; while :; do sleep 0.05; done")
    pid_in(Path("pid"))
    let_pass(guarded, 0.7)
    assert outcome_of(guarded) is Stopped.LOCK_LOST
    assert Path("term").exists()


def test_nothing_comes_before_70_percent(start):
    guarded = start("trap 'exit 7' USR1; echo $$ > pid; while :; do sleep 0.05; done")
    pid_in(Path("pid"))
    let_pass(guarded, 0.68)
    guarded.pass_on(signal.SIGUSR1)
    assert outcome_of(guarded) == 7


def test_sigkill_comes_at_90_percent(start):
    guarded = start(STUBBORN)
    pid = pid_in(Path("pid"))
    let_pass(guarded, 0.9)
    assert outcome_of(guarded) is Stopped.LOCK_LOST
    assert has_ended(pid)


def test_a_late_renewal_does_not_take_back_sigterm(start):
    guarded = start(STUBBORN)
    pid_in(Path("pid"))
    let_pass(guarded, 0.7)
    wait_until(Path("term").exists)
    guarded.extend(now())
    guarded.pass_on(signal.SIGKILL)
    assert outcome_of(guarded) is Stopped.LOCK_LOST


def test_a_command_is_not_started_after_its_time(start):
    assert outcome_of(start("echo > ran", renewed_at=now() - 0.7 * TTL_S)) is Stopped.LOCK_LOST
    assert not Path("ran").exists()


def finish_worker(guarded: GuardedCommand):
    """Check that the guard waits for the worker, let the worker finish, and return the outcome."""
    assert guarded.wait(until=now() + 0.1) is None
    Path("worker").unlink()
    outcome = outcome_of(guarded)
    assert Path("clean").exists()
    return outcome


def await_end_of_first() -> None:
    first = pid_in(Path("first"))
    wait_until(lambda: has_ended(first))


def with_short_ttl(start, line: str) -> GuardedCommand:
    """Start a command whose lock stays held, although a fifth of its ttl is only a moment."""
    return start(line, ttl_s=0.25, renewed_at=now() + TTL_S)


@pytest.mark.parametrize("wrapper", ["", "timeout 1000"], ids=["in its group", "in another group"])
def test_a_leftover_may_finish(start, wrapper):
    guarded = start(f"{wrapper} ./worker & {UNTIL_STARTED}; exit 3")
    await_end_of_first()
    assert finish_worker(guarded) == 3
    assert guarded.leftovers == []


def test_leftovers_that_fork_and_end_are_not_missed(start):
    Path("hop").write_text("if [ $1 = 0 ]; then echo > clean; else sh hop $(($1 - 1)) & fi")
    assert outcome_of(start("sh hop 30")) == 0
    assert Path("clean").exists()


@pytest.mark.full
@pytest.mark.parametrize(("wrapper", "end", "code"), [("timeout 1000", "exit 3", 3), ("setsid", "kill -HUP $$", 129)])
def test_a_leftover_that_stays_is_terminated_and_killed_and_named(start, wrapper, end, code):
    guarded = start(f"{wrapper} ./worker secret & {UNTIL_STARTED}; {end}")
    assert outcome_of(guarded) == code
    pid = pid_in(Path("pid"))
    assert has_ended(pid)
    assert Path("term").exists()
    for name, sentence in zip(["SIGTERM", "SIGKILL"], guarded.leftovers, strict=True):
        assert name in sentence
        assert f"worker (pid {pid})" in sentence
        assert "secret" not in sentence


@pytest.mark.parametrize("number", [signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2])
def test_a_daemon_is_spared_if_the_command_exits_without_a_stop(start, number):
    guarded = start(f"trap 'exit {128 + number}' {number}; setsid -f ./worker; while :; do sleep 0.02; done")
    pid_in(Path("pid"))
    guarded.pass_on(number)
    assert outcome_of(guarded) == 128 + number
    guarded.close()
    Path("worker").unlink()
    wait_until(Path("clean").exists)
    assert not Path("term").exists()


@pytest.mark.parametrize("name", ["HUP", "KILL"])
def test_another_session_keeps_the_lock_if_a_signal_kills_the_command(start, name):
    guarded = start(f"setsid -f ./worker; {UNTIL_STARTED}; kill -{name} $$")
    await_end_of_first()
    assert finish_worker(guarded) == 128 + signal.Signals[f"SIG{name}"]


@pytest.mark.parametrize("wrapper", WRAPPED)
@pytest.mark.parametrize("is_lost", [False, True], ids=["stop", "lost"])
def test_every_descendant_gets_one_sigterm_and_time(start, wrapper, is_lost):
    guarded = start(WRAPPED[wrapper])
    pid_in(Path("pid"))
    if is_lost:
        guarded.stop()
    else:
        guarded.pass_on(signal.SIGTERM)
    wait_until(Path("term").exists)
    assert finish_worker(guarded) == (Stopped.LOCK_LOST if is_lost else 143)
    assert Path("term").read_text() == "x"
    assert guarded.leftovers == []


@pytest.mark.parametrize("name", ["INT", "QUIT"])
def test_sigterm_follows_the_other_stops(start, name):
    guarded = start("env", "--default-signal", "sh", "-c", f"trap 'exit 7' {name}; setsid ./worker & wait")
    pid_in(Path("pid"))
    guarded.pass_on(signal.Signals[f"SIG{name}"])
    wait_until(Path("term").exists)
    assert finish_worker(guarded) == 7


def test_a_stop_has_no_deadline_while_the_first_process_lives(start):
    guarded = with_short_ttl(start, "exec ./worker")
    pid_in(Path("pid"))
    guarded.pass_on(signal.SIGTERM)
    wait_until(Path("term").exists)
    assert finish_worker(guarded) == 0


def test_the_leftovers_of_a_stop_are_killed_and_named(start):
    guarded = with_short_ttl(start, WRAPPED["daemon"])
    pid = pid_in(Path("pid"))
    guarded.pass_on(signal.SIGTERM)
    assert outcome_of(guarded) == 143
    assert has_ended(pid)
    assert f"worker (pid {pid})" in guarded.leftovers[-1]


def test_a_stop_after_the_first_process_reaches_every_descendant(start):
    guarded = start(f"setsid -f ./worker; sleep 1000 & {UNTIL_STARTED}")
    await_end_of_first()
    guarded.pass_on(signal.SIGTERM)
    wait_until(Path("term").exists)
    assert finish_worker(guarded) == 0


@pytest.mark.parametrize("end", ["exit", "wait"], ids=["normal end", "stop"])
def test_the_ttl_comes_before_any_grace(start, end):
    guarded = start(f"setsid -f ./worker; sleep 1000 & {UNTIL_STARTED}; {end}")
    pid = pid_in(Path("pid"))
    pid_in(Path("first"))
    if end == "wait":
        guarded.pass_on(signal.SIGTERM)
    await_end_of_first()
    let_pass(guarded, 0.9)
    assert outcome_of(guarded) is Stopped.LOCK_LOST
    assert has_ended(pid)


def test_orphans_are_adopted_and_reaped(start):
    guarded = start(WRAPPED["daemon"])
    pid = pid_in(Path("pid"))
    wait_until(lambda: parent_of(pid) == guarded._guard.pid)
    Path("worker").unlink()
    wait_until(lambda: not Path(f"/proc/{pid}").exists())


def test_another_command_is_left_alone(start):
    other = start("./worker")
    pid_in(Path("pid"))
    guarded = start("echo $$ > first; sleep 1000")
    pid_in(Path("first"))
    guarded.close()
    assert finish_worker(other) == 0


def test_the_group_dies_with_the_guard_even_if_raftctl_does_nothing(start):
    guarded = start("sleep 1000 & echo $! > pid; wait")
    pid = pid_in(Path("pid"))
    guarded._guard.kill()
    wait_until(lambda: has_ended(pid), "the kernel kills the group")
    assert outcome_of(guarded) is Stopped.GUARD_DIED


def test_raftctl_ends_the_other_groups_of_a_dead_guard(start):
    guarded = start("timeout 1000 sh -c 'echo $$ > pid; exec sleep 1000'; true")
    pid = pid_in(Path("pid"))
    guarded._guard.kill()
    assert outcome_of(guarded) is Stopped.GUARD_DIED
    guarded.close()
    assert has_ended(pid)


@pytest.mark.parametrize("wrapper", ["shell", "daemon"])
def test_raftctl_does_the_work_of_a_frozen_guard(start, wrapper):
    guarded = start(WRAPPED[wrapper])
    pid = pid_in(Path("pid"))
    guarded._guard.send_signal(signal.SIGSTOP)
    guarded.extend(now() - 0.9 * TTL_S)
    assert outcome_of(guarded) is Stopped.LOCK_LOST
    guarded.close()
    assert has_ended(pid)


@pytest.mark.parametrize("number", lock_guard.PASSED_ON)
def test_the_guard_outlives_a_signal_to_the_whole_service(start, number):
    guarded = start("echo $$ > pid; until [ -e go ]; do sleep 0.01; done")
    pid_in(Path("pid"))
    guarded._guard.send_signal(number)
    Path("go").touch()
    assert outcome_of(guarded) == 0


def test_the_command_inherits_open_files_but_none_of_the_guard(start, capfd):
    with Path("inherited").open("w") as file:
        os.set_inheritable(file.fileno(), True)
        listing = ["find", "/proc/self/fd/", "-mindepth", "1", "-printf", r"%f\n"]
        directly = subprocess.run(listing, close_fds=False, capture_output=True, text=True, check=True).stdout
        assert outcome_of(start(*listing)) == 0
        assert str(file.fileno()) in directly.split()
    assert capfd.readouterr().out == directly


def test_python_adds_no_locale_to_a_bare_environment():
    program = "from raftctl.supervisor.lock_guard import *; print('LC_CTYPE' in original_environment())"
    ran = subprocess.run(
        [sys.executable, "-c", program], env={}, cwd=Path(__file__).parents[3], capture_output=True, text=True, check=True
    )
    assert ran.stdout == "False\n"


def test_a_script_without_an_interpreter_line_cannot_be_executed(start):
    Path("script").write_text("true\n")
    Path("script").chmod(0o755)
    with pytest.raises(CtlError) as caught:
        outcome_of(start("./script", "argument"))
    assert caught.value.exit_code == 126


@pytest.mark.parametrize(("program", "code"), [("no-such-program", 127), ("", 127), (__file__, 126), ("/", 126)])
def test_a_program_that_cannot_start_is_found_beforehand(program, code):
    with pytest.raises(CtlError) as caught:
        check_can_start(program)
    assert caught.value.exit_code == code
