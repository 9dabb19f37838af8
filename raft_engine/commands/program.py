"""The command line of `raft-engine`."""

from __future__ import annotations

import argparse
import io
import os
import sys
from collections.abc import Callable, Sequence

from raft_engine import __version__
from raft_engine.build import describe_build
from raft_engine.commands import accept_copy, backup, inspect, install, new_cluster, serve, set_address, wipe
from raft_engine.commands.deployment import deployment_of
from raft_engine.commands.exit_codes import INTERRUPTED, READER_GONE, exit_code
from raft_engine.commands.messages import say
from raft_engine.common.deployment import working_on
from raft_engine.common.signals import end_by_interrupt
from raft_engine.errors import RaftError, StorageError


def run(arguments: Sequence[str] | None) -> int:
    """Run one command line, and return its exit code. With None, run the command line of the process."""
    parser = make_parser()
    options = parser.parse_args(arguments)
    if arguments is None and isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(errors="backslashreplace")  # a path need not be UTF-8
    wrong = options.check_usage(options)
    if wrong is not None:
        parser.error(wrong)
    try:
        with working_on(deployment_of(vars(options).get("config"), vars(options).get("directory"))):
            code: int = options.run(options)
    except RaftError as error:
        return _failed(error)
    except KeyboardInterrupt:
        if arguments is None:  # running as the program itself, not called by other code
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

    def add(
        name: str,
        text: str,
        run: Callable[[argparse.Namespace], int],
        add_options: Callable[[argparse.ArgumentParser], None],
        check_usage: Callable[[argparse.Namespace], str | None] = lambda _options: None,
    ) -> None:
        command = commands.add_parser(name, help=text, description=text)
        command.set_defaults(run=run, check_usage=check_usage)
        add_options(command)

    add("serve", serve.SUMMARY, serve.run, serve.add_options)
    add("install", install.SUMMARY, install.run, install.add_options)
    add("check-config", serve.CHECK_SUMMARY, serve.run_check, serve.add_config)
    add("inspect", inspect.SUMMARY, inspect.run, inspect.add_options, wipe.check_usage)
    add("backup", backup.SUMMARY, backup.run, backup.add_options)
    add("wipe", wipe.SUMMARY, wipe.run, wipe.add_options, wipe.check_usage)
    add("restore", wipe.RESTORE_SUMMARY, wipe.run_restore, wipe.add_restore_options, wipe.check_usage)
    add("new-cluster", new_cluster.SUMMARY, new_cluster.run, new_cluster.add_options, new_cluster.check_usage)
    add("set-address", set_address.SUMMARY, set_address.run, set_address.add_options)
    add("accept-copy", accept_copy.SUMMARY, accept_copy.run, accept_copy.add_options, wipe.check_usage)
    return parser
