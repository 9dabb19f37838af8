"""The faults of a round. Each heals what it has broken.

A fault of the nodes is a function, which returns when the fault has had its effect. A fault of a holder is a context
manager, so that it can last through a fault of the nodes.
"""

from __future__ import annotations

import os
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from typing import NamedTuple

from raftctl.errors import ExitCode
from tests.acceptance.cluster import Node
from tests.acceptance.peer_links import NO_NODE
from tests.campaigns.coordination.holders import ASYNCIO, COMMAND, THREADS, Job
from tests.campaigns.coordination.stage import Stage
from tests.polling import wait_until

_NOT_NOW = {ExitCode.UNREACHABLE, ExitCode.REFUSED, ExitCode.CONFLICT, ExitCode.UNDONE, ExitCode.NO_QUORUM}
"""On a busy machine, an election may make raftctl refuse or undo its work."""

# -- nodes -----------------------------------------------------------------------------------------


def _leader(stage: Stage) -> list[Node]:
    return [stage.cluster.leader()]


def _follower(stage: Stage) -> list[Node]:
    return [stage.dice.choice(stage.cluster.followers())]


def _followers(stage: Stage) -> list[Node]:
    return stage.cluster.followers()


def _all(stage: Stage) -> list[Node]:
    return list(stage.cluster)


def _endure(stage: Stage, lost: list[Node]) -> None:
    """Let the cluster work without some nodes. An outage may outlast the ttl of every key and lock."""
    if len(lost) == 1:
        stage.await_progress()
        stage.try_services()
    time.sleep(stage.dice.uniform(0, 2 if len(lost) == 1 else 6))


def kill(choose: Callable[[Stage], list[Node]], stage: Stage) -> None:
    nodes = choose(stage)
    for node in nodes:
        node.kill()
    _endure(stage, nodes)
    for node in nodes:
        node.launch()
    for node in nodes:
        node.until_up()


def freeze(choose: Callable[[Stage], list[Node]], stage: Stage) -> None:
    nodes = choose(stage)
    for node in nodes:
        node.pause()
    _endure(stage, nodes)
    for node in nodes:
        node.resume()


def cut_off(choose: Callable[[Stage], list[Node]], stage: Stage) -> None:
    """Clients still reach the nodes. What their peers send is held back, and arrives late."""
    nodes, peers = choose(stage), stage.peers
    for node in nodes:
        peers.links.cut([*peers.ways_to(node.node_id), *peers.ways_from(node.node_id)])
    _endure(stage, nodes)
    peers.links.heal()


def _snapshot_and_purge(node: Node) -> int:
    """Return the index up to which the node's log is gone."""

    def purged() -> int | None:
        built = node.post("/v1/trigger/snapshot", wait="30s")
        if built.status_code != 200:
            return None
        reply = node.post("/v1/trigger/purge-log", {"upto": built.json()["effective"]["upto"]}, wait="30s")
        return node.status()["purged"]["index"] if reply.status_code == 200 else None

    return wait_until(purged, f"node {node.node_id} purges its log")


def take_snapshots(stage: Stage) -> None:
    for node in stage.cluster:
        _snapshot_and_purge(node)
    stage.await_progress()


def install_snapshot(stage: Stage) -> None:
    """A running follower misses entries that the others then purge, so its watcher must be told of a gap."""
    (node,), peers = _follower(stage), stage.peers
    peers.links.sever([*peers.ways_to(node.node_id), *peers.ways_from(node.node_id)])

    def purged_beyond_follower() -> int | None:
        stage.await_progress()
        purged = min(_snapshot_and_purge(other) for other in stage.cluster if other is not node)
        return purged if purged > node.status()["last_log"]["index"] else None

    purged = wait_until(purged_beyond_follower, "the follower needs a snapshot")
    peers.links.heal()
    node.wait(lambda status: status["snapshot"] and status["snapshot"]["index"] >= purged, "it installs a snapshot")


def _operate(stage: Stage, *words: str) -> None:
    def succeeds() -> bool:
        ran = stage.cluster.raftctl(*words, code=None)
        assert ran.code in {0, *_NOT_NOW}, ran.transcript()
        return ran.code == 0

    wait_until(succeeds, f"raftctl {words[0]} succeeds", pause_s=0.5, pause_max_s=0.5)


def rebuild(choose: Callable[[Stage], list[Node]], stage: Stage) -> None:
    (node,) = choose(stage)
    _operate(stage, "rejoin-node", str(node.node_id), "--yes", "--confirm", stage.cluster.name)


