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


class Needs(msgspec.Struct, frozen=True):
    """What a run is going to do with a member, besides stopping and starting it.

    Attributes:
        wipes: The member loses its data, and joins again.
        load_bytes: The space that the restored data takes on the member's disk; None if no data is loaded.
    """

    wipes: bool = False
    load_bytes: int | None = None

    @property
    def if_unreachable(self) -> Advice:
        """What to do about a command that fails on a machine."""
        without = "to restore without a machine that is off, name the other members with --member NAME"
        return Advice(
            "repair that machine, or correct its commands in the context", None if self.load_bytes is None else without
        )


class MachineReport:
    """The report in the output of a command. `manifest` is None unless the member is a static pod.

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

    def check(self, name: str, needs: Needs, *, finds_directories: bool) -> None:
        """Check that the machine of the member `name` can do what a run needs.

        Args:
            finds_directories: Whether the script uses the directories that it has looked up itself.

        Raises:
            CtlError: `refused` if the machine cannot do what the run needs.
        """
        free = self._values.get("free-kib", "")
        if needs.load_bytes is not None and (why := self._values.get("cannot-load")):
            raise CtlError("refused", f"{name} cannot load a snapshot: {printable(why)}", hint="install it on that machine")
        if needs.load_bytes is not None and free.isdecimal() and int(free) * 1024 < needs.load_bytes:
            sizes = f"{human_bytes(int(free) * 1024)} free, and the restored data needs {human_bytes(needs.load_bytes)}"
            raise CtlError("refused", f"the data disk of {name} has {sizes}", hint="free some space on that disk")
        if (manifest := self.manifest) is None:
            return
        if (other := manifest.options.get("name", name)) != name and needs.load_bytes is None:
            message = f"the commands for {name} reach the machine of {printable(other)}"
            raise CtlError("refused", message, hint="correct the commands of this node in the context")
        if manifest.options.get("force-new-cluster", "false") != "false":
            message = f"{manifest.where} has --force-new-cluster, so {name} would start as a cluster of its own"
            raise CtlError("refused", message, hint="remove that option")
        if needs.wipes:
            manifest.joining(f"{name}=https://localhost:2380")
        for option in ("data-dir", "wal-dir") if finds_directories else ():
            found, mounted = self._values.get(option), manifest.on_host(option) or manifest.options.get(option, "")
            if found is not None and PurePosixPath(found) != PurePosixPath(mounted):
                variable = option.upper().replace("-", "_")
                hint = f"set {variable} in the commands of this node, as in: env {variable}=DIRECTORY etcd-member stop"
                raise CtlError("refused", f"the script cannot find the --{option} of {manifest.where}", hint=hint)
