"""Tokens, roles and the audit log of real nodes."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.acceptance.cluster import Cluster
from tests.acceptance.conftest import ClusterMaker
from tests.tokens import hash_token

pytestmark = pytest.mark.full


@pytest.fixture
def guarded(make_cluster: ClusterMaker) -> Cluster:
    """Three nodes that know the token `first`."""
    cluster = make_cluster()
    write_tokens(cluster, "first")
    for node in cluster:
        node.extra = f'\n[security]\ntokens = "{cluster.directory / "tokens"}"\n'
        cluster.write_config(node)
        node.client.headers["authorization"] = "Bearer first"
    cluster.config.write_text(cluster.config.read_text() + 'token-file = "token"\n')
    cluster.begin()
    return cluster


def write_tokens(cluster: Cluster, secret: str) -> None:
    """Make `secret` the only token, of nodes that read their file and of raftctl."""
    for name, text in (("tokens", f"admin ann {hash_token(secret)}\n"), ("token", secret)):
        (cluster.directory / name).write_text(text)
        (cluster.directory / name).chmod(0o600)


def audited(path: Path) -> list[dict]:
    return [json.loads(line) for line in path.read_text().splitlines()]


def test_a_rejoin_is_in_the_audit_log_of_its_node_though_that_was_wiped(guarded: Cluster):
    target = guarded.followers()[0].node_id
    line = ["rejoin-node", str(target), "--yes", "--confirm", "demo", "--reason", "disk replaced", "-o", "json"]
    run = guarded.raftctl(*line).data["run"]
    lines = [line for line in audited(guarded[target].data / "audit.jsonl") if line["event"] != "refused"]
    begun = {line["id"]: line for line in lines if line["event"] == "begin"}
    ended = {line["id"]: line for line in lines if line["event"] == "end"}
    of_run = [line for line in begun.values() if line.get("run") == run]
    paths = [line["path"] for line in of_run]
    assert ["/v1/node/stop-raft", "/v1/node/wipe", "/v1/node/start-raft"] == paths[:3]
    assert set(paths[3:]) <= {"/v1/node/drop-cache"}  # once for each marker entry that the proof needs
    assert {("ann", "token", "disk replaced")} == {(line["who"], line["by"], line["reason"]) for line in of_run}
    assert begun.keys() == ended.keys()
