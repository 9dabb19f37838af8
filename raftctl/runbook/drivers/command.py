"""The driver `command`: stops, wipes and starts a node with commands from the context.

A command is a template that is split into words like in a shell, but run without one. The
placeholders are `{node}`, `{host}`, `{cluster}`, `{recover_until}`, `{reason}`, `{expect_boot}` and
`{retired}`; a doubled brace is a brace. `ssh` and `sh -c` get values quoted for their shell. The
output is shown, and an exit status other than 0 is a failure. After the time limit the command is
killed with its children. The effect of a stop or start is checked at the node itself.
Source: docs/runbooks.md.
"""

from __future__ import annotations

import contextlib
import os
import re
import selectors
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Final

from raftctl.config.durations import parse_duration
from raftctl.config.environment import without_secrets
from raftctl.config.file import NodeEntry
from raftctl.errors import CtlError
from raftctl.output.render import Output
from raftctl.runbook.drivers.bystanders import sparing_others
from raftctl.runbook.drivers.interface import Driver, Poll, WipeOrder
from raftctl.runbook.framework import Run
from raftctl.runbook.shell_syntax import doubts_about, split_template
from raftctl.runbook.shell_values import check_harmless, fill
from raftctl.session import Session
from raftctl.text import command_line, human_seconds, printable

TIME_LIMIT_S: Final = 300.0
"""Limit for one command. A service manager gives a process 90 s to stop before it kills it."""
SEEN_S: Final = 60.0
"""The time limit for the node to show the effect of a command. A start needs time to replay the log."""
_ETCD_NAMES: Final = frozenset({"name", "initial_cluster", "member_id"})
_NAMES: Final = frozenset({"node", "host", "cluster", "recover_until", "reason", "expect_boot", "retired", *_ETCD_NAMES})
"""The placeholders that a command may use."""
_RETIRED: Final = re.compile(r"[\w.:@%+=,/~-]*retired-[0-9TZ-]+")
"""Matches, in the output of a wipe, the directory to which the old data was moved."""
_EXAMPLES: Final = {
    "stop": "ssh HOST sudo systemctl stop raft-engine",
    "wipe": "ssh HOST sudo -u raft /usr/local/bin/raft-engine wipe --config FILE --recover-until {recover_until}",
    "start": "ssh HOST sudo systemctl start raft-engine",
    "restore": "ssh HOST sudo -u raft /usr/local/bin/raft-engine restore --config FILE --retired {retired}",
    "check": "ssh HOST sudo true",
}
_VERBS: Final = tuple(_EXAMPLES)
"""The commands that a node of raft_engine may have in the context."""
REPORT_LINE: Final = re.compile(r"^raftctl: ([a-z-]+)=([^\r\n]*)", re.MULTILINE)
"""A line of output in which a command reports to raftctl. It is not meant for people."""
_TAIL_LINES: Final = 5
_POLL_EVERY_S: Final = 0.1


class ExitStatusError(CtlError):
    """A command has ended with a status other than 0. `output` is all that it has printed."""

    def __init__(self, where: str, status: int, output: str) -> None:
        super().__init__("command_failed", f"{where} failed with exit status {status}{last_lines(output)}")
        self.output = output


def words_of(template: str, values: Mapping[str, object], where: str) -> list[str]:
    """Return the argument list of a template.

    Raises:
        CtlError: `config` if the template is invalid.
    """
    try:
        return fill(split_template(template, _NAMES, "placeholder", where), values)
    except KeyError as error:
        raise CtlError("config", f"{where}: {{{error.args[0]}}} has no value in this command") from error


def verb_words(entry: NodeEntry, node: int, verb: str, values: Mapping[str, object]) -> list[str]:
    """Return the command that the context has for a verb of a node, with its placeholders filled in."""
    return words_of(getattr(entry, verb) or "", values, f"{verb} of node {node}")


