"""A mocked cluster with its surroundings, and an operator who does what a fix of `doctor` says,
word by word, and only that.
"""

from __future__ import annotations

import re
import shlex
import subprocess
import time
from pathlib import Path

import httpx

from raft_engine.common.certificates import read_certificates, utc
from raftctl.commands.observe import doctor
from tests.raftctl.backups import KEYS, backup_of
from tests.raftctl.fake_cluster import REFUSED, FakeCluster, Json, log_id
from tests.raftctl.rejoin_cluster import RejoinCluster

NOTHING = {"configs": [], "learners": [], "nodes": {}, "log_id": None, "committed": False}
FAR = "10.0.0.1"
"""Another machine, where node 1 answers as well."""


def certificate_bodies(path: Path) -> list[Json]:
    """Return the certificates of a file as nodes report them."""
    return [
        {
            "names": found.names,
            "subject": found.subject,
            "issuer": found.issuer,
            "not_before": utc(found.not_before),
            "not_after": utc(found.not_after),
        }
        for found in read_certificates(path.read_bytes())
    ]


class World(RejoinCluster):
    """Nodes with clocks, certificates and versions, and a machine from which they are operated."""

    def __init__(self) -> None:
        super().__init__()
        self.hosts.add(FAR)
        self.ahead_s: dict[int, float] = {}
        """How far the clock of a node is ahead of ours."""
        self.options: list[str] = []
        """What is typed with each command."""
        self.new_version = ""

    def _answer(self, request: httpx.Request) -> httpx.Response:
        reply = super()._answer(request)
        if request.url.path == "/v1/events":
            return httpx.Response(200, content=b'id: e-1\nevent: term\ndata: {"term": 3}\n\n')
        if request.url.path == "/livez":
            ahead_s = self.ahead_s.get((request.url.port or 0) - 9100, 0.0)
            reply.headers["date"] = time.strftime("%a, %d %b %Y %H:%M:%S GMT", time.gmtime(time.time() + ahead_s))
        return reply

    def _membership_learners(self, node: int, body: Json) -> httpx.Response:
        new = self.nodes[body["id"]]
        new |= {"bootstrap_state": "started", "cluster_id": "c" * 32} | dict.fromkeys(
            ("last_log", "applied", "committed"), log_id(self.end)
        )
        return super()._membership_learners(node, body)

    def _init(self, node: int, _body: object) -> httpx.Response:
        for number, status in self.nodes.items():
            status.update(dict.fromkeys(("last_log", "applied", "committed"), log_id(self.end)))
            status.update(bootstrap_state="started", incarnation=self.incarnations[number][0], cluster_id="c" * 32)
        self.lead(1, 3)
        return self.done(node, "init", "the cluster has a leader")

    _retired = FakeCluster._retired  # a case sets the list as the endpoint reports it
    _remove_retired = FakeCluster._remove_retired

    def _retire(self, node: int, _body: object) -> httpx.Response:
        self.starts_empty(node)
        return self.done(node, "retire")

    def _snapshot(self, node: int, _body: object) -> httpx.Response:
        self.nodes[node]["snapshot"] = self.nodes[node]["applied"]
        return self.done(node, "snapshot", upto=self.nodes[node]["applied"]["index"])

    def _start_process(self, node: int, values: object) -> str:
        self.nodes[node]["version"] = self.new_version or self.nodes[node]["version"]
        return super()._start_process(node, {})

    def starts_empty(self, node: int, **settings: object) -> None:
        """A process is started with an empty directory."""
        self.down.pop(node, None)
        if node not in self.nodes:
            self.nodes[node], self.incarnations[node] = self._status(node), ["b" * 32]
        nothing = dict.fromkeys(("last_log", "applied", "committed", "snapshot", "recovering", "leader"))
        self.nodes[node] |= {
            "bootstrap_state": "blank",
            "incarnation": "b" * 32,
            "cluster_id": "",
            "state": "follower",
            "term": 0,
        }
        self.nodes[node] |= {"alarms": [], "cluster": "demo", "membership": NOTHING, **nothing, **settings}
        for status in self.nodes.values():
            status["alarms"] = [alarm for alarm in status["alarms"] if alarm["node"] != node]
        if self.leader is not None and str(node) in self.nodes[self.leader]["replication"]:
            self.target(node)["state"] = "reverted"

    def starts_again(self, *nodes: int) -> None:
        """Their processes are started with their old directories."""
        for node in nodes:
            self.down.pop(node, None)
            if self.nodes[node]["last_log"]["index"] < self.end:
                self._catching_up.add(node)
        if any(len(status["membership"]["configs"]) > 1 for status in self.nodes.values()):
            self.lead(1, 3)  # the change finishes
        if self.leader is None or self.leader in self.down:
            up = next(node for node in self.voters if node not in self.down)
            self.lead(up, self.nodes[up]["term"] + 1)


