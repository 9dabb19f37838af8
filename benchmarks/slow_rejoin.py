"""The rebuild of a follower in bad conditions: slow disks, a cold cache, TLS, and a client that writes as fast as it can.

Each node has a volume of its own, which is as slow as an ordinary cloud volume. That needs root, loop devices and the
controller `blkio` of cgroups v1. A second client writes slowly and steadily, and its delays are measured. On our
cluster, `raftctl lock` holds a lock meanwhile.
"""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path
from typing import Final

from frozen_disk import run_as_root
from load import SaturatingWriter, SteadyWriter
from operations import Cluster, Session, Size, size_of
from operators import WITHIN_S, OperatedEtcd, OperatedOurs, until
from rejoin_rows import COMPARED, P99
from rows import Options, Row
from systems import TLS_EVERYWHERE, WORK, BenchError, installed_build, newest_etcd

CONTROLLER: Final = Path("/sys/fs/cgroup/blkio")
LIMITS: Final = {"read_iops": 3000, "read_bps": 125_000_000, "write_bps": 125_000_000}
READ_AHEAD_KB: Final = 128
"""Linux's usual value. That of a loop device is twenty times as high."""
STEADY_PER_S: Final = 50
ON_SLOW_DISKS: Final = ", on slow disks at full load"


def rejoin_on_slow_disks(options: Options) -> Iterator[Row]:
    """The rebuild with the largest values on slow disks, with a cold cache, TLS and a saturating writer (needs root)."""
    size = max(map(size_of, options.sizes), key=lambda size: size.value_bytes)
    if not CONTROLLER.is_dir():
        raise BenchError(f"there is no {CONTROLLER}, which slows the disks down")
    clusters: dict[str, Cluster] = {"ours": _Ours(tree=installed_build(), tls=TLS_EVERYWHERE)}
    etcds = newest_etcd()
    clusters |= {name: _Etcd(binary, tls=TLS_EVERYWHERE) for name, binary in etcds.items()}
    duration = Row(f"{size}: rejoin, {COMPARED}{ON_SLOW_DISKS}", "ms", {}, below=True)
    delay = Row(f"{size}: rejoin, {P99}{ON_SLOW_DISKS}", "ms", dict.fromkeys(etcds, 0.5), below=True)
    for system, cluster in clusters.items():
        with _slow_volumes(size), cluster:
            Session(cluster, size).fill()
            cluster.shorten_log()
            for _ in range(options.rounds):
                duration_ms, p99_ms, faults = _round(cluster, size)
                print(f"{system}: {duration_ms:,.0f} ms, 99th percentile {p99_ms:,.0f} ms, {faults} faults", flush=True)
                if faults and system == "ours":
                    raise BenchError(f"the rebuild has caused {faults} elections and failed puts")
                duration.add(system, duration_ms)
                delay.add(system, p99_ms)
    yield from (duration, delay)


def _round(cluster: Cluster, size: Size) -> tuple[float, float, int]:
    """Return the duration of one rebuild, the steady writer's 99th percentile, and the number of elections and failed puts."""
    cluster.clean_up()
    cluster.settle()
    cluster.await_calm()
    os.sync()
    for path in _volume(0).parent.glob("*/data/**/*"):
        if path.is_file():
            with path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    term = cluster.term()
    with (
        _held_lock(cluster) if isinstance(cluster, OperatedOurs) else nullcontext(),
        SaturatingWriter(cluster, *size) as saturating,
        SteadyWriter(cluster, STEADY_PER_S, *size) as steady,
    ):
        begun = time.perf_counter()
        cluster.rejoin(cluster.follower())
        duration_ms = 1000 * (time.perf_counter() - begun)
    return duration_ms, steady.p99_ms, cluster.term() - term + saturating.failures + steady.failures


@contextmanager
def _held_lock(cluster: OperatedOurs) -> Iterator[None]:
    """Hold a lock during the block, and raise `BenchError` if it was lost."""
    held = cluster.directory / "held"
    script = f"touch {held.name}; while [ -e {held.name} ]; do sleep 0.2; done"
    words = cluster.control_command("lock", "job")
    with ThreadPoolExecutor(1) as thread:
        holder = thread.submit(cluster.run, *words, "--", "sh", "-c", script)
        try:
            until("lock", lambda: held.exists() or holder.done(), 60)
            yield
        finally:
            held.unlink(missing_ok=True)
        holder.result()


def _volume(number: int) -> Path:
    return WORK / f"volumes-{os.getpid()}" / str(number)


def _group() -> Path:
    return CONTROLLER / f"raftctl-bench-{os.getpid()}"


def _in_group(command: list[str]) -> list[str]:
    return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(_group() / "cgroup.procs"), *command]


@contextmanager
def _slow_volumes(size: Size) -> Iterator[None]:
    """Mount three volumes, which are slow for the processes of `_group`."""
    with ExitStack() as stack:
        for directory in (_group(), _volume(0).parent):
            directory.mkdir(parents=True)
            stack.callback(directory.rmdir)
        for volume in map(_volume, range(3)):
            image = volume.with_suffix(".img")
            run_as_root("mkfs.ext4", "-q", image, f"{2000 + 12 * size.keys * size.value_bytes // 10**6}M")
            stack.callback(image.unlink)
            volume.mkdir()
            stack.callback(volume.rmdir)
            run_as_root("mount", "-o", "loop,discard", image, volume)
            stack.callback(subprocess.run, ["umount", volume], check=False)
            device = f"{os.major(volume.stat().st_dev)}:{os.minor(volume.stat().st_dev)}"
            read_ahead = Path("/sys/dev/block", device, "queue/read_ahead_kb")
            stack.callback(read_ahead.write_text, read_ahead.read_text())
            read_ahead.write_text(str(READ_AHEAD_KB))
            for name, limit in LIMITS.items():
                (_group() / f"blkio.throttle.{name}_device").write_text(f"{device} {limit}")
        yield


class _Ours(OperatedOurs):
    def prepare(self) -> None:
        super().prepare()
        for number in range(3):
            (_volume(number) / "data").mkdir(mode=0o700)
            self.data_directory(number).symlink_to(_volume(number) / "data")

    def command(self, number: int) -> list[str]:
        return _in_group(super().command(number))


class _Etcd(OperatedEtcd):
    def leader(self, within_s: float = WITHIN_S) -> int:
        """Wait longer than usual, because a member answers no request for its status while a commit waits for the disk."""
        return super().leader(within_s)

    def data_directory(self, number: int) -> Path:
        return _volume(number) / "data"

    def command(self, number: int) -> list[str]:
        return _in_group([*super().command(number), f"--data-dir={self.data_directory(number)}"])
