"""Runs one command line, prints its error, and returns its exit code."""

from __future__ import annotations

import gc
import os
import re
import sys
import threading
from collections.abc import Sequence
from contextlib import closing, suppress
from typing import Final, NoReturn

import typer

from raft_engine.common.system.last_exit_handler import call_after_exit_handlers
from raft_engine.common.system.signals import cleanup_on_termination
from raftctl import signals
from raftctl.advice import Advice, see
from raftctl.cli import completion
from raftctl.cli.app import root
from raftctl.cli.help import before_double_dash, help_describes_etcd
from raftctl.cli.other_tools import EQUIVALENTS
from raftctl.command_table import COMMANDS, FOR_KEYS, PREFERRED, instead_on_etcd, subcommands
from raftctl.commands.invocation import Invocation
from raftctl.config.etcd_user import masked
from raftctl.config.settings import Flags, OutputFormat
from raftctl.errors import CtlError, ExitCode
from raftctl.output import streams

_NO_SUCH: Final = re.compile(r"No such (?:command '|option: )([^'\s]*)")
"""Matches Typer's message about an unknown command or option, and captures the unknown word."""
_EXTRA_ARGUMENT: Final = re.compile(r"Got unexpected extra argument")
_JSON_WORDS: Final = frozenset({"json", "jsonl", "-ojson", "-ojsonl", "--output=json", "--output=jsonl"})
_GUESS: Final = re.compile(r" (Did you mean|\(Possible options:).*")
"""Matches the suggestion that Typer appends to a message."""


def main(arguments: Sequence[str]) -> NoReturn:
    """Run one command line, and end the process."""
    streams.reopen_closed()
    code = _run_line(arguments)
    if code == ExitCode.INTERRUPTED:
        signals.end_by_interrupt()
    gc.freeze()  # otherwise the interpreter searches all objects for garbage as it exits
    call_after_exit_handlers(lambda: _exit_without_teardown(code))
    sys.exit(code)


def _exit_without_teardown(code: int) -> None:
    """End the process before the C library's exit handlers, if another thread is still running.

    An abandoned request may be in a TLS handshake. OpenSSL's exit handler would free the locks under that thread, and the
    process would die of SIGSEGV.
    """
    if threading.active_count() > 1:
        for stream in (sys.stdout, sys.stderr):
            with suppress(OSError, ValueError):
                stream.flush()
        os._exit(code)


def run(arguments: Sequence[str]) -> int:
    """Return the exit code of one command line, in a process that continues afterwards."""
    with signals.restored():
        return _run_line(arguments)


def _run_line(arguments: Sequence[str]) -> int:
    """Run one command line. Once its outcome is known, signals are ignored."""
    signals.block_interrupts()
    if instruction := os.environ.get(completion.VARIABLE):
        return completion.complete(instruction)
    with streams.guarded(), closing(Invocation(_dispatch)) as current:
        return _run_reporting_errors(current, arguments)


def _run_reporting_errors(current: Invocation, arguments: Sequence[str]) -> int:
    try:
        with cleanup_on_termination(signals.interrupt):
            code = _dispatch(current, arguments)
        signals.ignore_all()
        sys.stdout.flush()
    except CtlError as error:
        signals.ignore_all()
        current.session.show_error(error)
        return error.exit_code
    except KeyboardInterrupt:
        signals.ignore_all()
        current.session.output.error(current.session.changes.interrupted())
        return ExitCode.INTERRUPTED
    except streams.OutputLostError as lost:
        signals.ignore_all()
        if lost.is_broken_pipe:  # the reader has seen enough, as with `| head`
            return current.session.exit_code
        failure = CtlError("output_lost", str(lost))
        current.session.output.error(failure)
        return failure.exit_code
    return code


