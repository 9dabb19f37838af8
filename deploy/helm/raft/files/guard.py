"""Refuses an installation, an upgrade or a rollback that could take the quorum away, or that could not work.

Helm runs the script before it changes anything. The script judges only by what it finds, because Argo CD runs the same
hook before its first sync and before every later one.
"""

from __future__ import annotations

import base64
import itertools
import sys
from pathlib import Path
from typing import Any, Final

from lasting import why_names_are_missing, why_storage_must_stay
from release import (
    NODES_MAX,
    Kubernetes,
    Release,
    exit_code_of,
    failed_checks,
    id_of_class,
    kubectl,
    log_in,
    nodes,
    raftctl,
    this_release,
    why_secrets_are_needed,
)
from rollout import OWN_LABEL, Pod, Rollout, are_alike, lacks_own_label, observe, settle

VOTERS_MIN: Final = 3
"""Fewer voters have no quorum while one of them restarts."""
HEALTHY: Final = 0
REFUSED: Final = 5
"""The exit code of `raftctl health` if a node is too old for this version."""
DEGRADED: Final = 10
"""The exit code of `raftctl health` for a cluster that has a fault, but has not lost its leader or its quorum."""
TO_REPAIR: Final = "If this change is the repair, upgrade with --set paused=true, and then delete the broken pods."
NOT_HEALTHY: Final = f"The cluster is not healthy, so no pod may stop. {TO_REPAIR} For the faults, run: {raftctl('doctor')}"
STILL_ROLLING: Final = "An earlier rollout has not ended, and a second one would stop a second pod. Wait, and try again."
_NODE_TOML: Final = """
cluster = "check"
node_id = 1
data_dir = "data"
listen = {management = "127.0.0.1:9101", raft = "127.0.0.1:9201"}
[security]
"""

Node = dict[str, Any]


def why_refused(release: Release, kubernetes: Kubernetes) -> str:
    """Return why the release must not be applied, or "" if it may be."""
    marker = kubernetes.get("configmaps", release.marker)
    if why := why_values_cannot_work(release, kubernetes, marker):
        return why
    rollout = observe(release, kubernetes)
    if rollout and release.keeps_apart and (why := why_pods_must_move(rollout)):
        return why
    if rollout and not rollout.stops_a_pod:
        return ""
    if rollout is None and (why := why_volumes_need_pods(release, kubernetes)):
        return why
    if rollout is None and marker is None and kubernetes.get("persistentvolumeclaims", release.claim(1)):
        print(f"There are volumes, but no {release.marker}. A node does not start on the data of another cluster.")
    if marker and release.makes_secrets and (why := why_secrets_are_needed(release, kubernetes)):
        return why
    return why_pods_must_stay(release, kubernetes, rollout, is_formed=marker is not None) if rollout else ""


def why_values_cannot_work(release: Release, kubernetes: Kubernetes, marker: dict[str, Any] | None) -> str:
    if not accepts_settings(release):
        return "The image does not accept the value `settings`."
    return (
        (why_other_cluster(release, marker["data"]) if marker else why_other_certificates(release, kubernetes))
        or why_names_are_missing(release, kubernetes)
        or why_storage_must_stay(release, kubernetes)
        or why_selector_must_wait(release, kubernetes)
    )


def why_selector_must_wait(release: Release, kubernetes: Kubernetes) -> str:
    """A rollback applies the selector that its revision once had, whatever the pods are now."""
    if not release.selects_own_label or not lacks_own_label(release, kubernetes):
        return ""
    return (
        f"The Services would select by the label {OWN_LABEL}, which not every pod has, so the nodes would lose their names. "
        "First replace the pods by an upgrade with --set selectBy=auto, and then repeat your command."
    )


def accepts_settings(release: Release) -> bool:
    Path("node.toml").write_text(_NODE_TOML + release.settings)
    return exit_code_of("sh", "-c", "raft-engine check-config --config node.toml >/dev/null") == 0


def why_other_cluster(release: Release, formed: dict[str, str]) -> str:
    if formed["cluster"] != release.cluster:
        return why_name_must_stay(release, formed["cluster"])
    return why_class_must_stay(release, formed)


