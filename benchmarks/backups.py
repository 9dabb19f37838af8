"""Backup and restore beside etcd: the same data in both, saved and restored in turns.

    python benchmarks/backups.py --megabytes 1024 --rounds 1
    python benchmarks/backups.py --keys 1000000 --rounds 1
    python benchmarks/backups.py --megabytes 1024 --writers

Values of 1 MiB, or with `--keys` so many values of 100 bytes. *save*: `raftctl backup save` and
`etcdctl snapshot save`, each to a file of its own. *restore*: from that file to the directory of a
first node, `raft-engine new-cluster --from` and `etcdctl snapshot restore`. *disk*: the same number
of bytes written and synced, which no restore can beat. Beside the times stands the most memory that
each process had.

`--writers`: instead, on ours alone, the 99th percentile of puts beside nothing, a snapshot of a
follower, and a backup by it, from their beginning until a few seconds after their end, as logs are
purged then. A backup may cost writers no more than a snapshot.
"""

from __future__ import annotations

import argparse
import base64
import http.client
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

sys.path.insert(0, str(Path(__file__).resolve().parent))

from load import wrk
from systems import BIN, WORK, BenchError, Etcd, Ours, System, etcd_binaries, peak_mib

MIB = 1024 * 1024
SMALL_BYTES = 100
CONNECTIONS = 4
SLICE_S = 2.0
TITLES = ("save", "restore", "disk")
IN_A_BATCH = {"ours": 2000, "etcd": 128}
SETTING = (
    'cluster = "bench"\nnode_id = 1\ndata_dir = "data"\n[listen]\nmanagement = "127.0.0.1:9101"\nraft = "127.0.0.1:9201"\n'
)


class Took(NamedTuple):
    """What a command needed."""

    seconds: float
    peak_mib: float


class Leader:
    """A connection to the node that leads. If another one does meanwhile, the write is repeated
    there.
    """

    def __init__(self, system: System) -> None:
        self._system = system
        self._connect()

    def _connect(self) -> None:
        self._connection = http.client.HTTPConnection(urlsplit(self._system.urls[self._system.leader()]).netloc, timeout=60)

    def ask(self, method: str, path: str, body: bytes) -> None:
        for _ in range(30):
            self._connection.request(method, path, body, {"Content-Type": "application/json"} if method == "POST" else {})
            reply = self._connection.getresponse()
            text = reply.read()
            if reply.status == 200:
                return
            if reply.status not in {421, 503, 504}:
                break
            self._connect()
        raise BenchError(f"{self._system.name} refused a value: {text[:200]!r}")


