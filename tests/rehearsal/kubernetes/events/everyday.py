"""The installation of the chart, and the everyday work with its cluster."""

from __future__ import annotations

import json
from typing import Any

import yaml

from tests.rehearsal.kubernetes.events import steps
from tests.rehearsal.kubernetes.lab import MANIFESTS_GUIDE, NAMESPACE, RAFTCTL, Lab, shown
from tests.rehearsal.programs import require, wait_until
from tests.rehearsal.wheels import ROOT
from tests.samples import sections


def install(lab: Lab) -> str:
    lab.reset()
    lab.operator.type(steps.installation())
    steps.wait_for_setup(lab)
    log = lab.operator.type("kubectl logs -l app=raft-setup --tail=-1")
    require("is formed" in log and "error:" not in log, f"the log of the Job does not show a success:\n{log}")
    (lab.operator.home / "app.yaml").write_text(steps.application())
    start, write = shown("Write from an application", {"examples/kubernetes/": ""})
    lab.operator.type(start)
    for host in ("raft-client", *(f"raft-{pod}.raft.data.svc.cluster.local" for pod in range(3))):
        reply = lab.operator.type(write.replace("//raft-client", f"//{host}"))
        require("revision" in json.loads(reply), f"{host} has not taken the write: {reply}")
    lab.operator.type("kubectl delete pod app --now")
    steps.start_writer(lab)
    return "one command formed a cluster; every pod took a write"


def main_commands(lab: Lab) -> str:
    lab.operator.type(f"{RAFTCTL} trigger elect --node 1 --yes --confirm orders")
    before = steps.statuses(lab)
    health, elect, purge, rejoin = shown("Run raftctl")
    lab.operator.type(health)
    lab.operator.type(elect)
    require(steps.statuses(lab)[2]["state"] == "leader", "node 2 does not lead")
    lab.operator.type(purge)
    require(all(status["purged"] for status in steps.statuses(lab).values()), "a node has not purged its log")
    lab.operator.type(rejoin)
    require(steps.statuses(lab)[3]["engine_starts"] > before[3]["engine_starts"], "node 3 was not rebuilt")
    return "elect, purge-log and rejoin-node"


def pending_pod(lab: Lab) -> str:
    _start_prometheus(lab)
    wait_until(lambda: len(_query(lab, "up == 1")) == 3, "Prometheus scrapes three nodes", pause_s=3)
    worker = lab.get("pod raft-0")["spec"]["nodeName"]
    lab.operator.type(f"kubectl cordon {worker} && kubectl delete pod raft-0")
    steps.require_refusal(lab, f"{steps.UPGRADE} --set image=raft-engine:next", "not healthy")
    alert = 'ALERTS{alertname="RaftNodeMissing", alertstate="firing", target="1"}'
    wait_until(lambda: _query(lab, alert), "RaftNodeMissing fires", pause_s=5)
    lab.operator.type(f"kubectl uncordon {worker} && kubectl delete pod/prometheus configmap/prometheus")
    return "an alert fired, and the guard refused a rollout"


def _start_prometheus(lab: Lab) -> None:
    example = sections(MANIFESTS_GUIDE)["Scrape the metrics"].partition("```yaml")[2].partition("```")[0]
    settings = yaml.safe_load(example.replace("NAMESPACE", NAMESPACE))
    settings |= {"global": {"scrape_interval": "5s", "evaluation_interval": "5s"}, "rule_files": ["alerts.yml"]}
    files = {"prometheus.yml": yaml.safe_dump(settings), "alerts.yml": (ROOT / "deploy/monitoring/alerts.yml").read_text()}
    pod = yaml.safe_load(steps.application())
    pod["metadata"]["name"] = "prometheus"
    pod["spec"]["volumes"] = [
        {"name": "raft-monitor", "secret": {"secretName": "raft-monitor"}},
        {"name": "settings", "configMap": {"name": "prometheus"}},
    ]
    pod["spec"]["containers"][0] |= {
        "image": "tools:lab",
        "command": ["prometheus", "--config.file=/etc/settings/prometheus.yml", "--storage.tsdb.path=/tmp/metrics"],
        "env": [],
        "volumeMounts": [{"name": one["name"], "mountPath": f"/etc/{one['name']}"} for one in pod["spec"]["volumes"]],
    }
    lab.apply({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "prometheus"}, "data": files}, pod)
    lab.wait_until_running("prometheus")


def _query(lab: Lab, query: str) -> list[Any]:
    curl = f"curl -sSf --retry 20 --retry-all-errors 127.0.0.1:9090/api/v1/query --data-urlencode 'query={query}'"
    return json.loads(lab.operator.type(f"kubectl exec prometheus -- {curl}"))["data"]["result"]


def certificates(lab: Lab) -> str:
    def fingerprints() -> set[str]:
        return {status["tls"]["certificate"]["fingerprint"] for status in steps.statuses(lab).values()}

    old = fingerprints()
    before = steps.pods(lab)
    lab.follow("Change certificates and tokens")
    wait_until(lambda: len(fingerprints() - old) == 3, "all nodes have new certificates", pause_s=5)
    require(steps.pods(lab) == before, "a pod was restarted")
    return "renewed without a restart"
