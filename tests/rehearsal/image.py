"""Builds the Debian 12 image of the hosts, and keeps it for later runs.

Earlier releases run on Debian's Python, as they did for their users. This version runs on one from conda-forge.
"""

# ruff: noqa: T201 (this is a command, and printing is what it does)

from __future__ import annotations

import hashlib
import shutil
from pathlib import Path
from typing import Final

from tests.rehearsal.programs import CLEAN_ENVIRONMENT, require, run
from tests.rehearsal.sandbox import CACHE, CONFINED, SCRATCH

PACKAGES: Final = (
    "systemd,systemd-sysv,libpam-systemd,dbus,openssh-server,sudo,python3,python3-venv,iproute2,procps,etcd-server,restic,"
    "cron,curl,haproxy"
)
DEBOOTSTRAP: Final = ("debootstrap", "--variant=minbase", f"--include={PACKAGES}", "bookworm")
PYTHON: Final = "python3.15"
DEBIAN_PYTHON: Final = "python3.11"
CONDA: Final = ("micromamba", "create", "-qy", "--always-copy", "-c", "conda-forge", "python=3.15")
SET_UP: Final = Path(__file__).with_name("image.sh").read_text("utf-8")
IMAGE: Final = CACHE / f"image-{hashlib.sha256(repr((DEBOOTSTRAP, CONDA, SET_UP)).encode()).hexdigest()[:12]}"


def build_image() -> None:
    """Build `IMAGE` unless it exists. It gets its name only when it is complete."""
    if IMAGE.exists():
        return
    require(shutil.which("micromamba"), "the hosts' Python comes from conda-forge\nhint: install micromamba")
    print(f"Building a Debian image in {CACHE}, which takes a few minutes once.")
    unfinished = SCRATCH / "image"
    run(*CONFINED, *DEBOOTSTRAP, unfinished, timeout_s=1800)
    run(*CONDA, "--prefix", unfinished / "opt/python", "--relocate-prefix", "/opt/python", timeout_s=1800)
    (unfinished / "usr/local/bin" / PYTHON).symlink_to(f"/opt/python/bin/{PYTHON}")
    run(*CONFINED, *CLEAN_ENVIRONMENT, "chroot", unfinished, "sh", "-c", SET_UP)
    for outdated in CACHE.glob("image-*"):
        outdated.rename(SCRATCH / outdated.name)
    unfinished.rename(IMAGE)
