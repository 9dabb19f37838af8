"""The events on Debian's etcd service. Their commands come from docs/etcd.md."""

from __future__ import annotations

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from tests.rehearsal.clients import THINK_TIME_S
from tests.rehearsal.etcd.cluster import EtcdCluster
from tests.rehearsal.etcd.deployment import ETCD_3_5, documented
from tests.rehearsal.etcd.watcher import WATCHED
from tests.rehearsal.names import NamedHost
from tests.rehearsal.programs import require, run, wait_until

NODE: Final = 1
"""The member that the guide rebuilds."""
REVISION_BUMP: Final = 1_000_000_000
_HAPROXY: Final = """\
listen etcd
    mode tcp
    bind :::2379 v4v6
    balance roundrobin
    timeout connect 2s
    timeout client 1h
    timeout server 1h
"""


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


def through_a_balancer(cluster: EtcdCluster) -> str:
    """The context's only endpoint passes each connection to another member."""
    balancer, old_id = NamedHost("balancer"), cluster.status(NODE)["member_id"]
    servers = "".join(f"    server {host.name} {host.ipv4}:2379 check\n" for host in cluster.hosts.values())
    balancer.path("/etc/haproxy/haproxy.cfg").write_text(_HAPROXY + servers)
    balancer.run("systemctl", "start", "haproxy")
    cluster.expect_restart(NODE)
    for line in (*documented("Connect"), *documented("Rebuild a member")):
        cluster.operator.type(f"RAFTCTL_CONFIG=balanced.toml {line.replace('10.0.0.1', balancer.address)}")
    require(cluster.status(NODE)["member_id"] != old_id, f"node {NODE} runs under its old id")
    balancer.power_off()
    return "rebuilt through HAProxy"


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


def patch_night(cluster: EtcdCluster) -> str:
    """One command installs etcd 3.5 and reboots. If that version runs already, a copy with the next number replaces it."""
    old, new, program = cluster.status(NODE)["version"], run(ETCD_3_5, "--version").split()[2], ETCD_3_5.read_bytes()
    if new == old:
        new = f"{old[:-1]}{(int(old[-1]) + 1) % 10}"
        program = program.replace(old.encode(), new.encode())
    for host in cluster.hosts.values():
        host.path("/opt/etcd").write_bytes(program)
    boots = cluster.boots()
    cluster.expect_restart(*cluster.hosts)
    # Like Debian's packages, the command starts the service.
    command = "! systemctl is-active etcd && install /opt/etcd /usr/bin/etcd && systemctl start etcd"
    result = cluster.operator.type(f"raftctl rolling-restart --while-stopped '{command}' --reboot --yes")
    require(boots.isdisjoint(cluster.boots()), "a machine has not booted again")
    require({cluster.status(node)["version"] for node in cluster.hosts} == {new}, f"a member does not run {new}")
    require(f"from {old} to {new}" in result, f"the result does not name the versions:\n{result}")
    history = cluster.operator.type("raftctl history -o json")
    require("--while-stopped COMMAND" in history and "/opt/etcd" not in history, f"the history is wrong:\n{history}")
    return f"from {old} to {new}"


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
