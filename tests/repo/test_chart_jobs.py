"""The Jobs of the chart decide rightly, also when they are killed or repeated. The lab runs them on real Kubernetes."""

from __future__ import annotations

import base64
import dataclasses
import importlib.util
import json
import os
import sys
import uuid
from pathlib import Path
from types import ModuleType

import pytest

from raft_engine.common.certificates import read_certificates
from tests.service.served_classes import RENAMED, SHOP

CHART = Path(__file__).resolve().parents[2] / "deploy/helm/raft"
MARKER = ("configmaps", "raft-formed")


class KilledError(Exception):
    pass


class Objects(dict):
    """Stands in for Kubernetes. The Job is killed when it has made `creations` calls of `create`."""

    namespace = "data"
    creations = sys.maxsize

    def get(self, kind, name):
        return super().get((kind, name))

    def create(self, kind, name, app, data):
        if self.creations == 0:
            raise KilledError
        self.creations -= 1
        self.setdefault((kind, name), {"data": data})


class Cluster:
    """Stands in for raftctl."""

    def __init__(self) -> None:
        self.roles: dict[int, str] = {}
        self.is_healthy = True
        self.formations = 0
        self.errors: list[str] = []

    def nodes(self):
        return [
            {"node_id": node, "role": role, "status": {"bootstrap_state": "started"}} for node, role in self.roles.items()
        ]

    def succeeds(self, *_health):
        return self.is_healthy

    def error_of(self, _init, *options):
        if self.roles:
            return "a cluster exists"
        if self.errors:
            return self.errors.pop(0)
        self.formations += 1
        self.roles = dict.fromkeys(range(1, sum("--member" in option for option in options) + 1), "voter")
        return ""


def load(name: str, monkeypatch) -> ModuleType:
    spec = importlib.util.spec_from_file_location(name, CHART / f"files/{name}.py")
    module = importlib.util.module_from_spec(spec)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    monkeypatch.setitem(sys.modules, name, module)
    spec.loader.exec_module(module)
    return module


