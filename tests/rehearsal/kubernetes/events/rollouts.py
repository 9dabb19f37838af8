"""Upgrades that replace the pods, and the ways back from one that has halted."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from raft_engine import __version__
from tests.acceptance.releases import LAST_RELEASE
from tests.rehearsal.kubernetes import images
from tests.rehearsal.kubernetes.events import everyday, steps
from tests.rehearsal.kubernetes.lab import RAFTCTL, Lab, shown
from tests.rehearsal.programs import require, wait_until

TOO_MUCH_MEMORY: Final = "resources.requests.memory=900Ti"
ONE_ZONE: Final = "topologyKey=kubernetes.io/os,resources.limits.memory=1Gi"
"""All workers have the same value of this label, so a second pod fits nowhere. The limit adds a field to the template."""


def upgrade(lab: Lab) -> str:
    before, revision = steps.identity(lab), steps.deployed_revision(lab)
    lab.operator.type(f"{steps.UPGRADE} --set {TOO_MUCH_MEMORY}")
    _wait_until_halted(lab)
    lab.follow("Change settings, or upgrade", steps.NEXT_IMAGE | {"--wait": "--set resources.requests.memory=300Mi --wait"})
    require(steps.images_of_pods(lab) == {"raft-engine:next"}, "a pod has the old image")
    lab.operator.type(f"helm rollback raft {revision} --wait")
    require(steps.images_of_pods(lab) == {images.NEW}, "a pod has not been rolled back")
    steps.wait_for_setup(lab)
    require(steps.identity(lab) == before, "the cluster or a secret was replaced")
    return "corrected a halted upgrade, and rolled all pods back"


def rollbacks(lab: Lab, *, helm: str, automatically: str) -> str:
    """`automatically` is the option with which this version of Helm takes a failed upgrade back."""
    halting = f"{steps.UPGRADE.replace('helm', helm, 1)} --set {ONE_ZONE}"
    with _taken_back(lab):
        printed = lab.operator.type(f"{halting} {automatically} --timeout 100s 2>&1", code=1)
        require("has been rolled back" in printed, f"Helm has not rolled the release back:\n{printed}")
    revision = steps.deployed_revision(lab)
    with _taken_back(lab):
        lab.operator.type(f"{halting} --wait --timeout 45s", code=1)
        _wait_until_halted(lab)
        lab.follow("End a halted rollout", {"helm -n": f"{helm} -n", "REVISION": revision})
    return f"{automatically} and a rollback each ended a halted rollout"


def paused_repair(lab: Lab) -> str:
    lab.operator.type(f"{steps.UPGRADE} --set paused=true,{TOO_MUCH_MEMORY} && kubectl delete pod raft-0")
    lab.follow("When the change is the repair")
    requests = [pod["spec"]["containers"][0]["resources"]["requests"] for pod in lab.get("pods -l app=raft")["items"]]
    require({one["memory"] for one in requests} == {"512Mi"}, "the rollout has not ended")
    return "the first pod could not start, and paused=true repaired it"


def restart(lab: Lab) -> str:
    (line,) = shown("Restart the pods")
    worker = lab.get("pod raft-0")["spec"]["nodeName"]
    lab.operator.type(f"kubectl cordon {worker} && kubectl delete pod raft-0")
    steps.require_refusal(lab, line, "not healthy")
    lab.operator.type(f"kubectl uncordon {worker} && kubectl wait --for=condition=Ready pod/raft-0 --timeout=3m")
    before = steps.pods(lab)
    lab.operator.type(line)
    require(not before.items() & steps.pods(lab).items(), "a pod was not restarted")
    return "refused while a pod was down, and then restarted all"


def own_label(lab: Lab) -> str:
    """The revisions are 1 for the last release, 2 with the label on the pods, and 3 with the label in the selectors."""

    def require_selectors(*labels: str) -> None:
        require(all(one.keys() == set(labels) for one in steps.selectors(lab)), f"the selectors are not {labels}")

    _install_last_chart(lab)
    upgrade = f"{steps.UPGRADE} --set image={images.NEW} --wait"
    require("repeat this upgrade" in lab.operator.type(upgrade), "the notes do not name the next step")
    require_selectors("app")
    _require_healthy(lab, __version__)
    before = steps.pods(lab)
    lab.operator.type(upgrade)
    require_selectors("app", "raft-engine/node-of")
    require(steps.pods(lab) == before, "the second upgrade has restarted a pod")
    lab.follow("End a halted rollout", {"REVISION": 1})
    require_selectors("app")
    _require_healthy(lab, LAST_RELEASE)
    steps.require_refusal(lab, "helm rollback raft 3", "raft-engine/node-of")
    lab.follow("After a refused rollback")
    require_selectors("app")
    lab.operator.type(upgrade)
    return f"selected by the label only while every pod had it, from {LAST_RELEASE} and back"


def finish_upgrade(lab: Lab) -> str:
    """Take the changelog's remaining steps on the cluster of `own_label`, which has gone back and been upgraded again."""
    _require_healthy(lab, __version__)
    before = steps.pods(lab)
    lab.operator.type(f"{steps.UPGRADE} --wait")
    everyday.certificates(lab)
    findings = lab.raftctl("doctor", code=10)["findings"]
    require("upgrade-finished" in {one["rule"] for one in findings}, "doctor does not ask for the last step")
    (finish,) = shown("Finish", {"raftctl": RAFTCTL})
    require(lab.operator.data(f"{finish} --yes --confirm orders")["changed"], "the last step has changed nothing")
    lab.raftctl("doctor")
    require(lab.raftctl("verify digest")["equal"], "the nodes differ")
    require(steps.pods(lab) == before, "a step after the upgrade has restarted a pod")
    return "renewed the certificates and took the last step, without a restart"


