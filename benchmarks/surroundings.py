"""Where and when something was measured: what stands beside every figure; and how a measurement is
ended early.
"""

from __future__ import annotations

import argparse
import datetime as dt
import os
import platform
import shutil
import signal
import subprocess
import sys
import sysconfig
import time
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
RESULTS = Path(__file__).resolve().parent / "results"
PROCESSOR_TIMES = Path("/proc/stat")


def end_on_sigterm() -> None:
    """Have the program end as on an exception when it is told to, so that its clusters are taken
    down.
    """
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))


def stem_for(name: str | None, parser: argparse.ArgumentParser) -> Path:
    """Return where results go: a path without its suffix; or end the program: nothing is measured
    for hours that then cannot be kept.

    Args: name: None: date, time and commit.
    """
    stem = RESULTS / (name or f"{dt.datetime.now(dt.UTC):%Y%m%d-%H%M}-{_commit()}")
    probe = Path(f"{stem}.trial")
    try:
        RESULTS.mkdir(exist_ok=True)
        try:
            probe.write_bytes(bytes(1 << 20))  # as much as a run keeps
        finally:
            probe.unlink(missing_ok=True)
    except OSError as error:
        parser.error(f"the results could not be kept: [Errno {error.errno}] {error.strerror}: {str(probe)!r}")
    return stem


def at_least_one(text: str) -> int:
    """Read a count, for argparse."""
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text} is no whole number from 1 on")
    return int(text)


def clone_path(text: str) -> Path:
    """Read the path of a clone, for argparse."""
    if not Path(text, "raft_engine").is_dir():
        raise argparse.ArgumentTypeError(f"{text} has no raft_engine/; name the directories of clones")
    return Path(text)


def version_of(tree: Path) -> str:
    return str(tomllib.loads((tree / "pyproject.toml").read_text("utf-8"))["project"]["version"])


def about() -> dict[str, object]:
    """Return date, commit, version and machine."""
    return {
        "date": dt.datetime.now(dt.UTC).isoformat(timespec="seconds"),
        "commit": _commit(),
        "version": version_of(ROOT),
        "machine": f"{os.cpu_count()} processors of {_processor()}, {_memory_gib()} GiB, {_python()}",
    }


def busy_processors(seconds: float) -> float:
    """Watch the machine for `seconds`, and return how many processors were working or waiting for a disk, on average.

    The load average would not do: it shows the installation and the compiler for minutes after they have ended.
    """
    before = _ticks()
    time.sleep(seconds)
    busy, idle = (now - then for then, now in zip(before, _ticks(), strict=True))
    return (os.cpu_count() or 1) * busy / (busy + idle)


def _ticks() -> tuple[int, int]:
    """Return the busy and the idle time of all processors."""
    user, nice, system, idle, *waits_and_interrupts = map(int, PROCESSOR_TIMES.read_text().split()[1:9])
    return user + nice + system + sum(waits_and_interrupts), idle


def _commit() -> str:
    if shutil.which("git") is None:
        return "unknown"
    done = subprocess.run(["git", "rev-parse", "--short", "HEAD"], cwd=ROOT, capture_output=True, text=True, check=False)
    return done.stdout.strip() or "unknown"


def _python() -> str:
    """Name the version and the build of Python: builds of one version differ by a fifth in speed."""
    is_optimised = "--enable-optimizations" in sysconfig.get_config_var("CONFIG_ARGS")
    return f"Python {platform.python_version()} ({'with' if is_optimised else 'without'} profile-guided optimisation)"


def _processor() -> str:
    for line in Path("/proc/cpuinfo").read_text().splitlines():
        if line.startswith("model name"):
            return line.partition(":")[2].strip()
    return platform.machine()


def _memory_gib() -> int:
    return round(int(Path("/proc/meminfo").read_text().split()[1]) / 1024**2)