def why_other_certificates(release: Release, kubernetes: Kubernetes) -> str:
    """Without the marker, the CA that the setup Job has made still tells the name of the cluster."""
    from raft_engine.common.certificates import read_certificates

    secret = kubernetes.get("secrets", release.admin_secret) if release.makes_secrets else None
    certificates = read_certificates(base64.b64decode(secret["data"].get("ca.crt", ""))) if secret else ()
    names = certificates[0].hosts if certificates else ()
    if len(names) != 1 or names[0] == release.cluster:
        return ""
    return (
        f"The secrets were made for the cluster {names[0]}, not for {release.cluster}. Add --set cluster={names[0]}. "
        'If that name was a mistake, follow "Replace lost secrets" in docs/kubernetes.md.'
    )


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


def why_pods_must_move(rollout: Rollout) -> str:
    """A local volume ties a pod to its machine. If another node runs there, the pod could not start again."""
    for lower, higher in itertools.combinations(rollout.pods, 2):
        if lower.machine and lower.machine == higher.machine:
            return (
                f"{lower.name} and {higher.name} share the machine {lower.machine}, which antiAffinity=required forbids. "
                f'Move {higher.name} to a machine without a node: see "Move a node to another machine" in docs/kubernetes.md. '
                "Or accept that one machine's failure can take the quorum away, and add --set antiAffinity=preferred."
            )
    return ""


def why_volumes_need_pods(release: Release, kubernetes: Kubernetes) -> str:
    """Without pods, nobody can be asked for the members. So each kept volume counts as that of a voter."""
    beyond = range(release.replicas + 1, NODES_MAX + 1)
    kept = [node_id for node_id in beyond if kubernetes.get("persistentvolumeclaims", release.claim(node_id))]
    if not kept:
        return ""
    deletion = kubectl(f"delete pvc {' '.join(map(release.claim, kept))}")
    return (
        f"replicas={release.replicas} would leave kept volumes without pods. Add --set replicas={kept[-1]}. "
        f"Only if their nodes are no members, run instead: {deletion}"
    )


def why_pods_must_stay(release: Release, kubernetes: Kubernetes, rollout: Rollout, *, is_formed: bool) -> str:
    """Return why no pod may be restarted or deleted now, or ""."""
    rollout, is_at_rest = settle(release, kubernetes, rollout)
    if not rollout.has_ready_pod and not is_formed:
        return "" if reaches_all_pods(rollout) else to_start_over(release)  # there is no quorum to lose
    if not any(pod.is_ready or pod.is_running for pod in rollout.pods):
        return to_start_over(release)
    if not is_at_rest:
        return STILL_ROLLING
    secret = kubernetes.get("secrets", release.admin_secret)
    if secret is None:
        return f"The secret {release.admin_secret} does not exist, so the cluster cannot be checked."
    log_in(secret)
    return why_cluster_needs_pods(release, kubernetes, rollout)


def why_cluster_needs_pods(release: Release, kubernetes: Kubernetes, rollout: Rollout) -> str:
    """Ask raftctl, and return why the cluster cannot spare a pod, or ""."""
    health = health_for_restarts(waits=not rollout.is_under_way)
    if health == REFUSED:
        return to_stop_all(release)
    if health not in {HEALTHY, DEGRADED}:
        return NOT_HEALTHY
    members = [node for node in nodes() if node["role"] in {"voter", "learner"}]
    if why := why_size_must_stay(release, members):
        return why
    if health == HEALTHY and not rollout.is_under_way:
        return ""
    latest = observe(release, kubernetes)  # a halted rollout goes on as soon as its pod is ready
    if latest is None or not are_alike(rollout, latest):
        return STILL_ROLLING
    if health == HEALTHY and all(pod.is_ready for pod in latest.pods):
        return ""  # the rollout has halted at a surplus pod, whose node is no member
    return why_no_repair(latest, members)


def health_for_restarts(*, waits: bool) -> int:
    """Return the exit code of `raftctl health`. A full store alone counts as healthy, because the change may be its repair."""
    health = exit_code_of("raftctl", "health", "--quiet", *(["--wait"] if waits else []))
    return HEALTHY if health == DEGRADED and failed_checks() == {"space"} else health


