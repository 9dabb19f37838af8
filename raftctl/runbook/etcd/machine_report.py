"""Parses and judges what a driver's commands `check` and `stop` report about a member's machine.

A report is the lines of the output that have the form `raftctl: NAME=VALUE`. Each line is optional, so a
command that only succeeds or fails is a valid `check`.

A run restarts a member, restores a snapshot on it, or rebuilds it. `check` fails only for a fault that prevents
all three. It reports a fault that prevents only some of them in one of these lines, with the reason as the value:

    cannot-restart   prevents a restart
    cannot-load      prevents a restore
    cannot-join      prevents a rebuild
    cannot-write     prevents a restore and a rebuild

Each line `changes` names a file that a rebuild edits. The line `retired` has `NAME:KIB` for each directory of old data.
The line `served` says that the present data has been part of a cluster with a leader. A `restore` that refuses to put such
data aside prints both lines too.
"""

from __future__ import annotations

import base64
import re
from pathlib import PurePosixPath
from typing import Final

import msgspec

from raftctl.advice import Advice, Command
from raftctl.config.manifest import Manifest
from raftctl.errors import CtlError
from raftctl.runbook.drivers.command import REPORT_LINE
from raftctl.text import human_bytes, printable

LOG_BYTES: Final = 64_000_000
"""The size of one file of etcd's log. etcd preallocates each file, and a running member keeps a second file ready."""


class Needs(msgspec.Struct, frozen=True):
    """What a run is going to do with a member, besides stopping and starting it.

    Attributes:
        wipes: The run is a rebuild: the member loses its data, and joins again.
        load_bytes: The space that the restored data takes on the member's disk; None if no data is loaded.
        join_bytes: The space that the member fills after the wipe, which keeps the old data on the same disk.
    """

    wipes: bool = False
    load_bytes: int | None = None
    join_bytes: int = 0

    @property
    def is_restore(self) -> bool:
        return self.load_bytes is not None

    @property
    def is_rebuild(self) -> bool:
        return self.wipes

    @property
    def keeps_data(self) -> bool:
        """Whether the member is only restarted."""
        return not self.is_rebuild and not self.is_restore

    @property
    def written_bytes(self) -> int:
        """The space that the member's new data takes; 0 for a restart."""
        return self.load_bytes or self.join_bytes

    @property
    def if_unreachable(self) -> Advice:
        """What to do about a command that fails on a machine."""
        repair = "repair that machine, or correct its driver in the context"
        if not self.is_restore:
            return Advice(repair)
        return Advice(repair, "to restore without a machine that is off, name the other members with --member NAME")


