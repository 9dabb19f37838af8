"""Nodes whose Python refuses BLAKE2b apply every write, beside nodes whose Python has it."""

from __future__ import annotations

import pytest

from tests.refusing_pythons import RED_HAT, WITHOUT_BLAKE2, python_path

pytestmark = pytest.mark.slow
WARNING = "refuses the hash BLAKE2b"


def test_all_nodes_compute_the_same_fingerprint(make_cluster, tmp_path):
    cluster = make_cluster()
    cluster.begin()
    for node, code in ((cluster[1], RED_HAT), (cluster[2], WITHOUT_BLAKE2)):
        node.terminate()
        node.start(before=("env", f"PYTHONPATH={python_path(tmp_path / f'python{node.node_id}', code)}"))
        cluster.healthy()
    for node in cluster:
        cluster.raftctl("transfer-leader", "--to", str(node.node_id), "--yes")
        put = {"url": "/v1/kv/greeting", "headers": {"Idempotency-Key": "once"}}
        assert node.client.put(content=b"hello", **put).status_code == 200
        assert node.client.put(content=b"other", **put).json()["type"].endswith("idempotency_key_reused")
    cluster.raftctl("verify", "digest")
    assert [WARNING in node.log.read_text() for node in cluster] == [False, True, False]


@pytest.mark.parametrize(("code", "warns"), [(RED_HAT, False), (WITHOUT_BLAKE2, True)], ids=["Red Hat", "without"])
def test_check_config_warns_only_if_the_hash_is_slow(make_cluster, tmp_path, monkeypatch, code, warns):
    cluster = make_cluster(1)
    environment = cluster.environment()
    environment["PYTHONPATH"] += f":{python_path(tmp_path / 'python', code)}"
    monkeypatch.setattr(cluster, "environment", lambda: environment)
    assert (WARNING in cluster.raft_engine("check-config", "--config", cluster[1].config).transcript()) == warns
