"""Times the rebuild of a follower from outside, by one definition for all systems.

A cluster of three tolerates no failure from the moment when the member stops, until the member runs again as a
voter and the leader knows that it stores every committed entry. The member need not have applied those entries.
The steps and the output of the operator's command play no part.

Each end of that time is rounded outwards to a poll, so the figure is too large by up to two polls.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Final, NamedTuple

from operations import Cluster
from systems import BenchError

POLL_S: Final = 0.05
AFTER_COMMAND_S: Final = 120
"""How long the member may still lag when the command has ended."""


class Rejoin(NamedTuple):
    """The durations of one rebuild. The last two begin with the operator's first command."""

    without_tolerance_ms: float
    until_voter_ms: float
    """Until the member is a voter and also answers a linearizable read."""
    until_compared_ms: float


def watch_rejoin(cluster: Cluster) -> Rejoin:
    """Rebuild a follower, and return how long that took.

    Raises:
        BenchError: The command failed, or the member did not come back.
    """
    number = cluster.follower()
    old_run = cluster.voting_run(number)
    if old_run is None:
        raise BenchError(f"node {number} of {cluster.name} is no working voter before its rebuild")

    def rebuild() -> float:
        cluster.rejoin(number)
        return time.perf_counter()

    def pause() -> None:
        if command.done() and time.perf_counter() > command.result() + AFTER_COMMAND_S:
            raise BenchError(f"node {number} of {cluster.name} still lags {AFTER_COMMAND_S} s after its rebuild")
        time.sleep(POLL_S)

    with ThreadPoolExecutor(1) as thread:
        begun = time.perf_counter()
        command = thread.submit(rebuild)
        absent_s = _absence_s(cluster, number, old_run, pause)
        while not _serves(cluster, number):
            pause()
        serves_at = time.perf_counter()
        return Rejoin(1000 * absent_s, 1000 * (serves_at - begun), 1000 * (command.result() - begun))


def _serves(cluster: Cluster, number: int) -> bool:
    try:
        return cluster.serves(number)
    except OSError:
        return False


def _absence_s(cluster: Cluster, number: int, old_run: int, pause: Callable[[], None]) -> float:
    """Return the time from the last sight of the member's `old_run` until a new run stores what is committed."""
    last_seen = time.perf_counter()
    committed_before = None
    while True:
        asked_at = time.perf_counter()
        with suppress(OSError):
            run = cluster.voting_run(number)
            if run == old_run:
                last_seen = asked_at
            elif run is not None:
                committed, stored = cluster.progress()
                # Beside a writer, one follower is nearly always a few entries behind, so the previous poll sets the mark.
                if stored >= (committed_before or committed):
                    return time.perf_counter() - last_seen
                committed_before = committed
        pause()
