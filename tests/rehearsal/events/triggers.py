"""The events of the six triggers."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from typing import Final

from tests.rehearsal.cluster import Cluster
from tests.rehearsal.hosts import DATA
from tests.rehearsal.names import NAME
from tests.rehearsal.programs import Failure, require

ELECTIONS: Final = 20
REPETITIONS_MAX: Final = 60


def heartbeat(cluster: Cluster) -> str:
    result = cluster.operator.data("raftctl trigger heartbeat")
    answered = set(result["effective"]["acked_by"])
    require(answered | {result["node"]} == set(cluster.hosts), f"only these nodes answered the heartbeat: {answered}")
    return "every follower answered"


def transfer_leader(cluster: Cluster) -> str:
    target = _a_follower(cluster)
    term = cluster.operator.data(f"raftctl trigger transfer-leader --to {target} --yes")["term"]
    require(cluster.has_led(target, term), f"node {target} did not take over in term {term}")
    return f"node {target} took over"


def elect(cluster: Cluster, elections: int = ELECTIONS) -> str:
    for number in range(1, elections + 1):
        old_term, _ = cluster.leadership()
        result = cluster.operator.data(f"raftctl trigger elect --yes --confirm {NAME}")
        require(
            result["changed"] and result["term"] > old_term and cluster.has_led(result["node"], result["term"]),
            f"in election {number}, node {result['node']} won no term after {old_term}: {result}",
        )
        cluster.clients.wait_for_progress()
    return f"won {number} of {elections}"


def snapshot(cluster: Cluster) -> str:
    applied = min(_indexes(cluster, "applied"))
    cluster.operator.type("raftctl trigger snapshot --all")
    ends = _indexes(cluster, "snapshot")
    require(min(ends) >= applied, f"the snapshots end at {ends}, before entry {applied}")
    return f"up to entry {min(ends):,}"


def repeat_until_snapshots(cluster: Cluster, step: Callable[[], object]) -> str:
    """Repeat a step until every node has a new snapshot. The writes that cause one may be twice as large as the data."""
    before = _indexes(cluster, "snapshot")
    for number in range(1, REPETITIONS_MAX + 1):
        step()
        if all(new > old for old, new in zip(before, _indexes(cluster, "snapshot"), strict=True)):
            return f"snapshots by run {number}"
    raise Failure(f"not every node has taken a snapshot in {REPETITIONS_MAX} runs")


def purge_log(cluster: Cluster) -> str:
    cluster.clients.fill(megabytes=20)  # more than a segment, because a recovery leaves a short log
    upto, before = min(_indexes(cluster, "applied")), _megabytes(cluster)
    cluster.operator.type(f"raftctl purge-log --upto {upto} --all --yes")
    purged, after = _indexes(cluster, "purged"), _megabytes(cluster)
    require(min(purged) >= upto, f"the logs are purged up to {purged}, and not up to {upto}")
    require(all(after[node] < before[node] for node in before), f"a directory did not shrink: from {before} to {after} MB")
    return f"{max(before.values())} MB became {max(after.values())} MB"


def allow_next_revert(cluster: Cluster) -> str:
    """Stop a follower, allow it to revert, and start it empty."""
    node = _a_follower(cluster)
    host = cluster.hosts[node]
    cluster.expect_restart(node)
    cluster.operator.type_on(host, "sudo systemctl stop raft-engine")
    cluster.operator.type(f"raftctl trigger allow-next-revert --to {node} --yes --confirm {NAME}")
    cluster.operator.type_on(host, f"sudo find {DATA} -mindepth 1 -delete")
    cluster.operator.type_on(host, "sudo systemctl start raft-engine")
    cluster.wait_until_healthy()
    return f"emptied node {node} is back"


def _a_follower(cluster: Cluster) -> int:
    _, leader = cluster.leadership()
    return min(cluster.hosts.keys() - {leader})


def _indexes(cluster: Cluster, field: str) -> list[int]:
    log_ids = [cluster.status(node)[field] for node in cluster.hosts]
    return [log_id["index"] if log_id else 0 for log_id in log_ids]


def _megabytes(cluster: Cluster) -> dict[int, int]:
    """Return the used space of each volume. Unlike `du`, this counts deleted files that are still open."""
    return {node: shutil.disk_usage(host.path(DATA)).used // 10**6 for node, host in cluster.hosts.items()}
