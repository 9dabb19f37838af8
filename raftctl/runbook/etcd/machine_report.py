"""Parses and judges what a driver's commands `check` and `stop` report about a member's machine.

A report is the lines of the output that have the form `raftctl: NAME=VALUE`. Each line is optional, so a
command that only succeeds or fails is a valid `check`.
"""

from __future__ import annotations

import base64
import re
from pathlib import PurePosixPath
from typing import Final

import msgspec

from raftctl.advice import Advice
from raftctl.config.manifest import Manifest
from raftctl.errors import CtlError
from raftctl.text import human_bytes, printable

LINE: Final = re.compile(r"^raftctl: ([a-z-]+)=([^\r\n]*)", re.MULTILINE)
LOG_BYTES: Final = 64_000_000
"""The size of one file of etcd's log. etcd preallocates each file, and a running member keeps a second file ready."""


class Needs(msgspec.Struct, frozen=True):
    """What a run is going to do with a member, besides stopping and starting it.

    Attributes:
        wipes: The member loses its data, and joins again.
        load_bytes: The space that the restored data takes on the member's disk; None if no data is loaded.
        join_bytes: The space that the member fills after the wipe, which keeps the old data on the same disk.
    """

    wipes: bool = False
    load_bytes: int | None = None
    join_bytes: int = 0

    @property
    def if_unreachable(self) -> Advice:
        """What to do about a command that fails on a machine."""
        without = "to restore without a machine that is off, name the other members with --member NAME"
        repair = "repair that machine, or correct its driver in the context"
        return Advice(repair, None if self.load_bytes is None else without)


class MachineReport:
    """The report in the output of a command. `manifest` is None unless the member is a static pod.

    `name` is the member that the machine has, or None if the machine does not say.

    Raises:
        CtlError: the manifest is not YAML.
    """

    def __init__(self, output: str, node: int) -> None:
        self._values: dict[str, str] = dict(LINE.findall(output))
        self.manifest: Manifest | None = None
        if "manifest" in self._values:
            try:
                self.manifest = Manifest(base64.b64decode(self._values["manifest"]), f"the manifest of node {node}")
            except ValueError as error:
                raise CtlError("command_failed", f"the manifest of node {node} arrived incomplete") from error
        options = self.manifest.options if self.manifest else {}
        self.name = options.get("name") or self._values.get("name")
        self._urls = options.get("initial-advertise-peer-urls") or self._values.get("urls", "")

    def check(self, name: str, needs: Needs, *, finds_directories: bool, peer_url: str | None = None) -> None:
        """Check that the machine of the member `name` can do what a run needs.

        Args:
            finds_directories: Whether the script uses the directories that it has looked up itself.
            peer_url: Identifies a member that has another name by now. Only a join needs the name itself.

        Raises:
            CtlError: `refused` if the machine cannot do what the run needs.
        """
        if self.name and self.name != name and (needs.wipes or peer_url not in self._urls.split(",")):
            message = f"the commands for {name} reach the machine of {printable(self.name)}"
            raise CtlError("refused", message, hint="correct the commands of this node in the context")
        if needs.load_bytes is not None and (why := self._values.get("cannot-load")):
            raise CtlError("refused", f"{name} cannot load a snapshot: {printable(why)}", hint="install it on that machine")
        if needs.wipes and (why := self._values.get("cannot-join")):
            raise CtlError("refused", f"{name} could not join again: {printable(why)}", hint="remove that option")
        size = needs.load_bytes or needs.join_bytes
        if size and (why := self._values.get("cannot-write")):
            hint = "create that directory if it is missing, and give it to that user with chown"
            raise CtlError("refused", f"{name} could not start again: {printable(why)}", hint=hint)
        for disk, key, needed in (("data", "free-kib", size), ("log", "wal-free-kib", min(size, 2 * LOG_BYTES))):
            if (free := self._values.get(key, "")).isdecimal() and int(free) * 1024 < needed:
                sizes = f"{human_bytes(int(free) * 1024)} free, and needs {human_bytes(needed)} beside the old data"
                raise CtlError("refused", f"the {disk} disk of {name} has {sizes}", hint="free some space on that disk")
        if self.manifest is not None:
            self._check_pod(self.manifest, name, needs, finds_directories=finds_directories)

    def _check_pod(self, manifest: Manifest, name: str, needs: Needs, *, finds_directories: bool) -> None:
        if manifest.options.get("force-new-cluster", "false") != "false":
            message = f"{manifest.where} has --force-new-cluster, so {name} would start as a cluster of its own"
            raise CtlError("refused", message, hint="remove that option")
        if needs.wipes:
            manifest.joining(f"{name}=https://localhost:2380")
        for option in ("data-dir", "wal-dir") if finds_directories else ():
            found, mounted = self._values.get(option), manifest.on_host(option) or manifest.options.get(option, "")
            if found is not None and PurePosixPath(found) != PurePosixPath(mounted):
                variable = option.upper().replace("-", "_")
                hint = f"set {variable} in the commands of this node, or for the driver ssh in /etc/etcd-member"
                raise CtlError("refused", f"the script cannot find the --{option} of {manifest.where}", hint=hint)
