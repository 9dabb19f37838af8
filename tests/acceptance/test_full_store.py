"""Clients fill real disks of 150 MiB, and the nodes keep serving."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count

import pytest

from tests.acceptance.cluster import wait_until
from tests.acceptance.mounts import small_disk

pytestmark = pytest.mark.full
WRITERS = 32


def fill(node, value_bytes):
    """Write from many connections at once, until each one is refused."""

    def write(writer):
        for number in count():
            reply = node.put(f"bulk/{writer}/{number}", os.urandom(value_bytes), timeout="60s")
            if reply.status_code == 507:
                return
            assert reply.status_code in {200, 503}, reply.text

    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(write, range(WRITERS)))


@pytest.mark.parametrize(("size", "value_bytes"), [(1, 1_000_000), (3, 1_000_000), (3, 30_000)])
def test_a_full_store_serves_and_recovers(make_cluster, size, value_bytes):
    cluster = make_cluster(size)
    with ExitStack() as stack:
        for node in cluster:
            stack.enter_context(small_disk(node.data, "150m"))
        stack.callback(cluster.end)
        cluster.begin()
        leader = cluster.leader()
        fill(leader, value_bytes)
        assert leader.status()["kv"]["bytes"] > (20e6 if size == 1 else 70e6)

        # These deletions write more log than the reserve holds, as days of renewals would.
        absent = {"ops": [{"op": "delete", "key": "x" * 1000}] * 2000}
        for _ in range(50):
            assert leader.post("/v1/kv", absent, timeout="60s").status_code == 200
        fill(leader, value_bytes)
        assert cluster.raftctl("kv", "put", "k", "v", "-o", "json", code=5).error["code"] == "no_space"
        cluster.raftctl("lock", "job", "--", "true")

        cluster.raftctl("kv", "delete", "--prefix", "bulk/", "--yes", "--confirm", cluster.name)
        wait_until(lambda: leader.put("k", bytes(value_bytes)).is_success, "writes resume")
        for node in cluster:
            assert not any(word in node.log.read_text("utf-8") for word in ("ENOSPC", "SQLITE_FULL", "Traceback"))