ENDLESS = {"watch": ["--count", "1"], "top": ["--count", "1"]}
"""A person ends them once they have shown something."""
READS = {"context", "health", "nodes", "runs", "status", "watch", "top"}


def note_authority(tls: Json) -> None:
    """Set the CA in use in a node's status, after its certificate or its CAs have changed."""
    issuers = [one for one in tls["authorities"] if one["subject"] == tls["certificate"]["issuer"]]
    tls["authority"] = max(issuers, key=lambda one: one["not_after"], default=None)


class Operator:
    """`did`: the fixes that were followed."""

    def __init__(self, world: World, raftctl) -> None:
        self.world, self.raftctl, self.did = world, raftctl, []

    def follow(self, fix: str, node: int) -> None:
        """Do what a fix says about a node; 0: about the cluster or this machine."""
        self.did.append(fix)
        for words, act in BY_HAND.items():
            found = re.search(words, fix)
            if found is not None:
                if act(self, node, found):
                    return
                break
        if "member add HOST" in fix:
            new = max(self.world.nodes) + 1
            self.world.starts_empty(new)
            fix = fix.replace("HOST", self.world.address(new)["management"])
        for line in re.findall(r"raftctl ([^;]+)", fix.partition("; or, to roll it back: ")[0]):
            words = shlex.split(line.partition(", or")[0].partition(", unless")[0])
            sure = [] if words[0] in READS else ["--yes", "--confirm", "demo"]
            self.raftctl("", *self.world.options, *words, *ENDLESS.get(words[0], []), *sure)

    # -- what no command does; true: that was all --------------------------------------------------

    def put_right(self, node: int, found: re.Match[str]) -> bool:
        own = re.search(r"node_id = (\d+)", found.string)
        self.world.starts_empty(node, node_id=int(own[1]) if own else self.world.nodes[node]["node_id"])
        return "then: raftctl" not in found.string

    def tell_all_nodes(self, _node: int, found: re.Match[str]) -> bool:
        addresses = dict(re.findall(r"(\d)=(127.0.0.1:\d+),", found.string))
        assert addresses == {str(node): status["advertised"]["raft"] for node, status in self.world.nodes.items()}
        for node, status in self.world.nodes.items():
            status["advertised"] = self.world.address(node)
        self.world.lead(1, 3)
        return True

    def start(self, node: int, found: re.Match[str]) -> bool:
        self.world.starts_again(*(map(int, re.findall(r"\d+", found[0])) if re.search(r"\d", found[0]) else [node]))
        return True

    def stop(self, node: int, _found: re.Match[str]) -> bool:
        self.world.down[node] = REFUSED
        return True

    def repair(self, node: int, _found: re.Match[str]) -> bool:
        """Disk and network of a node work again."""
        self.world.nodes[node] |= {"fatal": None, "free_bytes": 10**11, "sync_ms": 1.0}
        self.world.lead(1, self.world.nodes[1]["term"])
        return True

    def take_faster_disk(self, node: int, _found: re.Match[str]) -> bool:
        self.world.nodes[node]["applied"] = self.world.nodes[node]["committed"]
        return False

    def set_timeout(self, _node: int, found: re.Match[str]) -> bool:
        for own in self.world.settings.values():
            own["settings"]["raft.election_timeout_min_ms"] = int(found[1])
        return True

    def set_clocks(self, node: int, _found: re.Match[str]) -> bool:
        self.world.ahead_s = {other: ahead for other, ahead in self.world.ahead_s.items() if node not in {0, other}}
        return True

    def use_https(self, _node: int, _found: re.Match[str]) -> bool:
        config = self.raftctl.config
        config.write_text(config.read_text("utf-8").replace(f"http://{FAR}", f"https://{FAR}"), "utf-8")
        return True

    def take_other_raftctl(self, _node: int, _found: re.Match[str]) -> bool:
        doctor.__version__ = self.world.nodes[1]["version"]
        return True

    def install(self, _node: int, _found: re.Match[str]) -> bool:
        self.world.new_version = doctor.__version__
        return False

    def deploy(self, _node: int, _found: re.Match[str]) -> bool:
        for status in self.world.nodes.values():
            status.update(application="v1", set_aside=None)
        return True

    def name_members(self, _node: int, _found: re.Match[str]) -> bool:
        rows = self.raftctl("nodes -o json", *self.world.options).data["nodes"]
        self.world.options = [word for row in rows if row["role"] != "-" for word in ("-e", row["management"])]
        return True

    def change_mode(self, _node: int, found: re.Match[str]) -> bool:
        subprocess.run(shlex.split(found.string), check=True)
        return True

    def renew_certificate(self, node: int, found: re.Match[str]) -> bool:
        self.raftctl("", *shlex.split(found[1]))
        tls = self.world.nodes[node]["tls"]
        (tls["certificate"],) = certificate_bodies(self.world.config.parent / "certs" / found[2])
        note_authority(tls)
        for status in self.world.nodes.values():
            status["tls"].pop("peers", None)
            if status["tls"].pop("failures", None):
                self.world.lead(1, self.world.nodes[1]["term"])
        return True

    def have_it_renewed(self, node: int, _found: re.Match[str]) -> bool:
        """The company's authority issues a certificate that is valid for another year."""
        later = utc(time.time() + 365 * 86400)
        for number, status in self.world.nodes.items():
            tls = status["tls"]
            issuers = [*tls["authorities"], *tls.get("intermediates", [])]
            for one in [tls["certificate"]] if node == number else issuers if node == 0 else []:
                one |= {"not_before": utc(time.time()), "not_after": later}
        return True

    def renew_authority(self, node: int, found: re.Match[str]) -> bool:
        self.raftctl("", *shlex.split(found[1]))
        return self.copy_authorities(0, found)

    def copy_authorities(self, node: int, _found: re.Match[str]) -> bool:
        for number, status in self.world.nodes.items():
            if node in {0, number}:
                status["tls"]["authorities"] = certificate_bodies(self.world.config.parent / "certs" / "ca.crt")
                note_authority(status["tls"])
        return True

    def set_tls(self, node: int, found: re.Match[str]) -> bool:
        """Write the mode into the file of one node, or of all."""
        for number, status in self.world.nodes.items():
            if node in {0, number}:
                status["tls"] = {**self.world.nodes[1]["tls"], "mode": found[1]}
        return True

    def link_again(self, node: int, _found: re.Match[str]) -> bool:
        links = self.world.nodes[node]["tls"]["links"]
        links.update(dict.fromkeys(links, True))
        return True

    def save_backup(self, _node: int, _found: re.Match[str]) -> bool:
        """The mocked nodes make no backups, so one is only recorded."""
        file = self.world.config.with_name("new.raftbackup")
        file.write_bytes(backup_of(KEYS, cluster_id="c" * 32, taken_at=utc(time.time())))
        self.raftctl(f"backup verify {file} --record")
        return True

    def copy_files(self, _node: int, _found: re.Match[str]) -> bool:
        self.world.settings.clear()
        return True

    def wait(self, _node: int, _found: re.Match[str]) -> bool:
        return True


