"""Replies of etcd that get lost: what was asked may have been done."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.acceptance.etcd_cluster import EtcdCluster, needs_etcd, needs_etcdctl
from tests.acceptance.etcd_proxy import EtcdProxy

pytestmark = [needs_etcd, needs_etcdctl, pytest.mark.full]


@pytest.fixture(scope="module")
def behind(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[EtcdCluster, list[EtcdProxy]]]:
    """Three members that raftctl reaches through proxies."""
    with EtcdCluster(tmp_path_factory.mktemp("etcd")) as cluster, ExitStack() as stack:
        proxies = [stack.enter_context(EtcdProxy(url)) for url in cluster.clients.values()]
        listening = cluster.urls_of
        cluster.urls_of = lambda number: listening(number) | {"advertise-client-urls": proxies[number - 1].url}
        cluster.start()
        endpoints = [word for proxy in proxies for word in ("-e", proxy.url)]
        cluster.done("context", "add", "cp", "--engine", "etcd", *endpoints)
        cluster.wait_for_health()
        cluster.add_driver()
        assert cluster.fill(3, 60_000)
        yield cluster, proxies


def lose(proxies: list[EtcdProxy], *methods: str) -> None:
    for proxy in proxies:
        proxy.loses.clear()
        proxy.loses.update(methods)


def test_a_member_is_rebuilt(behind: tuple[EtcdCluster, list[EtcdProxy]]):
    cluster, proxies = behind
    lose(proxies, "Txn", "MemberRemove", "MemberAdd", "Alarm")
    cluster.done("rejoin-node", "2", "--yes", "--confirm", "cp")
    assert cluster.data("verify", "digest")["equal"] is True


def test_a_change_is_looked_for(behind: tuple[EtcdCluster, list[EtcdProxy]]):
    cluster, proxies = behind
    cluster.wait_for_health()
    target = str(cluster.data("status")["leader"] % 3 + 1)
    lose(proxies, "MoveLeader", "Compact", "MemberUpdate")
    assert f"node {target} leads term" in cluster.done("transfer-leader", "--to", target, "--yes")
    assert "deleted the history" in cluster.done("compact", "--upto", "2", "--yes")
    assert "deleted already" in cluster.done("compact", "--upto", "1", "--yes")
    for url in (cluster.peers[3].replace("127.0.0.1", "localhost"), cluster.peers[3]):
        assert url in cluster.done("member", "set-address", f"m3={url}", "--yes")
    assert "no alarm" in cluster.done("alarm", "clear", "--yes")


def test_half_a_snapshot_is_not_saved(behind: tuple[EtcdCluster, list[EtcdProxy]]):
    cluster, proxies = behind
    lose(proxies, "Snapshot")
    file = cluster.folder / "cp.db"
    assert cluster.raftctl("snapshot", "save", str(file)).returncode == 4
    assert [*cluster.folder.glob("cp.db*")] == []
