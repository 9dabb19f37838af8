"""`raft-engine backup DIR FILE`: saves the keys in a stopped node's data directory, or in retired
data, as a backup.

The file has the format of `raftctl backup`, and is marked as possibly lacking writes.
`raftctl backup restore-keys` puts single keys from the file back into a running cluster.
Described in docs/backups.md and docs/disaster.md.
"""

from __future__ import annotations

import argparse
from pathlib import Path
from shlex import quote
from typing import Final

from raft_engine.commands.exit_codes import DAMAGED, DONE
from raft_engine.commands.inspect import check_data_directory, check_new_file
from raft_engine.commands.messages import say, say_left_out
from raft_engine.commands.options import add_flag, add_option
from raft_engine.commands.path_arguments import file_or_pipe, written_path
from raft_engine.common.system.paths import is_directory, is_pipe
from raft_engine.errors import DirectoryLocked, NoSuchDirectory
from raft_engine.lifecycle.offline_backup import SavedOffline, save_offline
from raft_engine.storage.files import disk_errors
from raft_engine.storage.inspect.lock_holder import holder_of

SUMMARY: Final = "Create a backup from a stopped node's data directory."


def add_options(command: argparse.ArgumentParser) -> None:
    add_option(command, "directory DIR", "data directory, or one of its retired-… directories", type=written_path)
    add_option(command, "file FILE", "the backup file to create", type=_new_file)
    add_flag(command, "--skip-damaged", "save the intact keys of a damaged database, list the others, and exit with 14")


def _new_file(text: str) -> str:
    """Return the path of the backup file.

    Raises:
        argparse.ArgumentTypeError: The path names a pipe.
    """
    path = file_or_pipe(text)
    if is_pipe(Path(path)):
        raise argparse.ArgumentTypeError(
            f"{text} is a pipe; name a new file, because the command needs its directory for temporary data"
        )
    return path


def run(options: argparse.Namespace) -> int:
    """Carry out `raft-engine backup` and return its exit code.

    Raises:
        StorageError: The data cannot be read or used.
        StorageFailed: The disk failed.
    """
    directory: Path = options.directory
    check_data_directory(directory, "backup")
    check_new_file(directory, options.file)
    place = Path(options.file).absolute().parent
    if not is_directory(place):
        raise NoSuchDirectory("the directory of the backup file does not exist", path=str(place))
    holder = holder_of(directory)
    if holder is not None:
        hint = "stop the node first; if it is a member, you can also save its data with: raftctl backup save FILE --stale --node N"
        raise DirectoryLocked(f"process {holder} has this data directory open", path=str(directory), hint=hint)
    with disk_errors("saving a backup", Path(options.file)):
        saved = save_offline(directory, Path(options.file), skip_damaged=options.skip_damaged)
    _report(saved, options.file)
    return DAMAGED if saved.may_lack_entries or saved.left_out else DONE


def _report(saved: SavedOffline, path: str) -> None:
    for problem in saved.problems:
        say(f"warning: damage in {problem['path']}: {problem['message']}")
    keys = "1 key" if saved.keys == 1 else f"{saved.keys:,} keys"
    if saved.committed == saved.last:
        certainty = "all are committed"
    else:
        certainty = f"entries from {saved.committed.index + 1} on may never have been committed"
    say(f"saved {keys}, up to entry {saved.last.index}; {certainty}")
    if saved.may_lack_entries:
        say(f"warning: the backup is incomplete: because of the damage, any entries after {saved.last.index} are left out")
    say_left_out(saved.left_out)
    file = quote(path)
    say(f"next: raftctl backup list {file}, raftctl backup restore-keys {file} …")
