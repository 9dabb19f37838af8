"""Ctrl-C while the program loads and after its end is settled: no traceback, no death by a signal,
no other exit code.
"""

from __future__ import annotations

import contextlib
import io
import os
import pty
import signal
import socket
import subprocess
import sys
from threading import Event, Thread
from typing import ClassVar

import httpx
import msgspec
import pytest

from raftctl import signals
from raftctl.cli import program
from raftctl.client import replies
from raftctl.client.unconfirmed_changes import UnconfirmedChanges
from raftctl.errors import CtlError
from raftctl.runbook.journal import read_runs
from raftctl.runbook.lock import ClusterLock
from raftctl.session import Session
from tests.messages import advised
from tests.raftctl.fake_cluster import problem, url
from tests.raftctl.rejoin_cluster import WELL, RejoinCluster

CLUSTER = RejoinCluster
SENDS_SIGNALS = True
LINE = "rejoin-node 3 --yes --confirm demo"
LOADING = """
import signal, sys

class Interrupts:
    def find_spec(self, name, *_more):
        if name == "raftctl.output":
            sys.meta_path.remove(self)
            signal.raise_signal(signal.SIGINT)

signal.signal(signal.SIGINT, signal.default_int_handler)
sys.meta_path.insert(0, Interrupts())
from raftctl.__main__ import main
main()
"""

ASKING = """
import signal, sys

class Interrupts:
    def find_spec(self, name, *_more):
        if name == "colorsys":
            signal.raise_signal(signal.SIGINT)

signal.signal(signal.SIGINT, signal.default_int_handler)
sys.meta_path.insert(0, Interrupts())
from raftctl.client import http
from raftctl.cli.program import run

def waits(*_arguments, **_options):
    import colorsys
    signal.pause()

http.Http.send = waits
print(run(["-e", "http://127.0.0.1:1", "status"]), "colorsys" in sys.modules)
"""

EXPORTING = """
import signal, sys
from raftctl.commands.keys import kv_bulk
from raftctl.__main__ import main

def export(_session, _prefix, write):
    write(b"a secret")
    signal.raise_signal(number)
    sys.exit("went on")

def remove(file, really=kv_bulk.UnfinishedFile.remove):
    signal.raise_signal(signal.SIGHUP)
    really(file)

number = int(sys.argv.pop())
signal.signal(signal.SIGHUP, signal.Handlers[sys.argv.pop()])
kv_bulk._export, kv_bulk.UnfinishedFile.remove = export, remove
main()
"""


class Interrupting(msgspec.Struct):
    """Is interrupted while it is read."""

    read: ClassVar[list[str]] = []

    def __post_init__(self) -> None:
        signal.raise_signal(signal.SIGINT)
        self.read.append("to its end")


def sends(number: int, and_then):
    def send(*arguments, **options):
        signal.raise_signal(number)
        return and_then(*arguments, **options)

    return send


@pytest.mark.slow
def test_an_interrupt_at_the_very_first_import_is_130_in_one_line():
    ran = subprocess.run([sys.executable, "-c", LOADING, "version"], capture_output=True, text=True, check=False)
    assert (-signal.SIGINT, "error: interrupted\n") == (ran.returncode, ran.stderr)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*use of forkpty:DeprecationWarning")  # the child only starts a shell
@pytest.mark.parametrize("command", ["kv get a --request-timeout 60s", "status --watch --request-timeout 60s"])
def test_ctrl_c_ends_the_loop_of_a_shell_not_only_one_round(command):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(60)
        line = f"{sys.executable} -m raftctl -e http://127.0.0.1:{silent.getsockname()[1]} {command}"
        shell, terminal = pty.fork()
        if shell == 0:
            os.execvp("bash", ["bash", "-c", f"for n in 1 2; do echo round $n; {line}; done; echo after the loop"])
        with silent.accept()[0]:
            os.write(terminal, b"\x03")
            output = b""
            with contextlib.suppress(OSError):  # EIO: no process has the terminal open any more
                while part := os.read(terminal, 4096):
                    output += part
        _, status = os.waitpid(shell, 0)
    os.close(terminal)
    assert (output.count(b"round"), b"after the loop" in output, b"Traceback" in output) == (1, False, False), output
    assert 130 == (os.waitstatus_to_exitcode(status) % 256 if os.WIFEXITED(status) else 128 + os.WTERMSIG(status))


@pytest.mark.slow
def test_an_interrupt_while_a_module_is_loaded_comes_when_it_is_there():
    ran = subprocess.run([sys.executable, "-c", ASKING], capture_output=True, text=True, check=False)
    assert ("130 True\n", "error: interrupted\n") == (ran.stdout, ran.stderr)


def test_an_interrupt_while_an_answer_is_read_waits_for_its_end():
    Interrupting.read.clear()
    with pytest.raises(KeyboardInterrupt):
        replies.converted({}, Interrupting, "node 1")
    assert ["to its end"] == Interrupting.read


