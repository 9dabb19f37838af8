"""Real members of etcd behind a TCP balancer, and members that advertise URLs which do not identify them."""

from __future__ import annotations

import itertools
import json
import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from raftctl.config.endpoint_url import host_and_port
from tests.acceptance.etcd_cluster import CURRENT, YES, EtcdCluster, needs_etcdctl, needs_etcdutl
from tests.ports import free_ports

pytestmark = [needs_etcdutl, needs_etcdctl, pytest.mark.full]
RESTORE = ("backup", "restore", "--etcdutl", str(CURRENT and CURRENT.with_name("etcdutl")))


class Machines(EtcdCluster):
    """Members with their own addresses and the same ports. `advertised` may use {own}, {port} and {balancer}."""

    def __init__(self, folder: Path, advertised: str) -> None:
        super().__init__(folder)
        self.advertised = advertised
        self.port, peer_port, balancer_port = free_ports(3)
        self.balancer = f"http://127.0.0.1:{balancer_port}"
        self.clients = {number: f"http://127.0.0.1{number}:{self.port}" for number in self.clients}
        self.peers = {number: f"http://127.0.0.1{number}:{peer_port}" for number in self.peers}

    def urls_of(self, number: int) -> dict[str, str]:
        advertised = self.advertised.format(own=self.clients[number], port=self.port, balancer=self.balancer)
        return super().urls_of(number) | {"advertise-client-urls": advertised}

    def findings(self, *options: str) -> list[dict[str, str]]:
        return json.loads(self.raftctl("-o", "json", *options, "doctor").stdout)["data"]["findings"]


def copy(source: socket.socket, sink: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(1 << 16):
            sink.sendall(data)
    with suppress(OSError):
        sink.shutdown(socket.SHUT_RDWR)


@contextmanager
def balancing(cluster: Machines) -> Iterator[None]:
    """Pass each connection on to the next member that accepts it."""
    turns = itertools.cycle(cluster.clients.values())

    def forward(near: socket.socket, *_more: object) -> None:
        for url in itertools.islice(turns, len(cluster.clients)):
            with suppress(OSError), socket.create_connection(host_and_port(url)) as far:
                threading.Thread(target=copy, args=(far, near), daemon=True).start()
                copy(near, far)
                return

    with socketserver.ThreadingTCPServer(host_and_port(cluster.balancer), forward) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


@pytest.mark.parametrize(
    ("advertised", "is_balanced"),
    [("{own}", True), ("{balancer},{own}", True), ("http://localhost:{port}", False), ("http://0.0.0.0:{port}", False)],
    ids=["balancer", "service", "localhost", "any-address"],
)
def test_the_members_are_observed_restarted_rebuilt_and_restored(tmp_path: Path, advertised: str, is_balanced: bool):
    with Machines(tmp_path, advertised) as cluster, balancing(cluster):
        cluster.start()
        endpoints = [cluster.balancer] if is_balanced else [*cluster.clients.values()]
        cluster.done("context", "add", "cp", "--engine", "etcd", "-e", ",".join(endpoints), "--driver", "local")
        cluster.wait_for_health()
        assert [node["management"] for node in cluster.data("status")["nodes"]] == [*cluster.clients.values()]
        rules = {one["rule"] for one in cluster.findings()}
        assert rules & {"links", "answers", "client-urls"} == (set() if advertised == "{own}" else {"client-urls"})

        cluster.done("rolling-restart", "--yes")
        old_id = cluster.ids()[2]
        cluster.done("rejoin-node", "2", *YES)
        assert cluster.ids()[2] != old_id

        cluster.done("backup", "save", f"{tmp_path}/cp.db")
        assert cluster.fill(1)
        cluster.done(*RESTORE, f"{tmp_path}/cp.db", *YES)
        assert cluster.etcdctl("get", "key-0").stdout == ""
        assert cluster.data("status")["failure_tolerance"] == 1
        assert all(url in (tmp_path / "config.toml").read_text("utf-8") for url in endpoints)


def test_members_that_advertise_localhost_are_restored_while_none_answers(tmp_path: Path):
    with Machines(tmp_path, "http://localhost:{port}") as cluster:
        cluster.form()
        cluster.done("backup", "save", f"{tmp_path}/cp.db")
        for number in cluster.clients:
            cluster.kill(number)
        plan = cluster.done(*RESTORE, f"{tmp_path}/cp.db", "--dry-run", "--driver", "manual")
        assert all(f"m{number} at {url}" in plan for number, url in cluster.clients.items())


def test_a_follower_alone_is_enough_for_a_backup_but_not_for_a_restore(tmp_path: Path):
    with Machines(tmp_path, "http://localhost:{port}") as cluster:
        cluster.start()
        cluster.wait_until_settled(3)
        follower = next(number for number, status in cluster.answers().items() if not status.leads)
        cluster.done("context", "add", "cp", "--engine", "etcd", "-e", cluster.clients[follower])
        (tmp_path / "cp-7-20260101T000000Z-5.db.part").touch()  # of a backup that was killed
        cluster.done("backup", "save", str(tmp_path))
        assert not [*tmp_path.glob("*.part")]
        cluster.done("backup", "save", f"{tmp_path}/cp.db")
        assert "cp.db" in cluster.etcdctl("get", "raftctl/backup").stdout
        refused = cluster.raftctl(*RESTORE, f"{tmp_path}/cp.db", *YES)
        assert (refused.returncode, "--advertise-client-urls" in refused.stderr) == (2, True)
