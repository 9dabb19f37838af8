"""The pods of the nodes, and what Kubernetes would do with them under the values of a release.

Kubernetes goes from the highest pod to the lowest. It replaces a pod that has another template, whatever the state of the
lower pods, and goes on only when that pod is ready.
"""

from __future__ import annotations

import time
from dataclasses import dataclass
from typing import Any, Final

from release import NODES_MAX, Kubernetes, Release

TEMPLATE: Final = "raft-engine/template"
"""The annotation with the hash of a pod's template."""
OWN_LABEL: Final = "raft-engine/node-of"
POLL_S: Final = 2
POLLS_MAX: Final = 30
HALTED_POLLS: Final = 15
"""A pod that stays unready for this many polls is not merely starting."""


@dataclass(frozen=True)
class Pod:
    """The pod of a node. It `is_outdated` if the release would replace it. A missing pod is not running.

    `machine` is empty until Kubernetes has placed the pod.
    """

    node_id: int
    name: str
    is_ready: bool
    is_running: bool
    is_outdated: bool
    machine: str = ""


@dataclass(frozen=True)
class Rollout:
    """`pods` are those that the release keeps. If it has fewer replicas, it deletes the pods in `surplus`."""

    pods: list[Pod]
    surplus: list[Pod]
    is_under_way: bool

    @property
    def stops_a_pod(self) -> bool:
        return bool(self.surplus) or any(pod.is_outdated for pod in self.pods)

    @property
    def unready(self) -> list[Pod]:
        """The pods at which a rollout waits."""
        return [pod for pod in (*self.pods, *self.surplus) if not pod.is_ready]

    @property
    def has_ready_pod(self) -> bool:
        return any(pod.is_ready for pod in self.pods)


def observe(release: Release, kubernetes: Kubernetes) -> Rollout | None:
    """Return the present state, or None if there is no StatefulSet, and none has left a ready pod behind."""
    stateful_set = kubernetes.get("statefulsets", release.name) or _of_orphans(release, kubernetes)
    if stateful_set is None:
        return None
    is_edited = _is_edited(stateful_set)
    pods = []
    for node_id in range(1, stateful_set["spec"]["replicas"] + 1):
        name = release.pod(node_id)
        pod = kubernetes.get("pods", name)
        if pod is None:
            pods.append(Pod(node_id, name, is_ready=False, is_running=False, is_outdated=False))
            continue
        differs = is_edited or pod["metadata"].get("annotations", {}).get(TEMPLATE) != release.pod_template
        is_outdated = differs and not release.paused
        pods.append(Pod(node_id, name, _is_ready(pod), _is_running(pod), is_outdated, pod["spec"].get("nodeName", "")))
    return Rollout(pods[: release.replicas], pods[release.replicas :], is_under_way=_is_under_way(stateful_set))


def _of_orphans(release: Release, kubernetes: Kubernetes) -> dict[str, Any] | None:
    """Return a StatefulSet at rest for the pods that `--cascade=orphan` has left. The next one adopts and may replace them."""
    pods = _existing_pods(release, kubernetes)
    if not any(map(_is_ready, pods.values())):
        return None
    return {"metadata": {}, "spec": {"replicas": max(pods), "updateStrategy": {"type": "OnDelete"}}}


def _existing_pods(release: Release, kubernetes: Kubernetes) -> dict[int, dict[str, Any]]:
    return {node_id: pod for node_id in range(1, NODES_MAX + 1) if (pod := kubernetes.get("pods", release.pod(node_id)))}


def lacks_own_label(release: Release, kubernetes: Kubernetes) -> bool:
    """Whether a pod lacks the chart's own label, or the StatefulSet may yet create one that does."""
    pods = [*_existing_pods(release, kubernetes).values()]
    if stateful_set := kubernetes.get("statefulsets", release.name):
        pods.append(stateful_set["spec"]["template"])
    return any(pod["metadata"].get("labels", {}).get(OWN_LABEL) != release.name for pod in pods)


def settle(release: Release, kubernetes: Kubernetes, rollout: Rollout) -> tuple[Rollout, bool]:
    """Wait until Kubernetes no longer starts or restarts pods. Return the state, and whether it has come to rest.

    Between two restarts of a rollout, the cluster looks healthy.
    """
    unchanged = 0
    for _ in range(POLLS_MAX):
        has_ended = rollout.has_ready_pod and not rollout.is_under_way
        has_halted = bool(rollout.unready) and unchanged >= HALTED_POLLS
        if has_ended or has_halted:
            return rollout, True
        time.sleep(POLL_S)
        earlier, rollout = rollout, observe(release, kubernetes) or rollout
        unchanged = unchanged + 1 if are_alike(earlier, rollout) else 0
    return rollout, False


def are_alike(earlier: Rollout, later: Rollout) -> bool:
    """Whether the same pods are unready. A container that crashes again and again changes nothing."""
    return [pod.name for pod in earlier.unready] == [pod.name for pod in later.unready]


def _is_ready(pod: dict[str, Any]) -> bool:
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def _is_running(pod: dict[str, Any]) -> bool:
    """Whether the node's process runs, as far as Kubernetes knows. On a silent machine, it keeps its last state."""
    containers = pod["status"].get("containerStatuses", [])
    return any(container["name"] == "node" and "running" in container["state"] for container in containers)


def _is_edited(stateful_set: dict[str, Any]) -> bool:
    """Whether a second program has set a field of the pods, as `kubectl set image` does. That leaves the hash unchanged."""
    managers = {
        entry["manager"]
        for entry in stateful_set["metadata"].get("managedFields", [])
        if "f:spec" in entry.get("fieldsV1", {}).get("f:spec", {}).get("f:template", {})
    }
    return len(managers) > 1


def _is_under_way(stateful_set: dict[str, Any]) -> bool:
    if stateful_set["spec"]["updateStrategy"]["type"] == "OnDelete":
        return False
    status = stateful_set["status"]
    is_seen = status.get("observedGeneration") == stateful_set["metadata"]["generation"]
    return not is_seen or status.get("updatedReplicas", 0) < stateful_set["spec"]["replicas"]
