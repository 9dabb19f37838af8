"""Small file systems and failing system calls for real processes; a test that may not have them is
skipped with the reason.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

STRACE = shutil.which("strace")
DEADLINE_S = 60.0


def ran(*command: str) -> bool:
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


@contextmanager
def mounted(path: Path, size: str) -> Iterator[bool]:
    """A file system of its own at `path`, gone when the block ends; yields whether this process may
    mount one.
    """
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    is_mounted = ran("mount", "-t", "tmpfs", "-o", f"size={size},mode=0700", "none", str(path))
    try:
        yield is_mounted
    finally:
        if is_mounted:
            ran("umount", "--lazy", str(path))


@contextmanager
def small_disk(path: Path, size: str) -> Iterator[Path]:
    """A file system of its own at `path`; skips the test if this process may not mount."""
    with mounted(path, size) as is_mounted:
        if not is_mounted:
            pytest.skip("this process may not mount file systems")
        yield path


@contextmanager
def leaving_free(disk: Path, free_bytes: int) -> Iterator[None]:
    """Fill a file system of `mounted` until the block ends, except for `free_bytes`."""
    assert disk.is_mount()
    filler = disk / "filler"
    try:
        with filler.open("wb") as file, suppress(OSError):  # a node may have taken the space meanwhile
            os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(disk).free - free_bytes)
        yield
    finally:
        filler.unlink()


@contextmanager
def disk_of_kind(path: Path, kind: str) -> Iterator[Path]:
    """A tmpfs, ext4, xfs or btrfs of 300 MiB at `path`, which is the least that xfs allows; skips the test if there can be none."""
    if kind == "tmpfs":
        with small_disk(path, "300m"):
            yield path
        return
    image = path.with_suffix(".img")
    path.mkdir(mode=0o700, parents=True)
    with image.open("wb") as file:
        file.truncate(300 * 2**20)
    try:
        program = shutil.which(f"mkfs.{kind}")
        if not (program and ran(program, "-q", str(image)) and ran("mount", "-o", "loop", str(image), str(path))):
            pytest.skip(f"this process may not mount file systems, or there is no mkfs.{kind}")
    finally:
        image.unlink()  # the loop device keeps it until the unmount
    try:
        yield path
    finally:
        ran("umount", "--lazy", str(path))


def set_quota(disk: Path, size: str) -> None:
    """Limit the top subvolume of a btrfs."""
    assert ran("btrfs", "quota", "enable", str(disk))
    assert ran("btrfs", "qgroup", "limit", size, str(disk))


def fill_up(disk: Path) -> None:
    """Take every free block of a file system, as another program would."""
    assert disk.is_mount()
    with (disk / "filler").open("ab", buffering=0) as file:
        for size in (2**24, 2**20, 2**16, 2**12, 2**10):
            with suppress(OSError):
                while True:
                    os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size)
        with suppress(OSError):
            while True:
                file.write(bytes(1024))


def make_read_only(path: Path) -> None:
    assert ran("mount", "-o", "remount,ro", str(path))


def make_larger(path: Path, size: str) -> None:
    assert ran("mount", "-o", f"remount,size={size}", str(path))


def may_inject() -> bool:
    """Whether this process may attach to another one and have its system calls fail."""
    return STRACE is not None and ran(STRACE, "-qq", "-o", "/dev/null", "-e", "inject=fsync:error=EIO", "true")


def failing_calls(*injections: str) -> list[str]:
    """Return what stands before a command whose system calls shall fail:
    `fsync:error=EIO:when=3`.
    """
    if not may_inject():
        pytest.skip("this process may not trace others, or there is no strace")
    calls = sorted({injection.split(":")[0] for injection in injections})
    chosen = [part for injection in injections for part in ("-e", f"inject={injection}")]
    return [str(STRACE), "-f", "-qq", "-o", "/dev/null", "-e", f"trace={','.join(calls)}", *chosen]


@contextmanager
def injected(pid: int, *injections: str) -> Iterator[None]:
    """Have system calls of a running process fail, from the moment it is traced until the block
    ends (or the process).
    """
    tracer = subprocess.Popen([*failing_calls(*injections), "-p", str(pid)], stdin=subprocess.DEVNULL)
    end = time.monotonic() + DEADLINE_S
    try:
        while not is_traced(pid) and not has_ended(pid):
            assert tracer.poll() is None or has_ended(pid), "strace ended at once"
            assert time.monotonic() < end, "strace did not attach"
            time.sleep(0.01)
        yield
    finally:
        tracer.terminate()
        tracer.wait()


def has_ended(pid: int) -> bool:
    """Whether a process is gone, or only waits for its parent to hear of it."""
    try:
        return "\nState:\tZ" in Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return True


def is_traced(pid: int) -> bool:
    """Whether every thread of a process has a tracer."""
    try:
        statuses = [task.joinpath("status").read_text() for task in Path(f"/proc/{pid}/task").iterdir()]
    except OSError:
        return False
    return all("TracerPid:\t0\n" not in status for status in statuses)
