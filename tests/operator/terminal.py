"""One run of raftctl or of an offline tool as a simulated process, with its streams and signals."""

from __future__ import annotations

import contextlib
import io
import os
import signal
import sys
import traceback
from types import SimpleNamespace

from raft_engine.commands import program as engine_program
from raftctl import signals
from raftctl.actions import perform
from raftctl.cli import program
from raftctl.cli.app import whole_tree
from raftctl.runbook import lock
from raftctl.runbook.steps import source_check
from tests.default_config import as_default
from tests.operator.kernel import Killed, Process, kernel, sleep

KILLED = -9
_LONGEST_PAUSE_S = 3.0


class Desk:
    """An operator's machine."""

    def __init__(self, root, name, host):
        self.name, self.host, self.ahead_s = name, host, 0.0
        self.home = root / name
        self.home.mkdir()
        self.config, self.state = self.home / "config.toml", self.home / "state"
        self.variables = as_default(self.config) | {"RAFTCTL_STATE": str(self.state)}


class _Output(io.TextIOWrapper):
    def __init__(self, *, is_terminal):
        super().__init__(io.BytesIO(), encoding="utf-8", write_through=True)
        self.isatty = lambda: is_terminal

    @property
    def text(self):
        return self.buffer.getvalue().decode(errors="replace")


class Terminal(Process):
    """A program at work. Subclasses see its requests and answer its questions.

    Attributes:
        code: Its exit code, `KILLED`, or None while it runs.
        crash: Its traceback, if it ended with one.
        plan: The sentences of the plans of its actions. With `--yes`, it does not print them.
    """

    has_terminal = True
    is_unplugged = reaches_only_balancer = is_quiet = False

    def __init__(self, desk, words, *, is_interactive=False):
        super().__init__(words[0], desk.ahead_s)
        self.desk, self.words, self.host, self.hostname = desk, words, desk.host, desk.name
        self.out, self.err = _Output(is_terminal=False), _Output(is_terminal=is_interactive)
        self.code = self.crash = self.main = None
        self.plan = []
        self.handlers = {signal.SIGINT: signal.default_int_handler}
        self.blocked, self._is_interrupt_pending = set(), False
        self._streams = (self, self.out, self.err)
        self._is_interactive, self._pauses = is_interactive, 0

    def begin(self):
        self.main = self.spawn(self._run)
        return self

    def wait(self):
        self.main.join()
        return self

    def _run(self):
        try:
            self.code = int((program.run if self.words[0] == "raftctl" else engine_program.run)(self.words[1:]))
        except Killed:
            self.code = KILLED
        except SystemExit as ended:
            self.code = ended.code
        except BaseException:
            self.code, self.crash = 1, traceback.format_exc()
        if self.is_killed:
            self.code, self.crash = KILLED, None
        self.kill()

    def attach(self):
        sys.stdin, sys.stdout, sys.stderr = self._streams
        os.environ.update(self.desk.variables)

    def detach(self):
        self._streams = (sys.stdin, sys.stdout, sys.stderr)

    def sleep(self, seconds):
        """Pause for longer each time, as a busy machine may: polling is what a run costs most."""
        self._pauses += 1
        sleep(max(seconds, min(0.02 * 1.5 ** min(self._pauses, 20), _LONGEST_PAUSE_S)) if seconds >= 0.04 else seconds)

    def has_acted(self):
        """Poll quickly again."""
        self._pauses = min(self._pauses, 5)

    # -- standard input ----------------------------------------------------------------------------

    def isatty(self):
        return self._is_interactive

    def readline(self):
        return ""

    # -- signals -----------------------------------------------------------------------------------

    def interrupt(self):
        """Press Ctrl-C."""
        self.main.on_wake = self.deliver
        self.main.wake()

    def deliver(self):
        self._is_interrupt_pending = signal.SIGINT in self.blocked
        if not self._is_interrupt_pending and callable(handler := self.handlers[signal.SIGINT]):
            handler(signal.SIGINT, None)

    def mask(self, how, numbers):
        before, numbers = self.blocked, set(numbers)
        self.blocked = {signal.SIG_BLOCK: before | numbers, signal.SIG_UNBLOCK: before - numbers}.get(how, numbers)
        if self._is_interrupt_pending and how == signal.SIG_UNBLOCK:
            self.deliver()
        return before

    # -- requests ----------------------------------------------------------------------------------

    def before_request(self, method):
        """Return what happens to the request, None if nothing does."""

    def arrived(self, exchange):
        """Take note of a request, before the node acts."""

    def answered(self, exchange, status, body):
        """Take note of the node's reply, whether it arrives or not."""


class _Signals:
    """Stands in for the module `signal` in raftctl."""

    def __getattr__(self, name):
        return getattr(signal, name)

    def signal(self, number, handler):
        if kernel.current is kernel.current.process.main:
            kernel.current.process.handlers[number] = handler

    def getsignal(self, number):
        return kernel.current.process.handlers.get(number, signal.SIG_DFL)

    def pthread_sigmask(self, how, numbers):
        return kernel.current.process.mask(how, numbers)

    def raise_signal(self, _number):
        kernel.current.process.deliver()


TREE = whole_tree()


def _recording(approve):
    def record_and_approve(session, *plans):
        kernel.current.process.plan += [str(step) for plan in plans for step in plan.sentences]
        return approve(session, *plans)

    return record_and_approve


def install():
    perform.approve = _recording(perform.approve)
    signals.signal = _Signals()
    program.root = lambda: TREE
    source_check.PREPARED_FROM_BYTES = 0  # so that a rebuild copies first, although there is little data
    lock.os = SimpleNamespace(getpid=lambda: 4242)  # its digits would change the size of an entry
    for name in [name for name in os.environ if name.startswith("RAFTCTL_") or name.lower().endswith("_proxy")]:
        del os.environ[name]
    os.environ |= {"NO_COLOR": "1", "COLUMNS": "1000", "LOGNAME": "operator"}
    os.environ.pop("FORCE_COLOR", None)
    _prepare(TREE)


def _prepare(command):
    """Let Typer make the checks of all options once, instead of in every seed."""
    with contextlib.suppress(Exception):
        command.make_context("raftctl", [], resilient_parsing=True)
    for one in getattr(command, "commands", {}).values():
        _prepare(one)