def reaches_all_pods(rollout: Rollout) -> bool:
    """Whether a change can help pods that are ready only together. Kubernetes replaces the highest, and then waits."""
    outdated = [pod for pod in rollout.pods[:-1] if pod.is_outdated]
    return not outdated or (not rollout.pods[-1].is_running and all(pod.is_running for pod in outdated))


def to_start_over(release: Release) -> str:
    """Deleting the pods would not do: Kubernetes creates most of them again from the old template."""
    deletion = kubectl(f"delete statefulset {release.name} --cascade=foreground")
    return (
        "No pod is ready, so Kubernetes would give the new values to only one of them. Run this command, "
        f"which keeps the volumes, and then repeat yours: {deletion}"
    )


def to_stop_all(release: Release) -> str:
    return (
        "A node is too old to run beside this version, so the pods cannot be replaced one by one. "
        f"Follow docs/upgrade.md#older-releases, which stops all pods of {release.name} and keeps their volumes."
    )


def why_size_must_stay(release: Release, members: list[Node]) -> str:
    if beyond := [str(node["node_id"]) for node in members if node["node_id"] > release.replicas]:
        removal = raftctl(f"member remove {' '.join(beyond)}")
        return (
            f"replicas={release.replicas} would delete the pods of members. Keep the present size, or first run: {removal}"
        )
    if sum(node["role"] == "voter" for node in members) < VOTERS_MIN:
        return f"raftctl finds fewer than {VOTERS_MIN} voters, so a restart would stop all writes. Add voters first."
    return ""


def why_no_repair(rollout: Rollout, members: list[Node]) -> str:
    """Return "" if Kubernetes would stop no working pod until the pods that are down are ready again."""
    down = [pod for pod in rollout.pods if not pod.is_ready]
    if not down or any(may_work(pod, members) for pod in down):
        return NOT_HEALTHY
    ready = {pod.node_id for pod in rollout.pods if pod.is_ready}  # a ready node knows a leader
    working = [node for node in members if node["node_id"] in ready and node["status"]]
    if 2 * sum(node["role"] == "voter" for node in working) <= sum(node["role"] == "voter" for node in members):
        return NOT_HEALTHY
    restarted = [pod for pod in rollout.pods if pod.is_ready and pod.is_outdated]
    if not restarted:
        return ""
    if restarted[-1].node_id > down[0].node_id:
        return f"The change would stop {restarted[-1].name} while {down[0].name} is down. {NOT_HEALTHY}"
    waited_for = {pod.node_id for pod in down}
    return "" if all(is_sound(node) for node in members if node["node_id"] not in waited_for) else NOT_HEALTHY


def may_work(pod: Pod, members: list[Node]) -> bool:
    """Whether the node of an unready pod may still count for the quorum. A node whose state is unknown does."""
    node = next((node for node in members if node["node_id"] == pod.node_id), None)
    if node is None:
        return False
    if node["status"]:
        return bool(node["state"] == "leader")  # any other node has itself reported that it does not serve
    if not pod.is_running:
        return False
    links = [(member["status"] or {}).get("replication", {}).get(str(pod.node_id)) for member in members]
    return {link["state"] for link in links if link} != {"unreachable"}


def is_sound(node: Node) -> bool:
    """Whether `raftctl health` has nothing against this node."""
    from raft_engine.common.alarm_codes import ACCEPTED_ALARMS
    from raft_engine.common.limits import LAG_MAX

    if not node["status"] or node["lag"] is None:
        return False
    return node["lag"] <= LAG_MAX and all(alarm["code"] in ACCEPTED_ALARMS for alarm in node["status"]["alarms"])


def main(release: Release) -> None:
    if reason := why_refused(release, Kubernetes()):
        pending = kubectl(f"delete secret -l owner=helm,name={release.helm_release},status=pending-rollback")
        sys.exit(f"REFUSED, and nothing was changed: {reason}\nIf this was a rollback, unlock the release: {pending}")
    if release.paused:  # Helm shows no notes after a rollback
        print("These values have paused=true, so a pod gets them only when you delete it.")


if __name__ == "__main__":
    main(this_release())