def fill(system: System, megabytes: int, keys: int) -> None:
    """Write values of a MiB, or many small ones in batches, over a few connections."""
    batch, size = (IN_A_BATCH[system.api], SMALL_BYTES) if keys else (1, MIB)
    count = keys or megabytes
    share = -(-count // (CONNECTIONS * batch)) * batch
    with ThreadPoolExecutor(CONNECTIONS) as threads:
        starts = range(0, count, share)
        list(threads.map(lambda first: _fill(system, range(first, min(first + share, count), batch), size, keys), starts))


def _fill(system: System, firsts: range, size: int, keys: int) -> None:
    """Write a batch from each of these numbers on."""
    leader, batch, count = Leader(system), firsts.step, firsts.stop
    for first in firsts:
        if system.api == "ours" and not keys:
            leader.ask("PUT", f"/v1/kv/{first:09}", os.urandom(size))
        else:
            items = [(_text(b"%09d" % n), _text(os.urandom(size))) for n in range(first, min(first + batch, count))]
            path, body = _write_all(system.api, items)
            leader.ask("POST", path, json.dumps(body).encode())


def _text(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _write_all(api: str, items: list[tuple[str, str]]) -> tuple[str, dict[str, object]]:
    """Return the path and the body of a request that writes all of these keys."""
    if api == "etcd":
        return "/v3/kv/txn", {"success": [{"request_put": {"key": key, "value": value}} for key, value in items]}
    return "/v1/kv", {"ops": [{"op": "put", "key_base64": key, "value_base64": value} for key, value in items]}


def timed(command: list[str], system: System, **more: str) -> Took:
    begin = time.perf_counter()
    with tempfile.TemporaryFile() as said:
        process = subprocess.Popen(command, stdout=said, stderr=said, env={**system.environment(), **more})
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        if process.returncode != 0:
            said.seek(0)
            raise BenchError(f"{' '.join(command[:5])} … ended with {process.returncode}: {said.read()[-300:]!r}")
    return Took(time.perf_counter() - begin, usage.ru_maxrss / 1024)


def save_and_restore(system: System, place: Path) -> tuple[Took, Took]:
    """Return what each took."""
    shutil.rmtree(place, ignore_errors=True)
    place.mkdir(parents=True)
    file, url = str(place / "backup"), system.urls[system.leader()]
    if isinstance(system, Etcd):
        control = [str(Path(system.binary).with_name("etcdctl"))]
        saved = timed([*control, "--endpoints", url, "snapshot", "save", file], system, ETCDCTL_API="3")
        restore = [*control, "snapshot", "restore", file, "--data-dir", str(place / "data")]
        return saved, timed(restore, system, ETCDCTL_API="3")
    python = str(BIN / "python")
    state = {"RAFTCTL_STATE": str(place / "state"), "RAFTCTL_CONFIG": str(place / "config.toml")}
    save = [python, "-m", "raftctl", "-e", url, "--timeout", "600s", "backup", "save", file]
    saved = timed(save, system, **state)
    (place / "node.toml").write_text(SETTING)
    return saved, timed(
        [python, "-m", "raft_engine", "new-cluster", "--config", str(place / "node.toml"), "--from", file], system
    )


def disk(place: Path, megabytes: int) -> float:
    begin = time.perf_counter()
    with (place / "plain").open("wb") as file:
        block = os.urandom(MIB)
        for _ in range(megabytes):
            file.write(block)
        file.flush()
        os.fsync(file.fileno())
    (place / "plain").unlink()
    return time.perf_counter() - begin


def writers_beside(ours: Ours, place: Path) -> None:
    """Print the 99th percentile of a put beside each."""
    leader = ours.leader()
    node = str((leader + 1) % len(ours.urls) + 1)
    place.mkdir(parents=True, exist_ok=True)
    beside = {
        "nothing": [],
        "a snapshot": ["snapshot", "--node", node],
        "a backup": ["backup", "save", str(place / "again"), "--node", node],
    }
    for name, words in beside.items():
        begun = time.perf_counter()
        running = _begin(ours, place, ours.urls[leader], *words) if words else None
        slices = [wrk(ours, 16, SLICE_S).p99_ms]
        while running is not None and running.poll() is None:
            slices.append(wrk(ours, 16, SLICE_S).p99_ms)
        took = time.perf_counter() - begun
        slices += [wrk(ours, 16, SLICE_S).p99_ms for _ in range(2)]
        if running is not None and running.returncode != 0:
            raise BenchError(f"raftctl {' '.join(words)} ended with {running.returncode}")
        each = " ".join(f"{ms:.0f}" for ms in slices)
        told = f"median {statistics.median(slices):.1f} ms, worst {max(slices):.1f} ms; each {SLICE_S:.0f} s: {each}"
        print(f"p99 of a put, 16 connections, beside {name:<10} ({took:.0f} s): {told}", flush=True)


def _begin(ours: Ours, place: Path, endpoint: str, *words: str) -> subprocess.Popen[bytes]:
    environment = {**ours.environment(), "RAFTCTL_STATE": str(place / "state"), "RAFTCTL_CONFIG": str(place / "config.toml")}
    command = [str(BIN / "python"), "-m", "raftctl", "-e", endpoint, "--timeout", "600s", *words]
    return subprocess.Popen(command, stdout=subprocess.DEVNULL, env=environment)


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--megabytes", type=int, default=256)
    parser.add_argument("--keys", type=int, default=0, help="so many small values instead")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--alone", action="store_true", help="without etcd")
    parser.add_argument("--writers", action="store_true", help="what a backup costs writers instead, without etcd")
    options = parser.parse_args()
    place = WORK / "data" / f"backups-{os.getpid()}"
    binary = None if options.alone or options.writers else next(iter(etcd_binaries().values()), None)
    systems: dict[str, System] = {"ours": Ours()} | ({"etcd": Etcd(binary)} if binary else {})
    what = f"{options.keys:,} values of {SMALL_BYTES} bytes" if options.keys else f"{options.megabytes} values of 1 MiB"
    print(what if options.writers else f"{what}, medians of {options.rounds} rounds", flush=True)
    try:
        for name, system in systems.items():
            with system:
                fill(system, options.megabytes, options.keys)
                if isinstance(system, Ours) and options.writers:
                    writers_beside(system, place)
                    continue
                filled = peak_mib(system.processes)
                rounds = [measured(system, place) for _ in range(options.rounds)]
                told = [_summary(title, column) for title, column in zip(TITLES, zip(*rounds, strict=True), strict=True)]
                print(
                    f"{name:<6} {'   '.join(told)}   a node {filled:.0f} MiB when filled, {peak_mib(system.processes):.0f} MiB later",
                    flush=True,
                )
    finally:
        shutil.rmtree(place, ignore_errors=True)
    return 0


def measured(system: System, place: Path) -> tuple[Took, Took, Took]:
    """Return what save, restore, and writing as much to the disk took."""
    saved, restored = save_and_restore(system, place)
    return saved, restored, Took(disk(place, (place / "backup").stat().st_size // MIB + 1), 0.0)


def _summary(title: str, column: Sequence[Took]) -> str:
    most = max(one.peak_mib for one in column)
    return f"{title} {statistics.median(one.seconds for one in column):.2f} s" + (f" ({most:.0f} MiB)" if most else "")


if __name__ == "__main__":
    sys.exit(main())