class MachineReport:
    """The report in the output of a command. `manifest` is None unless the member is a static pod.

    `name` is the member that the machine has, or None if the machine does not say. `changed_files` are the
    files that a rebuild edits there.

    Raises:
        CtlError: the manifest is not YAML.
    """

    def __init__(self, output: str, node: int) -> None:
        lines: list[tuple[str, str]] = REPORT_LINE.findall(output)
        self._node = node
        self._values = dict(lines)
        self.changed_files = [*dict.fromkeys(value for key, value in lines if key == "changes")]
        self.manifest = _decode_manifest(self._values["manifest"], node) if "manifest" in self._values else None
        options = self.manifest.options if self.manifest else {}
        self.name = options.get("name") or self._values.get("name")
        self._peer_urls = options.get("initial-advertise-peer-urls") or self._values.get("urls", "")

    def check(self, name: str, needs: Needs, *, peer_url: str | None = None) -> None:
        """Check that the machine of the member `name` can do what a run needs.

        Args:
            peer_url: The member's peer URL. A machine that reports another name is accepted if it has this URL,
                unless the run rebuilds the member, because a join needs the right name.

        Raises:
            CtlError: `refused` if the machine cannot do what the run needs.
        """
        self._check_identity(name, peer_url, needs)
        self._check_obstacles(name, needs)
        self._check_space(name, disk="data", key="free-kib", needed_bytes=needs.written_bytes)
        self._check_space(name, disk="log", key="wal-free-kib", needed_bytes=min(needs.written_bytes, 2 * LOG_BYTES))
        if self.manifest is not None:
            _check_manifest(self.manifest, name, needs)
            self._check_directories(self.manifest)

    def retired_bytes(self) -> dict[str, int]:
        """Return the size of each directory of old data, or raise `command_failed` if the machine does not list them."""
        if "retired" not in self._values:
            why = self._values.get("cannot-load") or "its `check` needs the present etcd-data.sh"
            raise CtlError("command_failed", f"the data directory of node {self._node} was not read: {printable(why)}")
        return {name: int(kib) * 1024 for name, kib in re.findall(r"(\S+):(\d{1,18})", self._values["retired"])}

    def has_served_since(self, retired: str) -> bool:
        """Return whether the data that has replaced the directory `retired` may have accepted writes."""
        return "served" in self._values and f" {retired}:" in f" {self._values.get('retired', '')}"

    def _check_identity(self, name: str, peer_url: str | None, needs: Needs) -> None:
        """Refuse the run if the report comes from the machine of another member."""
        if not self.name or self.name == name:
            return
        if peer_url in self._peer_urls.split(",") and not needs.is_rebuild:
            return
        message = f"the commands for {name} reach the machine of {printable(self.name)}"
        raise CtlError("refused", message, hint="correct the commands of this node in the context")

    def _check_obstacles(self, name: str, needs: Needs) -> None:
        """Refuse the run if the machine reports that it cannot do the run's job."""
        if needs.keeps_data and (why := self._values.get("cannot-restart")):
            hint = Advice("correct its directories", "if its data is lost", Command("rejoin-node", self._node))
            raise CtlError("refused", f"{name} cannot be restarted: {printable(why)}", hint=hint)
        if needs.is_restore and (why := self._values.get("cannot-load")):
            hint = Advice("correct that on the machine", "to replace the data by hand instead, add --driver manual")
            raise CtlError("refused", f"{name} cannot load a snapshot: {printable(why)}", hint=hint)
        if needs.is_rebuild and (why := self._values.get("cannot-join")):
            hint = Advice("to stop, empty and start it by hand", Command("rejoin-node", self._node, driver="manual"))
            raise CtlError("refused", f"{name} could not join again: {printable(why)}", hint=hint)
        if needs.written_bytes and (why := self._values.get("cannot-write")):
            hint = Advice("create that directory if it is missing, and give it to that user with chown")
            raise CtlError("refused", f"{name} could not start again: {printable(why)}", hint=hint)

    def _check_space(self, name: str, disk: str, key: str, needed_bytes: int) -> None:
        """Refuse the run if the line `key` of the report shows too little free space."""
        free_kib = self._values.get(key, "")
        if not free_kib.isdecimal():
            return
        free_bytes = int(free_kib) * 1024
        if free_bytes < needed_bytes:
            sizes = f"{human_bytes(free_bytes)} free, and needs {human_bytes(needed_bytes)} beside the old data"
            raise CtlError("refused", f"the {disk} disk of {name} has {sizes}", hint="free some space on that disk")

    def _check_directories(self, manifest: Manifest) -> None:
        """Refuse the run if the script does not know the directories of the manifest, and the operator has named none."""
        for option in ("data-dir", "wal-dir"):
            reported = self._values.get(option)
            in_manifest = manifest.on_host(option) or manifest.options.get(option, "")
            if reported is not None and PurePosixPath(reported) != PurePosixPath(in_manifest):
                variable = option.upper().replace("-", "_")
                hint = f"set {variable} in the commands of this node, or for the driver ssh in /etc/etcd-member"
                raise CtlError("refused", f"the script cannot find the --{option} of {manifest.where}", hint=hint)


def _decode_manifest(in_base64: str, node: int) -> Manifest:
    try:
        return Manifest(base64.b64decode(in_base64), f"the manifest of node {node}")
    except ValueError as error:
        raise CtlError("command_failed", f"the manifest of node {node} arrived incomplete") from error


def _check_manifest(manifest: Manifest, name: str, needs: Needs) -> None:
    """Refuse the run if the pod would form a cluster of its own, or if a rebuild could not edit its manifest."""
    if manifest.options.get("force-new-cluster", "false") != "false":
        message = f"{manifest.where} has --force-new-cluster, so {name} would start as a cluster of its own"
        raise CtlError("refused", message, hint="remove that option")
    if needs.is_rebuild:
        manifest.joining(f"{name}=https://localhost:2380")  # a trial edit, which raises if the real one would
