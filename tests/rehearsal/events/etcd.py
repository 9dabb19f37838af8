"""The events on Debian's etcd service. Their commands come from docs/etcd.md."""

from __future__ import annotations

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from tests.rehearsal.clients import THINK_TIME_S
from tests.rehearsal.etcd.cluster import EtcdCluster
from tests.rehearsal.etcd.deployment import documented
from tests.rehearsal.etcd.watcher import WATCHED
from tests.rehearsal.programs import require, wait_until

NODE: Final = 1
"""The member that the guide rebuilds."""
REVISION_BUMP: Final = 1_000_000_000


def wrong_host(cluster: EtcdCluster) -> str:
    """The operator's ssh leads to the machine of another member. The checks notice if any member was stopped."""
    (rejoin,) = documented("Rebuild a member")
    cluster.operator.type(
        f"printf 'Host {cluster.hosts[NODE].address}\\nHostName {cluster.hosts[2].address}\\n' >.ssh/config"
    )
    refusal = cluster.operator.type(f"{rejoin} 2>&1", code=5)
    cluster.operator.type("rm .ssh/config")
    require("cp2" in refusal, f"the refusal does not say whose machine was reached:\n{refusal}")
    return "refused"


def healthy_leader(cluster: EtcdCluster) -> str:
    before = cluster.status(NODE)
    if before["leader"] != before["member_id"]:
        cluster.operator.type(f"raftctl trigger transfer-leader --to {NODE} --yes")
    rebuild(cluster, before["member_id"])
    require(any(cluster.hosts[NODE].path("/var/lib/etcd/default").glob("retired-*")), "the old data was not retired")
    return "rebuilt the leader"


def lost_disk(cluster: EtcdCluster) -> str:
    """A machine dies, and boots with a new volume."""
    host, before = cluster.hosts[NODE], cluster.status(NODE)
    host.power_off()
    host.replace_volume()
    host.boot()
    cluster.operator.type_on(host, "sudo chown etcd: /var/lib/etcd")
    rebuild(cluster, before["member_id"])
    return "rebuilt a dead member"


def rebuild(cluster: EtcdCluster, old_id: str) -> None:
    cluster.expect_restart(NODE)
    _type(cluster, "Rebuild a member")
    require(cluster.status(NODE)["member_id"] != old_id, f"node {NODE} runs under its old id")


def restart(cluster: EtcdCluster) -> str:
    before = {service.invocation for service in cluster.services.values()}
    cluster.expect_restart(*cluster.hosts)
    _type(cluster, "Restart all members")
    after = {service.invocation for service in cluster.read_services().values()}
    require(before.isdisjoint(after), "a member was not restarted")
    return "restarted every member"


def restore(cluster: EtcdCluster) -> str:
    """The usual clients rest from the backup on, so all their writes must come back. Another writer
    never rests. It must lose exactly what the old cluster acknowledged after the backup.
    """
    store, lists, is_over = cluster.store(), cluster.watcher.lists, threading.Event()
    revisions: dict[str, int] = {}
    began_at, _ = store.revisions(WATCHED)
    prefix = f"{WATCHED}-restore-{began_at}/"

    def write() -> None:
        for key in (f"{prefix}{number}" for number in itertools.count()):
            revisions[key] = cluster.clients.timed(lambda key=key: store.write({key: b"x"}))
            if is_over.wait(THINK_TIME_S):
                return

    cluster.operator.type("sudo install -d -o op /backups")
    cluster.expect_restart(*cluster.hosts)
    with cluster.clients.resting(), ThreadPoolExecutor() as pool:
        _type(cluster, "Backups")
        writer = pool.submit(write)
        try:
            wait_until(lambda: revisions or writer.done(), "the old cluster has acknowledged a write")
            _type(cluster, "Restore a snapshot")
            count = len(revisions)
            wait_until(lambda: len(revisions) > count or writer.done(), "the new cluster has acknowledged a write")
        finally:
            is_over.set()
        writer.result()
    order = list(revisions.values())
    require(order == sorted(order), "the writer saw the revision go back")
    kept = {key for key, revision in revisions.items() if revision > began_at + REVISION_BUMP}
    require(kept and kept == store.revisions(prefix)[1].keys(), "the keys are not those of the new cluster's writes")
    wait_until(lambda: cluster.watcher.lists > lists or cluster.watcher.failure, "the watcher has listed the keys again")
    return "the watcher listed again"


def _type(cluster: EtcdCluster, section: str) -> None:
    for line in documented(section):
        cluster.operator.type(line)
