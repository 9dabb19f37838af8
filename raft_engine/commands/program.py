"""The command line of `raft-engine`."""

from __future__ import annotations

import argparse
import io
import os
import sys
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from typing import Final, NamedTuple

from raft_engine.build import __version__, describe_build
from raft_engine.commands import accept_copy, backup, inspect, install, new_cluster, serve, set_address, wipe
from raft_engine.commands.deployment import deployment_of
from raft_engine.commands.exit_codes import INTERRUPTED, READER_GONE, exit_code
from raft_engine.commands.messages import say
from raft_engine.common.settings.deployment import working_on
from raft_engine.common.system.signals import cleanup_on_termination, end_by_interrupt
from raft_engine.errors import RaftError, StorageError


class _Command(NamedTuple):
    """A command of the program. `check_usage` returns what is wrong with the parsed options, if anything."""

    name: str
    summary: str
    run: Callable[[argparse.Namespace], int]
    add_options: Callable[[argparse.ArgumentParser], None]
    check_usage: Callable[[argparse.Namespace], str | None] | None = None


_COMMANDS: Final = (
    _Command("serve", serve.SUMMARY, serve.run, serve.add_options),
    _Command("install", install.SUMMARY, install.run, install.add_options),
    _Command("check-config", serve.CHECK_SUMMARY, serve.run_check, serve.add_check_options),
    _Command("inspect", inspect.SUMMARY, inspect.run, inspect.add_options, wipe.check_usage),
    _Command("backup", backup.SUMMARY, backup.run, backup.add_options),
    _Command("wipe", wipe.SUMMARY, wipe.run, wipe.add_options, wipe.check_usage),
    _Command("restore", wipe.RESTORE_SUMMARY, wipe.run_restore, wipe.add_restore_options, wipe.check_usage),
    _Command("new-cluster", new_cluster.SUMMARY, new_cluster.run, new_cluster.add_options, new_cluster.check_usage),
    _Command("set-address", set_address.SUMMARY, set_address.run, set_address.add_options),
    _Command("accept-copy", accept_copy.SUMMARY, accept_copy.run, accept_copy.add_options, wipe.check_usage),
)


def run(arguments: Sequence[str] | None) -> int:
    """Run one command line, and return its exit code. With None, run the command line of the process."""
    is_main_program = arguments is None  # otherwise other code has called this function, and owns the process
    parser = make_parser()
    options = parser.parse_args(arguments)
    if is_main_program and isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # a path need not be UTF-8
    if options.check_usage and (wrong := options.check_usage(options)):
        parser.error(wrong)
    try:
        deployment = deployment_of(getattr(options, "config", None), getattr(options, "directory", None))
        owns_signals = is_main_program and options.run is not serve.run
        cleanup = cleanup_on_termination() if owns_signals else nullcontext()
        with cleanup, working_on(deployment):  # inside the block, `here()` returns this deployment
            code: int = options.run(options)
    except RaftError as error:
        return _failed(error)
    except KeyboardInterrupt:
        if is_main_program:
            end_by_interrupt()
        return INTERRUPTED
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())  # discards buffered output
        return READER_GONE
    except OSError as error:
        return _failed(StorageError(error.strerror or str(error), path=os.fsdecode(error.filename or "")))
    return code


def _failed(error: RaftError) -> int:
    say(f"error: {error}")
    return exit_code(error)


def make_parser() -> argparse.ArgumentParser:
    # The default formatter would wrap the version in a narrow terminal.
    parser = argparse.ArgumentParser(
        prog="raft-engine", description="One node of a Raft cluster.", formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument(
        "--version",
        action="version",
        version=f"raft-engine {__version__} ({describe_build()})",
        help="print the version and the kind of build, and exit",
    )
    commands = parser.add_subparsers(required=True, metavar="COMMAND")

    for command in _COMMANDS:
        subparser = commands.add_parser(command.name, help=command.summary, description=command.summary)
        subparser.set_defaults(run=command.run, check_usage=command.check_usage)
        command.add_options(subparser)
    return parser
