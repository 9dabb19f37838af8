"""The events in which `cluster apply` gets a change with which no node can work."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from tests.rehearsal.cluster import Cluster
from tests.rehearsal.deployment import APPLY
from tests.rehearsal.events.versions import upgrade_command
from tests.rehearsal.names import NAME
from tests.rehearsal.programs import require
from tests.rehearsal.wheels import MISSING_MODULE, write_broken_wheels

KILLED_IN_ROLLBACK: Final = f"""{{
    {APPLY} --timeout 30s >apply.log 2>&1 &
    while kill -0 $! && ! grep -q 'rolling back' apply.log; do sleep 0.01; done
    kill -9 $! && cat apply.log
}}"""


def wrong_setting(cluster: Cluster) -> str:
    """The plan tells that a directory lacks the data, and the machine that a port is taken. A wrong port needs a start."""
    before = _installed(cluster)
    with _edited(cluster, r"(?m)^data_dir *=.*", 'data_dir = "/srv/raft"'):
        cluster.operator.type(APPLY, code=5)
    require(_installed(cluster) == before, "a refused setting has reached a machine")
    with _edited(cluster, ":7101", ":22"):
        message = cluster.operator.error(APPLY, code=8)["message"]
    require("cannot listen" in message, f"the error does not name the port: {message}")
    require(cluster.read_services() == cluster.services, "a node was stopped for a port that is taken")
    with _edited(cluster, ":7101", ":7102"):
        node = _fail_on_one_node(cluster, f"{APPLY} --timeout 30s", cause="leader")
    _require_nothing_left(cluster)
    return f"node {node} was rolled back"


def wrong_class(cluster: Cluster) -> str:
    before = _installed(cluster)
    with _edited(cluster, r"\Z", '\n[state_machine]\nclass = "Shared"\n'):
        error = str(cluster.operator.error(APPLY, code=5))
    require("has the data of the key-value store" in error, f"the refusal does not name the data: {error}")
    require(_installed(cluster) == before, "a refused class has reached a machine")
    _require_nothing_left(cluster)
    return "refused before any restart"


def broken_version(cluster: Cluster) -> str:
    write_broken_wheels(cluster.operator.home / "broken-wheels")
    node = _fail_on_one_node(cluster, upgrade_command("broken-wheels"), cause=MISSING_MODULE)
    _require_nothing_left(cluster)
    return f"node {node} was rolled back"


def killed_rollback(cluster: Cluster) -> str:
    """A node runs on a port that no peer knows, and raftctl dies before it has taken that back. The same command repairs it."""
    before = _installed(cluster)
    with _edited(cluster, ":7101", ":7102"):
        cluster.operator.type(KILLED_IN_ROLLBACK)
    changed = [node for node, old, new in zip(cluster.hosts, before, _installed(cluster), strict=True) if old != new]
    require(len(changed) == 1, f"one node should have kept the wrong port, but these differ: {changed}")
    restarted = cluster.operator.data(APPLY)["restarted"]
    require(restarted == changed, f"node {changed[0]} needed the repair, but these were restarted: {restarted}")
    require(_installed(cluster) == before, "the corrected settings have not reached the machine")
    cluster.expect_restart(*changed)
    _require_nothing_left(cluster)
    return f"node {changed[0]} got its port back"


def _fail_on_one_node(cluster: Cluster, command: str, *, cause: str) -> int:
    """Type a command that must be rolled back with the node's own error. Return the node that has tried the change."""
    before = _installed(cluster)
    message = cluster.operator.error(command, code=8)["message"]
    require(cause in message, f"the error does not name {cause}: {message}")
    after = _installed(cluster)
    require(after == before, f"the machines had {before}, and have {after}")
    restarted = [node for node, service in cluster.read_services().items() if service != cluster.services[node]]
    require(len(restarted) == 1, f"one node should have tried the change, but these were restarted: {restarted}")
    cluster.expect_restart(*restarted)
    return restarted[0]


def _require_nothing_left(cluster: Cluster) -> None:
    require(not cluster.operator.data(APPLY)["restarted"], "the next apply has restarted a node")


def _installed(cluster: Cluster) -> list[tuple[str, str]]:
    """Return the settings and the software with which each node would start."""
    return [
        (host.run("cat", "/etc/raft/node.toml"), host.run("realpath", "/usr/local/bin/raft-engine", "/opt/raft"))
        for host in cluster.hosts.values()
    ]


@contextmanager
def _edited(cluster: Cluster, pattern: str, wrong: str) -> Iterator[None]:
    files = [cluster.operator.home / f"{NAME}-{node}/node.toml" for node in cluster.hosts]
    texts = {file: file.read_text() for file in files}
    for file, text in texts.items():
        file.write_text(re.sub(pattern, wrong, text, count=1))
    yield
    for file, text in texts.items():
        file.write_text(text)