def check_templates(
    entry: NodeEntry,
    node: int,
    *,
    wipes: bool,
    loads: bool = False,
    examples: Mapping[str, str] = _EXAMPLES,
    context: str = "NAME",
) -> dict[str, str]:
    """Check all commands of a node in advance, and return the program of each command.

    Args:
        wipes: Whether the node is going to be wiped; a restart needs no command for that.
        loads: Whether a member of etcd is going to get the data of a snapshot.
        examples: A command for each verb of the node's engine.
        context: The name of the context, for messages.

    Raises:
        CtlError: `config` if a command is missing or invalid.
    """
    required = {"stop", "start"}
    if wipes:
        required.add("wipe")
    if loads:
        required |= {"load", "restore"}
    dummy_values = dict.fromkeys(_NAMES, "x")
    programs: dict[str, str] = {}
    for verb, example in examples.items():
        if getattr(entry, verb) is not None:
            words = verb_words(entry, node, verb, dummy_values)
            programs[f"{verb} of node {node}"] = words[0]
        elif verb in required:
            raise missing_command(context, node, verb, example)
    return programs


def missing_command(context: str, node: int, verb: str, example: str) -> CtlError:
    message = f"the driver command needs contexts.{context}.nodes.{node}.{verb}"
    return CtlError("config", message, hint=f"for example: {verb} = {example!r}")


def _uses_placeholder(entry: NodeEntry, name: str) -> bool:
    """Return whether any command of a node contains `{name}`."""
    placeholder = "{" + name + "}"
    return any(placeholder in (getattr(entry, verb) or "") for verb in _VERBS)


def time_limit_s(entry: NodeEntry) -> float:
    """Return the time limit for one command of a node."""
    return parse_duration(entry.time_limit, "time-limit") if entry.time_limit else TIME_LIMIT_S


def warn_of_templates(output: Output, entry: NodeEntry, node: int) -> None:
    """Warn once about each command of a node that may expect a shell."""
    for verb in (*_VERBS, "load", "delete"):
        for warning in doubts_about(getattr(entry, verb) or "", _NAMES, f"{verb} of node {node}"):
            if warning not in output.warnings:
                output.warn(warning)


def run_words(
    words: list[str],
    where: str,
    limit_s: float,
    poll: Poll,
    report: Callable[[str], None],
    stdin: Path | None = None,
    *,
    keeps_etcdctl: bool = False,
) -> str:
    """Run one command, show its output as it arrives, and return the output.

    Args:
        keeps_etcdctl: Whether the command inherits etcdctl's secrets.

    Raises:
        CtlError: `command_failed` if the command fails. The message has the exit status and the last lines.
    """
    report(f"$ {command_line(words)}")
    try:
        with (stdin or Path(os.devnull)).open("rb") as source:
            process = subprocess.Popen(  # noqa: S603 (a command from the operator's own file, without a shell)
                words,
                stdin=source,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                start_new_session=True,
                env=environment_for(words[0], keeps_etcdctl=keeps_etcdctl),
            )
    except OSError as error:
        raise CtlError("command_failed", f"{where}: {words[0]} cannot be started: {error}") from error
    lines = []
    try:
        for line in _lines_of(process, poll(limit_s)):
            lines.append(line.decode("utf-8", "backslashreplace").rstrip("\r"))
            report(printable(lines[-1]))
        has_ended_in_time = process.returncode is not None
    finally:
        kill(process)
    output = "\n".join(lines)
    if not has_ended_in_time:
        raise CtlError("command_failed", f"{where} was killed after {human_seconds(limit_s)}{last_lines(output)}")
    if process.returncode != 0:
        raise ExitStatusError(where, process.returncode, output)
    return output


def run_users_command(
    session: Session,
    words: list[str],
    where: str,
    limit_s: float,
    poll: Poll,
    report: Callable[[str], None],
    stdin: Path | None = None,
) -> str:
    """Run a command that the user has written into a runbook or a context, as `run_words` does.

    The command gets etcdctl's variables, which the user may have exported for it. But a password that raftctl has
    logged in with is raftctl's own secret.
    """
    is_login_ours = session.settings.logs_in_as_etcdctl
    try:
        return run_words(words, where, limit_s, poll, report, stdin, keeps_etcdctl=not is_login_ours)
    except CtlError as error:
        if is_login_ours and error.code == "command_failed" and any("etcdctl" in word for word in words):
            error.add_hint("the command inherits etcdctl's password only if raftctl has its own, as with --password-file")
        raise


def environment_for(program: str, *, keeps_etcdctl: bool = False) -> dict[str, str]:
    """Return the environment of a command. raftctl's secrets are passed on only if the program is raftctl itself."""
    is_ours = os.path.basename(program) == "raftctl"  # noqa: PTH119 (a word of a command)
    return dict(os.environ) if is_ours else without_secrets(keeps_etcdctl=keeps_etcdctl)


