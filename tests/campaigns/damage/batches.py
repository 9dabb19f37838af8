"""Plays rounds in batches that share a cluster, and reports the result of each."""

# ruff: noqa: T201 (a program prints)

from __future__ import annotations

import os
import shutil
import traceback
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path
from typing import NamedTuple

from raft_engine.kv.disk.disk_store import newest_file
from raft_engine.kv.disk.inspection import opened_view
from tests.campaigns.damage.cases import case_of, contents
from tests.campaigns.damage.history import History
from tests.campaigns.damage.nodes import Cluster, Shape
from tests.campaigns.damage.rounds import Round

ROUNDS_PER_CLUSTER = 15


class Result(NamedTuple):
    """`failure`: what did not hold; "" if the round has passed."""

    seed: int
    outcome: str
    is_repaired: bool
    writes: int
    reads: int
    failure: str


def batches(seeds: list[int]) -> list[list[int]]:
    """Group seeds whose clusters have the same shape, in the order of their first seeds."""
    by_shape: dict[Shape, list[int]] = {}
    for seed in seeds:
        by_shape.setdefault(case_of(seed).shape, []).append(seed)
    step = ROUNDS_PER_CLUSTER
    return sorted(alike[first : first + step] for alike in by_shape.values() for first in range(0, len(alike), step))


def play(seeds: list[int], directory: Path, without: int | None, *, stops: bool, verbose: bool) -> list[Result]:
    """Play the rounds of one batch. The files of a round that fails stay in `directory`/seed-N,
    and what was done in it is printed at once.
    """
    root, results = directory / f"job-{os.getpid()}", []
    shape = case_of(seeds[0]).shape
    is_foreign = any(case_of(seed).damage == "other cluster's" for seed in seeds)
    foreign = (
        _foreign(root, shape._replace(voters=3 if shape.voters >= 3 else 1, is_slow=False), without) if is_foreign else {}
    )
    with ExitStack() as running:
        cluster = None
        for seed in seeds:
            if stops and any(directory.glob("seed-*")):  # a round has failed, in any job
                break
            if cluster is None:
                cluster, history = running.enter_context(_started(root, shape, without))
            played, failure = Round(seed, case_of(seed), cluster, history, foreign), ""
            before = history.written, history.reads
            cluster.story = []
            cluster.note(f"seed {seed}: {case_of(seed)}")
            try:
                played.play()
            except Exception as error:
                failure = (isinstance(error, AssertionError) and str(error)) or traceback.format_exc()
            cluster.note(f"the round ends: {played.outcome}")
            writes, reads = history.written - before[0], history.reads - before[1]
            if failure or verbose:
                story = [*cluster.story[:40], *cluster.story[40:][-10:]]
                print(f"seed {seed} {f'FAILS: {failure}' if failure else 'passes'}", *story, "", sep="\n", flush=True)
            results.append(Result(seed, played.outcome, played.is_repaired, writes, reads, failure))
            if failure or not played.is_repaired:
                running.close()
                cluster = None
            if failure:
                shutil.rmtree(directory / f"seed-{seed}", ignore_errors=True)
                root.rename(directory / f"seed-{seed}")
    shutil.rmtree(root, ignore_errors=True)
    return results


@contextmanager
def _started(root: Path, shape: Shape, without: int | None) -> Iterator[tuple[Cluster, History]]:
    cluster = Cluster(root, shape, without)
    history = History(cluster)
    try:
        cluster.begin()
        history.begin()
        history.more(30)
        yield cluster, history
    finally:
        for node in cluster.nodes:
            node.stop(kills=True)
        history.end()
        cluster.close()


@cache
def _foreign(root: Path, shape: Shape, without: int | None) -> dict[str, bytes]:
    """Return the files of a node of another cluster, which has the same name and the same keys."""
    with _started(root, shape, without) as (cluster, history):
        node = cluster.nodes[0]
        node.ask("POST", "/v1/trigger/snapshot?wait=30s", {})
        with opened_view(newest_file(node.data / "sm")):
            history.more(20)
            history.pause()
            node.ask("GET", "/v1/digest")
            return contents(node.data)
