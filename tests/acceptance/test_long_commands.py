"""`lock`, `kv watch` and `watch` work as process 1 of a container, and a stream ends with its reader."""

from __future__ import annotations

import os
import shlex
import signal
import socket
import subprocess
import sys
import uuid
from contextlib import ExitStack, closing

import pytest

from raftctl.supervisor.process_tree import ProcessTree
from tests.interactive_shell import CTRL_C, DEFAULT_SIGNALS, InteractiveShell
from tests.polling import DEADLINE_S, wait_until

pytestmark = pytest.mark.slow

RAFTCTL = (sys.executable, "-m", "raftctl")
STREAMS = ["kv watch {}", "watch --kind status --node 1"]
"""Each prints one line, and is then quiet."""
STOPS = [signal.SIGTERM, signal.SIGINT, signal.SIGHUP]
SLOW_TO_LOAD = """
import sys, time

class Hangs:
    def find_spec(self, name, *_more):
        if name == "typer":
            print("loading", flush=True)
            time.sleep(1000)

sys.meta_path.insert(0, Hangs())
from raftctl.__main__ import main
main()
"""
NAMES_FIRST_SIGNAL = """
import os, signal, time
from raftctl.cli.init_process import continue_in_child

continue_in_child()
awaited = {signal.SIGINT, signal.SIGUSR1}
signal.pthread_sigmask(signal.SIG_BLOCK, awaited)
os.setpgid(0, 0)  # so any interrupt comes from process 1
print("ready", flush=True)
while not os.path.exists("pressed"):
    time.sleep(0.01)
os.kill(1, signal.SIGUSR1)
print("first", signal.Signals(signal.sigwait(awaited)).name, flush=True)
"""


@pytest.fixture(scope="module")
def container():
    """Return the words that run a program as process 1."""
    words = ["unshare", "--map-root-user", "--pid", "--kill-child", "--mount-proc"]
    if subprocess.run(["env", *words, "true"], capture_output=True, check=False).returncode:
        pytest.skip("needs a PID namespace")
    return [*words, *DEFAULT_SIGNALS]


@pytest.fixture
def start(shared, tmp_path):
    with ExitStack() as stack:

        def started(*command: str, stdout=subprocess.PIPE) -> subprocess.Popen[str]:
            pipes = {"stdin": subprocess.PIPE, "stdout": stdout, "stderr": subprocess.PIPE}
            process = stack.enter_context(
                subprocess.Popen(command, cwd=tmp_path, env=shared.environment(), text=True, **pipes)
            )
            stack.callback(process.kill)
            return process

        yield started


@pytest.fixture
def key():
    return f"long/{uuid.uuid4().hex}"


def children_of(pid: int) -> list[int]:
    return [one.pid for one in ProcessTree(pid).members() if one.parent == pid]


def code_after(number: int, unshare: subprocess.Popen[str]) -> int:
    """Signal process 1 from outside, as a container's runtime does, and return the exit code."""
    (first,) = children_of(unshare.pid)
    os.kill(first, number)
    return unshare.wait(DEADLINE_S)


def test_sigterm_ends_process_1_while_it_loads(start, container):
    loading = start(*container, sys.executable, "-c", SLOW_TO_LOAD)
    assert loading.stdout.readline() == "loading\n"
    assert code_after(signal.SIGTERM, loading) == 143


@pytest.mark.parametrize("number", STOPS)
@pytest.mark.parametrize("line", STREAMS)
def test_a_signal_ends_a_stream_as_process_1(shared, start, container, key, line, number):
    shared.put(key, b"")
    stream = start(*container, *RAFTCTL, *line.format(key).split())
    assert stream.stdout.readline()
    assert code_after(number, stream) == 128 + number


@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 130), (signal.SIGINT, 130), (signal.SIGHUP, 129)])
def test_a_signal_ends_a_waiter_as_process_1(shared, start, container, key, number, code):
    shared.put(key, b"")
    waiter = start(*container, *RAFTCTL, "lock", key, "--", "true")
    assert any("waiting" in line for line in waiter.stderr)
    assert code_after(number, waiter) == code


@pytest.mark.parametrize("number", [*STOPS, signal.SIGUSR1])
def test_a_holder_as_process_1_passes_a_signal_on_and_releases(shared, start, container, key, number):
    job = f"trap 'exit 7' {number:d}; echo ready; while :; do sleep 0.02; done"
    holder = start(*container, *RAFTCTL, "lock", key, "--", "sh", "-c", job)
    assert holder.stdout.readline() == "ready\n"
    assert code_after(number, holder) == 7
    assert shared[1].read(key) is None


@pytest.mark.parametrize("line", [*STREAMS, "lock {}/lock -- sh -c 'echo ready; sleep 1000'"])
def test_process_1_reaps_what_an_entry_script_has_left(shared, start, container, key, line):
    shared.put(key, b"")
    entry = 'for n in 1 2 3; do cat <&0 & done; exec "$@"'
    unshare = start(*container, "bash", "-c", entry, "bash", *RAFTCTL, *shlex.split(line.format(key)))
    assert unshare.stdout.readline()
    (first,) = children_of(unshare.pid)
    before = len(children_of(first))
    unshare.stdin.close()
    wait_until(lambda: len(children_of(first)) == before - 3, "the orphans are reaped")
    assert code_after(signal.SIGTERM, unshare) == 143


def test_process_1_does_not_repeat_ctrl_c(shared, container, tmp_path):
    (tmp_path / "program.py").write_text(NAMES_FIRST_SIGNAL)
    with closing(InteractiveShell(tmp_path, shared.environment())) as shell:
        shell.type(f"stty echo; {shlex.join([*container, sys.executable, 'program.py'])}\n")
        shell.expect("ready")
        shell.type(CTRL_C)
        shell.expect(r"\^C")
        (tmp_path / "pressed").touch()
        assert shell.expect(r"first \w+\s").split() == ["first", "SIGUSR1"]


@pytest.mark.parametrize("kind", ["pipe", "socket"])
@pytest.mark.parametrize("line", STREAMS)
def test_a_quiet_stream_ends_with_its_reader(shared, start, key, line, kind):
    shared.put(key, b"")
    ours, theirs = os.pipe() if kind == "pipe" else [end.detach() for end in socket.socketpair()]
    stream = start(*RAFTCTL, *line.format(key).split(), "--quiet", stdout=theirs)
    os.close(theirs)
    with os.fdopen(ours) as reader:
        assert reader.readline()
    assert (stream.wait(DEADLINE_S), stream.stderr.read()) == (0, "")


def test_a_stream_that_has_printed_nothing_ends_with_its_reader(start, key):
    stream = start(*RAFTCTL, "kv", "watch", key)
    stream.stdout.close()
    assert stream.wait(DEADLINE_S) == 0