BY_HAND = {
    r"(?:then:|^) ?raftctl (cert ca [^;]*)": Operator.renew_authority,
    "^copy certs/tokens to every node|the same value into every node.toml": Operator.copy_files,
    "^copy .*ca.crt": Operator.copy_authorities,
    r"^raftctl (cert .*); then copy (node-\d.crt)": Operator.renew_certificate,
    'write .*mode = "([a-z]+)"': Operator.set_tls,
    "if it persists, check the certificate": Operator.link_again,
    "move its data directory away": Operator.put_right,
    "raft-engine new-cluster .* --join": Operator.put_right,
    "raft-engine set-address": Operator.tell_all_nodes,
    r"^start nodes? [\d, and]+ with|^bring back nodes? [\d, and]+": Operator.start,
    "^start its process": Operator.start,
    "^stop its process": Operator.stop,
    "^fix the cause|^free disk space|check (its|the|the node's) (network )?(disk|links?)": Operator.repair,
    "^give it a disk": Operator.repair,
    r"set election_timeout_min_ms = (\d+)": Operator.set_timeout,
    "^synchronise": Operator.set_clocks,
    "^use https": Operator.use_https,
    "otherwise use version": Operator.take_other_raftctl,
    "renew it with the tool that did": Operator.have_it_renewed,
    "^deploy one version": Operator.deploy,
    "^install one version": Operator.install,
    "^pass the addresses of the current members": Operator.name_members,
    "^raftctl backup save": Operator.save_backup,
    "^chmod": Operator.change_mode,
    "^if that number does not fall": Operator.take_faster_disk,
    "^no action is needed: |^see the findings": Operator.wait,
}
