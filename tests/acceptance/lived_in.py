"""A cluster as people have one: TLS, tokens, and a past.

It began with node 4 alone, was restored from a backup, grew to five voters and a learner, had node
4 replaced, and shrank to the voters 1, 2 and 3. Its log is purged beyond all that. Its context
holds the authority and an admin token, and still lists the endpoint of node 4, which is dead.
"""

from __future__ import annotations

import itertools
import ssl
from collections.abc import Iterable
from pathlib import Path

from tests.acceptance.cluster import CALM, Cluster, Node

VOTERS = (1, 2, 3)
FOUNDER, LEARNER = 4, 7
KEYS = {f"config/{name}": f"value of {name}".encode() for name in "abcde"}
"""Written before the cluster was restored."""
_FILES = ("certs/ca.crt", "certs/tokens", "alice.token")


def secure(cluster: Cluster, node_ids: Iterable[int]) -> None:
    """Create certificates for these ids in `certs/`, and the administrator's `alice.token`, and let the nodes use them."""
    cluster.raftctl("cert", "ca", "--domain", cluster.name)
    cluster.raftctl("cert", "node", *(f"{node_id}=127.0.0.1" for node_id in node_ids))
    cluster.raftctl("token", "create", "admin", "alice")
    ca, tokens, token = (cluster.directory / name for name in _FILES)
    tls = ssl.create_default_context(cafile=ca)
    for node in cluster:
        own = ca.with_name(f"node-{node.node_id}")
        node.extra = f'[tls]\ncert = "{own}.crt"\nkey = "{own}.key"\nca = "{ca}"\n[security]\ntokens = "{tokens}"\n'
        node.headers = {"Authorization": f"Bearer {token.read_text().strip()}"}
        node.speak(tls)
        cluster.write_config(node)


class LivedIn(Cluster):
    """`nodes` are the present members; `machines` also has those of the past, stopped and empty."""

    def __init__(self, directory: Path, **raft: int | bool) -> None:
        super().__init__(directory, LEARNER, name="orders", **{**CALM, **raft})
        self.machines = dict(self.nodes)
        self.ca, self.tokens, self.token = (directory / name for name in _FILES)
        self._lost = itertools.count(1)

    def begin(self) -> None:
        secure(self, self.nodes)
        self._found_and_restore()
        self.add_voters(1, 2, 5, 6)
        self._add_learners(LEARNER)
        self.start_empty(3)
        self.raftctl("replace-node", str(FOUNDER), "--with", self.address(3), "--yes", "--confirm", self.name)
        self.retire(FOUNDER)
        self.shrink()

    def end(self) -> None:
        self.nodes = self.machines
        super().end()

    def is_whole(self) -> bool:
        return set(self.nodes) == set(VOTERS) and all(node.alive and node.status()["leader"] for node in self)

    def address(self, node_id: int) -> str:
        """Return a node as `member add` takes it."""
        return self.machines[node_id].member

    def lose(self, *node_ids: int) -> list[Path]:
        """Kill the nodes and take their disks out; return where the disks are."""
        nodes = [self.machines[node_id] for node_id in node_ids]
        for node in nodes:
            node.kill()
        return [node.data.rename(node.directory / f"{next(self._lost)}.lost") for node in nodes]

    def start_empty(self, *node_ids: int) -> list[Node]:
        nodes = [self.nodes.setdefault(node_id, self.machines[node_id]) for node_id in node_ids]
        for node in nodes:
            assert not node.data.exists()
            node.launch()
        for node in nodes:
            node.until_up()
        return nodes

    def add_voters(self, *node_ids: int) -> None:
        voters = [*self.nodes, *node_ids]
        self._add_learners(*node_ids)
        self.ask_leader("/v1/membership/voters", {"voters": voters})

    def shrink(self) -> None:
        """Let node 1 lead, remove all members but nodes 1 to 3, and purge the log beyond that."""
        others = [node_id for node_id in self.nodes if node_id not in VOTERS]
        self.raftctl("transfer-leader", "--to", "1", "--yes")
        for node_id in others:
            self.raftctl("member", "remove", str(node_id), "--yes", "--confirm", self.name)
            self.retire(node_id)
        self.purge()

    def purge(self) -> None:
        """Purge every log beyond the last change of members."""
        self.put("purged", b"up to here")
        self.settled()
        for node in self:
            upto = node.status()["applied"]["index"]
            node.post("/v1/trigger/snapshot", wait="60s").raise_for_status()
            node.post("/v1/trigger/purge-log", {"upto": upto}, wait="60s").raise_for_status()
            node.wait(lambda status, upto=upto: status["purged"]["index"] >= upto, "the log is purged")

    def _write_context(self, node_ids: Iterable[int]) -> None:
        endpoints = ", ".join(f'"{self.machines[node_id].url}"' for node_id in node_ids)
        self.config.write_text(
            f'current-context = "{self.name}"\n[contexts.{self.name}]\nendpoints = [{endpoints}]\n'
            f'cacert = "{self.ca}"\ntoken-file = "{self.token}"\n'
        )

    def _found_and_restore(self) -> None:
        self.nodes = {}
        self._write_context([FOUNDER, *VOTERS])
        self.start_empty(FOUNDER)
        self.init(self.members, at=FOUNDER)
        for key, value in KEYS.items():
            self.put(key, value)
        self.raftctl("backup", "save", "first.raftbackup")
        self.lose(FOUNDER)
        self.start_empty(FOUNDER)
        self.raftctl("backup", "restore", "first.raftbackup", "--member", self.address(FOUNDER), "--yes")

    def _add_learners(self, *node_ids: int) -> None:
        members = list(self.nodes)
        for node in self.start_empty(*node_ids):
            body = {"id": node.node_id, "raft": node.raft_address, "management": node.url, "blocking": True}
            self.ask_leader("/v1/membership/learners", body, among=members)

    def retire(self, node_id: int) -> None:
        self.lose(node_id)
        del self.nodes[node_id]
