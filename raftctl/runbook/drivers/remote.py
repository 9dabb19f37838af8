"""Runs one command on another machine, through the system's `ssh` and the machine's `sudo`.

Users, keys, jump hosts and known hosts stay in `~/.ssh/config`. Neither program may ask a question, so an
unknown host key is never accepted here. The machine prints a mark just before it runs the command. Output before
the mark is a banner, and a failure without the mark comes from the login or from `sudo`.

The words of a command pass through two shells:

1. ssh gives one quoted line to the user's login shell. Characters that quotes may not protect travel as octal escapes.
2. That line runs `sudo sh -c SCRIPT sh WORD…`. The script restores those characters, prints the mark, and runs the words.

Source: ssh(1); ssh_config(5); sudo(8).
"""

from __future__ import annotations

import contextlib
import re
import shlex
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Final, NamedTuple

from raftctl.advice import Advice, OtherCommand
from raftctl.errors import CtlError, os_errors_as
from raftctl.runbook.drivers.command import TIME_LIMIT_S, ExitStatusError, environment_for, kill
from raftctl.runbook.drivers.interface import Poll
from raftctl.text import human_seconds, printable

_SSH: Final = ("ssh", "-T", "-oBatchMode=yes", "-oLogLevel=ERROR", "-oConnectTimeout=10", "-oServerAliveInterval=10")
_SSH_FAILED: Final = 255
_BEGIN_LINE: Final = "raftctl-command-begins"
_ESCAPES: Final = {ord(one): f"\\0{ord(one):03o}" for one in "\\\n!"}
"""The login shell may be tcsh or fish, in which single quotes do not protect these characters. `printf` restores them."""
_UNESCAPE: Final = (
    "for word do "
    'word=$(printf %b. "$word"); '  # the dot keeps `$(…)` from dropping trailing line ends
    "shift; "  # drop the escaped word from the front of the arguments,
    'set -- "$@" "${word%.}"; '  # and append the restored word, without the dot
    "done"
)
"""Shell code that restores the characters of `_ESCAPES` in each argument."""
_MARKED: Final = f'{_UNESCAPE}; echo {_BEGIN_LINE}; echo {_BEGIN_LINE} >&2; cd / && exec "$@"'
"""Shell code that prints the mark on both streams, and then runs its arguments as the command."""
_LOGIN_TROUBLES: Final = {
    "IDENTIFICATION HAS CHANGED": ("the host key has changed", "find out why; ssh shows how to remove the old key"),
    "Host key verification failed": ("the host key is unknown", "log in once, and compare the key's fingerprint"),
    r"Permission denied \(|Too many authentication": (
        "it refused the login",
        "set User and IdentityFile in ~/.ssh/config, or use ssh-add, until this needs no password",
    ),
}
"""The cause and the remedy for each message of ssh. The first match counts."""


class Result(NamedTuple):
    """The exit status and the output of a command."""

    status: int
    stdout: str
    stderr: str