def replace_leader(stage: Stage) -> None:
    """The leader is removed, and goes on answering for a while. Then an empty node takes its place."""
    cluster, node = stage.cluster, stage.cluster.leader()
    confirmed = ("--yes", "--confirm", cluster.name)
    _operate(stage, "member", "remove", str(node.node_id), *confirmed)
    _endure(stage, [node])
    node.kill()
    shutil.rmtree(node.data)
    node.start()
    _operate(
        stage, "member", "add", f"{node.node_id}={','.join(cluster.addresses(node.node_id).values())}", "--voter", *confirmed
    )


def restore(stage: Stage) -> None:
    """All nodes are lost while a job runs, and the backup is older than the last tokens."""
    cluster = stage.cluster
    stage.sweep()  # the restore removes the evidence
    _operate(stage, "backup", "save", "last.raftbackup")
    stage.holders.await_turns(2)
    members = [f"--member={node}={','.join(cluster.addresses(node).values())}" for node in cluster.nodes]
    with stage.holders.staying() as job:
        for node in cluster:
            node.kill()
        stage.history.wipes.append(time.monotonic())
        cluster.remove_data()
        cluster.start()
        _operate(stage, "backup", "restore", "last.raftbackup", *members, "--yes")
        stage.history.restores.append(_first_revision(cluster[1]))
        stage.holders.await_successor(job)


def _first_revision(node: Node) -> int:
    """Return the revision after which the node has all changes."""

    def gap() -> dict | None:
        reply = node.client.get("/v1/changes?after_revision=0")
        return reply.json() if reply.status_code == 410 else None

    return wait_until(gap, "the restored cluster reports a gap")["measured"]["after_revision_min"]


OF_NODES: dict[str, Callable[[Stage], None]] = {
    "kill the leader": partial(kill, _leader),
    "kill a follower": partial(kill, _follower),
    "kill all nodes": partial(kill, _all),
    "freeze the leader": partial(freeze, _leader),
    "freeze a follower": partial(freeze, _follower),
    "freeze both followers": partial(freeze, _followers),
    "cut off the leader": partial(cut_off, _leader),
    "cut off a follower": partial(cut_off, _follower),
    "take snapshots": take_snapshots,
    "install a snapshot": install_snapshot,
    "rebuild the leader": partial(rebuild, _leader),
    "rebuild a follower": partial(rebuild, _follower),
    "replace the leader": replace_leader,
    "restore a backup": restore,
    "renew the credentials": lambda stage: stage.cluster.renew_credentials(),
}

# -- holders ---------------------------------------------------------------------------------------


def _signal(pid: int, number: int) -> None:
    with suppress(ProcessLookupError):  # on a busy machine, the holder may have lost the lock already
        os.kill(pid, number)


@contextmanager
def _killed(pid: int) -> Iterator[None]:
    _signal(pid, signal.SIGKILL)
    yield


@contextmanager
def _frozen(pid: int) -> Iterator[None]:
    _signal(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        _signal(pid, signal.SIGCONT)


@contextmanager
def _cut_off_holder(stage: Stage, job: Job, *, requests_arrive: bool = False) -> Iterator[None]:
    replies, routes = (job.holder.route, NO_NODE), stage.cluster.routes
    routes.cut([replies] if requests_arrive else [replies, replies[::-1]])
    try:
        yield
    finally:
        routes.heal()


def _killed_guard(_stage: Stage, job: Job) -> AbstractContextManager[None]:
    job.turn.clean_up_s = 0.0
    return _killed(job.guard)


@contextmanager
def _cut_off_with_frozen_guard(stage: Stage, job: Job) -> Iterator[None]:
    job.turn.clean_up_s = 0.0
    with _frozen(job.guard), _cut_off_holder(stage, job):
        yield


class HolderFault(NamedTuple):
    """A fault, and the kind of holder that suffers it."""

    inflicted: Callable[[Stage, Job], AbstractContextManager[None]]
    kind: str = COMMAND


OF_HOLDERS = {
    "kill the holder": HolderFault(lambda _stage, job: _killed(job.holder.running.pid)),
    "kill the guard": HolderFault(_killed_guard),
    "freeze the holder": HolderFault(lambda _stage, job: _frozen(job.holder.running.pid)),
    "cut off the holder": HolderFault(_cut_off_holder),
    "cut off the holder with threads": HolderFault(_cut_off_holder, THREADS),
    "cut off the holder with asyncio": HolderFault(_cut_off_holder, ASYNCIO),
    "hold back the holder's replies": HolderFault(partial(_cut_off_holder, requests_arrive=True)),
    "cut off the holder and freeze its guard": HolderFault(_cut_off_with_frozen_guard),
}
