"""The event in which one application fills the store, while the application of coordination.py does its jobs.

The operator knows nothing but what `doctor` and its commands print. The rehearsal's clients keep reading throughout.
"""

from __future__ import annotations

import random
import shlex
from typing import Any, Final

import httpx

from tests.rehearsal.applications import CONFIGURATION, Machine, replayed
from tests.rehearsal.cluster import Cluster
from tests.rehearsal.events import coordination
from tests.rehearsal.names import NAME, dropped_requests_to_nodes
from tests.rehearsal.programs import require, wait_until
from tests.rehearsal.store import PREFIX as CLIENTS_PREFIX
from tests.rehearsal.store import RETRY_STATUSES

PREFIX: Final = "billing/"
VALUE_BYTES: Final = 500_000
NO_SPACE: Final = 507
REFUSALS: Final = 20
"""After this many refusals in a row, the nodes have no more log to give up."""
KEPT, DELETED = f"{CONFIGURATION}colour", f"{CONFIGURATION}size"


def volume_size(megabytes: int) -> str:
    """Return the size of a disk that has room for the clients' data, besides the 200 MB that an installation demands."""
    return f"{260 + megabytes * 5 // 4}M"


class Billing:
    """The application that never deletes a key."""

    def __init__(self, http: httpx.Client, address: str) -> None:
        self.stored = 0
        self.refusals_in_a_row = 0
        self._http = http
        self._url = f"https://{address}:9101/v1/kv/{PREFIX}"

    def write(self) -> bool:
        """Try to store one more value, and return whether that has worked."""
        reply = self._http.put(f"{self._url}{self.stored}", content=random.randbytes(VALUE_BYTES), timeout=60)
        require(reply.status_code in {200, NO_SPACE, *RETRY_STATUSES}, f"a write got {reply.status_code}: {reply.text}")
        self.stored += reply.is_success
        self.refusals_in_a_row = self.refusals_in_a_row + 1 if reply.status_code == NO_SPACE else 0
        return reply.is_success


def one_application_fills_it(cluster: Cluster) -> str:
    cluster.operator.type(f"raftctl token create write billing --prefix {PREFIX}")
    direct, balanced = machines = coordination.arrange(cluster)
    with dropped_requests_to_nodes(balanced.host), coordination.journals_kept(machines), cluster.connect("billing") as http:
        direct.type(f"raftctl kv put {KEPT} blue && raftctl kv put {DELETED} large")
        coordination.start_services(direct, balanced)
        starts = _engine_starts(cluster)
        billing = Billing(http, cluster.hosts[max(cluster.hosts)].address)
        with cluster.clients.resting(only_writers=True), cluster.depot.resting():
            _fill_until_warned(cluster, billing)
            wait_until(lambda: not billing.write() and billing.refusals_in_a_row >= REFUSALS, "the store is full", 0.2)
            _work_on_full_store(cluster, direct, balanced)
            _check_tools(cluster, billing)
            _follow_doctor(cluster)
            wait_until(billing.write, "writes resume")
        balanced.type(f"raftctl kv put {KEPT} green")
        _wait_for_configuration(machines, {KEPT: "green"})
        for machine in machines:
            require(not coordination.has_seen_expiry(direct, machine), f"the registration of {machine.name} vanished")
        require(len(coordination.holders_of(machines, "mailer")) == 2, "the lock has passed on while its holder ran")
        require(_engine_starts(cluster) == starts, "an engine has stopped")
    return f"refused after {billing.stored * VALUE_BYTES // 10**6} MB; doctor led to {PREFIX}"


def _engine_starts(cluster: Cluster) -> list[tuple[int, str | None]]:
    return [(status["engine_starts"], status["fatal"]) for status in map(cluster.status, cluster.hosts)]


def _fill_until_warned(cluster: Cluster, billing: Billing) -> None:
    """Run `doctor` after every 10 MB. It must warn before any write is refused."""
    while "disk" not in cluster.operator.type("raftctl doctor -o name || [ $? = 10 ]").split():
        for _ in range(10**7 // VALUE_BYTES):
            billing.write()
            require(not billing.refusals_in_a_row, "a write was refused before doctor had warned")


def _work_on_full_store(cluster: Cluster, direct: Machine, balanced: Machine) -> None:
    machines = [direct, balanced]
    reads_before = sum(cluster.clients.reads)
    for machine in machines:
        require(machine.type(f"raftctl kv get {KEPT}").strip() == "blue", f"{machine.name} has read a wrong value")
    balanced.type(f"raftctl kv delete {DELETED}")
    _wait_for_configuration(machines, {KEPT: "blue"})
    beyond_the_ttl = balanced.ticks("mailer")[-1][0] + 16
    coordination.wait(machines, lambda: balanced.ticks("mailer")[-1][0] > beyond_the_ttl, "the lock has outlived its ttl")
    coordination.stop_mailers(cluster, holder=balanced, waiter=direct)
    require(sum(cluster.clients.reads) > reads_before, "the clients could not read")


def _wait_for_configuration(machines: list[Machine], stored: dict[str, str]) -> None:
    coordination.wait(
        machines,
        lambda: all(replayed(machine.changes("config")) == machine.copy_of_example() == stored for machine in machines),
        f"each watcher has {stored}",
    )


def _check_tools(cluster: Cluster, billing: Billing) -> None:
    require(not billing.write(), "the store has not stayed full")
    require("FULL" in cluster.operator.type("raftctl status"), "status does not say that the store is full")
    cluster.operator.type("raftctl health", code=10)
    cluster.operator.type(f"raftctl doctor --fix --yes --confirm {NAME}", code=10)
    kept = cluster.operator.data(f"raftctl kv usage {PREFIX}")["keys"]
    require(kept == billing.stored, f"the store has {kept} of the {billing.stored} keys that it has accepted")


def _follow_doctor(cluster: Cluster) -> None:
    """Type the commands of the first finding. The operator deletes the largest prefix that is not the clients'."""
    first = cluster.operator.data("raftctl doctor", code=10)["findings"][0]
    require(first["rule"] == "store-full", f"doctor begins with {first}")
    largest: Any = None
    for words in first["fix_commands"]:
        line = shlex.join(largest if word == "PREFIX" else word for word in words)
        if "usage" in words:
            prefixes = cluster.operator.type(f"{line} -o name").split()
            largest = next(prefix for prefix in prefixes if prefix != CLIENTS_PREFIX)
        else:
            cluster.operator.type(f"{line} --yes --confirm {NAME}")
    require(largest == PREFIX, f"doctor has led to the prefix {largest}")
