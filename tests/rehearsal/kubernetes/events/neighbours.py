"""What shares Kubernetes with the release: a first release of the same name, a stranger's pod, and an application."""

from __future__ import annotations

import json
import shlex
from typing import Any

from tests.rehearsal.kubernetes.events import everyday, steps
from tests.rehearsal.kubernetes.lab import FIRST_NAMESPACE, NAMESPACE, RAFTCTL, Lab, shown
from tests.rehearsal.programs import require, wait_until


def second_namespace(lab: Lab) -> str:
    """The first release stays for all later events. Its pods share the worker that no event drains or switches off."""
    if not state_of_first_release(lab):
        values = f"{steps.SHARING},resources.requests.cpu=10m,'nodeSelector.kubernetes\\.io/hostname=n1'"
        lab.operator.type(steps.installation(values).replace(f"-n {NAMESPACE}", f"-n {FIRST_NAMESPACE}"))
    before = state_of_first_release(lab)
    result = everyday.install(lab)
    require(state_of_first_release(lab) == before, "the installation has changed the first release")
    return result


def state_of_first_release(lab: Lab) -> dict[str, Any]:
    """Return what changes if a command replaces, edits or restarts anything of that release."""
    objects = lab.get(f"statefulsets,pvc,secrets,pods --namespace={FIRST_NAMESPACE}")["items"]
    return {
        one["metadata"]["uid"]: (
            one.get("spec"),
            one.get("data"),
            one["metadata"].get("deletionTimestamp"),
            [container["restartCount"] for container in one.get("status", {}).get("containerStatuses", [])],
        )
        for one in objects
    }


def stranger(lab: Lab) -> str:
    lab.operator.type("kubectl label pod writer --overwrite app=raft")
    try:
        for selector in steps.selectors(lab):
            chosen = lab.get(f"pods -l {','.join(map('='.join, selector.items()))}")["items"]
            require([pod["metadata"]["name"] for pod in chosen] == ["raft-0", "raft-1", "raft-2"], f"{selector} is too wide")
    finally:
        lab.operator.type("kubectl label pod writer --overwrite app=writer")
    return "a stranger with the label app counts as no node"


def application_token(lab: Lab) -> str:
    def statuses() -> set[str]:
        """Ask every node, because each kubelet delivers the changed secret in its own time."""
        requests = (shlex.quote(f"{curl} https://raft-{pod}.raft:9101/v1/kv/shop") for pod in range(3))
        return {lab.operator.type(f"kubectl exec app -- sh -c {request}") for request in requests}

    curl = "curl -s -o /dev/null -w %{http_code} --cacert /raft/ca.crt --oauth2-bearer $TOKEN -X PUT -d 1"
    create, revoke = shown("Give an application a token", {"-n APP": f"-n {NAMESPACE}"})
    lab.operator.type(create)
    require(lab.get("secret raft-token-shop")["data"].keys() == {"ca.crt", "token"}, "the secret has other files")
    pod = steps.application().replace("raft-client", "raft-token-shop")
    (lab.operator.home / "shop.yaml").write_text(pod)
    lab.operator.type("kubectl create -f shop.yaml && kubectl wait --for=condition=Ready pod/app --timeout=2m")
    wait_until(lambda: statuses() == {"200"}, "the token works", pause_s=3)
    lab.operator.type(revoke)
    wait_until(lambda: statuses() == {"401"}, "the token is refused", pause_s=3)
    lab.operator.type("kubectl delete pod/app --now")
    return "one command made a token, and one revoked it"


def pasted_hint(lab: Lab) -> str:
    node = next(node for node, status in steps.statuses(lab).items() if status["state"] != "leader")
    printed = lab.operator.type(f"! {RAFTCTL} trigger elect --node {node} -o json 2>&1 >/dev/null")
    command = json.JSONDecoder().raw_decode(printed, printed.index("{"))[0]["hint_commands"][0]
    lab.operator.type(shlex.join(command))
    require(steps.statuses(lab)[node]["state"] == "leader", f"{command} has not made node {node} the leader")
    return "a hint of the raftctl pod ran outside it"