def _require_healthy(lab: Lab, version: str) -> None:
    lab.operator.type(f"{RAFTCTL} health --wait --timeout 4m")
    found = [(status["version"], status["alarms"]) for status in steps.statuses(lab).values()]
    require(found == [(version, [])] * 3, f"not all nodes run {version} without an alarm: {found}")


def _install_last_chart(lab: Lab) -> None:
    lab.reset()
    lab.operator.type(steps.installation(f"image={images.RELEASED}").replace("deploy/", "released/deploy/"))
    steps.start_writer(lab)


def last_chart(lab: Lab) -> str:
    _install_last_chart(lab)
    before = steps.identity(lab)
    with _taken_back(lab):
        lab.operator.type(f"{steps.UPGRADE} --set image={images.NEW},{ONE_ZONE}")
        _wait_until_halted(lab)
        lab.follow("End a halted rollout", {"REVISION": 1})
    lab.follow("Change settings, or upgrade", steps.NEXT_IMAGE)
    steps.wait_for_setup(lab)
    _require_healthy(lab, __version__)
    require(steps.identity(lab) == before, "the cluster or a secret was replaced")
    return f"took a halted upgrade from {LAST_RELEASE} back, and then upgraded"


def older_chart(lab: Lab) -> str:
    lab.reset()
    lab.operator.type(steps.installation(f"image={images.OLDER}").replace("deploy/", "older/deploy/"))
    steps.start_writer(lab)
    before = steps.identity(lab)
    *_, stopping, upgrading = shown("Older releases", steps.NEXT_IMAGE)
    steps.require_refusal(lab, upgrading, "upgrade.md#older-releases")
    with lab.writer.resting():
        lab.operator.type(stopping)
        require(not steps.pods(lab), "an old pod still runs")
        lab.operator.type(upgrading)
    steps.wait_for_setup(lab)
    _require_healthy(lab, __version__)
    require(steps.identity(lab) == before, "the cluster or a secret was replaced")
    return f"refused a rollout over {images.OLDER_RELEASE}, and started on its volumes"


def _wait_until_halted(lab: Lab) -> None:
    def reasons() -> list[str]:
        pods = lab.get("pods -l app=raft")["items"]
        return [condition.get("reason") for pod in pods for condition in pod["status"].get("conditions", [])]

    wait_until(lambda: "Unschedulable" in reasons(), "a pod fits on no worker", pause_s=1)


@contextmanager
def _taken_back(lab: Lab) -> Iterator[None]:
    """The block must restore the pod template, replace only the last pod, and leave the release unlocked."""
    template, before = lab.get("statefulset raft")["spec"]["template"], steps.pods(lab)
    yield
    statefulset = lab.get("statefulset raft")
    require(statefulset["spec"]["template"] == template, "the pod template is not the earlier one")
    require(statefulset["status"]["readyReplicas"] == len(before), "Helm has ended before all pods were ready")
    replaced = [name for name, uid in steps.pods(lab).items() if uid != before[name]]
    require(replaced == ["raft-2"], f"the rollout and its end have replaced {replaced}")
    states = {record["metadata"]["labels"]["status"] for record in lab.get("secrets -l owner=helm")["items"]}
    require(not any(state.startswith("pending") for state in states), f"the release is locked: {states}")
