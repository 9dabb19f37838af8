"""Elections and catch-ups with slow disks and slow links, beside the newest etcd. Both have their default timeouts.

Each sample has a cluster of its own, which becomes slow after it has formed. strace delays the syncs,
because a preloaded library would not reach etcd's system calls. `relay.py` provides the links.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from operations import Cluster
from operators import OperatedEtcd, OperatedOurs, until
from relay import Relay
from rows import Group, Options, Row, trees_of, turns
from systems import BenchError, newest_etcd

SYNC_MS: Final = 500
ROUND_TRIP_MS: Final = 250
RATES_MBIT: Final = (20, 100)
BATCHES: Final = 120
BATCH_KEYS: Final = 25
VALUE_BYTES: Final = 4000
MISSED_BYTES: Final = BATCHES * BATCH_KEYS * VALUE_BYTES
GIVES_UP_S: Final = 45.0
GAVE_UP: Final = f"not finished after {GIVES_UP_S:g} s, so the figure is a lower bound"
IDLE_BYTES_PER_S: Final = 100_000
"""Heartbeats need far less than this."""

Sample = tuple[float, str]
"""A figure, and a note on it."""


def slow_elections(options: Options) -> Iterator[Row]:
    """kill -9 of the leader with slow disks (needs strace and root), and with long round trips."""
    outage = "slow: write outage after kill -9 of the leader"
    yield _row(f"{outage}, with round trips of {ROUND_TRIP_MS} ms", "ms", 4000, options, _with_long_links)
    yield _row(f"{outage}, if each sync takes {SYNC_MS} ms", "ms", 10_000, options, _with_slow_syncs)


def narrow_links(options: Options) -> Iterator[Row]:
    """The bytes that are sent to a follower that catches up over a narrow link."""
    for mbit in RATES_MBIT:
        yield _row(f"slow: bytes sent ÷ bytes missed, at {mbit} Mbit/s", "times", 1.3, options, partial(_catch_up, mbit))


def _row(name: str, unit: str, at_most: float, options: Options, measure: Callable[[Cluster], Sample]) -> Row:
    goal = f"{at_most:g} {unit}"
    row = Row(name, unit, {goal: 1.0}, below=True, samples={goal: [at_most] * options.rounds})
    clusters = {system: partial(OperatedOurs, tree=tree) for system, tree in trees_of(options).items()}
    clusters |= {system: partial(OperatedEtcd, binary) for system, binary in newest_etcd().items()}
    for system in turns(list(clusters), options.rounds):
        figure, note = measure(clusters[system]())
        row.add(system, figure)
        row.notes.append(f"{system}: {note}")
    return row


def _with_slow_syncs(cluster: Cluster) -> Sample:
    with cluster, ExitStack() as stack:
        _write_to_all(cluster)
        for node in cluster.processes:
            stack.enter_context(_delayed_syncs(node))
        begun = time.perf_counter()
        _write_to_all(cluster)
        if time.perf_counter() - begun < SYNC_MS / 1000:
            raise BenchError(f"strace does not delay the syncs of {cluster.name}")
        return _fail_over(cluster)


def _with_long_links(cluster: Cluster) -> Sample:
    with _relayed(cluster) as relay:
        for share in range(1, 11):  # a sudden delay would look like a dead leader
            relay.round_trip_s = share / 10 * ROUND_TRIP_MS / 1000
            time.sleep(0.1)
        return _fail_over(cluster)


def _fail_over(cluster: Cluster) -> Sample:
    """Kill the leader, and return the milliseconds until another leader has acknowledged a write."""
    _write_to_all(cluster)
    leader, term = cluster.leader(), cluster.term()
    begun = time.perf_counter()
    cluster.kill(leader)
    try:
        _write(cluster, [(b"after", b"")])
    except BenchError:
        return 1000 * GIVES_UP_S, GAVE_UP
    return 1000 * (time.perf_counter() - begun), f"the term rose by {cluster.term() - term}"


def _catch_up(mbit: int, cluster: Cluster) -> Sample:
    """Return all bytes between the nodes during a catch-up, divided by the bytes of the missed values."""

    def is_idle() -> bool:
        before = relay.carried_bytes
        time.sleep(0.5)
        return relay.carried_bytes - before < IDLE_BYTES_PER_S / 2

    with _relayed(cluster) as relay:
        follower = cluster.follower()
        cluster.kill(follower)
        for batch in range(BATCHES):
            _write(cluster, [(b"%d-%d" % (batch, key), os.urandom(VALUE_BYTES)) for key in range(BATCH_KEYS)])
        until("idle network", is_idle, GIVES_UP_S)
        last = cluster.applied(cluster.leader())
        relay.bytes_per_s = mbit * 1e6 / 8
        earlier_bytes, begun = relay.carried_bytes, time.perf_counter()
        cluster.restart(follower)
        try:
            until("follower that has caught up", lambda: cluster.applied(follower) >= last, GIVES_UP_S)
            note = f"caught up {time.perf_counter() - begun:.1f} s after its start"
            until("idle network", is_idle, GIVES_UP_S)  # duplicates may still be queued
        except BenchError:
            note = GAVE_UP
        return (relay.carried_bytes - earlier_bytes) / MISSED_BYTES, note


def _write(cluster: Cluster, items: list[tuple[bytes, bytes]]) -> None:
    until("accepted write", lambda: cluster.write(cluster.leader(GIVES_UP_S), items) or True, GIVES_UP_S)


def _write_to_all(cluster: Cluster) -> None:
    """Return when every node has applied a new write."""
    _write(cluster, [(b"before", b"")])
    cluster.settle()


@contextmanager
def _relayed(cluster: Cluster) -> Iterator[Relay]:
    """Run a cluster whose nodes reach each other through a relay."""
    with Relay() as relay:
        cluster.peer_address = relay.address_of
        with cluster:
            _write_to_all(cluster)
            yield relay


@contextmanager
def _delayed_syncs(node: subprocess.Popen[bytes]) -> Iterator[None]:
    """Delay the syncs of one node. Nodes cannot share an strace, which may fail when a delayed process is killed."""
    if shutil.which("strace") is None:
        raise BenchError("there is no strace (sh benchmarks/install.sh)")
    words = ["strace", "-f", f"--attach={node.pid}", "--trace=fsync,fdatasync"]
    with subprocess.Popen([*words, f"--inject=fsync,fdatasync:delay_exit={SYNC_MS}ms"], stderr=subprocess.DEVNULL) as tracer:
        try:
            status = Path(f"/proc/{node.pid}/status")
            until("strace on the nodes (it needs root)", lambda: f"TracerPid:\t{tracer.pid}\n" in status.read_text(), 10)
            yield
            if tracer.poll() is not None and node.poll() is None:
                raise BenchError("strace ended early, so the syncs were not slow throughout")
        finally:
            tracer.kill()


SLOW_GROUPS: dict[str, Group] = {"slow-elections": slow_elections, "narrow-links": narrow_links}
