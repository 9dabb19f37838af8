"""kv watch on real nodes."""

from __future__ import annotations

import json
import signal

import pytest

from tests.acceptance.conftest import ClusterMaker

pytestmark = pytest.mark.full


def test_kv_watch_survives_the_loss_of_its_node(make_cluster: ClusterMaker):
    cluster = make_cluster()
    cluster.begin()
    cluster.put("app/listed", b"")
    watcher = cluster.start_raftctl("kv", "watch", "--prefix", "app/", "-o", "jsonl", "-e", cluster[1].url)
    changes = (json.loads(line)["data"] for line in watcher.lines())
    assert "app/listed" == next(changes)["key"]
    cluster[1].kill()
    for node in (2, 3):
        cluster.raftctl("kv", "put", f"app/{node}", "v", "--timeout", "60s")
    cluster.raftctl("kv", "delete", "app/listed")
    seen = [next(changes) for _ in range(3)]
    assert [("put", "app/2"), ("put", "app/3"), ("delete", "app/listed")] == [(one["op"], one["key"]) for one in seen]
    watcher.send_signal(signal.SIGINT)
    assert ("", "") == watcher.communicate(timeout=60)
