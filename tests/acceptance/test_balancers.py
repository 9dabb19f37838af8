"""Applications with one address: docs/balancers.md, on real nodes."""

from __future__ import annotations

import itertools
import random
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import httpx
import pytest

from tests.acceptance.cluster import wait_until
from tests.acceptance.haproxy import PAGE, SNI_FROM_HOST, haproxy, prepare_nodes
from tests.testing.history import History

pytestmark = pytest.mark.full
CLIENTS = 6
KEYS = ("a", "b", "c")


class Registers:
    """Clients that read a key, and replace it on the condition that it has not changed. Each value is written once."""

    def __init__(self, make_client, prefix):
        self.history = History()
        self.statuses = Counter()
        self.refusals = set()
        self.writing_nodes = set()
        self._make_client = make_client
        self._prefix = prefix
        self._lock = threading.Lock()
        self._stop = threading.Event()

    @contextmanager
    def running(self):
        with ThreadPoolExecutor(CLIENTS) as threads:
            self._clients = [threads.submit(self._work, number) for number in range(CLIENTS)]
            try:
                yield self
            finally:
                self._stop.set()
            for client in self._clients:
                client.result()

    def more(self, count):
        goal = self.statuses[200] + count
        wait_until(lambda: self.statuses[200] >= goal or any(one.done() for one in self._clients), "writes succeed")

    def _work(self, client):
        chance = random.Random(client)
        with self._make_client() as http:
            for number in itertools.count():
                if self._stop.is_set():
                    return
                key = self._prefix + chance.choice(KEYS)
                if (seen := self._read(http, client, key)) is not None:
                    self._replace(http, client, key, seen, f"{client}-{number}")

    def _call(self, *arguments, **options):
        with self._lock:
            return self.history.call(*arguments, time.monotonic(), **options)

    def _read(self, http, client, key):
        """Return the value and the header that requires it, or None without an answer."""
        read = self._call(client, "get", key)
        reply = send(http, "GET", key)
        if reply.status_code not in {200, 404}:
            with self._lock:
                self.history.refused(read)
            self._stop.wait(0.05)
            return None
        value = reply.text if reply.is_success else None
        self.history.done(read, time.monotonic(), value)
        return value, {"if-match": reply.headers["etag"]} if reply.is_success else {"if-none-match": "*"}

    def _replace(self, http, client, key, seen, value):
        write = self._call(client, "cas", key, expected=seen[0], argument=value)
        reply = send(http, "PUT", key, content=value, headers=seen[1])
        with self._lock:
            self.statuses[reply.status_code] += 1
            if reply.status_code in {200, 412}:
                self.history.done(write, time.monotonic(), reply.is_success)
                self.writing_nodes.add(reply.headers["x-raft-node"])
            elif reply.status_code == 503:
                self.history.refused(write)
                self.refusals.add(reply.text)


def send(http, method, key, **options):
    try:
        return http.request(method, f"/v1/kv/{key}", **options)
    except httpx.TransportError:  # HAProxy closes a client's connection if a reused connection to a node breaks
        return httpx.Response(502)


@pytest.fixture
def cluster(lived_in):
    prepare_nodes(lived_in)
    return lived_in


def test_conditional_writes_in_round_robin_are_linearizable_while_leaders_are_killed(cluster):
    with haproxy(cluster) as client, Registers(client, "killed/").running() as registers:
        for _ in range(3):
            registers.more(100)
            leader = cluster.leader()
            leader.kill()
            registers.more(100)
            leader.start()
            cluster.healthy()
    verdict = registers.history.check()
    assert verdict.ok, verdict
    assert registers.writing_nodes == {"1", "2", "3"}
    assert {200, 412} <= registers.statuses.keys() <= {200, 412, 502, 503, 504}


def test_no_write_fails_while_leadership_moves(cluster, monkeypatch):
    # `inter` also limits a health check. On a busy machine, all checks may take longer than a second.
    patient = PAGE["HAProxy"].replace("inter 1s", "inter 10s").replace("timeout connect 2s", "timeout connect 10s")
    monkeypatch.setitem(PAGE, "HAProxy", patient)
    with haproxy(cluster) as client, Registers(client, "moved/").running() as registers:
        for _ in range(6):
            registers.more(30)
            cluster.raftctl("transfer-leader", "--to", str(cluster.followers()[0].node_id), "--yes")
    assert registers.statuses.keys() == {200, 412}, registers.refusals
    assert registers.history.check().ok


def test_a_poll_outlasts_the_timeout_of_other_requests(cluster, monkeypatch):
    monkeypatch.setitem(PAGE, "HAProxy", PAGE["HAProxy"].replace("timeout server 1m", "timeout server 1s"))
    with haproxy(cluster) as client, client() as http:
        assert http.get("/v1/kv/never-written?wait=2s").status_code == 404


def test_the_first_node_checks_the_token(cluster):
    with haproxy(cluster) as client, client() as http:
        replies = [http.put("/v1/kv/secret", content=b"1", headers={"authorization": ""}) for _ in range(3)]
        assert {reply.status_code for reply in replies} == {401}
        assert http.get("/v1/kv/secret").status_code == 404


def test_each_node_serves_although_haproxy_sends_the_requested_host_as_sni_by_default(cluster):
    with haproxy(cluster, default=SNI_FROM_HOST) as client, client() as http:
        replies = [http.put("/v1/kv/named", content=b"1") for _ in range(6)]
    assert {(reply.status_code, reply.headers.get("x-raft-node")) for reply in replies} == {(200, node) for node in "123"}


def test_with_the_leader_probe_the_balancer_follows_the_leader(cluster):
    def is_served_by(node):
        replies = [http.put("/v1/kv/probed", content=b"1") for _ in range(6)]
        return all(reply.is_success and reply.headers["x-raft-node"] == str(node.node_id) for reply in replies)

    with haproxy(cluster, "/leaderz") as client, client() as http:
        wait_until(lambda: is_served_by(cluster.leader()), "only the leader gets requests")
        successor = cluster.followers()[0]
        cluster.raftctl("transfer-leader", "--to", str(successor.node_id), "--yes")
        wait_until(lambda: is_served_by(successor), "only the new leader gets requests")
