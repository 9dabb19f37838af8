"""A service under gunicorn goes through three versions of its class and one rollback, under load and
with killed members. No acknowledged call is lost, no node leaves service, and the nodes end with equal digests.
"""

from __future__ import annotations

import itertools
import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import httpx
import pytest

from raft_engine.sync import connect
from tests.acceptance import theatre
from tests.acceptance.cluster import CALM, DEADLINE_S, NO_AUTHORITIES, ROOT, STEADY, wait_until
from tests.ports import free_ports

pytestmark = pytest.mark.full

APP = theatre.__name__
PREPARE = f"import raft_engine, {APP} as app; raft_engine.prepare_deploy(app.theatre, app.Theatre)"


class Service:
    """One gunicorn at a time, and two threads that keep it busy."""

    def __init__(self, cluster):
        self.replies = {}
        """Seat -> the version of the worker, and the features that it has used or was refused."""
        self._cluster = cluster
        self._servers = []
        self._port = None
        self._is_over = threading.Event()
        self._threads = ThreadPoolExecutor(2)
        self._loads = []

    def deploy(self, version):
        """Start new workers, and send the further requests to them."""
        (port,) = free_ports(1)
        environment = self._cluster.environment(VERSION=str(version), ENDPOINTS=",".join(node.url for node in self._cluster))
        words = ["-m", "gunicorn", "-w", "2", "--preload", "--timeout", "600", "-b", f"127.0.0.1:{port}", f"{APP}:wsgi"]
        self._servers.append(subprocess.Popen([sys.executable, *words], cwd=ROOT, env=environment, start_new_session=True))
        self._port = port
        self._loads = self._loads or [self._threads.submit(self._load, name) for name in "ab"]
        self.until(f"v{version}", from_all=True)

    def _load(self, name):
        with httpx.Client(timeout=None, verify=NO_AUTHORITIES, trust_env=False) as client:
            for seat in (f"{name}{number}" for number in itertools.count()):
                if self._is_over.wait(0.05):
                    return
                with suppress(httpx.ConnectError):  # gunicorn is starting
                    self.replies[seat] = client.get(f"http://127.0.0.1:{self._port}/{seat}").raise_for_status().text.split()

    def until(self, word="", *, from_all=False):
        """Wait for a further reply with this word, to one thread or to both."""
        before = len(self.replies)

        def has_come():
            for load in self._loads:
                assert not load.done(), load.result()
            names = {seat[0] for seat, words in [*self.replies.items()][before:] if not word or word in words}
            return len(names) > from_all

        wait_until(has_come, f"a reply {word}")

    def finish(self):
        self._is_over.set()
        for load in self._loads:
            load.result(DEADLINE_S)

    def end(self):
        self._is_over.set()
        for server in self._servers:
            with suppress(ProcessLookupError), server:
                os.killpg(server.pid, signal.SIGKILL)
        self._threads.shutdown()


def launch(node, version):
    node.launch("--state-machine", f"{APP}:Theatre", before=["env", f"VERSION={version}"])


def test_three_versions_and_a_rollback_under_load(make_cluster):
    pytest.importorskip("gunicorn")
    cluster = make_cluster(3, **STEADY | CALM)
    for node in cluster:
        cluster.write_config(node)
        launch(node, 1)
    cluster.write_context()
    for node in cluster:
        node.until_up()
    cluster.init(cluster.members)
    service = Service(cluster)

    def replace(node_id, version, *, is_clean=False):
        cluster[node_id].terminate() if is_clean else cluster[node_id].kill()
        service.until()
        launch(cluster[node_id], version)
        cluster[node_id].until_up()
        assert connect(theatre.Theatre, cluster[node_id].url, timeout_s=DEADLINE_S).counter("starts").add()
        compared = cluster.raftctl("verify", "digest", "-o", "json", code=None).data  # the nodes then judge themselves too
        assert [] == compared["differing"] == compared["damaged"]
        assert not any(node.status()["out_of_service"] for node in cluster)

    try:
        service.deploy(1)
        cluster.raftctl("snapshot", "--node", "1")  # the other nodes will replay their logs with another price

        service.deploy(2)  # the workers first
        replace(1, 2)
        service.until("no-wheelchair")
        mixed = cluster.raftctl("verify", "digest", code=10).stdout
        assert ("NOT COMPARABLE" in mixed, "rejoin-node" in mixed) == (True, False)
        for node_id in (2, 3):
            replace(node_id, 2)
        service.until("wheelchair")
        connect(theatre.Theatre, cluster[1].url, timeout_s=DEADLINE_S).begin_fee()
        service.until("fee")

        service.deploy(1)  # the rollback, with data in the new field and the new attributes
        environment = cluster.environment(VERSION="1", ENDPOINTS=cluster[1].url)
        subprocess.run([sys.executable, "-c", PREPARE], cwd=ROOT, env=environment, check=True)
        cluster.raftctl("verify", "digest")  # every member has applied that call
        service.until(from_all=True)  # calls that were under way have ended
        assert "equal on all 3 nodes" in cluster.raftctl("verify", "digest").stdout
        cluster.raftctl("snapshot", "--all")
        for node_id in (1, 2, 3):
            replace(node_id, 1, is_clean=node_id == 2)
        cluster.raftctl("snapshot", "--node", "2")
        assert "equal on all 3 nodes" in cluster.raftctl("verify", "digest").stdout

        for node_id in (3, 2, 1):  # the members first
            replace(node_id, 3)
        service.deploy(3)
        replace(cluster.leader().node_id, 3)
        service.until("voucher")
        service.finish()
    finally:
        service.end()

    assert "equal on all 3 nodes" in cluster.raftctl("verify", "digest").stdout
    expected = {
        seat: ("wheelchair" in words, "VOUCHER" if "voucher" in words else "CARD") for seat, words in service.replies.items()
    }
    with_fee = {seat for seat, words in service.replies.items() if "fee" in words}
    for node in cluster:
        client = connect(theatre.Theatre, node.url, timeout_s=DEADLINE_S)
        bookings, revenue = client.report()
        assert expected == {booking.seat: (booking.wheelchair, booking.paid.name) for booking in bookings}
        assert (len(expected), 1000 * len(expected) + len(with_fee)) == (len(bookings), revenue)
        assert with_fee <= {*client.all_receipts()} < expected.keys()
        assert {seat for seat, words in service.replies.items() if "note" in words} == client.all_notes().keys()
