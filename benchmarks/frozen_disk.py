"""The pause of writes while the leader's disk hangs. It needs root, to mount and freeze a volume of its own."""

from __future__ import annotations

import shlex
import statistics
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from load import open_loop
from rows import TIMEOUTS, Options, Row, turns, wait_for_all
from systems import BenchError, Etcd, Ours, System, etcd_binaries, installed_build

SECONDS = 10.5
GOAL = "1 s"


def frozen_disk(options: Options) -> Iterator[Row]:
    """fsfreeze of the leader's disk: how long no write succeeds (needs root)."""
    row = Row("frozen disk of the leader: time without a successful write (median)", "ms", {GOAL: 1.0}, below=True)
    row.samples[GOAL] = [1000.0] * options.rounds
    etcds = {f"etcd {version}": binary for version, binary in etcd_binaries().items()}
    for name in turns(["ours", *etcds], options.rounds):
        row.add(name, _pause_ms(Etcd(etcds[name], TIMEOUTS) if name in etcds else Ours(TIMEOUTS, tree=installed_build())))
    if etcds:
        row.samples["best etcd"] = min((row.samples[name] for name in etcds), key=statistics.median)
    row.notes.append(
        f"both sides: heartbeat {TIMEOUTS[0]} ms, election {TIMEOUTS[1]} ms; ours: the default stall_timeout_ms"
    )
    yield row


def _pause_ms(system: System) -> float:
    with ExitStack() as stack:
        volume = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "volume"
        volume.mkdir()
        run_as_root("mkfs.ext4", "-q", f"{volume}.img", "1G")
        run_as_root("mount", "-o", "loop", f"{volume}.img", volume)
        stack.callback(run_as_root, "umount", volume)
        system.first_data = volume / "data"
        wait_for_all(stack.enter_context(system))
        if system.leader() != 0:
            system.transfer(0)
        open_loop(system, lambda: None, seconds=1, alive=[0, 1, 2])
        stack.callback(run_as_root, "fsfreeze", "--unfreeze", volume)
        return open_loop(
            system, lambda: run_as_root("fsfreeze", "--freeze", volume), seconds=SECONDS, every_s=0.02, alive=[0, 1, 2]
        ).gap_ms


def run_as_root(*words: str | Path) -> None:
    status, output = subprocess.getstatusoutput(shlex.join(map(str, words)))
    if status != 0:
        raise BenchError(f"{words[0]} failed (this row needs root and a loop device): {output}")
