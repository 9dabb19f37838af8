"""Operations on a full cluster, beside etcd and beside the limit of the machine.

One system runs at a time, once. Each time is that of the operator's command, including its start.
The figures of each system and size are kept as they are measured, so the other system can be
measured later; a step that fails loses only its own rows. With `--beside`, the nodes and the
raftctl of that commit are a further system, which is measured whenever ours is. `rejoin_rows.py` times the rebuild
of a node.

The rows compare these commands of ours with those of etcdctl:

    backup, verify          `backup save` and `backup verify`; `snapshot save` and `snapshot status`
    restore                 `new-cluster --from`; `snapshot restore`; each with a start, until a read succeeds
    digest                  `verify digest` (XXH3-128); `endpoint hashkv` (CRC-32C); each on all nodes
    list keys               `kv list -o name`; `get --prefix --keys-only`
    delete a prefix         `kv delete --prefix`; `del --prefix`; each right after the puts
    disk of a node          the median, for ours after a snapshot and a purge
    puts to random keys     64 connections for 21 s over all keys, for etcd through its JSON gateway

- Keys are loaded in random order, in batches of up to 1,000, through `POST /v1/kv` and through gRPC transactions.
  Loading is not compared.
- etcd runs with a quota of 8 GiB and `--snapshot-count 10000`, so that a new member receives the database and not
  the log.
- For the rows "a writer's 99th percentile", the operations are repeated while a client sends 500 puts a second. The
  latency of a put is measured from the moment when it should have been sent, so a stall shows up in every put that
  it delays. With 1 GiB, only the deletion is repeated, unless you pass `SIZES=bytes`.
"""

from __future__ import annotations

import base64
import hashlib
import json
import os
import random
import re
import statistics
import subprocess
import time
from array import array
from collections.abc import Callable, Container, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple

from load import SteadyWriter, key_name, wrk
from operators import OperatedEtcd, OperatedOurs, until
from rows import Group, Options, Row, trees_of
from soak_samples import MIB, disk_bytes
from surroundings import about
from systems import WORK, BenchError, newest_etcd, peak_mib

ENTRIES_MIN: Final = 11_000
"""Single puts follow the load until the log has so many entries: etcd then shortens its log."""
WRITER_PER_S: Final = 500
DELETED_DIGITS: Final = (3, 4)
"""The last digits of the numbers of the keys that the two deletions remove."""
START_MS: Final = 750.0
"""A time below this is mostly the start of a program, and meets any goal."""
ETCD, COPY, HASH, CONSTANT = "etcd", "copy, SHA-256 and sync", "SHA-256 of the bytes", f"{START_MS:g} ms"

Cluster = OperatedOurs | OperatedEtcd


class Size(NamedTuple):
    """The content of a full cluster."""

    keys: int
    value_bytes: int

    def __str__(self) -> str:
        return f"{self.keys:,} keys of {self.value_bytes:,} bytes"


class Wanted(NamedTuple):
    """A row's unit, its goals for small and for large values, and the limit shown beside it."""

    unit: str
    small: dict[str, float]
    large: dict[str, float]
    limit: str = ""


SIZES: Final = {"keys": Size(1_000_000, 100), "bytes": Size(262_144, 4096)}
LARGE_FROM_BYTES: Final = 1024
BESIDE: Final = "a writer's 99th percentile beside "
DELETION: Final = "delete a prefix with a tenth of the keys"
PUTS: Final = "puts to random keys"
WORST_SECOND: Final = "the worst second of those puts"
MEAN: Final = "our mean"
ROWS: Final = {
    "backup": Wanted("ms", {ETCD: 0.9}, {ETCD: 0.5}, COPY),
    "verify a backup": Wanted("ms", {ETCD: 0.75}, {HASH: 2.5}, HASH),
    "restore, until it serves": Wanted("ms", {ETCD: 0.4}, {ETCD: 0.6}, COPY),
    DELETION: Wanted("ms", {ETCD: 1}, {ETCD: 1}),
    "digest": Wanted("ms", {ETCD: 0.4}, {ETCD: 0.4}),
    "snapshot of all nodes": Wanted("ms", {CONSTANT: 1}, {CONSTANT: 1}),
    "list keys": Wanted("ms", {ETCD: 0.2}, {ETCD: 0.25}),
    "disk of a node": Wanted("MiB", {ETCD: 0.75}, {ETCD: 0.6}),
    "most memory of a node": Wanted("MiB", {}, {}),
    PUTS: Wanted("1/s", {ETCD: 3}, {}),
    WORST_SECOND: Wanted("1/s", {MEAN: 0.5}, {MEAN: 0.5}),
    BESIDE + "nothing": Wanted("ms", {}, {}),
    BESIDE + "a snapshot": Wanted("ms", {}, {}),
    **{
        BESIDE + name: Wanted("ms", {ETCD: 1}, {ETCD: 1})
        for name in ("a digest", "a list", "a backup", "a rejoin", "a deletion")
    },
}


