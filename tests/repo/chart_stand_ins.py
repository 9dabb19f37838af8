"""Stand-ins for Kubernetes and for raftctl, against which the scripts of the chart's Jobs run."""

from __future__ import annotations

import importlib.util
import os
import sys
import uuid
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from types import ModuleType, SimpleNamespace

FILES = Path(__file__).resolve().parents[2] / "deploy/helm/raft/files"
MARKER = ("configmaps", "raft-formed")
CLAIM = {"resources": {"requests": {"storage": "10Gi"}}}
SECRETS = ("raft-ca", "raft", "raftctl", "raft-client", "raft-monitor")


class KilledError(Exception):
    pass


class StuckError(Exception):
    """The setup Job waits for something that does not happen by itself."""


@dataclass(frozen=True)
class Template:
    """The pod template of the nodes. Without a `hash`, its pods lack the chart's annotation."""

    hash: str | None
    fails_on: frozenset[int] = frozenset()
    """The nodes that cannot start with it."""
    has_own_label: bool = True

    @property
    def metadata(self):
        labels = {"labels": {"raft-engine/node-of": "raft"}} if self.has_own_label else {}
        return labels | ({"annotations": {"raft-engine/template": self.hash}} if self.hash else {})


@dataclass
class Platform:
    """A namespace, the controller of the StatefulSet `raft`, and the cluster in its pods. Pods go by their node's id."""

    objects: dict[tuple[str, str], dict] = field(default_factory=dict)
    template: Template | None = None
    """That of the StatefulSet, if there is one."""
    replicas: int = 3
    paused: bool = False
    managers: tuple[str, ...] = ("helm",)
    pods: dict[int, Template] = field(default_factory=dict)
    machines: dict[int, str] = field(default_factory=dict)
    """The machine of each pod that has been placed."""
    roles: dict[int, str] = field(default_factory=dict)
    down: set[int] = field(default_factory=set)
    """The pods that cannot start, whatever their template."""
    silent: set[int] = field(default_factory=set)
    """The pods that were running when their machine stopped answering Kubernetes and raftctl."""
    link_to_silent: str = "replicate"
    alarms: dict[int, str] = field(default_factory=dict)
    has_leader: bool = True
    errors: list[str] = field(default_factory=list)
    """The next errors of `raftctl init`."""
    creations: int = sys.maxsize
    """A Job is killed when it has made this many calls of `create`."""
    formations: int = 0
    second_stops: list[int] = field(default_factory=list)
    """The working pods that the controller has stopped while another pod was down."""
    namespace = "data"

    # -- Kubernetes --------------------------------------------------------------------------------

    def get(self, kind, name):
        if kind == "statefulsets":
            return self._stateful_set()
        if kind == "pods":
            return self._pod(int(name.removeprefix("raft-")) + 1)
        return self.objects.get((kind, name))

    def create(self, kind, name, app, data):
        if self.creations == 0:
            raise KilledError
        self.creations -= 1
        self.objects.setdefault(
            (kind, name), {"metadata": {"creationTimestamp": datetime.now(UTC).isoformat()}, "data": data}
        )

    def _stateful_set(self):
        if self.template is None:
            return None
        fields = [{"manager": name, "fieldsV1": {"f:spec": {"f:template": {"f:spec": {}}}}} for name in self.managers]
        return {
            "metadata": {"generation": 2, "managedFields": fields},
            "spec": {
                "replicas": self.replicas,
                "updateStrategy": {"type": "OnDelete" if self.paused else "RollingUpdate"},
                "template": {"metadata": self.template.metadata},
                "volumeClaimTemplates": [{"spec": CLAIM}],
            },
            "status": {"observedGeneration": 2, "updatedReplicas": list(self.pods.values()).count(self.template)},
        }

    def _pod(self, node):
        if node not in self.pods:
            return None
        state = "running" if self.runs(node) or node in self.silent else "waiting"
        return {
            "metadata": self.pods[node].metadata,
            "spec": {"nodeName": self.machines[node]} if node in self.machines else {},
            "status": {
                "conditions": [{"type": "Ready", "status": str(self.is_ready(node))}],
                "containerStatuses": [{"name": "node", "state": {state: {}}}],
            },
        }

    def apply(self, template, replicas, *, paused=False):
        self.template, self.replicas, self.paused = template, replicas, paused
        self.pods = {node: self.pods.get(node, template) for node in range(1, replicas + 1)}
        for node in self.pods:
            self.objects["persistentvolumeclaims", f"data-raft-{node - 1}"] = {"spec": CLAIM, "status": {"phase": "Bound"}}
        self.roll()

    def roll(self):
        """Replace pods as the controller does: from the highest down, each only after the one before is ready."""
        for node in () if self.paused else sorted(self.pods, reverse=True):
            if self.pods[node] != self.template:
                if self.is_ready(node) and not all(map(self.is_ready, self.roles)):
                    self.second_stops.append(node)
                self.pods[node] = self.template
            if not self.is_ready(node):
                return

    def delete_stateful_set(self):
        self.template, self.pods = None, {}

    # -- the cluster -------------------------------------------------------------------------------

    def runs(self, node):
        return node in self.pods and node not in self.pods[node].fails_on | self.down | self.silent

    def leader(self):
        voters = [node for node, role in self.roles.items() if role == "voter"]
        up = [node for node in voters if self.runs(node)]
        return up[0] if self.has_leader and 2 * len(up) > len(voters) else None

    def is_ready(self, node):
        return node in self.roles and self.runs(node) and self.leader() is not None

    def health(self):
        if not any(map(self.runs, self.pods)):
            return 4
        if self.leader() is None:
            return 11
        return 0 if all(map(self.runs, self.roles)) and not self.alarms else 10

    def nodes(self):
        return [self._node(node) for node in self.roles] if any(map(self.runs, self.roles)) else []

    def _node(self, node):
        if not self.runs(node):
            return {"node_id": node, "role": self.roles[node], "state": "unreachable", "lag": None, "status": None}
        status = {"bootstrap_state": "started", "alarms": [{"code": self.alarms[node]}] if node in self.alarms else []}
        if node == self.leader():
            status["replication"] = {str(other): {"state": self._link(other)} for other in self.roles if other != node}
        state = "leader" if node == self.leader() else "follower"
        return {"node_id": node, "role": self.roles[node], "state": state, "lag": 0, "status": status}

    def _link(self, node):
        if node in self.silent:
            return self.link_to_silent
        return "replicate" if self.runs(node) else "unreachable"

    def init(self, _init, *options):
        if self.roles and not self.nodes():
            raise StuckError
        if self.roles:
            return "a cluster exists"
        if self.errors:
            return self.errors.pop(0)
        members = range(1, sum("--member" in option for option in options) + 1)
        if self.template and not all(map(self.runs, members)):
            raise StuckError
        self.formations += 1
        self.roles = dict.fromkeys(members, "voter")
        return ""


