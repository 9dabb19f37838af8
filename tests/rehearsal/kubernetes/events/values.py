"""Changes of the chart's values, also those that must be refused."""

from __future__ import annotations

from tests.rehearsal.kubernetes import images
from tests.rehearsal.kubernetes.events import steps
from tests.rehearsal.kubernetes.lab import Lab, shown
from tests.rehearsal.programs import require, wait_until


def size(lab: Lab) -> str:
    before = steps.pods(lab)
    lab.follow("Add nodes")
    require(_voters(lab) == [1, 2, 3, 4, 5], "the cluster has not grown")
    steps.require_refusal(lab, f"{steps.UPGRADE} --set replicas=3", "raftctl member remove 4 5")
    steps.require_refusal(lab, "helm rollback raft 1", "raftctl member remove 4 5")
    lab.follow("After a refused rollback")
    lab.follow("Remove nodes")
    require(_voters(lab) == [1, 2, 3], "the cluster has not shrunk")
    wait_until(lambda: steps.pods(lab) == before, "only the first three pods are left, without a restart", pause_s=1)
    return "3, 5 and 3 voters; the guard kept the pods of members"


def _voters(lab: Lab) -> list[int]:
    return sorted(node["node_id"] for node in lab.raftctl("member list")["nodes"] if node["role"] == "voter")


def upgrade(lab: Lab) -> str:
    before = steps.identity(lab)
    steps.require_refusal(lab, f"{steps.UPGRADE} --set settings.raft.heartbeat_interval_ms=9000", "heartbeat_interval_ms")
    steps.require_refusal(lab, f"{steps.UPGRADE} --set cluster=other", "cannot be renamed")
    steps.require_refusal(lab, f"helm upgrade raft deploy/helm/raft --set image={images.NEW}", "--reset-then-reuse-values")
    steps.require_refusal(lab, f"{steps.UPGRADE} --set image=raft-engine:mistyped", "raft-image-must-start")
    require("raft-engine:mistyped" in lab.operator.type("kubectl events --types=Warning"), "no event names the image")
    revision = lab.operator.type("helm history raft -o json | jq '.[] | select(.status == \"deployed\").revision'").strip()
    lab.follow("Change settings, or upgrade", steps.NEXT_IMAGE)
    require(_images(lab) == {"raft-engine:next"}, "a pod has the old image")
    lab.operator.type(f"helm rollback raft {revision} --wait")
    require(_images(lab) == {images.NEW}, "a pod has not been rolled back")
    steps.wait_for_setup(lab)
    require(steps.identity(lab) == before, "the cluster or a secret was replaced")
    return "upgraded and rolled back, with the same secrets"


def _images(lab: Lab) -> set[str]:
    return {pod["spec"]["containers"][0]["image"] for pod in lab.get("pods -l app=raft")["items"]}


def halted_rollout(lab: Lab) -> str:
    before = steps.pods(lab)
    lab.operator.type(f"{steps.UPGRADE} --set resources.requests.memory=900Ti")
    steps.require_refusal(lab, f"{steps.UPGRADE} --set resources.requests.memory=300Mi", "earlier rollout has not ended")
    restarted = [name for name, uid in steps.pods(lab).items() if uid != before[name]]
    require(restarted == ["raft-2"], f"the rollout has reached {restarted}")
    lab.follow("When the change is the repair", {"raft-0": "raft-2"})
    requests = [pod["spec"]["containers"][0]["resources"]["requests"] for pod in lab.get("pods -l app=raft")["items"]]
    require({one["memory"] for one in requests} == {"512Mi"}, "the rollout has not ended")
    return "a pod that cannot start halted it, and paused=true repaired it"


def own_secrets(lab: Lab) -> str:
    lab.reset()
    for line in shown("Set up without Helm"):
        if line.startswith(("raftctl", "kubectl create secret")):
            lab.operator.type(line)
    secrets = "--set existingSecrets.nodes=raft,existingSecrets.raftctl=raftctl"
    lab.follow("Set up", steps.FIRST_IMAGE | {"--wait": f"--wait {secrets} {steps.SET_TIMERS}"})
    lab.writer.start("raft-client.data.svc", ca="certs/ca.crt", token="ann.token")
    lab.operator.type(f"{steps.UPGRADE} --set repair.enabled=true")
    lab.operator.type("kubectl get secret raft-ca", code=1)
    return "formed a cluster, and made no CA"


def reinstall(lab: Lab) -> str:
    before = steps.identity(lab)
    with lab.writer.resting():
        lab.follow("Uninstall")
        wait_until(lambda: not steps.pods(lab), "the pods are gone", pause_s=1)
        (install,) = shown("Set up", steps.FIRST_IMAGE)
        lab.operator.type(f"{install} {steps.SET_TIMERS}")
    steps.wait_for_setup(lab)
    require(steps.identity(lab) == before, "the cluster or a secret was replaced")
    return "the same cluster came back"
