"""Builds the Debian 12 image of the hosts, and keeps it for later runs."""

# ruff: noqa: T201 (this is a command, and printing is what it does)

from __future__ import annotations

import hashlib
from pathlib import Path
from typing import Final

from tests.rehearsal.programs import CLEAN_ENVIRONMENT, run
from tests.rehearsal.sandbox import CACHE, CONFINED, SCRATCH

PACKAGES: Final = (
    "systemd,systemd-sysv,libpam-systemd,dbus,openssh-server,sudo,python3,python3-venv,iproute2,procps,etcd-server,restic,"
    "cron,curl,haproxy"
)
DEBOOTSTRAP: Final = ("debootstrap", "--variant=minbase", f"--include={PACKAGES}", "bookworm")
SET_UP: Final = Path(__file__).with_name("image.sh").read_text("utf-8")
IMAGE: Final = CACHE / f"image-{hashlib.sha256(repr((DEBOOTSTRAP, SET_UP)).encode()).hexdigest()[:12]}"


def build_image() -> None:
    """Build `IMAGE` unless it exists. It gets its name only when it is complete."""
    if IMAGE.exists():
        return
    print(f"Building a Debian image in {CACHE}, which takes a few minutes once.")
    unfinished = SCRATCH / "image"
    run(*CONFINED, *DEBOOTSTRAP, unfinished, timeout_s=1800)
    run(*CONFINED, *CLEAN_ENVIRONMENT, "chroot", unfinished, "sh", "-c", SET_UP)
    for outdated in CACHE.glob("image-*"):
        outdated.rename(SCRATCH / outdated.name)
    unfinished.rename(IMAGE)
