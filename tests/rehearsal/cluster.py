"""The deployed cluster with its operator and its clients, which is all that an event or a check needs."""

from __future__ import annotations

import itertools
import json
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import httpx

from tests.rehearsal.balancer import Balancer
from tests.rehearsal.clients import Clients
from tests.rehearsal.deployment import accept_host_key
from tests.rehearsal.depot import Depot
from tests.rehearsal.hosts import Host
from tests.rehearsal.names import NamedHost
from tests.rehearsal.programs import Failure, require, wait_until
from tests.rehearsal.services import Service
from tests.rehearsal.shell import Shell
from tests.rehearsal.store import Store


class Cluster:
    unit = "raft-engine"

    def __init__(self, operator: Shell, hosts: dict[int, NamedHost]) -> None:
        self.operator = operator
        self.hosts = hosts
        self.services = self.read_services()
        """The services that must keep running, as they were at the last check."""
        self.vault: Host | None = None
        """The machine for the copies of the backups, once an event has set it up."""
        self._new_ids = itertools.count(max(hosts) + 1)
        self._addresses = [host.address for host in hosts.values()]
        self.clients = Clients(self.store)
        self.depot: Depot | None = None
        """The application behind the balancer, once the clients have started. etcd has none."""
        self._writes_judged = 0

    def store(self) -> Store:
        """Return a new connection of an application."""
        return Store(self.connect(), self._addresses)

    def start_clients(self) -> None:
        self.balancer = Balancer(self.operator, self.hosts)
        self.depot = Depot(self.operator, self.balancer, self.store().items)
        self.depot.start()
        self.clients.start()

    def problems_of_clients(self) -> list[str]:
        return self.clients.problems

    def problems_of_depot(self) -> list[str]:
        times_s = self.clients.write_times_s[self._writes_judged :]
        self._writes_judged += len(times_s)
        return self.depot.problems(max(times_s, default=0.0)) if self.depot else []

    def findings(self) -> list[Any]:
        return json.loads(self.operator.type("raftctl doctor -o json || test $? = 10"))["data"]["findings"]

    def read_services(self) -> dict[int, Service]:
        return {node: Service.on(host, self.unit) for node, host in self.hosts.items()}

    def boots(self) -> set[str]:
        return {host.run("cat", "/proc/sys/kernel/random/boot_id") for host in self.hosts.values()}

    def expect_restart(self, *nodes: int) -> None:
        """Announce that the present event starts the services of these nodes anew."""
        for node in nodes:
            self.services.pop(node, None)

    def new_host(self) -> tuple[int, NamedHost]:
        """Boot an empty machine, and return it with the id that its node will get."""
        node = next(self._new_ids)
        host = NamedHost(f"n{node}")
        accept_host_key(self.operator, host)
        return node, host

    @contextmanager
    def also_serving(self, host: Host) -> Iterator[None]:
        """Let the clients use a further machine for a while."""
        self._addresses.append(host.address)
        yield
        with self.clients.resting():
            self._addresses.remove(host.address)

    def replace_host(self, old: int, new: int, host: NamedHost) -> None:
        """Put a node in the place of another one, for the clients too."""
        self._addresses[self._addresses.index(self.hosts.pop(old).address)] = host.address
        self.hosts[new] = host

    def wait_until_healthy(self) -> None:
        self.operator.type("raftctl health --wait --timeout 4m")

    def get(self, node: int, path: str, *, at: str = "", **headers: str) -> httpx.Response:
        """Ask a node under its name. `at` chooses one of the name's addresses."""
        name = self.hosts[node].address
        try:
            with self.connect() as http:
                url = f"https://{at or name}:9101{path}"
                return http.get(url, headers={"Host": f"{name}:9101", **headers}, extensions={"sni_hostname": name})
        except httpx.HTTPError as error:
            raise Failure(f"node {node} does not answer {path}: {error!r}") from error

    def status(self, node: int) -> Any:
        """Return a node's own status, so that raftctl is not the witness of its own success."""
        reply = self.get(node, "/v1/status")
        require(reply.is_success, f"node {node} does not report its status: {reply.text}")
        return reply.json()

    def cluster_id(self) -> str:
        return self.status(min(self.hosts))["cluster_id"]

    def alarms(self, node: int) -> set[str]:
        return {alarm["code"] for alarm in self.status(node)["alarms"]}

    def leadership(self) -> tuple[int, int]:
        """Return the latest term that has a leader, and that leader."""

        def known() -> list[tuple[int, int]]:
            return [(status["term"], status["leader"]) for status in map(self.status, self.hosts) if status["leader"]]

        return max(wait_until(known, "a node knows a leader"))

    def has_led(self, node: int, term: int) -> bool:
        """Return whether a node won a term. On a busy machine, another election may already have followed."""
        return self.leadership() == (term, node) or f"node {node} leads term {term}\n" in self.hosts[node].journal()

    def connect(self, application: str = "shop") -> httpx.Client:
        token = (self.operator.home / f"{application}.token").read_text().strip()
        return httpx.Client(
            verify=ssl.create_default_context(cafile=self.operator.home / "certs/ca.crt"),
            headers={"Authorization": f"Bearer {token}"},
            trust_env=False,
        )
