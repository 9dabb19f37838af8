"""Creates the secrets of a release and forms its cluster, once in the life of that cluster.

The script may be killed at any step, and may run again or twice at a time. It only creates objects, and Kubernetes lets
only the first creation of a name succeed. Once the marker exists, the script creates nothing.
"""

from __future__ import annotations

import base64
import subprocess
import sys
import tempfile
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, Final

from release import (
    NODES_MAX,
    Kubernetes,
    Release,
    error_of,
    id_of_class,
    log_in,
    nodes,
    raftctl,
    this_release,
    why_secrets_are_needed,
)

COPY_WITHIN: Final = timedelta(minutes=10)
"""For this long, the tokens in the CA's secret are taken for those of an interrupted run. Later, some may be revoked."""
RETRY_S: Final = 5


def set_up(release: Release, kubernetes: Kubernetes) -> None:
    if kubernetes.get("configmaps", release.marker):
        if why := why_secrets_are_needed(release, kubernetes):
            if release.makes_secrets:
                sys.exit(f"error: {why}")
            print(why)  # another program may be about to create them
        print(f"Nothing to do: the ConfigMap {release.marker} records that the cluster was formed.")
        print(f"If all volumes are lost, restore a backup. For an empty cluster, run: {raftctl('init')}")
        return
    if release.makes_secrets:
        create_secrets(release, kubernetes)
    if release.init:
        form(release, kubernetes)
    record = {"cluster": release.cluster}
    if release.served_class:
        record |= {"class": release.served_class, "class-id": id_of_class(release.served_class)}
    kubernetes.create("configmaps", release.marker, release.name, record)


def create_secrets(release: Release, kubernetes: Kubernetes) -> None:
    """Store all credentials in the CA's secret, and copy the others from there. So all secrets belong to one CA."""
    name = release.name
    earlier = kubernetes.get("secrets", f"{name}-ca")
    if earlier and kubernetes.get("secrets", name) is None and may_be_outdated(release, kubernetes, earlier):
        sys.exit(
            f"error: the secret {name} is missing, and the tokens in {name}-ca may have been revoked; "
            'follow "Replace lost secrets" in docs/kubernetes.md'
        )
    if earlier is None:
        taken = [one for one in (name, release.admin_secret) if kubernetes.get("secrets", one)]
        if taken:
            sys.exit(f"error: the secret {taken[0]} exists already; name your secrets in the value existingSecrets")
        kubernetes.create("secrets", f"{name}-ca", name, new_credentials(release, kubernetes.namespace))
    stored = kubernetes.get("secrets", f"{name}-ca")
    assert stored is not None
    files = stored["data"]
    of_nodes = {key: data for key, data in files.items() if key in {"ca.crt", "tokens"} or key.startswith("node-")}
    kubernetes.create("secrets", name, name, of_nodes)
    for secret, owner in ((release.admin_secret, "raftctl"), (f"{name}-client", "app"), (f"{name}-monitor", "prometheus")):
        kubernetes.create("secrets", secret, name, {"ca.crt": files["ca.crt"], "token": files[f"{owner}.token"]})


def may_be_outdated(release: Release, kubernetes: Kubernetes, authority: dict[str, Any]) -> bool:
    """Whether the nodes' secret may have existed before. The admin's secret is created after it."""
    age = datetime.now(UTC) - datetime.fromisoformat(authority["metadata"]["creationTimestamp"])
    return age > COPY_WITHIN or kubernetes.get("secrets", release.admin_secret) is not None


def new_credentials(release: Release, namespace: str) -> dict[str, str]:
    """Return the files of a new CA, with its certificates and tokens, in base64.

    Each possible node gets a certificate now, so that growing changes no secret.
    """
    commands = [
        ["cert", "ca", "--domain", release.cluster],
        ["cert", "node", *(f"{node}={','.join(release.names(node, namespace))}" for node in range(1, NODES_MAX + 1))],
        ["token", "create", "admin", "raftctl"],
        ["token", "create", "write", "app"],
        ["token", "create", "monitor", "prometheus"],
    ]
    with tempfile.TemporaryDirectory() as directory:
        for command in commands:
            subprocess.run(["raftctl", "--quiet", *command], cwd=directory, stdout=subprocess.DEVNULL, check=True)
        files = [*Path(directory).glob("certs/[!.]*"), *Path(directory).glob("*.token")]
        return {file.name: base64.b64encode(file.read_bytes()).decode() for file in files}


def form(release: Release, kubernetes: Kubernetes) -> None:
    """Run `raftctl init` until a cluster exists. It forms one only if every node answers and is empty."""
    print("Waiting for the nodes. The name of a new pod can take a minute to resolve.")
    reported = ""
    while kubernetes.get("configmaps", release.marker) is None:
        obstacle = try_to_form(release, kubernetes)
        if not obstacle:
            print(f"The cluster {release.cluster} is formed.")
            return
        if obstacle != reported:
            print(f"not yet: {obstacle}")
            reported = obstacle
        time.sleep(RETRY_S)


def try_to_form(release: Release, kubernetes: Kubernetes) -> str:
    """Return why there is no cluster yet, or "" if there is one."""
    secret = kubernetes.get("secrets", release.admin_secret)
    if secret is None:
        return f"the secret {release.admin_secret} does not exist"
    log_in(secret)
    exists = any((node["status"] or {}).get("bootstrap_state") == "started" for node in nodes())
    members = [f"--member=https://{release.host(node)}:9101" for node in range(1, release.replicas + 1)]
    error = error_of("init", "--yes", *members)  # init also completes an interrupted init
    return "" if exists else error


if __name__ == "__main__":
    set_up(this_release(), Kubernetes())
