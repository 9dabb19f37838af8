"""Directories that are laid over the Debian image, for the hosts and for the pods. They are kept for later runs."""

# ruff: noqa: T201 (this is a command, and printing is what it does)

from __future__ import annotations

import hashlib
import shutil
import tempfile
from pathlib import Path
from typing import Final

from tests.rehearsal.image import IMAGE, build_image
from tests.rehearsal.programs import CLEAN_ENVIRONMENT, require, run
from tests.rehearsal.sandbox import CACHE, CONFINED, SCRATCH

TOOL_PACKAGES: Final = ("curl", "jq", "openssl", "prometheus")
RUNTIME_PACKAGES: Final = ("containerd", "runc", "containernetworking-plugins", "nftables", "iptables")
CONDA_PACKAGES: Final = (
    *(f"kubernetes-{part}=1.34" for part in ("server", "node", "client")),
    "coredns",
    "kubernetes-helm=4",
)
OLDEST_HELM: Final = "kubernetes-helm=3.18"
"""The oldest version that the guide allows. The hosts have it as `helm3`."""
CONDA_PROGRAMS: Final = (
    *("kube-apiserver", "kube-controller-manager", "kube-scheduler", "coredns"),
    *("kubelet", "kube-proxy", "kubectl", "helm"),
)
INSTALL: Final = """
printf '#!/bin/sh\\nexit 101\\n' | install /dev/stdin /usr/sbin/policy-rc.d
apt-get update
DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends -o Dpkg::Options::=--force-unsafe-io {}
apt-get clean
rm -rf /var/lib/apt/lists/* /etc/systemd/system/*.wants/prometheus* /etc/systemd/system/*.wants/containerd*
"""
IN_OVERLAY: Final = """
mount -t overlay -o "lowerdir=$0,upperdir=$1/upper,workdir=$1/work" overlay "$1/merged"
cd "$1/merged"
mount -t proc proc proc
mount -o bind,ro /etc/resolv.conf etc/resolv.conf
mount -o bind,ro "$2" mnt
chroot . sh -ec "$3"
"""


def named(kind: str, *ingredients: object) -> Path:
    """Return the place of a layer, which changes with whatever the layer is made of."""
    return CACHE / "layers" / f"{kind}-{hashlib.sha256(repr(ingredients).encode()).hexdigest()[:12]}"


TOOLS: Final = named("tools", IMAGE, INSTALL, TOOL_PACKAGES)
RUNTIME: Final = named("runtime", TOOLS, RUNTIME_PACKAGES, CONDA_PACKAGES, CONDA_PROGRAMS, OLDEST_HELM)


def changes(script: str, *, below: list[Path], files: Path = SCRATCH) -> Path:
    """Return a new directory with what a script changes. It runs on the layers `below`, top first, with `files` in /mnt."""
    directory = Path(tempfile.mkdtemp(dir=SCRATCH))
    for name in ("upper", "work", "merged"):
        (directory / name).mkdir()
    lower = ":".join(map(str, below))
    run(*CONFINED, *CLEAN_ENVIRONMENT, "sh", "-ec", IN_OVERLAY, lower, directory, files, script, timeout_s=1800)
    return directory / "upper"


def keep(finished: Path, layer: Path) -> None:
    layer.parent.mkdir(exist_ok=True)
    finished.rename(layer)


def from_conda(*packages: str) -> Path:
    """Return a new directory with the programs of packages from conda-forge."""
    prefix = Path(tempfile.mkdtemp(dir=SCRATCH), "conda")
    run("micromamba", "create", "-qy", "--prefix", prefix, "-c", "conda-forge", *packages, timeout_s=1800)
    return prefix / "bin"


def build_layers() -> None:
    """Build what the hosts boot from, unless it exists."""
    require(RUNTIME.exists() or shutil.which("micromamba"), "Kubernetes comes from conda-forge\nhint: install micromamba")
    build_image()
    if not TOOLS.exists():
        print(f"Installing {', '.join(TOOL_PACKAGES)} for the hosts.")
        keep(changes(INSTALL.format(" ".join(TOOL_PACKAGES)), below=[IMAGE]), TOOLS)
    if not RUNTIME.exists():
        print("Installing containerd and Kubernetes for the hosts.")
        layer = changes(INSTALL.format(" ".join(RUNTIME_PACKAGES)), below=[TOOLS, IMAGE])
        programs = from_conda(*CONDA_PACKAGES)
        run("install", "-D", "-t", layer / "usr/local/bin", *(programs / name for name in CONDA_PROGRAMS))
        run("install", from_conda(OLDEST_HELM) / "helm", layer / "usr/local/bin/helm3")
        keep(layer, RUNTIME)
