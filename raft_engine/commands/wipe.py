"""`raft-engine wipe` and `restore`: move the data of a stopped node aside while its vote is kept,
and restore it.

This is the wipe of `raftctl rejoin-node`, executed on the node's own machine. The wipe needs a
barrier that the leader wrote after the node was stopped. If the barrier is missing, the error
explains how to get one. The new path of the data is the only output on stdout, for scripts.
Described in docs/rejoin.md.
"""

# ruff: noqa: T201 (a program prints)

from __future__ import annotations

import argparse
import contextlib
import re
import sys
from pathlib import Path
from typing import Final

import msgspec

from raft_engine.commands.audit import note_change
from raft_engine.commands.exit_codes import DONE, SAID_NO, USAGE
from raft_engine.commands.messages import say
from raft_engine.commands.options import add_flag, add_option
from raft_engine.commands.path_arguments import written_path
from raft_engine.common.recovery_plan import EntryId
from raft_engine.common.system.paths import is_directory
from raft_engine.errors import DirectoryLocked, ExpectationFailed, NoSuchDirectory, WouldLose
from raft_engine.server.node_config import load_node_config
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.directory.wipe import check_barrier
from raft_engine.storage.directory.wipe_plans import PARTS
from raft_engine.storage.files import Files
from raft_engine.storage.identity import load_identity
from raft_engine.storage.inspect.lock_holder import holder_of
from raft_engine.types.ids import LogIndex, NodeId, Term
from raft_engine.types.log_id import LogId, entry_text
lazy from raft_engine.kv.expiry import is_expiry
lazy from raft_engine.recipes.versions.announcing import is_written_unasked

SUMMARY: Final = "Move a stopped node's log and snapshots aside. The node keeps its vote and catches up later."
RESTORE_SUMMARY: Final = "Put a stopped node's old data back after a wipe or new-cluster command."
_LOG_ID: Final = re.compile(r"T(\d+)-N(\d+)\.(\d+)")


def add_options(command: argparse.ArgumentParser) -> None:
    add_directory(command)
    text = "the log_id that POST /v1/barrier returned, as T5-N1.1180 or as JSON"
    add_option(command, "--recover-until LOG_ID", text, type=_log_id)
    add_option(
        command, "--reason", "the reason for the wipe, which the node's status will show", default="wiped with raft-engine"
    )
    add_option(command, "--expect-boot N", "refuse if the node has started again since its boot counter was N", type=int)
    add_confirm(command)
    add_flag(command, "--dry-run", "show what would be done, and change nothing")


def add_restore_options(command: argparse.ArgumentParser) -> None:
    add_directory(command)
    text = "the directory that wipe or new-cluster printed, such as retired-20260102T030405Z"
    add_option(command, "--retired NAME", text, required=True)
    add_confirm(command)


def add_directory(command: argparse.ArgumentParser) -> None:
    add_option(command, "directory DIR", "the data directory, unless --config is given", nargs="?", type=written_path)
    add_option(command, "--config FILE", "the node's node.toml, which names the directory", type=written_path)


def add_confirm(command: argparse.ArgumentParser) -> None:
    add_option(command, "--confirm CLUSTER", "the cluster's name, to confirm without a terminal if DIR is given")


def _log_id(text: str) -> LogId:
    """Parse a log id such as T5-N1.1180. JSON is first rewritten in that form, so that both get the same checks."""
    with contextlib.suppress(msgspec.MsgspecError):
        log_id = msgspec.json.decode(text, type=EntryId)
        text = f"T{log_id.term}-N{log_id.node_id}.{log_id.index}"
    match = _LOG_ID.fullmatch(text)
    if match is None or int(match[3]) == 0:
        raise argparse.ArgumentTypeError(f"{text!r} is not a log id such as T5-N1.1180 (term, node id, index)")
    return LogId(Term(int(match[1])), NodeId(int(match[2])), LogIndex(int(match[3])))


def run(options: argparse.Namespace) -> int:
    """Carry out `raft-engine wipe` and return its exit code."""
    path, cluster, node_id = target_of(options)
    until: LogId | None = options.recover_until
    if until is None:
        raise WouldLose(
            "nothing was wiped: without a barrier, the cluster could lose entries that only this node holds",
            path=str(path),
            hint=f'with the node stopped, ask the leader: POST /v1/barrier {{"exclude": [{node_id}]}}, then give its log_id '
            "with --recover-until; raftctl rejoin-node does all these steps",
        )
    if options.dry_run:
        return _rehearse(path, cluster, node_id, until, options)
    if not confirmed(options, cluster, f"moves the log, snapshots and state machine of node {node_id} aside"):
        return report_unconfirmed(options)
    with stopped_directory(path, cluster, node_id) as data_dir:
        _check_boot(data_dir.identity.boot_count, options.expect_boot, path)
        data_dir.check_barrier(until)
        retired = data_dir.wipe(until, options.reason)
        note_change(path, node_id, "wipe", reason=options.reason, recover_until=str(until), retired=retired)
        recovery = data_dir.stored_hard_state().recovery
        assert recovery is not None, "a wipe leaves a recovery behind"
    print(path / retired)
    say(f"node {node_id} keeps its vote and recovers until its log holds {entry_text(recovery.until)}")
    is_called_by_raftctl = options.expect_boot is not None  # a run of raftctl passes that option
    if not is_called_by_raftctl:  # raftctl gives the permission itself
        say(f"allow it to come back (raftctl trigger allow-next-revert --to {node_id}), then start it")
    return DONE