def size_of(text: str) -> Size:
    """Return the size called `keys` or `bytes`, or written like `50000x100`. May raise ValueError."""
    if written := re.fullmatch(r"([1-9]\d{0,7})x([1-9]\d{0,5})", text):
        return Size(int(written[1]), int(written[2]))
    if text not in SIZES:
        raise ValueError(text)
    return SIZES[text]


class Session:
    """The operations on one cluster.

    Attributes:
        figures: By the names of `ROWS`, and `elections`.
        failures: What could not be measured, and why.
    """

    def __init__(self, cluster: Cluster, size: Size, keep: Callable[[dict[str, float]], object] = lambda _: None) -> None:
        self.figures: dict[str, float] = {}
        self.failures: list[str] = []
        self._cluster, self._size, self._keep = cluster, size, keep
        self._file = cluster.directory / "backup"

    def measure(self, seconds: float, *, repeats: bool = True) -> None:
        """Start the cluster, fill it and measure.

        Args:
            seconds: The duration of the puts. With 0, there are no puts and no writer.
            repeats: Whether the operations are repeated while a client writes.
        """
        cluster = self._cluster
        with self._step("the cluster"), cluster:
            self.fill()
            term = cluster.term()
            self.at_rest()
            if seconds and repeats:
                self.beside_writer(min(3.0, seconds))
            with self._step("elections"):
                self._note("elections", cluster.term() - term)
            if seconds:
                self.puts(seconds)
            with self._step("delete"):
                self.delete(min(3.0, seconds))
            self._note(
                "most memory of a node", max(peak_mib(cluster.processes), self.figures.get("most memory of a node", 0))
            )
            for number in range(len(cluster.urls)):
                cluster.kill(number)
            self.restore()

    def fill(self, digits: Container[int] = range(10)) -> None:
        """Write the keys whose numbers end in `digits`: in random order, in large batches over four connections."""
        cluster, (keys, value_bytes), begun = self._cluster, self._size, time.perf_counter()
        dice, numbers = random.Random(1), array("I", (number for number in range(keys) if number % 10 in digits))
        dice.shuffle(numbers)
        text = base64.b64encode(dice.randbytes(6 * MIB))
        step = max(1, min(1000, 700_000 // (value_bytes + 64)))
        leader = cluster.leader()

        def write(first: int) -> None:
            places = ((number, number * 7919 % (len(text) - value_bytes)) for number in numbers[first : first + step])
            items = [(key_name(number).encode(), text[at : at + value_bytes]) for number, at in places]
            try:
                cluster.write(leader, items)
            except OSError:
                until("accepted batch", lambda: cluster.write(cluster.leader(), items) or True, 120)

        with ThreadPoolExecutor(4) as threads:
            list(threads.map(write, range(0, len(numbers), step)))
        while cluster.applied(cluster.leader()) < min(ENTRIES_MIN, keys):
            wrk(cluster, 64, 1, KEYS=keys, VALUE=value_bytes)
        cluster.settle()
        print(f"  {cluster.name}: loaded in {time.perf_counter() - begun:.0f} s", flush=True)

    def at_rest(self) -> None:
        """Measure the operations while no client writes."""
        cluster = self._cluster
        with self._step("snapshot"):
            cluster.shorten_log()
            if isinstance(cluster, OperatedOurs):
                self._timed("snapshot of all nodes", cluster.snapshot, after_put=True)
        with self._step("digest"):
            self._timed("digest", cluster.digest, after_put=True)
        with self._step("list"):
            self._timed("list keys", self._list)
        with self._step("disk"):
            self._note("disk of a node", statistics.median(disk_bytes(cluster.data_directory(n)) for n in range(3)) / MIB)
        with self._step("backup"):
            self._file.unlink(missing_ok=True)
            self._timed("backup", partial(cluster.backup, self._file), after_put=True)
            _hashed(self._file)  # both are verified from the system's cache
            self._timed("verify a backup", partial(cluster.verify, self._file))
        with self._step("memory"):
            self._note("most memory of a node", peak_mib(cluster.processes))

    def restore(self) -> None:
        """Measure a restore from the backup that `at_rest` has saved."""
        with self._step("restore"):
            os.sync()
            self._timed("restore, until it serves", partial(self._cluster.restore, self._file))
            self._cluster.remove_alone()

    def beside_writer(self, least_s: float) -> None:
        """Measure the latency of a writer during each operation, for at least `least_s`."""
        cluster = self._cluster
        operations: dict[str, Callable[[], object]] = {
            "nothing": lambda: None,
            **({"a snapshot": cluster.snapshot} if isinstance(cluster, OperatedOurs) else {}),
            "a digest": cluster.digest,
            "a list": self._list,
            "a backup": partial(cluster.backup, self._file.with_name("second")),
            "a rejoin": lambda: cluster.rejoin(cluster.follower()),
        }
        for name, operation in operations.items():
            self._beside(name, operation, least_s)

    def _beside(self, name: str, operation: Callable[[], object], least_s: float) -> None:
        with self._step(BESIDE + name):
            self._prepare()
            with SteadyWriter(self._cluster, WRITER_PER_S, *self._size) as writer:
                end = time.perf_counter() + least_s
                operation()
                time.sleep(max(0.0, end - time.perf_counter()))
            self._note(BESIDE + name, writer.p99_ms)

    def puts(self, seconds: float) -> None:
        """Measure the rate of puts, and its worst second by the entries that the leader applies."""
        with self._step("puts"), ThreadPoolExecutor(1) as thread:
            self._prepare()
            leader = self._cluster.leader()
            load = thread.submit(wrk, self._cluster, 64, seconds, KEYS=self._size.keys, VALUE=self._size.value_bytes)
            samples = []
            while not wait([load], 1).done:
                samples.append((self._cluster.applied(leader), time.perf_counter()))
            seen = load.result()
            if seen.bad:
                raise BenchError(f"{seen.bad} puts were refused, at {seen.per_s:,.0f} requests a second")
            self._note(PUTS, seen.per_s)
            if rates := [(now[0] - then[0]) / (now[1] - then[1]) for then, now in pairwise(samples[:-1])]:
                self._note(WORST_SECOND, min(rates))

    def delete(self, least_s: float) -> None:
        """Delete a tenth of the keys. With `least_s`, delete another tenth while a client writes."""
        first, second = DELETED_DIGITS
        self._timed(DELETION, partial(self._cluster.delete_prefix, f"key{first}"), after_put=True)
        self._list(self._size.keys - len(range(first, self._size.keys, 10)))
        if least_s:
            self._beside("a deletion", partial(self._cluster.delete_prefix, f"key{second}"), least_s)

    def _list(self, expected: int | None = None) -> None:
        expected = expected or self._size.keys
        if (found := self._cluster.list_keys()) != expected:
            raise BenchError(f"{found} keys were listed instead of {expected}")

    def _prepare(self) -> None:
        """Leave nothing of an earlier step for the nodes or the disk to do."""
        self._cluster.clean_up()
        self._file.with_name("second").unlink(missing_ok=True)
        self._cluster.settle()
        os.sync()

    def _timed(self, name: str, operation: Callable[[], object], *, after_put: bool = False) -> None:
        """Note the time of an operation. `after_put`: no earlier result may be valid for it."""
        if after_put:
            self._cluster.write(self._cluster.leader(), [(b"other", name.encode())])
            self._prepare()
        begun = time.perf_counter()
        operation()
        self._note(name, 1000 * (time.perf_counter() - begun))

    def _note(self, name: str, value: float) -> None:
        self.figures[name] = value
        self._keep(self.figures)
        print(f"  {self._cluster.name}: {name}: {value:,.0f} {ROWS[name].unit if name in ROWS else ''}", flush=True)

    @contextmanager
    def _step(self, name: str) -> Iterator[None]:
        try:
            yield
        except (BenchError, OSError, ImportError, KeyError, ValueError, subprocess.SubprocessError) as error:
            self.failures.append(f"{self._cluster.name}, {self._size}, {name}: {error}")
            print(f"  not measured: {self.failures[-1]}", flush=True)


def limits_ms(size: Size) -> dict[str, float]:
    """Return what this machine needs for as many bytes as the keys and values have, from its cache."""
    source, target = (WORK / "data" / f"{name}-{os.getpid()}" for name in ("source", "target"))
    source.parent.mkdir(parents=True, exist_ok=True)
    try:
        with source.open("wb") as file:
            block, total = os.urandom(MIB), size.keys * (len(key_name(0)) + size.value_bytes)
            file.writelines(block[: total - offset] for offset in range(0, total, MIB))
        os.sync()
        begun = time.perf_counter()
        _hashed(source)
        hashed = time.perf_counter()
        with target.open("wb", buffering=0) as file:
            _hashed(source, file.write)
            os.fsync(file.fileno())
        return {HASH: 1000 * (hashed - begun), COPY: 1000 * (time.perf_counter() - hashed), CONSTANT: START_MS}
    finally:
        source.unlink(missing_ok=True)
        target.unlink(missing_ok=True)


def _hashed(path: Path, take: Callable[[bytes], object] = len) -> None:
    digest = hashlib.sha256()
    with path.open("rb", buffering=0) as file:
        while block := file.read(MIB):
            digest.update(block)
            take(block)


def rows_of(
    size: Size, ours: dict[str, float], peers: dict[str, dict[str, float]], limits: dict[str, float]
) -> Iterator[Row]:
    """Yield a row for each of our figures. Its goal is a ratio to the etcd that is best in that row."""
    limits = limits | {MEAN: ours.get(PUTS, 0.0)}
    for name, wanted in ROWS.items():
        if name not in ours:
            continue
        goals = wanted.large if size.value_bytes >= LARGE_FROM_BYTES else wanted.small
        theirs = {peer: figures[name] for peer, figures in peers.items() if name in figures}
        etcds = [peer for peer in theirs if peer.startswith(ETCD)]
        is_cost = wanted.unit != "1/s"
        best = (min if is_cost else max)(etcds, key=theirs.__getitem__, default=ETCD)
        row = Row(
            f"{size}: {name}", wanted.unit, {best if key == ETCD else key: goal for key, goal in goals.items()}, is_cost
        )
        row.enough = START_MS if wanted.unit == "ms" and not name.startswith(BESIDE) else 0.0
        for system, figure in {"ours": ours[name], **theirs}.items():
            row.add(system, figure)
        for limit in {wanted.limit, *goals} & set(limits):
            row.add(limit, limits[limit])
        yield row
    if "elections" in ours:
        row = Row(f"{size}: terms during all operations; 1 means no election", "terms", {"one term": 1}, below=True)
        for system, figures in {"ours": ours, "one term": {"elections": 0.0}, **peers}.items():
            if "elections" in figures:
                row.add(system, figures["elections"] + 1)
        yield row


def _kept_at(size: Size, system: str) -> Path:
    return WORK / "operations" / f"{size.keys}x{size.value_bytes}-{system.replace(' ', '-')}.json"


def _keep(path: Path, when: str, figures: dict[str, float]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps({"when": when, "figures": figures}, indent=1))


def operations(options: Options) -> Iterator[Row]:
    """Backup, restore, digest, snapshot, list, puts and deletion with a million keys and with 1 GiB."""
    binaries = newest_etcd()  # each one takes a quarter of an hour
    trees = trees_of(options)
    when = "{date}, {commit}".format_map(about())
    failures = [] if binaries or ETCD not in options.systems else ["there is no etcd (sh benchmarks/install.sh)"]
    for size in map(size_of, options.sizes):
        print(f"{size}", flush=True)
        clusters: dict[str, Cluster | None] = {
            **{name: OperatedOurs(tree=tree) if "ours" in options.systems else None for name, tree in trees.items()},
            **{peer: OperatedEtcd(binary) if ETCD in options.systems else None for peer, binary in binaries.items()},
        }
        figures: dict[str, dict[str, float]] = {name: {} for name in clusters}
        notes = []
        for name, cluster in clusters.items():
            if cluster is not None:
                print(f" {name}", flush=True)
                session = Session(cluster, size, partial(_keep, _kept_at(size, name), when))
                repeats = size.value_bytes < LARGE_FROM_BYTES or len(options.sizes) == 1
                session.measure(round(7 * options.seconds), repeats=repeats)
                figures[name] = session.figures
                failures += session.failures
            elif _kept_at(size, name).exists():
                earlier = json.loads(_kept_at(size, name).read_text())
                figures[name] = earlier["figures"]
                notes.append(f"{name}: from the run of {earlier['when']}")
        for row in rows_of(size, figures.pop("ours"), figures, limits_ms(size)):
            row.notes += notes
            yield row
    if failures:
        raise BenchError("; ".join(failures))


OPERATION_GROUPS: dict[str, Group] = {"operations": operations}
