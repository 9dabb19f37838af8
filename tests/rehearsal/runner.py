"""Boots the hosts, has the cluster deployed, runs the events with their checks, and prints the table.

The rehearsal boots four Debian 12 hosts in namespaces, each with systemd, sshd and an ext4 volume. On
one of them, a user with sudo deploys a wheel to the other three, with the README's commands and without
the calls that only Linux has. The hosts are known by names, each with an IPv4 and an IPv6 address.
The cluster has TLS, default timeouts and 200 MB of data. Three clients
write and read during the events: the six triggers, three kinds of rejoin, a digest, a backup, both
timers, a revocation, a renewal, hints, reboots, slow, hanging and full disks, a narrow link, a removed and a replaced
machine, a silent name server, both address families, a firewall that drops IPv6,
two operators, a wrong setting, a version that does not start, a killed rollback, and a restore from a copied backup.
The cluster loses its majority early, so nearly all of that happens on a recovered cluster. The clients
rest until the survivor is back, and during a restore.

Two more hosts have HAProxy and the application of depot.py, which stops only for the events in `LOSE_QUORUM`. In the events
rejoin-healthy and backup, the clients write so much that the nodes take snapshots.

A second cluster begins on the last release, and is upgraded, downgraded and upgraded for good. A third one is set up
by hand, and adopted. A fourth serves an application's watches, expiring keys and locks, also through
HAProxy. A fifth has small disks, which an application fills. A sixth grows to five voters, and is recovered from two.
The last is Debian's etcd service, which is rebuilt, restarted and restored
under the same clients and a watcher, and again with each other layout of its unit. It is also rebuilt through a TCP
balancer, restored after growing through learners, and patched to a newer version.

A table shows the longest pause of each event, which is the longest time that a write took with its
retries. It marks a pause beyond `PAUSES_MAX_S`, which fails the event only with `--timed`. The column "depot" has that
application's longest write, and the number of its locks and registrations that had a break.
`build/rehearsal/` keeps the commands, their output and the
journals. To add an event, write a function in `tests/rehearsal/events/` and list it in `EVENTS`.

Each command and each hint is typed once, and must exit as documented. After each event, this must hold:

- No acknowledged write is missing. No client got a stale value, or an error that it may not retry,
  such as a refusal of its token.
- The depot's counters have their acknowledged values, and its copies equal the store. Its locks and registrations had no
  break, unless the outage behind the balancer may have been longer than half their ttl.
- According to systemd, no service has exited or restarted, unless the event asked for that.
- The digests of all nodes are equal, and `doctor` finds no problem.
"""

# ruff: noqa: T201 (this is a command, and printing is what it does)

from __future__ import annotations

import shutil
import time
from contextlib import nullcontext
from functools import partial
from typing import Final

from tests.rehearsal.checks import problems_of
from tests.rehearsal.cluster import Cluster
from tests.rehearsal.deployment import deploy
from tests.rehearsal.etcd.cluster import EtcdCluster
from tests.rehearsal.etcd.deployment import deploy_etcd
from tests.rehearsal.events import ETCD_EVENTS, EVENTS, LOSE_QUORUM, OWN_CLUSTERS, PAUSES_MAX_S, full_store
from tests.rehearsal.hosts import VOLUME_SIZE, Host, create_network
from tests.rehearsal.names import NamedHost, serve_names
from tests.rehearsal.programs import Failure, require
from tests.rehearsal.shell import Shell
from tests.rehearsal.wheels import ROOT

LOGS: Final = ROOT / "build/rehearsal"
ROW: Final = "{:<18}{:>8}{:>8}{:>15}{:>17}{:>7}  {}"


def rehearse(events: list[str], *, megabytes: int, is_calm: bool, is_timed: bool, etcd: str) -> None:
    """Stop at the first event that fails, because the later ones need a healthy cluster."""
    if events[0] in ETCD_EVENTS:
        logs, form, kind = LOGS / "etcd", partial(deploy_etcd, version=etcd), EtcdCluster
    elif events[0] in OWN_CLUSTERS:
        logs, form, kind = LOGS / events[0], OWN_CLUSTERS[events[0]], Cluster
    else:
        logs, form, kind = LOGS, deploy, Cluster
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    print(f"Booting the hosts. Commands and journals are kept in {logs.relative_to(ROOT)}/.")
    create_network()
    serve_names()
    operator = Shell(NamedHost("desk"), logs / "operator.log")
    volume_size = full_store.volume_size(megabytes) if events[0] == "full-store" else VOLUME_SIZE
    hosts = {node: NamedHost(f"n{node}", volume_size) for node in (1, 2, 3)}
    cluster = None
    try:
        print(f"Deploying {kind.unit} with {'long' if is_calm else 'default'} election timeouts.")
        print(f"The deployment took {form(operator, hosts, is_calm=is_calm):.0f} s.")
        print(f"Writing {megabytes} MB to {hosts[1].run(kind.unit, '--version').splitlines()[0]}.")
        cluster = kind(operator, hosts)
        clients = cluster.clients
        clients.fill(megabytes)
        cluster.start_clients()
        print("\n" + ROW.format("event", "time", "writes", "longest pause", "depot", "terms", "result"))
        for name in events:
            _run_event(cluster, name, is_timed=is_timed)
        print(f"\nPassed, with {len(clients.write_times_s):,} writes and {sum(clients.reads):,} reads by the clients.")
    finally:
        if cluster and cluster.depot:
            (logs / "depot.log").write_text(cluster.depot.journal(), "utf-8")
        for host in filter(Host.is_on, hosts.values()):
            (logs / f"{host.name}.log").write_text(host.journal(), "utf-8")


def _run_event(cluster: Cluster, name: str, *, is_timed: bool) -> None:
    clients = cluster.clients
    clients.wait_for_progress()
    began, first_write = time.monotonic(), len(clients.write_times_s)
    problems, result, terms = [], "", ""
    try:
        first_id, (first_term, _) = cluster.cluster_id(), cluster.leadership()
        with cluster.depot.stopped() if name in LOSE_QUORUM else nullcontext():
            result = EVENTS[name](cluster)
        clients.wait_for_progress()
        terms = f"+{cluster.leadership()[0] - first_term}" if cluster.cluster_id() == first_id else "new"
    except Failure as failure:
        problems.append(str(failure))
    took_s, times_s = time.monotonic() - began, clients.write_times_s[first_write:]
    problems += problems_of(cluster)
    pause_s = max(times_s, default=took_s)
    pause = f"{pause_s:.2f} s"
    if name in PAUSES_MAX_S and pause_s > PAUSES_MAX_S[name]:
        too_long = f"writes paused for more than {PAUSES_MAX_S[name]:g} s"
        result += f"; {too_long}"
        if is_timed:
            problems.append(too_long)
    depot = cluster.depot.summary if cluster.depot else ""
    print(ROW.format(name, f"{took_s:.1f} s", len(times_s), pause, depot, terms, "FAILED" if problems else result))
    require(not problems, "\n- ".join([f"the event {name} failed:", *map(str.strip, problems)]))
