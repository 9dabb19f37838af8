"""The driver `kubeadm`: members of etcd that the kubelet runs as static pods.

The script `kubeadm.sh` moves the files, and raftctl reads and edits the manifest. raftctl runs the script for
the member of this machine, and prints the script's commands for the other members.

raftctl reads the manifest as YAML. It finds etcd's options in `command`, in `args` and in `ETCD_*`
variables. An option may be quoted, and its name and value may be one word or two. Only a rebuild
changes the manifest. raftctl then sets `--initial-cluster` and `--initial-cluster-state`, keeps the
comments, and reads the result back. Without that manifest on its standard input, `kubeadm.sh start`
refuses a member that has no data.
"""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from raftctl.config.endpoint_url import host_and_port
from raftctl.config.kubeadm import MANIFEST
from raftctl.config.manifest import Manifest, read_manifest
from raftctl.config.paths import config_path, path_of
from raftctl.errors import CtlError
from raftctl.session import Session
from raftctl.text import command_line

KUBEADM_SCRIPT: Final = Path(__file__).with_name("scripts") / "kubeadm.sh"
DATA_SCRIPT: Final = KUBEADM_SCRIPT.with_name("etcd-data.sh")


class StaticPod(msgspec.Struct, frozen=True):
    """The pod of one member. `data_dir` is None if the member runs on another machine, which `host` names."""

    manifest: str
    host: str
    data_dir: str | None = None
    wal_dir: str | None = None

    def words(self, verb: str, argument: str = "", names: Sequence[str] = ()) -> list[str]:
        """Return the command to run on the member's machine.

        Args:
            names: The variables that name the member to a remote machine.
        """
        variables = [*names, *manifest_variables(Path(self.manifest))]
        if self.data_dir:
            variables += [f"DATA_DIR={self.data_dir}", f"WAL_DIR={self.wal_dir or ''}"]
        is_remote = self.data_dir is None  # there the script lies in the home directory (see `copy_command`)
        script = KUBEADM_SCRIPT.name if is_remote else str(KUBEADM_SCRIPT)
        command = ["sh", script, verb]
        if argument:
            command.append(argument)
        return ["env", *variables, *command] if variables else command

    @property
    def copy_command(self) -> str:
        """The command that a person types on this machine to copy the scripts to the member's machine."""
        home = f"root@[{self.host}]:" if ":" in self.host else f"root@{self.host}:"
        return command_line(["scp", str(KUBEADM_SCRIPT), str(DATA_SCRIPT), home])

    def over_ssh(self, words: list[str]) -> str:
        """Return what a person types on this machine to run a command on the member's machine."""
        return command_line(
            [sys.executable, "-Pm", "raftctl.runbook.etcd.relay", "ssh", f"root@{self.host}", *map(shlex.quote, words)]
        )


def manifest_variables(manifest: Path) -> list[str]:
    """Return the variables with which `kubeadm.sh` finds a manifest."""
    return [] if manifest == MANIFEST else [f"MANIFEST={manifest}", f"ASIDE={_aside(manifest)}"]


def manifest_of(session: Session) -> Path:
    """Return the manifest that the context names, or else kubeadm's default manifest."""
    named = session.settings.context.manifest if session.settings.context else None
    return path_of(named, "manifest", config_path().parent, code="config") if named else MANIFEST


def own_manifest(path: Path) -> Manifest | None:
    """Return the manifest of this machine's member, even while the member is stopped. Return None if there is
    no manifest.
    """
    return next((read_manifest(one) for one in (path, _aside(path)) if os.path.exists(one)), None)  # noqa: PTH110 (raises nothing)


def is_pod_of(manifest: Manifest, name: str, peer_url: str, client_url: str = "") -> bool:
    """Return whether a manifest has the member's name and one of the member's URLs.

    A manifest without peer URLs is matched by its name alone.
    """
    options = manifest.options
    if options.get("name") != name:
        return False
    peer_urls = options.get("initial-advertise-peer-urls", peer_url)  # without the option, the member's URL matches
    if peer_url in peer_urls.split(","):
        return True
    client_urls = options.get("advertise-client-urls")
    return client_urls is not None and client_url in client_urls.split(",")


def static_pod(path: Path, name: str, peer_url: str, client_url: str = "") -> StaticPod:
    """Return the pod of a member. The pod is on this machine if the manifest at `path` belongs to the member.

    Raises:
        CtlError: `usage` if the manifest cannot be read; `refused` as for `directories_of`.
    """
    manifest = own_manifest(path)
    address = host_and_port(peer_url)
    host = address[0] if address else name
    if manifest is None or not is_pod_of(manifest, name, peer_url, client_url):
        return StaticPod(str(path), host)
    return StaticPod(str(path), host, *directories_of(manifest, os.environ.get("DATA_DIR"), os.environ.get("WAL_DIR")))


def directories_of(manifest: Manifest, data: str | None = None, wal: str | None = None) -> tuple[str, str | None]:
    """Return the host's directories for a pod's data and, if the log is kept separately, for the pod's write-ahead log.

    Args:
        data: The data directory that the operator has named, if any.
        wal: The log directory that the operator has named, if any.

    Raises:
        CtlError: `refused` if the manifest mounts no hostPath for one of the directories.
    """
    data = data or manifest.on_host("data-dir")
    wal = wal or manifest.on_host("wal-dir")
    if data is None:
        raise _not_mounted(manifest, "data-dir", "DATA_DIR")
    if wal is None and manifest.options.get("wal-dir"):
        raise _not_mounted(manifest, "wal-dir", "WAL_DIR")
    return data, wal


def _not_mounted(manifest: Manifest, option: str, variable: str) -> CtlError:
    hint = f"set {variable} to that directory on its machine, or use --driver manual"
    return CtlError("refused", f"{manifest.where} mounts no hostPath for --{option}", hint=hint)


def _aside(manifest: Path) -> Path:
    """Return where the manifest of a stopped member is kept. The kubelet runs every file in the directory of manifests."""
    return manifest.parent.parent / f"{manifest.name}.stopped"