@pytest.mark.parametrize("line", ["status", "status --help=no", "kv put a b"])
def test_an_interrupt_while_the_program_loads_waits_and_nothing_is_begun(cluster, raftctl, monkeypatch, line):
    monkeypatch.setattr(program, "root", sends(signal.SIGINT, program.root))
    ended = raftctl(line, code=None)
    assert ended.code == (2 if "help" in line else 130)
    assert ("Traceback" in ended.err, cluster.mutations) == (False, [])


def test_an_interrupt_is_an_error_document_with_json(cluster, raftctl, monkeypatch):
    monkeypatch.setattr(program, "root", sends(signal.SIGINT, program.root))
    assert "interrupted" == raftctl("status -o json", code=130).error["code"]


def interrupted(_request: httpx.Request) -> httpx.Response:
    signal.raise_signal(signal.SIGINT)
    return httpx.Response(500)


@pytest.mark.parametrize(
    ("line", "sent", "look"),
    [
        ("kv put colour blue", f"PUT {url(1)}/v1/kv/colour", "raftctl kv get colour"),
        ("kv delete colour", f"DELETE {url(1)}/v1/kv/colour", "raftctl kv get colour"),
        ("transfer-leader --to 2 --yes", f"POST {url(1)}/v1/trigger/transfer-leader?wait=5000ms", "raftctl status"),
    ],
)
def test_a_change_that_was_sent_when_the_interrupt_came_may_have_been_carried_out(cluster, raftctl, line, sent, look):
    cluster.keys[b"colour"] = (b"red", 7)
    raftctl("nodes")  # the first command says which cluster the context is for
    method, _, where = sent.partition(" ")
    path = where.removeprefix(url(1)).partition("?")[0]
    cluster.answers(path, interrupted, interrupted, method=method)
    message = f"interrupted; {sent} was sent and may have been carried out"
    assert f"error: {message}\nhint: check with: {look}\n" == raftctl(line, code=130).err
    error = raftctl(f"{line} -o json", code=130).error
    assert ("interrupted", message, f"check with: {look}") == (error["code"], error["message"], error["hint"])


@pytest.mark.parametrize("line", ["status", "kv get colour", "kv list"])
def test_an_interrupted_question_says_no_more_than_that(cluster, raftctl, line):
    for path in ("/v1/status", "/v1/kv/colour", "/v1/kv"):
        cluster.answers(path, interrupted, method="GET")
    assert raftctl(line, code=130).err.splitlines()[-1] == "error: interrupted"  # a note on the context may come first


def test_a_write_whose_reply_was_lost_is_not_forgotten_when_its_repetition_is_interrupted(cluster, raftctl):
    lost, refused = httpx.ReadTimeout("slow"), problem(503, "no_leader")
    cluster.answers("/v1/kv/colour", lost, *[refused] * 9, method="PUT", node=1)
    cluster.answers("/v1/kv/colour", refused, interrupted, method="PUT", node=2)
    cluster.answers("/v1/kv/colour", *[refused] * 9, method="PUT", node=3)
    message = (
        f"interrupted; PUT {url(1)}/v1/kv/colour and PUT {url(2)}/v1/kv/colour were sent and may have been carried out\n"
    )
    assert message in raftctl("kv put colour blue", code=130).err


def test_an_accepted_change_may_be_carried_out_when_the_check_is_interrupted(cluster, raftctl):
    def accepted(_request: httpx.Request) -> httpx.Response:
        cluster.answers("/v1/status", interrupted, method="GET", node=1)
        return cluster.accepted(1, "snapshot")

    cluster.answers("/v1/trigger/snapshot", accepted, node=1)
    assert "/v1/trigger/snapshot?wait=5000ms was sent and may have" in raftctl("snapshot", code=130).err


@pytest.mark.parametrize("status", [500, 502, 504])
def test_a_change_lost_by_a_proxy_may_be_carried_out_when_the_check_is_interrupted(cluster, raftctl, status):
    def given_up(_request: httpx.Request) -> httpx.Response:
        cluster.answers("/v1/status", interrupted, method="GET", node=1)
        return httpx.Response(status, html="<html>Bad Gateway</html>")

    cluster.answers("/v1/trigger/snapshot", given_up, node=1)
    assert "/v1/trigger/snapshot?wait=5000ms was sent and may have" in raftctl("snapshot", code=130).err


def test_a_change_that_was_refused_or_never_arrived_is_none():
    changes = UnconfirmedChanges()
    for outcome in (CtlError("unreachable", "connection refused"), CtlError("refused", "no")):
        with pytest.raises(CtlError), changes.track("PUT", url(1)):
            raise outcome
    with changes.track("PUT", url(1)) as answered:
        answered(409)
    with changes.track("PUT", url(1)) as answered:
        answered(200)
    assert "interrupted" == changes.interrupted().message