@pytest.fixture
def release(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", f"{sys.prefix}/bin:{os.environ['PATH']}")
    return load("release", monkeypatch).Release(
        name="raft",
        cluster="orders",
        replicas=3,
        init=True,
        paused=False,
        settings="",
        makes_secrets=True,
        admin_secret="raftctl",
        cluster_domain="cluster.local",
        extra_names=["kv.example.com"],
    )


@pytest.fixture
def cluster():
    return Cluster()


def job(name: str, cluster: Cluster, monkeypatch) -> ModuleType:
    module = load(name, monkeypatch)
    monkeypatch.setattr(module, "nodes", cluster.nodes)
    monkeypatch.setattr(module, "log_in", lambda _secret: None)
    return module


@pytest.fixture
def setup(release, cluster, monkeypatch):
    module = job("setup", cluster, monkeypatch)
    monkeypatch.setattr(module, "error_of", cluster.error_of)
    monkeypatch.setattr(module, "RETRY_S", 0)
    names = ("ca.crt", "ca.key", "tokens", "node-1.key", "raftctl.token", "app.token", "prometheus.token")
    monkeypatch.setattr(module, "new_credentials", lambda *_: {name: uuid.uuid4().hex for name in names})
    return module


@pytest.mark.parametrize("creations", range(6))
def test_a_killed_setup_ends_with_one_ca_and_one_cluster(setup, release, cluster, creations):
    objects = Objects()
    objects.creations = creations
    with pytest.raises(KilledError):
        setup.set_up(release, objects)
    objects.creations = sys.maxsize
    setup.set_up(release, objects)
    authorities = [one["data"]["ca.crt"] for (kind, _), one in objects.items() if kind == "secrets"]
    assert (len(authorities), len(set(authorities)), cluster.formations, MARKER in objects) == (5, 1, 1, True)


def test_the_log_says_once_what_the_setup_waits_for(setup, release, cluster, capsys):
    cluster.errors = ["no node answers"] * 3 + ["node 3 does not answer"]
    setup.set_up(release, Objects())
    assert capsys.readouterr().out.splitlines()[1:] == [
        "not yet: no node answers",
        "not yet: node 3 does not answer",
        "The cluster orders is formed.",
    ]


def test_only_its_own_secret_has_the_key_of_the_ca(setup, release):
    setup.set_up(release, objects := Objects())
    assert [name for (_, name), one in objects.items() if "ca.key" in one["data"]] == ["raft-ca"]
    assert objects["secrets", "raft"]["data"].keys() == {"ca.crt", "tokens", "node-1.key"}


def test_lost_volumes_and_secrets_give_no_second_cluster_and_no_second_ca(setup, release, cluster):
    setup.set_up(release, objects := Objects())
    cluster.roles = {}
    left = Objects({MARKER: objects[MARKER]})
    setup.set_up(release, left)
    assert (cluster.formations, list(left)) == (1, [MARKER])


def test_an_installation_for_a_restore_never_forms_a_cluster(setup, release, cluster):
    setup.set_up(dataclasses.replace(release, init=False), objects := Objects())
    setup.set_up(release, objects)
    assert cluster.formations == 0


@pytest.mark.parametrize("name", ["raft", "raftctl"])
def test_secrets_that_were_not_named_get_no_ca_beside_them(setup, release, name):
    objects = Objects({("secrets", name): {"data": {}}})
    with pytest.raises(SystemExit, match="existingSecrets"):
        setup.set_up(release, objects)
    assert len(objects) == 1


@pytest.mark.slow
def test_every_possible_node_has_a_certificate_for_its_pod_and_the_service(release, monkeypatch):
    files = load("setup", monkeypatch).new_credentials(release, "data")
    last = json.loads((CHART / "values.schema.json").read_text())["properties"]["replicas"]["maximum"]
    (certificate,) = read_certificates(base64.b64decode(files[f"node-{last}.crt"]))
    pod = f"raft-{last - 1}.raft"
    needed = {pod, f"{pod}.data.svc.cluster.local", "raft-client", "raft-client.data.svc", "kv.example.com"}
    assert needed | {f"node-{last}.orders"} <= set(certificate.names)


def running(replicas: int, *, updated: int | None = None, strategy: str = "RollingUpdate", seen: int = 2) -> Objects:
    pods = {
        "metadata": {"generation": 2},
        "spec": {"replicas": replicas, "updateStrategy": {"type": strategy}},
        "status": {"observedGeneration": seen, "updatedReplicas": replicas if updated is None else updated},
    }
    secret = {"data": {}}
    return Objects({MARKER: {"data": {"cluster": "orders"}}, ("secrets", "raftctl"): secret, ("statefulsets", "raft"): pods})


THREE = {1: "voter", 2: "voter", 3: "voter"}


@pytest.mark.parametrize(
    ("objects", "roles", "is_healthy", "values", "refusal"),
    [
        (running(3), THREE, True, {}, ""),
        (running(3), THREE, True, {"replicas": 5}, ""),
        (running(5), THREE, True, {}, ""),
        (Objects(), {}, False, {}, ""),
        (running(3), THREE, False, {"paused": True}, ""),
        (running(3, updated=1, strategy="OnDelete"), THREE, True, {}, ""),
        (running(3), THREE, False, {}, "not healthy"),
        (running(5), THREE, False, {"paused": True}, "not healthy"),
        (running(3, updated=2), THREE, True, {}, "rollout"),
        (running(3, seen=1), THREE, True, {}, "rollout"),
        (running(4), THREE | {4: "learner"}, True, {}, "member remove 4"),
        (running(5), THREE | {4: "voter", 5: "voter"}, True, {"paused": True}, "member remove 4 5"),
        (running(4), {1: "voter", 2: "voter", 4: "voter"}, True, {}, "member remove 4"),
        (running(3), THREE | {3: "learner"}, True, {}, "fewer than 3 voters"),
        (running(3), {}, True, {}, "fewer than 3 voters"),
        (running(3), THREE, True, {"cluster": "raft", "paused": True}, "--reset-then-reuse-values --set cluster=orders"),
        (running(3), THREE, True, {"admin_secret": "other"}, "other does not exist"),
    ],
)
def test_the_guard_refuses_what_could_cost_the_quorum(
    release, cluster, monkeypatch, objects, roles, is_healthy, values, refusal
):
    guard = job("guard", cluster, monkeypatch)
    monkeypatch.setattr(guard, "succeeds", cluster.succeeds)
    monkeypatch.setattr(guard, "accepts_settings", lambda _release: True)
    monkeypatch.setattr(guard, "POLL_S", 0)
    cluster.roles = roles
    cluster.is_healthy = is_healthy
    reason = guard.why_refused(dataclasses.replace(release, **values), objects)
    assert refusal in reason if refusal else reason == ""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("formed", "wanted", "refusal"),
    [
        ("", "", ""),
        ("Shared", "Shared", ""),
        ("Shared", "raft_engine.recipes:Shared", ""),
        (SHOP, RENAMED, ""),
        (RENAMED, SHOP, ""),
        ("", "Shared", "--set settings.state_machine.class=null"),
        ("Shared", "", "--set settings.state_machine.class=Shared"),
        (SHOP, "Shared", 'backup_kind = "tests.service.served_classes.Shop"'),
    ],
)
def test_the_guard_keeps_the_class_that_the_cluster_was_formed_with(
    setup, release, cluster, monkeypatch, formed, wanted, refusal
):
    def serving(name):
        return dataclasses.replace(release, paused=True, settings=f'[state_machine]\nclass = "{name}"' if name else "")

    setup.set_up(serving(formed), objects := Objects())
    objects["statefulsets", "raft"] = running(3)["statefulsets", "raft"]
    guard = job("guard", cluster, monkeypatch)
    monkeypatch.setattr(guard, "accepts_settings", lambda _release: True)
    reason = guard.why_refused(serving(wanted), objects)
    assert refusal in reason if refusal else reason == ""


@pytest.mark.slow
@pytest.mark.parametrize(("heartbeat_ms", "is_refused"), [(100, False), (1000, True)])
def test_the_guard_lets_the_image_check_the_settings(release, monkeypatch, heartbeat_ms, is_refused):
    settings = f'trusted_proxies = ["10.0.0.1"]\n[raft]\nheartbeat_interval_ms = {heartbeat_ms}'
    reason = load("guard", monkeypatch).why_refused(dataclasses.replace(release, settings=settings), Objects())
    assert bool(reason) == is_refused
