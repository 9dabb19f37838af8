"""Nodes in pods get advice for pods, and nodes on machines never do."""

from __future__ import annotations

import json
import re

import pytest

from raftctl.advice import EngineCommand
from raftctl.cluster import pods
from raftctl.cluster.models import Address
from raftctl.cluster.pods import Pod, pod_at
from raftctl.cluster.sites import Site
from tests.raftctl.fake_cluster import REFUSED, FakeCluster
from tests.raftctl.reports import entry, report
from tests.samples import commands, sections

pytestmark = pytest.mark.usefixtures("clock")
FOR_MACHINES = re.compile(
    r"systemctl|ssh |firewall|replace-node|recover plan|rolling-restart|SIGHUP|its machine|disaster|backups.md"
)
IN_POD = "kubectl -n data exec raft-2 -- raft-engine"


class Pods(FakeCluster):
    @staticmethod
    def address(node):
        return {"raft": f"raft-{node - 1}.raft:{9200 + node}", "management": f"http://raft-{node - 1}.raft:{9100 + node}"}

    def _status(self, node):
        return super()._status(node) | {"deployment": {"config": "/run/raft/node.toml"}}

    def lose(self, *nodes):
        for node in nodes:
            self.down[node] = REFUSED
            self.target(node)["state"] = "unreachable"


CLUSTER = Pods


@pytest.fixture
def advice(raftctl, cluster, monkeypatch):
    """Run a command in a pod, and return its output on one line, which must have no advice for machines."""
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.96.0.1")
    monkeypatch.setenv("RAFTCTL_NAMESPACE", "data")
    endpoints = ",".join(Pods.address(node)["management"] for node in cluster.nodes)
    monkeypatch.setenv("RAFTCTL_ENDPOINT", endpoints)

    def run(line="doctor"):
        result = raftctl(line, code=None)
        text = " ".join((result.out + result.err).split())
        assert not FOR_MACHINES.search(text), text
        assert not re.search(r"(: |^)kubectl (?!-n data )", text), text
        return text.replace(f" -e {endpoints}", "")

    return run


@pytest.mark.parametrize(
    ("host", "in_pod", "outside"),
    [
        ("raft-0.raft", Pod("raft-0", "NAMESPACE"), None),
        ("my-db-10.my-db", Pod("my-db-10", "NAMESPACE"), None),
        ("raft-1.peers.data.svc", Pod("raft-1", "data"), Pod("raft-1", "data")),
        ("raft-1.raft.data.svc.cluster.local", Pod("raft-1", "data"), Pod("raft-1", "data")),
        *((host, None, None) for host in ("10.0.0.1", "db-1", "db-1.lan", "db-1.db.example.com", "raft-client.data.svc")),
    ],
)
def test_a_pod_is_known_by_its_name(monkeypatch, host, in_pod, outside):
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "10.96.0.1")
    assert pod_at(f"https://{host}:9101") == in_pod
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST")
    assert pod_at(f"https://{host}:9101") == outside


@pytest.fixture
def in_chart(monkeypatch):
    monkeypatch.setenv("RAFTCTL_WORKLOAD", "deploy/raftctl")


def test_a_hint_of_the_raftctl_pod_can_be_pasted_outside(advice, raftctl, in_chart):
    hint = json.loads(raftctl("trigger elect --node 2 -o json", code=None).err)["hint"]
    assert re.search(r"kubectl -n data exec -it deploy/raftctl -- raftctl trigger elect .*--yes", hint), hint
    assert "http:" not in hint


def test_the_help_is_read_in_the_pod_too(advice, in_chart):
    assert "exec -it deploy/raftctl -- raftctl status --help" in advice("status --wrong")


def test_a_hint_keeps_endpoints_that_its_pod_does_not_have(advice, raftctl, monkeypatch):
    monkeypatch.setenv("RAFTCTL_WORKLOAD", "deploy/shopctl")
    assert (
        "deploy/shopctl -- raftctl -e http://raft-0.raft:9101," in raftctl("trigger elect --node 2 -o json", code=None).err
    )


def test_a_node_is_stopped_in_its_pod_for_a_command_that_needs_that():
    site = Site(address=Address(management="https://raft-2.raft.data.svc:9101"))
    hold, inspect, release = map(str, site.while_stopped("node 3", EngineCommand("inspect", "DIR")).commands)
    assert inspect == f"{IN_POD} inspect DIR"
    guide = commands(sections("kubernetes.md")["Recover from a lost majority"])
    assert {hold, release} <= {line.replace("NAMESPACE", "data").replace("raft-0", "raft-2") for line in guide}


@pytest.mark.parametrize("line", ["doctor", "rejoin-node 3 --dry-run"])
def test_a_missing_pod_is_described(advice, cluster, line):
    cluster.lose(3)
    text = advice(line)
    assert "kubectl -n data describe pod raft-2" in text
    assert pods.REBUILD in text


