"""`raft-engine inspect DIR`: shows a data directory and verifies every checksum, without changing
it.

The report goes to stdout, as text or as one JSON document; progress and errors go to stderr.
Described in docs/troubleshooting.md.
"""

# ruff: noqa: T201 (a program prints)

from __future__ import annotations

import argparse
import json
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from raft_engine.commands.entries import entry_range, entry_report
from raft_engine.commands.exit_codes import DAMAGED, DONE, NOT_FOUND
from raft_engine.commands.export import Exported, export
from raft_engine.commands.messages import say
from raft_engine.commands.options import add_option
from raft_engine.commands.path_arguments import file_or_pipe
from raft_engine.commands.text import entry_line, report_lines
from raft_engine.commands.wipe import add_directory
from raft_engine.common.settings.deployment import command_line, here
from raft_engine.common.system.paths import exists, is_directory
from raft_engine.common.texts.progress import ProgressBar
from raft_engine.errors import Damaged, NoSuchDirectory, WouldLose
from raft_engine.kv.disk.inspection import describe_state_machine
from raft_engine.server.node_config import load_node_config
from raft_engine.storage.directory.data_dir import STATE_MACHINE_DIRECTORY
from raft_engine.storage.files import FILE_MODE, storage_failed
from raft_engine.storage.inspect.lock_holder import Progress, fingerprint
from raft_engine.storage.inspect.report import bytes_to_verify, data_directories_near, describe, is_data_directory
from raft_engine.storage.log_reading import entries_in
from raft_engine.types.entry import Entry
from raft_engine.types.ids import LogIndex

Report = dict[str, Any]
SUMMARY: Final = "Show what is in a data directory and verify every checksum; changes nothing."
_STDOUT: Final = "-"


def add_options(command: argparse.ArgumentParser) -> None:
    add_directory(command)
    add_option(command, "-o --output", "default: text", default="text", choices=["text", "json"])
    entries_help = "also list this inclusive range of log entries: 1100..1180, 1100.., 1180"
    add_option(command, "--entries A..B", entries_help, type=entry_range)
    export_help = "also write the snapshot and the entries to a new file as JSON lines (- prints them instead of the report)"
    add_option(command, "--export FILE", export_help, type=file_or_pipe)


def run(options: argparse.Namespace) -> int:
    """Carry out `raft-engine inspect` and return its exit code.

    Raises:
        StorageError: The data cannot be read or used.
        StorageFailed: The disk failed.
        BrokenPipeError: The reader of the report has closed its pipe.
    """
    directory: Path = options.directory or load_node_config(options.config).data_dir
    try:
        return _run(directory, options)
    except BrokenPipeError:
        raise
    except OSError as error:
        raise storage_failed(error, "inspecting", directory) from error


def check_data_directory(directory: Path, command: str) -> None:
    """Check that a path is a data directory.

    Raises:
        NoSuchDirectory: The path is not a data directory. The hint repeats `command` for a data
            directory nearby.
    """
    if not is_directory(directory):
        raise NoSuchDirectory("there is no such directory", path=str(directory))
    if not is_data_directory(directory):
        near = data_directories_near(directory)
        hint = " or ".join(command_line("raft-engine", command, path) for path in near)
        raise NoSuchDirectory("this is not a data directory: it has no files of a node", path=str(directory), hint=hint)


def _run(directory: Path, options: argparse.Namespace) -> int:
    check_data_directory(directory, "inspect")
    check_new_file(directory, options.export)
    report = _describe(directory)
    if options.export != _STDOUT:
        _print(directory, report, options)
    is_export_complete = True
    if options.export is not None:
        is_export_complete = _write_export(directory, report, options.export)
    log = report["log"]
    lacks_entries = options.entries is not None and log is not None and not _has_any(log, *options.entries)
    if lacks_entries:
        say(f"warning: none of these entries is in the log: {_extent(log)}")
    if report["problems"] or not is_export_complete:
        return DAMAGED
    return NOT_FOUND if lacks_entries else DONE


