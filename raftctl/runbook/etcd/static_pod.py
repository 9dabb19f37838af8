"""The driver `kubeadm`: members of etcd that the kubelet runs as static pods.

The script `kubeadm.sh` does the work, and reads the data directory from the manifest of its own
machine. raftctl runs it for the member of this machine, and prints its commands for the others.
"""

from __future__ import annotations

import os
import shlex
from pathlib import Path
from typing import Final

import msgspec

from raftctl.config.endpoint_url import host_and_port
from raftctl.config.kubeadm import MANIFEST, options_in
from raftctl.config.paths import config_path, path_of
from raftctl.deadline import poll
from raftctl.errors import CtlError
from raftctl.runbook.drivers.command import SEEN_S, run_words
from raftctl.session import Session

KUBEADM_SCRIPT: Final = Path(__file__).with_name("scripts") / "kubeadm.sh"
DATA_SCRIPT: Final = KUBEADM_SCRIPT.with_name("etcd-data.sh")


class StaticPod(msgspec.Struct, frozen=True):
    """`data_dir`: None if the member runs on another machine, `host`."""

    manifest: str
    host: str
    data_dir: str | None = None

    def words(self, verb: str, argument: str = "") -> list[str]:
        """Return the command for its own machine."""
        manifest = Path(self.manifest)
        variables = [] if manifest == MANIFEST else ["env", f"MANIFEST={manifest}", f"ASIDE={_aside(manifest)}"]
        script = KUBEADM_SCRIPT.name if self.data_dir is None else str(KUBEADM_SCRIPT)
        return [*variables, "sh", script, verb, *filter(None, [argument])]

    def commands(self, verb: str, argument: str, archive: Path | None) -> list[str]:
        """Return what a person types on this machine. A stop comes first, so it copies the scripts."""
        login, files = f"root@{self.host}", f"root@[{self.host}]:" if ":" in self.host else f"root@{self.host}:"
        copy = [shlex.join(["scp", str(KUBEADM_SCRIPT), str(DATA_SCRIPT), files])] if verb == "stop" else []
        command = shlex.join(["ssh", login, *map(shlex.quote, self.words(verb, argument))])
        return [*copy, command if archive is None else f"{command} < {shlex.quote(str(archive))}"]


def manifest_of(session: Session) -> Path:
    """Return the manifest that the context names, else kubeadm's."""
    named = session.settings.context.manifest if session.settings.context else None
    return path_of(named, "manifest", config_path().parent, code="config") if named else MANIFEST


def options_of_pod(manifest: Path) -> dict[str, str]:
    """Return the options of this machine's member, also while it is stopped; none if there is none."""
    return next((options_in(path) for path in (manifest, _aside(manifest)) if os.path.exists(path)), {})  # noqa: PTH110 (raises nothing)


def static_pod(manifest: Path, name: str, peer_url: str) -> StaticPod:
    """Return the pod of a member. It is on this machine if `manifest` has its name and peer URL.

    Raises: CtlError: usage, the manifest cannot be read; refused, as `data_dir_of`.
    """
    options = options_of_pod(manifest)
    is_here = options.get("name") == name and peer_url in options.get("initial-advertise-peer-urls", peer_url).split(",")
    return StaticPod(str(manifest), (host_and_port(peer_url) or (name, 0))[0], data_dir_of(manifest) if is_here else None)


def data_dir_of(manifest: Path) -> str:
    """Return the directory of this machine that the pod mounts for its data. Raises: CtlError:
    refused.
    """
    try:
        words = StaticPod(str(manifest), "", "").words("data-dir")
        return run_words(words, "finding the data directory", SEEN_S, poll, lambda _line: None).strip()
    except CtlError as error:
        raise CtlError("refused", error.message, hint="use --driver command or manual") from error


def _aside(manifest: Path) -> Path:
    """Outside the directory of manifests: the kubelet runs every file in it."""
    return manifest.parent.parent / f"{manifest.name}.stopped"