def load(name: str, monkeypatch) -> ModuleType:
    spec = importlib.util.spec_from_file_location(name, FILES / f"{name}.py")
    module = importlib.util.module_from_spec(spec)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.setitem(sys.modules, name, module)
    spec.loader.exec_module(module)
    return module


def load_jobs(platform: Platform, monkeypatch, directory: Path) -> SimpleNamespace:
    """Return the scripts as modules that ask `platform` and never pause. The real `raft-engine` checks the settings."""
    monkeypatch.chdir(directory)
    monkeypatch.setenv("PATH", f"{sys.prefix}/bin:{os.environ['PATH']}")
    monkeypatch.setenv("RAFTCTL_NAMESPACE", platform.namespace)
    monkeypatch.setenv("RAFTCTL_WORKLOAD", "deploy/raftctl")
    scripts = ("release", "rollout", "lasting", "guard", "setup", "tokens")
    jobs = SimpleNamespace(**{name: load(name, monkeypatch) for name in scripts})
    jobs.rollout.time = jobs.setup.time = SimpleNamespace(sleep=lambda _seconds: None)
    for script in (jobs.guard, jobs.setup):
        script.nodes = platform.nodes
        script.log_in = lambda _secret: None
    jobs.guard.Kubernetes = lambda: platform
    jobs.guard.exit_code_of = lambda *words: platform.health() if "health" in words else jobs.release.exit_code_of(*words)
    jobs.guard.failed_checks = lambda: {"members"}
    jobs.setup.error_of = platform.init
    names = ("ca.crt", "ca.key", "tokens", "node-1.key", "raftctl.token", "app.token", "prometheus.token")
    jobs.setup.new_credentials = lambda *_: {name: uuid.uuid4().hex for name in names}
    return jobs
