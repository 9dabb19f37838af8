"""Debian's etcd service on the hosts, with its operator, its clients and a watcher."""

from __future__ import annotations

import json
import threading
from typing import Any, Final

import httpx

from tests.certificates import trusting
from tests.rehearsal.cluster import Cluster
from tests.rehearsal.etcd.store import EtcdStore
from tests.rehearsal.etcd.watcher import WATCHED, Watcher
from tests.rehearsal.hosts import Host
from tests.rehearsal.programs import wait_until
from tests.rehearsal.shell import Shell
from tests.rehearsal.store import retry

EXPECTED_FINDINGS: Final = {"slow-disk", "elections"}
"""The hosts share one disk, and the events change the leader several times within minutes."""


class EtcdCluster(Cluster):
    unit = "etcd"

    def __init__(self, operator: Shell, hosts: dict[int, Host]) -> None:
        super().__init__(operator, hosts)
        self.is_calm = 'ETCD_ELECTION_TIMEOUT="3000"' in hosts[1].path("/etc/default/etcd").read_text()
        """Whether the deployment has lengthened the election timeout."""

    def store(self) -> EtcdStore:
        trust = trusting(self.operator.home / "ca.crt")
        trust.load_cert_chain(self.operator.home / "client.crt", self.operator.home / "client.key")
        return EtcdStore(httpx.Client(verify=trust, trust_env=False), self._addresses)

    def start_clients(self) -> None:
        self.watcher = Watcher(self.store())
        threading.Thread(target=self.watcher.run, daemon=True).start()
        self.clients.start()

    def problems_of_clients(self) -> list[str]:
        watcher = self.watcher
        with self.clients.resting():
            _, stored = self.store().revisions(WATCHED)
            latest = max(stored.values())
            wait_until(lambda: watcher.failure or watcher.revision >= latest, "the watcher has seen the latest write")
            return super().problems_of_clients() + ([watcher.failure] if watcher.failure else watcher.judge(stored))

    def findings(self) -> list[Any]:
        diagnosis = json.loads(self.operator.type("raftctl doctor -o json || test $? = 10"))["data"]
        return [finding for finding in diagnosis["findings"] if finding["rule"] not in EXPECTED_FINDINGS]

    def status(self, node: int) -> Any:
        status = retry(lambda: self.store().ask(self.hosts[node].address, "maintenance/status"))
        return {
            **status["header"],
            "term": int(status["raftTerm"]),
            "leader": status.get("leader"),
            "version": status["version"],
        }