def run_restore(options: argparse.Namespace) -> int:
    """Carry out `raft-engine restore` and return its exit code."""
    path, cluster, node_id = target_of(options)
    if not confirmed(options, cluster, f"brings back the retired data of node {node_id}"):
        return report_unconfirmed(options)
    with stopped_directory(path, cluster, node_id) as data_dir:
        aside = data_dir.restore_retired(Path(options.retired).name, _is_housekeeping)
        note_change(path, node_id, "restore", restored=Path(options.retired).name, retired=aside)
    print(path / aside)
    return DONE


def _is_housekeeping(data: bytes) -> bool:
    return is_expiry(data) or is_written_unasked(data)


def target_of(options: argparse.Namespace) -> tuple[Path, str, NodeId]:
    """Return the directory, and the cluster and node that the directory must belong to. These values
    come from node.toml, or from the directory itself.

    Raises:
        ConfigError: A setting is invalid.
        Damaged: Stored data is corrupt.
        NewerFormat: A later version wrote the data.
        NoSuchDirectory: The path is not a data directory.
    """
    config = None if options.config is None else load_node_config(options.config)
    path = options.directory if config is None else config.data_dir
    if not is_directory(path):
        raise NoSuchDirectory("there is no such directory", path=str(path))
    if config is not None:
        return path, config.cluster, config.node_id
    identity = load_identity(path, Files())
    if identity is None:
        raise NoSuchDirectory(
            "this is not a data directory, or its identity is lost: check it with raft-engine inspect", path=str(path)
        )
    return path, identity.cluster, identity.node_id


def stopped_directory(path: Path, cluster: str, node_id: NodeId) -> contextlib.closing[DataDir]:
    """Lock a data directory for a `with` block, without opening its stores or counting a start."""
    return contextlib.closing(DataDir(path, cluster, node_id, open_stores=False, starts=False))


def check_usage(options: argparse.Namespace) -> str | None:
    """Return what is wrong with the options, if anything."""
    if (options.directory is None) == (options.config is None):
        return "give either DIR or --config FILE"
    return None


def _check_boot(boot: int, expected: int | None, path: Path) -> None:
    if expected is not None and boot != expected:
        raise ExpectationFailed(
            f"the boot counter is {boot}, not {expected}: the node ran since it was stopped; nothing was wiped",
            path=str(path),
            hint="the barrier does not cover the entries that the node has acknowledged since: start over with a new barrier",
        )


# -- confirmation ----------------------------------------------------------------------------------


def confirmed(options: argparse.Namespace, cluster: str, what: str) -> bool:
    """Return whether the cluster was named: by node.toml, by `--confirm`, or by the user at the
    terminal. A `--confirm` that names another cluster counts as a no, even beside node.toml.
    """
    if options.config is not None and options.confirm is None:
        return True
    return said_yes(options, cluster, what)


def said_yes(options: argparse.Namespace, cluster: str, what: str) -> bool:
    """Return whether `--confirm`, or the user at the terminal, names the cluster."""
    if options.confirm == cluster:
        return True
    if options.confirm is not None or not sys.stdin.isatty():
        return False
    print(f"this {what}\ntype the cluster's name ({cluster}) to continue: ", end="", file=sys.stderr, flush=True)
    return sys.stdin.readline().strip() == cluster


def report_unconfirmed(options: argparse.Namespace) -> int:
    """Tell the user that the confirmation is missing or wrong, and return the exit code."""
    if options.confirm is None and sys.stdin.isatty():
        say("not confirmed; nothing was changed")
        return SAID_NO
    where = "without a terminal, " if options.confirm is None else ""
    problem = f"{where}--confirm must be the name of the directory's cluster (raft-engine inspect shows it)"
    say(f"error: nothing was changed: {problem}")
    return USAGE


# -- dry run ---------------------------------------------------------------------------------------


def _rehearse(path: Path, cluster: str, node_id: NodeId, until: LogId, options: argparse.Namespace) -> int:
    """Report what would be done, without any change; the directory is not locked either."""
    holder = holder_of(path)
    if holder is not None:
        raise DirectoryLocked(f"process {holder} has this data directory open", path=str(path), hint="stop the node first")
    identity = load_identity(path, Files())
    if identity is not None:
        _check_boot(identity.boot_count, options.expect_boot, path)
    last_entry = check_barrier(path, until, Files())
    print(
        f"node {node_id} of cluster {cluster!r}: would move {', '.join(PARTS)} to {path}/retired-…, and keep vote and identity"
    )
    ends = f"; its log ends with {entry_text(last_entry)}" if last_entry else ""
    print(f"the node would stay in recovery until its log holds {entry_text(until)}{ends}")
    return DONE