@pytest.mark.parametrize("line", ["doctor", "status"])
def test_without_any_node_the_endpoints_tell_of_pods(advice, cluster, line):
    cluster.lose(2, 3)
    cluster.down[1] = REFUSED
    assert "kubectl " in advice(line)


@pytest.mark.parametrize("line", ["doctor", "trigger elect --node 1 --dry-run"])
def test_without_a_majority_no_volume_is_given_up_before_the_recovery(advice, cluster, line):
    cluster.lose(2, 3)
    cluster.lead(None)
    text = advice(line)
    assert pods.REBUILD not in text
    if line == "doctor":
        assert f"if a majority is destroyed, follow {pods.RECOVER}" in text


def test_two_lost_volumes_lead_to_the_recovery(advice, cluster):
    cluster.lead(None)
    for node in (2, 3):
        cluster.nodes[node] |= {"incarnation": "f" * 32, "last_log": None}
    text = advice()
    assert pods.RECOVER in text
    assert "restart its process" not in text


def test_empty_pods_are_restored_before_anybody_thinks_of_init(advice, cluster):
    cluster.lead(None)
    for status in cluster.nodes.values():
        empty = {"configs": [], "learners": [], "nodes": {}, "log_id": None, "committed": True, "incarnations": {}}
        status |= {"bootstrap_state": "uninitialised", "cluster_id": "", "membership": empty, "last_log": None, "term": 0}
    text = advice()
    assert 0 < text.find(pods.RESTORE) < text.find("raftctl init")


def test_a_failed_engine_is_restarted_and_inspected_in_its_pod(advice, cluster):
    cluster.nodes[3] |= {"state": "shutdown", "fatal": "the disk failed"}
    text = advice()
    assert "kubectl -n data delete pod raft-2" in text
    assert f"{IN_POD} inspect --config /run/raft/node.toml" in text


def test_the_command_of_an_alarm_runs_in_the_pod(advice, cluster):
    steps = [{"text": "see", "command": ["raft-engine", "inspect", "/var/lib/raft/data"]}]
    cluster.nodes[3]["alarms"] = [{"code": "cannot_start", "detail": "damage", "hint": "see", "hint_steps": steps}]
    assert f"{IN_POD} inspect /var/lib/raft/data" in advice()


def test_settings_tokens_and_versions_come_from_a_rollout_and_a_secret(advice, cluster):
    cluster.nodes[3]["version"] = "0.9.0"
    for node in cluster.nodes:
        cluster.settings[node] = {
            "settings": {"raft.heartbeat_ms": node},
            "clients": [{"role": "admin", "name": f"a{node}"}],
        }
    text = advice()
    assert (text.count(pods.SETTINGS), pods.CREDENTIALS in text) == (2, True)


def test_a_recovery_plan_is_carried_out_in_the_pod(advice, tmp_path, monkeypatch, in_chart):
    monkeypatch.chdir(tmp_path)
    text = json.dumps(report(1, entry(5, 40)) | {"deployment": {"config": "/run/raft/node.toml"}})
    (tmp_path / "n1.json").write_text(re.sub(r'"management": "[^"]*"', '"management": "http://raft-0.raft:9101"', text))
    command = (
        "kubectl -n data exec -i raft-0 -- raft-engine new-cluster --config /run/raft/node.toml --plan - --confirm orders"
    )
    text = advice("recover plan n1.json --lost 2=burnt --lost 3=burnt --to plan.json")
    assert "kubectl -n data exec deploy/raftctl -- cat plan.json > plan.json" in text
    assert f"{command} < plan.json" in text


def test_a_certificate_is_renewed_outside_the_pods(advice, cluster, in_chart):
    authority = {
        "names": ["demo"],
        "subject": "CA",
        "not_before": "2000-01-01T00:00:00Z",
        "not_after": "2999-01-01T00:00:00Z",
    }
    for node, status in cluster.nodes.items():
        certificate = authority | {"names": [f"node-{node}.demo"], "issuer": "CA"}
        status["tls"] = {
            "mode": "require",
            "domain": "demo",
            "certificate": certificate,
            "authorities": [authority],
            "authority": authority,
        }
    cluster.nodes[3]["tls"]["certificate"]["not_after"] = "2001-01-01T00:00:00Z"
    text = advice()
    assert "on your computer: raftctl cert renew node-3" in text
    assert pods.CREDENTIALS in text


def test_the_guide_has_every_section_that_advice_names():
    named = [found for value in vars(pods).values() for found in re.findall(r'^"(.+)" in docs/kubernetes.md$', str(value))]
    assert named
    assert set(named) <= sections("kubernetes.md").keys()
