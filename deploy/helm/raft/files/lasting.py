"""The guard's checks of the values that Helm cannot deliver later: the names in the certificates, and the volumes.

Each refusal ends with the commands that deliver the value. They are one line without double quotes and backslashes, which
Helm 4 would escape in the Job's log.
"""

from __future__ import annotations

import base64
import ipaddress
import re
import shlex
from decimal import Decimal
from typing import Final

from release import NODES_MAX, Kubernetes, Release, kubectl

_UNPACK: Final = (
    "-o go-template='{{range $k, $v := .data}}{{println $k $v}}{{end}}'"
    " | while read -r name data; do echo $data | base64 -d > certs/$name; done"
)
_FACTORS: Final = {unit: 1000**power for power, unit in enumerate(("", *"kMGTPE"))} | {
    f"{unit}i": 1024**power for power, unit in enumerate("KMGTPE", 1)
}


def why_names_are_missing(release: Release, kubernetes: Kubernetes) -> str:
    """Compare the values with the certificate of each node that has one. Further names in a certificate do no harm."""
    from raft_engine.common.certificates import read_certificates

    secret = kubernetes.get("secrets", release.node_secret) or {}
    missing: list[str] = []
    renewals = []
    for node_id in range(1, NODES_MAX + 1):
        for certificate in read_certificates(base64.b64decode(secret.get("data", {}).get(f"node-{node_id}.crt", "")))[:1]:
            lacked = [
                name for name in release.names(node_id, kubernetes.namespace) if not _is_among(name, certificate.names)
            ]
            if lacked:
                missing = missing or lacked
                renewals.append(shlex.quote(f"{node_id}={','.join([*certificate.names, *lacked])}"))
    if not missing:
        return ""
    reason = f"The certificates in the secret {release.node_secret} lack names, such as {missing[0]}."
    if not release.makes_secrets:
        return f'{reason} Issue them with all extraNames, as in "Change certificates and tokens" in docs/kubernetes.md.'
    commands = [
        f"mkdir -m 700 certs && {kubectl(f'get secret {release.node_secret} {_UNPACK}')}",
        kubectl(f"get secret {release.name}-ca -o go-template='{{{{index .data `ca.key`}}}}' | base64 -d > certs/ca.key"),
        f"raftctl cert node --dir certs --renew {' '.join(renewals)}",
        kubectl(f"create secret generic {release.node_secret} $(printf -- '--from-file=%s ' certs/node-*)")
        + f" --dry-run=client -o json | {kubectl(f'patch secret {release.node_secret} --patch-file=/dev/stdin')}",
    ]
    # Each command runs only after the one before it, or a directory of another cluster could reach the secret.
    return f"{reason} Run this in an empty directory, and then repeat your command: {' && '.join(commands)}"


def _is_among(name: str, names: tuple[str, ...]) -> bool:
    try:
        return str(ipaddress.ip_address(name)) in names
    except ValueError:
        return name.lower() in names or f"*.{name.lower().partition('.')[2]}" in names


def why_storage_must_stay(release: Release, kubernetes: Kubernetes) -> str:
    """Kubernetes would refuse the StatefulSet too, but only after Helm has changed other objects."""
    stateful_set = kubernetes.get("statefulsets", release.name)
    if stateful_set is None:
        return ""
    template = stateful_set["spec"]["volumeClaimTemplates"][0]["spec"]
    size, name = template["resources"]["requests"]["storage"], template.get("storageClassName", "")
    wanted = _bytes(release.storage_size)
    if (_bytes(size), name) == (wanted, release.storage_class):
        return ""
    names = map(release.claim, range(1, stateful_set["spec"]["replicas"] + 1))
    claims = {one: claim for one in names if (claim := kubernetes.get("persistentvolumeclaims", one))}
    bound = [one for one, claim in claims.items() if claim["status"]["phase"] != "Pending"]
    small = [one for one in bound if _bytes(claims[one]["spec"]["resources"]["requests"]["storage"]) < wanted]
    commands = [kubectl(f"delete statefulset {release.name} --cascade={'orphan' if bound else 'foreground'}")]
    grows = bool(small) and name == release.storage_class
    if grows:
        patch = f"spec: {{resources: {{requests: {{storage: {release.storage_size}}}}}}}"
        commands.insert(0, kubectl(f"patch pvc {' '.join(small)} -p '{patch}'"))
    if claims and not bound:  # no volume was ever made, so there is no data
        commands.append(kubectl(f"delete pvc {' '.join(claims)}"))
    return (
        "Kubernetes cannot change `storage` in a StatefulSet. A volume that must shrink, change its class, or cannot grow gets "
        'the new values only through "Rebuild a node" in docs/kubernetes.md. '
        f"Keep storage.size={size},storage.className={name}, or run these commands, which keep all data, and then repeat "
        f"yours{' (without the patch if the volumes cannot grow)' if grows else ''}: {' && '.join(commands)}"
    )


def _bytes(size: str) -> Decimal:
    """Kubernetes rewrites a size, such as 1.5Ti to 1536Gi."""
    number, unit = re.findall(r"([\d.]+(?:e\+?\d+)?)(\w*)", size)[0]
    return Decimal(number) * (Decimal("0.001") if unit == "m" else _FACTORS[unit])
