"""Clusters that Helm does not manage."""

from __future__ import annotations

import re
from pathlib import Path

from raft_engine import __version__
from tests.acceptance.releases import LAST_RELEASE, RELEASED
from tests.rehearsal.kubernetes import images
from tests.rehearsal.kubernetes.events import steps
from tests.rehearsal.kubernetes.lab import MANIFESTS_GUIDE, RAFTCTL, Lab, shown
from tests.rehearsal.programs import require, run
from tests.rehearsal.wheels import ROOT
from tests.samples import commands


def helm_template(lab: Lab) -> str:
    def apply(values: str) -> None:
        rendering = (
            f"helm template raft deploy/helm/raft --no-hooks --set image={images.NEW},cluster=orders {steps.SET_TIMERS}"
        )
        lab.operator.type(f"{rendering} {values} | kubectl apply -f -")
        steps.wait_for_setup(lab)

    lab.reset()
    apply("--set init=false")
    steps.require_no_cluster(lab)
    apply("")
    steps.require_no_cluster(lab)
    lab.operator.type("kubectl delete statefulset/raft deploy/raftctl --cascade=foreground && kubectl delete jobs --all")
    lab.follow("Delete everything")
    apply("")
    lab.operator.type("kubectl rollout status statefulset/raft && kubectl rollout status deploy/raftctl")
    steps.start_writer(lab)
    before = steps.identity(lab)
    apply("--set jobLabels.again=yes")  # this value runs a new Job
    require(steps.identity(lab) == before, "the cluster or a secret was replaced")
    return "applied four times, and formed one cluster"


def set_up(lab: Lab) -> str:
    lab.reset()
    _add_timers(lab.operator.home / "deploy")
    lab.follow("Set up without Helm", steps.FIRST_IMAGE)
    lab.writer.start("raft-client.data.svc", ca="certs/ca.crt", token="ann.token")
    lab.operator.type("kubectl apply --dry-run=server -f deploy/kubernetes/optional")
    require(all(len(selector) == 2 for selector in steps.selectors(lab)), "a selector lacks the chart's own label")
    return "three nodes formed a cluster"


def apply_again(lab: Lab) -> str:
    """Once the manifests have formed a cluster, no later apply forms a second one."""
    lab.reset()
    _add_timers(lab.operator.home / "deploy")
    lab.follow("Set up without Helm", steps.FIRST_IMAGE)
    _wait_for_the_job(lab)
    lab.operator.type("kubectl delete -f deploy/kubernetes/raft.yaml --cascade=foreground && kubectl delete pvc -l app=raft")
    lab.operator.type("kubectl apply -f deploy/kubernetes")
    _wait_for_the_job(lab)
    steps.require_no_cluster(lab)
    lab.operator.type(f"until {RAFTCTL} init --yes; do sleep 5; done; kubectl rollout status statefulset/raft")
    lab.writer.start(*(f"raft-{pod}.raft" for pod in range(3)), ca="certs/ca.crt", token="ann.token")
    return "empty volumes formed no second cluster"


def _released_commands(heading: str) -> list[str]:
    """Return the commands of a section, as the last release has them."""
    guide = run("git", "-C", ROOT / "docs", "show", f"{RELEASED[LAST_RELEASE]}:./{MANIFESTS_GUIDE}")
    lines = commands(guide.partition(f"\n## {heading}\n")[2].partition("\n##")[0])
    require(lines, f"the guide of {LAST_RELEASE} has no commands in a section {heading!r}")
    return lines


def _wait_for_the_job(lab: Lab) -> None:
    lab.operator.type("kubectl wait --for=delete job -l app=raft-setup --timeout=4m && kubectl get configmap raft-formed")


def last_release(lab: Lab) -> str:
    _set_up_last_release(lab)
    old_id = steps.statuses(lab)[1]["cluster_id"]
    _add_timers(lab.operator.home / "deploy")
    check, *applying = shown("Upgrade without Helm", steps.NEXT_IMAGE)
    require(lab.operator.type(check).strip() in lab.workers, "the check does not name the worker with two nodes")
    lab.follow("Let nodes share a machine")
    for line in applying:
        lab.operator.type(line)
    lab.operator.type("kubectl rollout status deploy/raftctl")
    _wait_for_the_job(lab)
    found = {(status["cluster_id"], status["version"]) for status in steps.statuses(lab).values()}
    require(found == {(old_id, __version__)} and len(steps.pods(lab)) == 4, f"four nodes were not upgraded: {found}")
    return f"upgraded four nodes of {LAST_RELEASE}, with their certificates"


def _set_up_last_release(lab: Lab) -> None:
    """Follow the guide of that release, and add a fourth voter."""
    lab.reset()
    _add_timers(lab.operator.home / "released/deploy")
    lab.install_raftctl(images.kept(images.RELEASED))
    try:
        for line in _released_commands("Set up without Helm"):
            of_release = line.replace("deploy/", "released/deploy/").replace(steps.IMAGE_OF_GUIDE, images.RELEASED)
            lab.operator.type(of_release.replace("3=", "4=raft-3.raft 3="))
    finally:
        lab.install_raftctl(images.kept(images.NEW))
    lab.operator.type("kubectl scale statefulset raft --replicas=4")
    for line in shown("Add nodes", {"raft-{3,4}": "raft-3"})[1:]:
        lab.operator.type(line)
    lab.writer.start(*(f"raft-{pod}.raft" for pod in range(4)), ca="certs/ca.crt", token="ann.token")


def _add_timers(deploy: Path) -> None:
    """Add the lab's timers to the operator's `raft.yaml`, before the section [kv] of node.toml."""
    file = deploy / "kubernetes/raft.yaml"
    lines = ["[raft]", *(f"{key} = {value}" for key, value in steps.TIMERS.items()), "[kv]"]
    pattern = r"^( +)\[kv\]$"
    file.write_text(re.sub(pattern, "\n".join(rf"\1{line}" for line in lines), file.read_text(), flags=re.MULTILINE))