def test_of_several_changes_all_are_named_whose_outcome_is_not_known():
    changes = UnconfirmedChanges()
    for node, status in ((1, 202), (2, 200), (3, 202)):
        with changes.track("POST", url(node)) as answered:
            answered(status)
    assert f"interrupted; POST {url(1)} and POST {url(3)} were sent and may have" in changes.interrupted().message
    with changes.track("POST", url(1)) as answered:  # what is refused now may have been done before
        answered(503)
    assert f"POST {url(1)} and " in changes.interrupted().message
    changes.seen()
    assert "interrupted" == changes.interrupted().message


@pytest.mark.slow
def test_going_on_with_a_run_says_what_was_sent_when_it_is_interrupted_before_it_began(cluster, raftctl):
    broken = problem(500, "start_failed", "no such directory")
    cluster.answers("/v1/node/start-raft", broken, broken)
    raftctl(LINE, code=9)
    (run,) = read_runs()
    cluster.answers("/v1/kv/raftctl/lock", interrupted, method="PUT")
    error = raftctl(f"runs resume {run.run_id} -o json", code=130).error
    assert advised(error) == [f"raftctl runs show {run.run_id}"]


@pytest.mark.slow
def test_an_interrupt_after_the_answer_changes_no_code(cluster, raftctl, monkeypatch):
    monkeypatch.setattr(Session, "close", sends(signal.SIGINT, Session.close))
    raftctl("status")
    raftctl("-c nowhere status", code=3)


def test_an_interrupt_while_the_result_is_printed_does_not_change_the_exit_code(cluster, raftctl, monkeypatch):
    class InterruptingOutput(io.StringIO):
        def write(self, text: str) -> int:
            signal.raise_signal(signal.SIGINT)
            return super().write(text)

    monkeypatch.setattr(sys, "stdout", InterruptingOutput())
    raftctl("heartbeat")
    raftctl("status", code=130)


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_a_signal_after_a_run_has_ended_changes_no_code(cluster, raftctl, monkeypatch, number):
    monkeypatch.setattr(ClusterLock, "release", sends(number, ClusterLock.release))
    raftctl(LINE)
    cluster.answers("/v1/node/wipe", problem(500, "internal"))
    raftctl(LINE, code=8)
    assert {"undone", "done"} == {each.outcome for each in read_runs()}


@pytest.mark.slow
def test_a_terminal_that_is_gone_ends_no_run(cluster, raftctl):
    def hang_up(request: httpx.Request) -> httpx.Response:
        signal.raise_signal(signal.SIGHUP)
        return cluster._act(3, "/v1/node/stop-raft", {})

    cluster.answers("/v1/node/stop-raft", hang_up)
    raftctl(LINE)
    assert ["done"] == [each.outcome for each in read_runs()]
    assert WELL == cluster.state_of(3)


def test_what_is_held_back_comes_afterwards_whichever_thread_took_it():
    go, gone = Event(), []
    another = Thread(target=lambda: (go.wait(), signal.raise_signal(signal.SIGINT)))
    another.start()

    def interrupted() -> None:
        with signals.deferred():
            go.set()
            another.join()
            gone.append("on")

    with pytest.raises(KeyboardInterrupt):
        interrupted()
    assert ["on"] == gone


def test_an_interrupt_that_still_waits_when_the_end_is_settled_is_not_heard_any_more(cluster, raftctl, monkeypatch):
    real = signals.ignore_all
    tried_again = []

    def settled() -> None:
        real()
        signal.raise_signal(signal.SIGALRM)
        tried_again.append(True)

    monkeypatch.setattr(signals, "ignore_all", settled)
    raftctl("status")
    assert tried_again


@pytest.mark.parametrize(("same_within_s", "expected"), [(3600, 1), (0, 2)], ids=["copy", "later"])
def test_a_copy_of_sigterm_does_not_interrupt_again(monkeypatch, same_within_s, expected):
    monkeypatch.setattr(signals, "_SAME_SIGTERM_S", same_within_s)
    monkeypatch.setattr(signals, "_sigterm_came", [])
    interrupts = 0
    with signals.restored():
        signals.interrupt_on_sigterm()
        for _ in range(2):
            try:
                signal.raise_signal(signal.SIGTERM)
            except KeyboardInterrupt:
                interrupts += 1
    assert interrupts == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    ("number", "on_hangup", "expected"),
    [
        (signal.SIGTERM, "SIG_DFL", (-signal.SIGTERM, "")),
        (signal.SIGHUP, "SIG_DFL", (-signal.SIGHUP, "")),
        (signal.SIGHUP, "SIG_IGN", (1, "went on\n")),
    ],
)
def test_a_terminated_export_leaves_no_file(tmp_path, number, on_hangup, expected):
    target = tmp_path / "exports/keys.jsonl"
    target.parent.mkdir()
    line = ["-e", "http://127.0.0.1:1", "kv", "export", "--to", str(target), on_hangup, str(number)]
    ran = subprocess.run([sys.executable, "-c", EXPORTING, *line], capture_output=True, text=True, check=False)
    assert [*target.parent.iterdir()] == []
    assert (ran.returncode, ran.stderr) == expected
