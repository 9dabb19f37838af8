"""What the tests of a rejoin on real nodes share."""

from __future__ import annotations

from tests.acceptance.cluster import Cluster, Json, Load, Node, missing, wait_until
from tests.acceptance.contents import assert_equal_contents

SURE = ("--yes", "--confirm", "demo")


def rejoin(cluster: Cluster, node: Node, *options: str, code: int = 0):
    return cluster.raftctl("rejoin-node", str(node.node_id), *SURE, "-o", "json", *options, code=code)


def fill(cluster: Cluster, count: int = 100) -> None:
    with Load(cluster, "old/") as load:
        load.more(count)
    cluster.settled()


def assert_whole(cluster: Cluster, node: Node) -> None:
    """The node follows, recovers no more, is not allowed to revert, and holds what the others
    hold.
    """
    assert node.alive
    node.wait(lambda status: status["recovering"] is None, "no longer recovering")
    cluster.settled()
    assert_equal_contents([each for each in cluster if each.alive])

    def untroubled() -> Json | None:
        status = cluster.leader().status()
        return status if status["replication"] and status["alarms"] == [] else None

    reported = wait_until(untroubled, "a leader without alarms")
    assert [peer for peer, target in reported["replication"].items() if target["revert_armed"]] == []


def assert_nothing_lost(load: Load, node: Node) -> None:
    """Every node has every acknowledged write, and this one is whole."""
    load.cluster.settled()
    assert [missing(load, each) for each in load.cluster] == [[] for _ in load.cluster]
    assert_whole(load.cluster, node)


def files(node: Node) -> list[str]:
    """What lies in the data directory, whether the node runs or not: a database has companions only
    while it is open. Files that the node writes in the background are left out.
    """
    passing = ("spare", "contact.json", "generation", "audit.jsonl", "scrubbed", "marker", "ttl-clock")
    found = [path for path in node.data.rglob("*") if not path.name.startswith(passing)]
    return sorted(str(path.relative_to(node.data)) for path in found if not path.name.endswith(("-wal", "-shm")))


def allow(cluster: Cluster, node: Node) -> None:
    cluster.raftctl("trigger", "allow-next-revert", "--to", str(node.node_id), "--allow", *SURE)


def others(cluster: Cluster, node: Node) -> list[int]:
    return [each.node_id for each in cluster if each is not node]


def journal_says(tool: Cluster, event: str, step: str) -> bool:
    """Whether the only run's journal has that record; a line is there when it is whole."""
    journals = list((tool.directory / "home" / "state" / "raftctl" / "runs").glob("*.jsonl"))
    return any(
        f'"event":"{event}"' in line and f'"step":"{step}"' in line
        for path in journals
        for line in path.read_text("utf-8").splitlines()
    )