def _lines_of(process: subprocess.Popen[bytes], again: Callable[[], bool]) -> Iterator[bytes]:
    """Yield the output until the process ends or the time is over. A child that keeps the output open is not awaited."""
    assert process.stdout is not None
    rest = b""  # the output after the last complete line
    with process.stdout as stream, selectors.DefaultSelector() as selector:
        selector.register(stream, selectors.EVENT_READ)
        while process.poll() is None:
            if selector.select(_POLL_EVERY_S):
                data = os.read(stream.fileno(), 65536)
                if not data:  # the output is closed, but the process is still running
                    time.sleep(_POLL_EVERY_S)
                *lines, rest = (rest + data).split(b"\n")
                yield from lines
            if not again():
                break
        # Collect what is still in the pipe, without waiting for more.
        while selector.select(0) and (data := os.read(stream.fileno(), 65536)):
            rest += data
    yield from filter(None, rest.split(b"\n"))


class CommandDriver(Driver):
    """Runs the context's commands for one node."""

    def __init__(self, run: Run, node: int, entry: NodeEntry, *, wipes: bool = True) -> None:
        super().__init__(run, node, time_limit_s(entry))
        self.host = run.host_of(node)
        self._entry = entry
        self.undoes_wipes = entry.restore is not None
        check_templates(entry, node, wipes=wipes)
        for name, value in (("cluster", run.state.cluster), ("host", self.host)):
            if _uses_placeholder(entry, name):
                check_harmless(value, f"the {name}'s name", f"commands of node {node}")

    def check(self) -> None:
        if self._entry.check is not None:
            self._run("check")

    def _stop(self) -> None:
        with sparing_others(self.run, self.node, self._start_node) as check_others:
            self._run("stop")
            check_others()
            self._until(runs=False)

    def _start_node(self, node: int) -> None:
        """Run the command `start` of this node or of another one, without waiting for its effect."""
        entry = self.run.session.settings.node(node)
        driver = self if node == self.node else CommandDriver(self.run, node, entry, wipes=False)
        driver._run("start")  # noqa: SLF001 (the same class)

    def _wipe(self, order: WipeOrder) -> str:
        boot = order.engine_run.boot_count if order.engine_run is not None else ""
        values = {"recover_until": order.recover_until.as_argument, "reason": order.reason, "expect_boot": boot}
        found = _RETIRED.findall(self._run("wipe", values))
        return found[-1] if found else ""

    def _restore(self, retired: str) -> None:
        check_harmless(retired, "the directory", f"restore of node {self.node}")
        self._run("restore", {"retired": retired})

    def start(self) -> None:
        self._run("start")
        self._until(runs=True)

    def _run(self, verb: str, more: Mapping[str, object] | None = None) -> str:
        """Run one command; return its output.

        Raises:
            CtlError: `command_failed` if the command fails. The message has the exit status and the last
                lines.
        """
        run = self.run
        words = self._words(verb, more)
        return run_users_command(run.session, words, f"{verb} of node {self.node}", self.limit_s, run.poll, run.quote)

    def _words(self, verb: str, more: Mapping[str, object] | None) -> list[str]:
        values = {"node": self.node, "host": self.host, "cluster": self.run.state.cluster, **(more or {})}
        return verb_words(self._entry, self.node, verb, values)

    def _until(self, *, runs: bool) -> None:
        otherwise = f"node {self.node} has not {'started' if runs else 'stopped'} after {human_seconds(SEEN_S)}"
        self.run.wait(lambda: self._is_up() == runs, SEEN_S, f"the command succeeded, but {otherwise}")


def kill(process: subprocess.Popen[bytes]) -> None:
    """Kill a command that still runs, and its children, which form a session of their own."""
    for how in (signal.SIGTERM, signal.SIGKILL):
        if process.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, how)
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(5.0)


def last_lines(output: str) -> str:
    """Return the end of a command's output, as the end of a message."""
    lines = [line for line in output.strip().splitlines() if not REPORT_LINE.match(line)][-_TAIL_LINES:]
    return f": {' | '.join(map(printable, lines))}" if lines else ""
