"""One round of the campaign: a new cluster with its clients, the faults of one seed, and the history that results."""

from __future__ import annotations

import random
import traceback
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from tests.acceptance.cluster import ROOT
from tests.campaigns.coordination.faults import OF_HOLDERS, OF_NODES
from tests.campaigns.coordination.history import History
from tests.campaigns.coordination.stage import Stage


class Step(NamedTuple):
    """The name of a fault of the nodes, and that of a fault which the holder of the lock suffers meanwhile."""

    of_nodes: str
    of_holder: str | None = None

    def __str__(self) -> str:
        return ", and ".join(filter(None, self))


SHORT = (Step("install a snapshot", "freeze the holder"),)
"""The least that gives every oracle something to judge."""


def steps_of(seed: int) -> list[Step]:
    """Return every fault once, in the order and the pairs of this seed."""
    dice = random.Random(seed)
    names = dice.sample(list(OF_NODES), len(OF_NODES))
    pairable = [name for name in names if name != "restore a backup"]  # that fault has its own use for the holder
    pairs = dict(zip(dice.sample(pairable, len(OF_HOLDERS)), OF_HOLDERS, strict=True))
    return [Step(name, pairs.get(name)) for name in names]


def play(
    directory: Path, seed: int, steps: Sequence[Step], source: Path = ROOT, announce: Callable[[Step], None] = lambda _: None
) -> History:
    """Play a round with the programs of `source`. If it cannot be completed, its history has the reason as an error."""
    history = History()
    stage = Stage(directory, history, seed, source)
    try:
        with stage.running():
            stage.compare()
            for step in steps:
                stage.await_services()
                announce(step)
                _take(stage, step)
                history.faults.update(filter(None, step))
                stage.cluster.healthy()
                stage.try_services()
                stage.compare()
            stage.sweep()
    except AssertionError:
        history.errors.append(traceback.format_exc())
    return history


def _take(stage: Stage, step: Step) -> None:
    if step.of_holder is None:
        OF_NODES[step.of_nodes](stage)
        return
    fault = OF_HOLDERS[step.of_holder]
    with stage.holders.staying(fault.kind) as job, fault.inflicted(stage, job):
        OF_NODES[step.of_nodes](stage)
        stage.holders.await_successor(job)