def _dispatch(current: Invocation, arguments: Sequence[str]) -> int:
    """Parse the command line and call its command.

    Typer's `main` is not used, because it swallows Ctrl-C. After Ctrl-C, raftctl must say what may have
    changed.
    """
    program = root()
    try:
        with program.make_context("raftctl", list(arguments), obj=current) as context:
            program.invoke(context)
    except typer.Exit as ended:
        return ended.exit_code
    except typer.TyperException as error:
        return _usage_error(current, error, arguments)
    return current.session.exit_code


def _usage_error(current: Invocation, error: typer.TyperException, arguments: Sequence[str]) -> int:
    """Print what is wrong with the command line, in the output format that the command line asks for.

    The command is known in two ways. `parsed_command` is as far as Typer got before the error, and is known only if
    the error has a context. `guessed_command` comes from a search of the whole line.
    """
    context = getattr(error, "ctx", None)
    message = error.format_message().replace("Value error, ", "")  # a prefix of the validator
    wants_json = not _JSON_WORDS.isdisjoint(before_double_dash(arguments))
    if wants_json:
        current.begin(Flags(output=OutputFormat.JSON))  # the line is invalid, but asks for JSON
    guessed_command = _command_in(arguments)
    if context is None:
        return _show_usage(current, message, _see_help(guessed_command), arguments)
    # Typer reports a group without a subcommand as an error whose message is the group's help.
    if message == context.get_help():
        if not wants_json:
            sys.stderr.write(message + "\n")
            return ExitCode.USAGE
        message = f"{context.command_path}: a command is missing"
    # If the command does not work on etcd at all, say that instead of correcting its options.
    if guessed_command and COMMANDS[guessed_command].instead and help_describes_etcd(context):
        return _refuse_on_etcd(current, guessed_command)
    parsed_command = context.command_path.partition(" ")[2]  # without the name of the program
    equivalent = _equivalent(parsed_command, message)
    if equivalent is not None:  # drop Typer's guess, which goes by spelling and may name the opposite
        return _show_usage(current, _GUESS.sub("", message), equivalent, arguments)
    return _show_usage(current, message, _see_help(parsed_command), arguments)


def _refuse_on_etcd(current: Invocation, command: str) -> int:
    """Print that a command does not work on etcd, and return the exit code."""
    refusal = CtlError("not_supported", f"{command} does not work on etcd", hint=instead_on_etcd(command))
    current.session.output.error(refusal)
    return refusal.exit_code


def _show_usage(current: Invocation, message: str, hint: Advice, arguments: Sequence[str]) -> int:
    """Print a message of the parser on one line, and return the exit code."""
    message = _with_user_masked(message, arguments)
    current.session.output.error(CtlError("usage", " ".join(message.split()), hint=hint))
    return ExitCode.USAGE


def _see_help(path: str) -> Advice:
    """Return the advice to read the help of a group, or of a command under its preferred name."""
    return see(path if subcommands(path) else PREFERRED.get(path, path), help=True)


def _command_in(arguments: Sequence[str]) -> str:
    """Return the longest command whose words are on a command line that could not be parsed, or ""."""
    line = f" {' '.join(before_double_dash(arguments))} "
    return max((path for path in COMMANDS if f" {path} " in line), key=len, default="")


def _equivalent(path: str, message: str) -> Advice | None:
    """Return what to type instead, if the parser's message rejects a command or an option of another tool."""
    if path in FOR_KEYS and _EXTRA_ARGUMENT.match(message):
        return Advice(_see_help(path), FOR_KEYS[path])
    unknown = _NO_SUCH.search(message)
    return None if unknown is None else EQUIVALENTS.get(f"{path} {unknown[1]}".lstrip())


def _with_user_masked(message: str, arguments: Sequence[str]) -> str:
    """Return a message of the parser in which the value of `--user` is masked.

    The parser quotes that value if the option before `--user` lacks its own value.
    """
    for before, word in zip(("", *arguments), arguments, strict=False):
        if before == "--user" or word.startswith("--user="):
            # The parser may print the word quoted, with escapes, or bare.
            message = message.replace(repr(word), repr(masked(word))).replace(word, masked(word))
    return message
