"""A platform that assigns the user ids, as OpenShift does, and that demands a label and an annotation of every pod."""

from __future__ import annotations

import shlex
from typing import Any, Final

from tests.rehearsal.kubernetes.events import steps
from tests.rehearsal.kubernetes.lab import NAMESPACE, RAFTCTL, Lab, shown
from tests.rehearsal.programs import require

USER: Final = 1000680000
ASSIGNMENT: Final = f"""Object{{spec: Object.spec{{
    securityContext: Object.spec.securityContext{{runAsUser: {USER}, runAsGroup: 0, fsGroup: {USER}}}}}}}"""
DEMAND: Final = "object.metadata.labels['team'] == 'shop' && object.metadata.annotations['owner'] == 'ann'"
APPLICATION: Final = """
import os
from raft_engine import Shared
from raft_engine.sync import connect

endpoints, token, ca = (os.environ[f"RAFTCTL_{name}"] for name in ("ENDPOINT", "TOKEN_FILE", "CACERT"))
shared = connect(Shared, endpoints, token_file=token, ca_file=ca)
with shared.lock("orders"):
    print(shared.counter("orders").add(1))
"""


def platform(lab: Lab) -> str:
    """The cluster serves a class, which the chart's Jobs import too."""
    lab.reset()
    lab.apply(
        *_policy(
            "Mutating", mutations=[{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": ASSIGNMENT}}]
        ),
        *_policy("Validating", validations=[{"expression": DEMAND}]),
    )
    lab.operator.type(f"kubectl label namespace {NAMESPACE} platform=strict")
    values = "userIds=assigned,podLabels.team=shop,podAnnotations.owner=ann,settings.state_machine.class=Shared"
    lab.operator.type(steps.installation(values))
    chosen = lab.get("statefulset raft")["spec"]["template"]["spec"]["securityContext"]
    require(not chosen.keys() & {"runAsUser", "runAsGroup", "fsGroup"}, f"the chart chooses ids: {chosen}")
    ids = lab.operator.type("kubectl exec raft-0 -- sh -c 'id -u; id -g'").split()
    require(ids == [str(USER), "0"], f"the node runs as {ids}")
    count = f"kubectl exec deploy/raftctl -- python -c {shlex.quote(APPLICATION)}"
    lab.operator.type(count)
    *scheduling, _fetch = shown("Schedule backups")
    for line in scheduling:
        lab.operator.type(line)
    lab.operator.type(f"{RAFTCTL} rejoin-node 3 --yes --confirm orders")
    require(lab.operator.type(count).strip() == "2", "the counter is wrong")
    return "assigned user ids, demanded labels, and the class Shared"


def _policy(kind: str, **rules: Any) -> list[dict[str, Any]]:
    """Return an admission policy for new pods, and its binding to the namespaces that have the label `platform`."""
    version = "v1beta1" if kind == "Mutating" else "v1"
    common = {"apiVersion": f"admissionregistration.k8s.io/{version}", "metadata": {"name": "platform"}}
    pods = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
    policy = rules | {
        "matchConstraints": {"resourceRules": [pods], "namespaceSelector": {"matchLabels": {"platform": "strict"}}}
    }
    binding: dict[str, Any] = {"policyName": "platform"}
    if kind == "Mutating":
        policy["reinvocationPolicy"] = "Never"
    else:
        binding["validationActions"] = ["Deny"]
    return [
        common | {"kind": f"{kind}AdmissionPolicy", "spec": policy},
        common | {"kind": f"{kind}AdmissionPolicyBinding", "spec": binding},
    ]
