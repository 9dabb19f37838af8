"""Installations of the chart that begin with a mistake, or with objects that exist already."""

from __future__ import annotations

import re

from tests.rehearsal.kubernetes import images
from tests.rehearsal.kubernetes.events import steps
from tests.rehearsal.kubernetes.lab import Lab, shown
from tests.rehearsal.programs import require, wait_until


def wrong_image(lab: Lab) -> str:
    """Helm 3 makes this release, so that the next event finds one that Helm 4 has never applied."""
    lab.reset()
    steps.require_refusal(lab, steps.installation("image=raft-engine:mistyped", helm="helm3"), "raft-image-must-start")
    require("raft-engine:mistyped" in lab.operator.type("kubectl events --types=Warning"), "no event names the image")
    lab.follow("Change settings, or upgrade", dict.fromkeys(steps.NEXT_IMAGE, images.NEW) | {"helm -n": "helm3 -n"})
    steps.start_writer(lab)
    return "no node got a pod, and an upgrade corrected the image"


def unschedulable(lab: Lab) -> str:
    lab.reset()
    lab.operator.type(steps.installation("resources.requests.memory=900Ti").replace(" --wait", ""))
    correction = f"{steps.UPGRADE} --set resources.requests.memory=256Mi --wait"
    printed = steps.require_refusal(lab, correction, "kubectl -n data delete statefulset")
    lab.operator.type(re.findall(r"kubectl -n data delete statefulset \w+ --[\w=]+", printed)[0])
    lab.operator.type(correction)
    steps.start_writer(lab)
    return "the guard named one step, and the correction reached all pods"


def own_secrets(lab: Lab) -> str:
    lab.reset()
    for line in shown("Set up without Helm"):
        if line.startswith(("raftctl", "kubectl -n data create secret")):
            lab.operator.type(line)
    values = "existingSecrets.nodes=raft,existingSecrets.raftctl=raftctl,settings.raft.heartbeat_interval_ms=9000"
    steps.require_refusal(lab, steps.installation(values), "heartbeat_interval_ms")
    lab.operator.type(f"{steps.UPGRADE} --set settings.raft.heartbeat_interval_ms=100 --wait")
    lab.writer.start("raft-client.data.svc", ca="certs/ca.crt", token="ann.token")
    lab.operator.type(f"{steps.UPGRADE} --set repair.enabled=true")
    lab.operator.type("kubectl get secret raft-ca", code=1)
    return "corrected a wrong setting, formed a cluster, and made no CA"


def reinstall(lab: Lab) -> str:
    """The cluster has five voters, and the guide's command asks for three pods."""
    before = steps.identity(lab)
    with lab.writer.resting():
        lab.follow("Uninstall")
        wait_until(lambda: not steps.pods(lab), "the pods are gone", pause_s=1)
        steps.require_refusal(lab, steps.installation(), "--set replicas=5")
        lab.follow("Uninstall")
        steps.require_refusal(lab, steps.installation(f"replicas=5,cluster=other,{steps.SHARING}"), "cannot be renamed")
        lab.operator.type(f"{steps.UPGRADE} --set cluster=orders --wait")
    steps.wait_for_setup(lab)
    require(steps.identity(lab) == before, "the cluster or a secret was replaced")
    return "refused too few pods and another name; the same cluster came back"
