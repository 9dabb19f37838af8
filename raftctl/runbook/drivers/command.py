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
import shlex
import signal
import string
import subprocess
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import IO, Final

from raftctl.client.interface import ClusterClient
from raftctl.config.durations import parse_duration
from raftctl.config.environment import SECRETS
from raftctl.config.file import NodeEntry
from raftctl.errors import CtlError
from raftctl.output.render import Output
from raftctl.runbook.drivers.interface import Poll, WipeOrder, is_up
from raftctl.runbook.shell_syntax import check_plain, doubts_about
from raftctl.runbook.shell_values import check_harmless, fill
from raftctl.runbook.waiting import wait_for
from raftctl.text import human_seconds, printable

TIME_LIMIT_S: Final = 300.0
"""Limit for one command. A service manager gives a process 90 s to stop before it kills it."""
SEEN_S: Final = 60.0
"""The time limit for the node to show the effect of a command. A start needs time to replay the log."""
_NAMES: Final = frozenset(
    {
        *("node", "host", "cluster", "recover_until", "reason", "expect_boot", "retired"),
        *("name", "initial_cluster", "member_id"),  # the placeholders for a member of etcd
    }
)
_RETIRED: Final = re.compile(r"[\w.:@%+=,/~-]*retired-[0-9TZ-]+")
_EXAMPLES: Final = {
    "stop": "ssh HOST sudo systemctl stop raft-engine",
    "wipe": "ssh HOST sudo -u raft raft-engine wipe --config FILE --recover-until {recover_until}",
    "start": "ssh HOST sudo systemctl start raft-engine",
    "restore": "ssh HOST sudo -u raft raft-engine restore --config FILE --retired {retired}",
    "check": "ssh HOST sudo true",
}
_TAIL_LINES: Final = 5
_POLL_EVERY_S: Final = 0.1


def words_of(template: str, values: Mapping[str, object], where: str) -> list[str]:
    """Return the argument list of a template.

    Raises:
        CtlError: `config` if the template is invalid.
    """
    check_plain(template, where)
    try:
        words = shlex.split(template)
        for word in words:
            for _, name, spec, conversion in string.Formatter().parse(word):
                if name is not None and (name not in _NAMES or spec or conversion):
                    known = ", ".join(sorted(f"{{{known}}}" for known in _NAMES))
                    raise CtlError("config", f"{where}: unknown placeholder {{{name}}}", hint=f"known placeholders: {known}")
        filled = fill(words, values)
    except KeyError as error:
        raise CtlError("config", f"{where}: {{{error.args[0]}}} has no value in this command") from error
    except ValueError as error:
        raise CtlError("config", f"{where} is not a valid command: {error}", hint="quote it as for a shell") from error
    if not filled:
        raise CtlError("config", f"{where} is empty")
    return filled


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
    programs: dict[str, str] = {}
    for verb, example in examples.items():
        if getattr(entry, verb) is not None:
            programs[f"{verb} of node {node}"] = verb_words(entry, node, verb, dict.fromkeys(_NAMES, "x"))[0]
        elif verb in {"stop", "start", *["wipe"] * wipes, *["load", "restore"] * loads}:
            message = f"the driver command needs contexts.{context}.nodes.{node}.{verb}"
            raise CtlError("config", message, hint=f"for example: {verb} = {example!r}")
    return programs


def time_limit_s(entry: NodeEntry) -> float:
    """Return the time limit for one command of a node."""
    return parse_duration(entry.time_limit, "time-limit") if entry.time_limit else TIME_LIMIT_S


def warn_of_templates(output: Output, entry: NodeEntry, node: int) -> None:
    """Warn once about each command of a node that may expect a shell."""
    for verb in (*_EXAMPLES, "load"):
        for warning in doubts_about(getattr(entry, verb) or "", _NAMES, f"{verb} of node {node}"):
            if warning not in output.warnings:
                output.warn(warning)


def run_words(
    words: list[str], where: str, limit_s: float, poll: Poll, report: Callable[[str], None], stdin: Path | None = None
) -> str:
    """Run one command, show its output as it arrives, and return the output.

    Raises:
        CtlError: `command_failed` if the command fails. The message has the exit status and the last lines.
    """
    report(f"$ {shlex.join(words)}")
    try:
        with (stdin or Path(os.devnull)).open("rb") as source:
            process = subprocess.Popen(  # noqa: S603 (a command from the operator's own file, without a shell)
                words,
                stdin=source,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                start_new_session=True,
                env=environment_for(words[0]),
            )
    except OSError as error:
        raise CtlError("command_failed", f"{where}: {words[0]} cannot be started: {error}") from error
    output, in_time = _watch(process, poll(limit_s), report)
    if not in_time:
        raise CtlError("command_failed", f"{where} was killed after {human_seconds(limit_s)}{last_lines(output)}")
    if process.returncode != 0:
        raise CtlError("command_failed", f"{where} failed with exit status {process.returncode}{last_lines(output)}")
    return output