def run_on(
    host: str,
    words: Sequence[str],
    what: str,
    *,
    stdin: bytes | Path = b"",
    limit_s: float = TIME_LIMIT_S,
    poll: Poll | None = None,
    check: bool = True,
) -> Result:
    """Run a command as root in the directory `/` of a host. Every word arrives unchanged.

    Args:
        what: Names the command in messages, such as "stop of node 2".
        stdin: The command's input, or its file. Secrets belong here, because `sudo` logs the words.
        poll: The `poll` of a run, which renews the cluster's lock during the wait.
        check: Whether an exit status other than 0 is an error.

    Raises:
        CtlError: `config`, `unreachable` or `login_failed` if the command did not begin; `connection_lost` if it
            began, and its outcome is unknown; `command_failed` if it failed, or reached the time limit.
    """
    host = host.strip("[]")
    if not re.fullmatch(r"[\w:][\w.:%-]*", host):  # a ProxyCommand passes the host to a shell
        raise CtlError("config", f"{what}: {host!r} is not the name or the address of a host")
    escaped_words = [word.translate(_ESCAPES) for word in words]
    remote = shlex.join(["sudo", "-n", "-u", "root", "sh", "-c", _MARKED, "sh", *escaped_words])  # noqa: TID251 (the second "sh" is `$0`)
    where = f"{what} on {host}"
    ssh_result = _run([*_SSH, host, remote], where, stdin, limit_s, poll)
    _banner, begin_line, stdout = ssh_result.stdout.partition(f"{_BEGIN_LINE}\n")
    if not begin_line:
        raise _not_begun(host, where, ssh_result)
    stderr = ssh_result.stderr.partition(f"{_BEGIN_LINE}\n")[2]
    if ssh_result.status == _SSH_FAILED or ssh_result.status < 0:  # a negative status means that a signal ended ssh
        hint = "when the machine is reachable, repeat the command"
        raise CtlError("connection_lost", f"{where}: the connection was lost, so the outcome is unknown", hint=hint)
    if check and ssh_result.status != 0:
        raise ExitStatusError(where, ssh_result.status, stdout + stderr)
    return Result(ssh_result.status, stdout, stderr)


def _run(words: list[str], where: str, stdin: bytes | Path, limit_s: float, poll: Poll | None) -> Result:
    """Run ssh. Its streams are files without a name, because a shared connection would keep a pipe open."""
    with os_errors_as("command_failed", f"{where}: its input cannot be opened"):
        source = stdin.open("rb") if isinstance(stdin, Path) else TemporaryFile()  # noqa: SIM115 (closed below)
    with source, TemporaryFile() as stdout, TemporaryFile() as stderr:
        if isinstance(stdin, bytes):
            source.write(stdin)
            source.seek(0)

        # Within a run, `poll` watches the time limit and renews the lock. Otherwise the clock is enough.
        ends_at = time.monotonic() + limit_s
        may_keep_waiting = poll(limit_s) if poll else lambda: time.monotonic() < ends_at
        try:
            process = subprocess.Popen(  # noqa: S603 (the host is checked, and the remote words are quoted)
                words, stdin=source, stdout=stdout, stderr=stderr, start_new_session=True, env=environment_for("ssh")
            )
        except OSError as error:
            raise CtlError("config", f"ssh cannot be started: {error}", hint="install OpenSSH's client") from error
        try:
            while True:
                with contextlib.suppress(subprocess.TimeoutExpired):
                    return Result(process.wait(0.5), _text(stdout), _text(stderr))
                if not may_keep_waiting():
                    raise CtlError(
                        "command_failed", f"{where} did not end within {human_seconds(limit_s)}, and may still run"
                    )
        finally:
            kill(process)


def _text(file: IO[bytes]) -> str:
    file.seek(0)
    return file.read().decode("utf-8", "backslashreplace")


def _not_begun(host: str, where: str, ssh_result: Result) -> CtlError:
    """Return the error for a failure of ssh or sudo. Only their last line is quoted, because a banner may precede it."""
    reason = printable(ssh_result.stderr.strip().rpartition("\n")[2]) or f"exit status {ssh_result.status}"
    if ssh_result.status != _SSH_FAILED:
        remedy = "install sudo there, and add `USER ALL=(ALL) NOPASSWD: ALL` with visudo, so that this works"
        hint = Advice(remedy, OtherCommand("ssh", host, "sudo -n true"))
        return CtlError("login_failed", where, reasons=[f"sudo did not run the command: {reason}"], hint=hint)
    attempt = OtherCommand("ssh", host, "true")
    for pattern, (cause, remedy) in _LOGIN_TROUBLES.items():
        if re.search(pattern, ssh_result.stderr):
            return CtlError("login_failed", where, reasons=[cause], hint=Advice(remedy, attempt))
    hint = Advice("check that the machine and its sshd run, and that ~/.ssh/config is right", attempt)
    return CtlError("unreachable", where, reasons=[f"ssh cannot connect: {reason.rpartition(': ')[2]}"], hint=hint)
