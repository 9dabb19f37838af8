"""Refuses an upgrade or a rollback that could take the quorum away. Helm runs it before it changes anything."""

from __future__ import annotations

import sys
import time
from pathlib import Path
from typing import Any, Final

from release import Kubernetes, Release, id_of_class, log_in, nodes, succeeds, this_release

VOTERS_MIN: Final = 3
"""Fewer voters have no quorum while one of them restarts."""
ROLLOUT_POLLS: Final = 30
POLL_S: Final = 2
TO_REPAIR: Final = "If this change is the repair, add --set paused=true, and then delete the broken pods."
_NODE_TOML: Final = """
cluster = "check"
node_id = 1
data_dir = "data"
listen = {management = "127.0.0.1:9101", raft = "127.0.0.1:9201"}
[security]
"""


def why_refused(release: Release, kubernetes: Kubernetes) -> str:
    """Return why the release must not be applied, or "" if it may be."""
    if not accepts_settings(release):
        return "The image does not accept the value `settings`."
    marker = kubernetes.get("configmaps", release.marker)
    pods = kubernetes.get("statefulsets", release.name)
    if marker and marker["data"]["cluster"] != release.cluster:
        return why_name_must_stay(release, marker["data"]["cluster"])
    if marker and (why := why_class_must_stay(release, marker["data"])):
        return why
    if marker is None or pods is None:
        return ""  # there is no quorum to lose
    if release.paused and release.replicas >= pods["spec"]["replicas"]:
        return ""  # no pod stops
    secret = kubernetes.get("secrets", release.admin_secret)
    if secret is None:
        return f"The secret {release.admin_secret} does not exist, so the cluster cannot be checked."
    log_in(secret)
    return why_pods_must_stay(release, kubernetes)


def why_name_must_stay(release: Release, name: str) -> str:
    """The usual cause is that Helm has dropped all earlier values. A hint to set only the name would lose the others."""
    return (
        f"The cluster {name} cannot be renamed to {release.cluster}. "
        f"To keep its name and your other values, add --reset-then-reuse-values --set cluster={name}."
    )


def why_class_must_stay(release: Release, formed: dict[str, str]) -> str:
    """Compare with the class that the cluster was formed with, and not with the pods, which may have a wrong one."""
    name, wanted = formed.get("class", ""), release.served_class
    if name == wanted or (name and wanted and id_of_class(wanted) == formed["class-id"]):
        return ""
    store = "the key-value store"
    reason = (
        f"The cluster has the data of {name or store}, not of {wanted or store}. To keep it and your other values, "
        f"add --reset-then-reuse-values --set settings.state_machine.class={name or 'null'}."
    )
    if name and wanted:
        reason += f' If the class was only renamed or extended, set backup_kind = "{formed["class-id"]}" in it.'
    return f"{reason} Another state machine needs another release."


def why_pods_must_stay(release: Release, kubernetes: Kubernetes) -> str:
    """Return why no pod may be restarted or deleted now, or ""."""
    if not release.paused and not rollout_ends(release, kubernetes):
        return f"An earlier rollout has not ended, and a second one would stop a second pod. {TO_REPAIR}"
    if not succeeds("raftctl", "health", "--wait", "--quiet"):
        return f"The cluster is not healthy, so no pod may stop. Run raftctl doctor. {TO_REPAIR}"
    members = [node for node in nodes() if node["role"] in {"voter", "learner"}]
    if beyond := [str(node["node_id"]) for node in members if node["node_id"] > release.replicas]:
        return (
            f"replicas={release.replicas} would delete the pods of members. "
            f"Keep the present size, or first run: raftctl member remove {' '.join(beyond)}"
        )
    if sum(node["role"] == "voter" for node in members) < VOTERS_MIN:
        return f"raftctl finds fewer than {VOTERS_MIN} voters, so a restart would stop all writes. Add voters first."
    return ""


def accepts_settings(release: Release) -> bool:
    Path("node.toml").write_text(_NODE_TOML + release.settings)
    return succeeds("sh", "-c", "raft-engine check-config --config node.toml >/dev/null")


def rollout_ends(release: Release, kubernetes: Kubernetes) -> bool:
    """Wait until Kubernetes has no more pods to restart. Between two restarts, the cluster looks healthy."""
    for _ in range(ROLLOUT_POLLS):
        pods = kubernetes.get("statefulsets", release.name)
        if pods is None or not is_rolling(pods):
            return True
        time.sleep(POLL_S)
    return False


def is_rolling(pods: dict[str, Any]) -> bool:
    if pods["spec"]["updateStrategy"]["type"] == "OnDelete":
        return False
    status = pods["status"]
    is_seen = status.get("observedGeneration") == pods["metadata"]["generation"]
    return not is_seen or status.get("updatedReplicas", 0) < pods["spec"]["replicas"]


def main(release: Release) -> None:
    if reason := why_refused(release, Kubernetes()):
        pending = f"kubectl delete secret -l owner=helm,name={release.name},status=pending-rollback"
        sys.exit(f"REFUSED, and nothing was changed: {reason}\nIf this was a rollback, unlock the release: {pending}")


if __name__ == "__main__":
    main(this_release())