def environment_for(program: str) -> dict[str, str]:
    """Return the environment of a command. raftctl's secrets are passed on only if the program is raftctl itself."""
    is_ours = os.path.basename(program) == "raftctl"  # noqa: PTH119 (a word of a command)
    hidden = () if is_ours else [f"RAFTCTL_{name}" for name in SECRETS]
    return {name: value for name, value in os.environ.items() if name not in hidden}


def _watch(process: subprocess.Popen[bytes], again: Callable[[], bool], report: Callable[[str], None]) -> tuple[str, bool]:
    """Show the output until the process ends. A child that keeps the output open is not awaited."""
    assert process.stdout is not None
    try:
        with process.stdout as stream:
            lines = _Lines(stream, report)
            while process.poll() is None:
                lines.take(_POLL_EVERY_S)
                if not again():
                    return lines.end(), False
            return lines.end(), True
    finally:
        if process.poll() is None:
            kill(process)


class CommandDriver:
    """Runs the context's commands for one node. `report` shows a line of a command's output."""

    name = "command"
    names_retired = True

    def __init__(
        self,
        client: ClusterClient,
        node: int,
        cluster: str,
        entry: NodeEntry,
        poll: Poll,
        report: Callable[[str], None],
        *,
        wipes: bool = True,
        host: str = "",
    ) -> None:
        self.host = host
        self._client = client
        self._node = node
        self._cluster = cluster
        self._entry = entry
        self._poll = poll
        self._report = report
        self._limit_s = time_limit_s(entry)
        self.undoes_wipes = entry.restore is not None
        check_templates(entry, node, wipes=wipes)
        for name, value in (("cluster", cluster), ("host", host)):
            if any(f"{{{name}}}" in (getattr(entry, verb) or "") for verb in _EXAMPLES):
                check_harmless(value, f"the {name}'s name", f"commands of node {node}")

    def check(self) -> None:
        if self._entry.check is not None:
            self._run("check")

    def stop(self) -> None:
        self._run("stop")
        self._until(runs=False)

    def wipe(self, order: WipeOrder) -> str:
        boot = order.engine_run.boot_count if order.engine_run is not None else ""
        values = {"recover_until": order.recover_until.as_argument, "reason": order.reason, "expect_boot": boot}
        found = _RETIRED.findall(self._run("wipe", values))
        return found[-1] if found else ""

    def restore(self, retired: str) -> None:
        check_harmless(retired, "the directory", f"restore of node {self._node}")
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
        return run_words(self._words(verb, more), f"{verb} of node {self._node}", self._limit_s, self._poll, self._report)

    def _words(self, verb: str, more: Mapping[str, object] | None) -> list[str]:
        values = {"node": self._node, "host": self.host, "cluster": self._cluster, **(more or {})}
        return verb_words(self._entry, self._node, verb, values)

    def _until(self, *, runs: bool) -> None:
        otherwise = f"node {self._node} has not {'started' if runs else 'stopped'} after {human_seconds(SEEN_S)}"
        wait_for(
            lambda: is_up(self._client, self._node) == runs, self._poll(SEEN_S), f"the command succeeded, but {otherwise}"
        )


class _Lines:
    """Splits a stream into lines as they arrive."""

    def __init__(self, stream: IO[bytes], report: Callable[[str], None]) -> None:
        self._stream = stream
        self._report = report
        self._rest = b""
        self._all: list[str] = []
        self._selector = selectors.DefaultSelector()
        os.set_blocking(stream.fileno(), False)
        self._selector.register(stream, selectors.EVENT_READ)

    def take(self, seconds: float) -> None:
        """Wait up to this time for more output."""
        if not self._selector.select(seconds):
            return
        data = os.read(self._stream.fileno(), 65536)
        if not data:  # the output is closed, but the process is still running
            time.sleep(seconds)
            return
        *lines, self._rest = (self._rest + data).split(b"\n")
        for line in lines:
            self._add(line)

    def end(self) -> str:
        """Read the rest without waiting; return the whole output."""
        with contextlib.suppress(BlockingIOError):
            while data := os.read(self._stream.fileno(), 65536):
                self._rest += data
        for line in self._rest.split(b"\n"):
            if line:
                self._add(line)
        self._rest = b""
        self._selector.close()
        return "\n".join(self._all)

    def _add(self, line: bytes) -> None:
        text = line.decode("utf-8", "backslashreplace").rstrip("\r")
        self._all.append(text)
        self._report(printable(text))


def kill(process: subprocess.Popen[bytes]) -> None:
    """Kill a command and its children, which form a session of their own."""
    for how in (signal.SIGTERM, signal.SIGKILL):
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, how)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(5.0)
            return


def last_lines(output: str) -> str:
    """Return the end of a command's output, as the end of a message."""
    lines = output.strip().splitlines()[-_TAIL_LINES:]
    return f": {' | '.join(map(printable, lines))}" if lines else ""
