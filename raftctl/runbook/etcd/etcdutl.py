"""Runs `etcdutl`, etcd's own program that creates the data directory of a member from a snapshot.

Source: etcd's etcdutl/snapshot/v3_snapshot.go; its guide to disaster recovery (revision bump).
"""

from __future__ import annotations

import re
import shutil
import tarfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from raftctl.advice import Advice, OtherCommand
from raftctl.config.paths import path_of
from raftctl.deadline import poll
from raftctl.errors import CtlError
from raftctl.runbook.drivers.command import run_words
from raftctl.runbook.drivers.interface import Poll

_LIMIT_S: Final = 3600.0
TO_GET_ETCDUTL: Final = Advice(
    "take etcdutl from the latest release archive or image of the members' minor version, or of 3.5 for etcd 3.4",
    "put it on PATH, or name it with --etcdutl FILE",
)


class Etcdutl(msgspec.Struct, frozen=True):
    """An installed `etcdutl`. `bumps` says whether the program has --bump-revision and --mark-compacted."""

    program: str
    version: str
    bumps: bool

    def revision_of(self, snapshot: Path, polling: Poll = poll) -> int:
        """Return the latest revision in a snapshot.

        Raises:
            CtlError: `damaged` if the snapshot cannot be read.
        """
        try:
            status = _run(self.program, ["snapshot", "status", "-w", "json", snapshot], polling)
            found = re.search(r'"revision":(\d+)', status)
        except CtlError as error:
            hint = Advice(
                "use another snapshot", "for the details", OtherCommand("", self.program, "snapshot", "status", snapshot)
            )
            raise CtlError("damaged", f"etcdutl cannot read {snapshot}", hint=hint) from error
        return int(found[1]) if found is not None else 0

    def build(self, snapshot: Path, options: Sequence[str], archive: Path, polling: Poll) -> None:
        """Write the directory `member` of one member as a tar file.

        Raises:
            CtlError: `command_failed` if etcdutl fails.
            OSError: The file system reports an error.
        """
        data = archive.with_suffix("")  # a temporary data directory next to the archive
        shutil.rmtree(data, ignore_errors=True)
        _run(self.program, ["snapshot", "restore", snapshot, "--data-dir", data, *options], polling)
        with tarfile.open(archive, "w") as file:
            file.add(data / "member", "member")
        shutil.rmtree(data)


def find_etcdutl(named: Path | None) -> Etcdutl:
    """Return the named program, or else the program on PATH. Before etcd 3.6, etcdctl has the same commands.

    Raises:
        CtlError: `config` if no such program is found.
    """
    if named is None:
        names = ["etcdutl", "etcdctl"]
    else:
        path = path_of(str(named), "--etcdutl", code="usage")
        names = [str(path.absolute())]
    for program in filter(None, map(shutil.which, names)):
        try:
            version = re.search(r"version: (\d+\.\d+\S*)", _run(program, ["version"]))
            options = _run(program, ["snapshot", "restore", "--help"])
        except CtlError:
            continue
        can_restore = "--initial-cluster-token" in options  # a real `snapshot restore` lists this option
        if version is not None and can_restore:
            return Etcdutl(str(Path(program).absolute()), version[1], "--bump-revision" in options)
    what = "there is no etcdutl on PATH" if named is None else f"{names[0]} is not etcdutl"
    raise CtlError("config", f"a restore needs etcdutl on this machine, and {what}", hint=TO_GET_ETCDUTL)


def _run(program: str, words: Sequence[str | Path], polling: Poll = poll) -> str:
    """Run the program and return its output. The output is a log in JSON, which is shown only after a failure."""
    return run_words([program, *map(str, words)], Path(program).name, _LIMIT_S, polling, lambda _line: None)
