"""What several events do or look at."""

from __future__ import annotations

import json
import re
from typing import Any, Final

from tests.rehearsal.kubernetes import images
from tests.rehearsal.kubernetes.lab import RAFTCTL, Lab, shown
from tests.rehearsal.programs import require, wait_until
from tests.rehearsal.wheels import ROOT

IMAGE_OF_GUIDE: Final = "registry.example.com/raft-engine:VERSION"
FIRST_IMAGE: Final = {IMAGE_OF_GUIDE: images.NEW}
NEXT_IMAGE: Final = {"registry.example.com/raft-engine:NEW": "raft-engine:next"}
TIMERS: Final = {"election_timeout_min_ms": 1000, "election_timeout_max_ms": 2000}
"""All hosts share a few processors. With the default timers, the start of a pod can cause an election."""
SET_TIMERS: Final = "--set " + ",".join(f"settings.raft.{key}={value}" for key, value in TIMERS.items())
SHARING: Final = "antiAffinity=preferred"
"""The lab has three workers, so a larger cluster needs this value."""
UPGRADE: Final = "helm upgrade raft deploy/helm/raft --reset-then-reuse-values"


def application() -> str:
    """Return the manifest of the guide's example, with an image that the lab has."""
    return (ROOT / "examples/kubernetes/app.yaml").read_text("utf-8").replace("curlimages/curl", "tools:lab")


def installation(values: str = "", *, helm: str = "helm") -> str:
    """Return the guide's command that installs the chart, with the lab's timers and further values."""
    (line,) = shown("Set up", FIRST_IMAGE | {"helm -n": f"{helm} -n"})
    return f"{line} {SET_TIMERS} --set {values}" if values else f"{line} {SET_TIMERS}"


def fetch_credentials(lab: Lab) -> dict[str, str]:
    """Save what the chart gives an application, and return the names of the files."""
    for key in ("ca.crt", "token"):
        lab.operator.type(f"kubectl get secret raft-client -o json | jq -j '.data[\"{key}\"] | @base64d' > app.{key}")
    return {"ca": "app.ca.crt", "token": "app.token"}


def start_writer(lab: Lab) -> None:
    lab.writer.start("raft-client.data.svc", **fetch_credentials(lab))


def statuses(lab: Lab) -> dict[int, Any]:
    """Return the status of each node that answers, whatever the cluster's health."""
    lab.operator.type(f"{RAFTCTL} nodes -o json > nodes.json || true")  # the long reply stays out of the transcript
    reply = json.loads((lab.operator.home / "nodes.json").read_text() or '{"data": {"nodes": []}}')
    return {node["node_id"]: node["status"] for node in reply["data"]["nodes"] if node["status"]}


def identity(lab: Lab) -> tuple[Any, ...]:
    """Return the cluster's id and all its secrets."""
    secrets = [one["data"] for one in lab.get("secrets raft raft-ca raftctl raft-client raft-monitor")["items"]]
    return statuses(lab)[1]["cluster_id"], secrets


def pods(lab: Lab) -> dict[str, str]:
    """Return the id of each node's pod, by name."""
    return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in lab.get("pods -l app=raft")["items"]}


def images_of_pods(lab: Lab) -> set[str]:
    return {pod["spec"]["containers"][0]["image"] for pod in lab.get("pods -l app=raft")["items"]}


def selectors(lab: Lab) -> list[dict[str, str]]:
    """Return the labels by which the Services and the budget select."""
    services = [one["spec"]["selector"] for one in lab.get("services raft raft-client")["items"]]
    return [*services, lab.get("pdb raft")["spec"]["selector"]["matchLabels"]]


def printed_commands(output: str, first: str) -> str:
    """Return the commands with which a refusal ends, as a person would paste them. Helm 4 shows a line's end as \\n."""
    found = re.search(rf": ({first} .*?)(\n|\\n)If this was a rollback", output)
    require(found, f"the refusal has no commands that begin with {first!r}:\n{output}")
    return found[1]


def voters(lab: Lab) -> list[int]:
    return sorted(node["node_id"] for node in lab.raftctl("member list")["nodes"] if node["role"] == "voter")


def deployed_revision(lab: Lab) -> int:
    """Return the revision that Helm applied last with success."""
    records = lab.get("secrets -l owner=helm,name=raft,status=deployed")["items"]
    return max(int(record["metadata"]["labels"]["version"]) for record in records)


def require_refusal(lab: Lab, line: str, reason: str) -> str:
    """Type a command of Helm that must be refused, and return its output. It may not change or create the StatefulSet."""

    def specifications() -> list[Any]:
        return [one["spec"] for one in lab.get("statefulsets")["items"]]

    before = specifications()
    printed = lab.operator.type(f"{line} 2>&1", code=1)
    require(reason in printed, f"{line} does not say {reason!r}:\n{printed}")
    require(specifications() == before, f"{line} has changed the StatefulSet")
    return printed


def wait_for_setup(lab: Lab) -> None:
    wait_until(
        lambda: all(job["status"].get("succeeded") for job in lab.get("jobs -l app=raft-setup")["items"]),
        "the Job raft-setup has ended",
        pause_s=2,
    )


def require_no_cluster(lab: Lab) -> None:
    wait_for_setup(lab)
    wait_until(lambda: len(statuses(lab)) == 3, "all nodes answer", pause_s=2)
    states = {status["bootstrap_state"] for status in statuses(lab).values()}
    require(states == {"blank"}, f"the empty nodes have formed a cluster: {states}")