def _describe(directory: Path) -> Report:
    """Return the report, and show one progress bar in bytes."""
    state_machine = directory / STATE_MACHINE_DIRECTORY
    state_machine_bytes = sum(size for _, size, _ in fingerprint(state_machine))
    total_bytes = bytes_to_verify(directory) + state_machine_bytes
    verified_bytes = 0
    with ProgressBar(quiet=not sys.stderr.isatty(), color=False, title="verifying") as bar:

        def advance(more_bytes: int, _name: str) -> None:
            nonlocal verified_bytes
            verified_bytes = min(verified_bytes + more_bytes, total_bytes)  # a part that changed meanwhile is read twice
            bar.update(verified_bytes, total_bytes, "bytes verified")

        description, problems = describe_state_machine(state_machine, _keys_as_bytes(advance, state_machine_bytes))
        if problems:  # a restore may have replaced the file meanwhile
            description, problems = describe_state_machine(state_machine)
        return describe(directory, state_machine=(description, problems), progress=advance)


def _keys_as_bytes(advance: Progress, size_bytes: int) -> Callable[[int, int], None]:
    """Return the progress callback for the state machine, which counts keys.

    Half of the keys count as half of `size_bytes`. `advance` gets the increase since the previous call.
    """
    reported_bytes = 0

    def progress(verified_keys: int, total_keys: int) -> None:
        nonlocal reported_bytes
        verified_bytes = size_bytes * verified_keys // max(total_keys, 1)
        advance(verified_bytes - reported_bytes, STATE_MACHINE_DIRECTORY)
        reported_bytes = verified_bytes

    return progress


# -- the report ------------------------------------------------------------------------------------


def _print(directory: Path, report: Report, options: argparse.Namespace) -> None:
    if options.output == "json":
        report = report | {"deployment": msgspec.to_builtins(here())}
        if options.entries is not None:
            report = report | {"entries": [entry_report(entry) for entry in _readable_entries(directory, *options.entries)]}
        print(json.dumps(report, indent=2), flush=True)
        return
    print("\n".join(report_lines(report)), flush=True)
    if options.entries is not None:
        print("entries:")
        for entry in _readable_entries(directory, *options.entries):
            print(entry_line(entry))
        sys.stdout.flush()


def _readable_entries(directory: Path, first: LogIndex, upto: LogIndex) -> Iterator[Entry]:
    """Yield the requested entries up to the first damaged entry, which the report names."""
    with suppress(Damaged, FileNotFoundError):
        yield from entries_in(directory, first, upto)


def _has_any(log: Report, first: LogIndex, upto: LogIndex) -> bool:
    return log["first_index"] is not None and first <= log["last"]["index"] and upto >= log["first_index"]


def _extent(log: Report) -> str:
    return "it has none" if log["first_index"] is None else f"it has {log['first_index']} to {log['last']['index']}"


# -- the export ------------------------------------------------------------------------------------


def check_new_file(directory: Path, target: str | None) -> None:
    """Check that a file may be created.

    Raises:
        WouldLose: The file exists, or is in the data directory that is read.
    """
    if target is None or target == _STDOUT:
        return
    path = Path(target).resolve()
    if path.is_relative_to(directory.resolve()):
        raise WouldLose("the new file must be outside the data directory", path=target, hint="name another place")
    if exists(path):
        raise WouldLose("the file already exists", path=target, hint="move it away, or choose another name")


def _write_export(directory: Path, report: Report, target: str) -> bool:
    """Write the export to a new file or to stdout, and return whether it is complete."""
    if target == _STDOUT:
        exported = export(directory, report, sys.stdout.buffer)
    else:
        descriptor = os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC, FILE_MODE)
        with os.fdopen(descriptor, "wb") as stream:
            exported = export(directory, report, stream)
            os.fsync(stream.fileno())
        say(_export_summary(exported, target))
    for sentence in exported.missing:
        say(f"warning: the export ends early: {sentence}")
    return not exported.missing


def _export_summary(exported: Exported, target: str) -> str:
    counts = exported.counts
    items = counts["item"] + counts["chunk"]
    snapshot = f"{items} items of the snapshot" if items else "no snapshot"
    return f"exported {snapshot} and {counts['entry']} entries to {target}; SHA-256 of the lines before the last: {exported.sha256}"
