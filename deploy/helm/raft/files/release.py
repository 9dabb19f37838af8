"""What the scripts of the chart share: the values of their release, its objects in Kubernetes, and raftctl."""

from __future__ import annotations

import base64
import json
import os
import ssl
import subprocess
import tomllib
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final

import httpx

ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
NODES_MAX: Final = 9
"""The largest value of `replicas`."""


@dataclass(frozen=True)
class Release:
    """The values that the template passes in the variable RELEASE.

    `name` begins the names of all objects, and `settings` is the end of node.toml. Only the guard gets the fields that
    have defaults. `pod_template` is the hash of the nodes' pod template, and `keeps_apart` says whether that template forbids
    sharing a machine. With `selects_own_label`, the Services reach only pods that have the chart's own label.
    """

    name: str
    helm_release: str
    cluster: str
    replicas: int
    init: bool
    paused: bool
    settings: str
    makes_secrets: bool
    node_secret: str
    admin_secret: str
    cluster_domain: str
    extra_names: list[str]
    pod_template: str = ""
    keeps_apart: bool = False
    selects_own_label: bool = False
    storage_size: str = ""
    storage_class: str = ""

    @property
    def marker(self) -> str:
        """The ConfigMap that records that the cluster was formed. Helm does not own it, so it outlives the release."""
        return f"{self.name}-formed"

    @property
    def served_class(self) -> str:
        """The class that the nodes serve, or "" for the key-value store."""
        return str(tomllib.loads(self.settings).get("state_machine", {}).get("class", ""))

    def pod(self, node_id: int) -> str:
        return f"{self.name}-{node_id - 1}"

    def claim(self, node_id: int) -> str:
        return f"data-{self.pod(node_id)}"

    def host(self, node_id: int) -> str:
        return f"{self.pod(node_id)}.{self.name}"

    def names(self, node_id: int, namespace: str) -> list[str]:
        """Return the names that the certificate of a node must have. Of your own certificates, only `extra_names` are asked."""
        endings = ("", f".{namespace}", f".{namespace}.svc", f".{namespace}.svc.{self.cluster_domain}")
        hosts = (self.host(node_id), f"{self.name}-client") if self.makes_secrets else ()
        return [*(host + ending for host in hosts for ending in endings), *self.extra_names]


def id_of_class(name: str) -> str:
    """Return the name that a class of this image has in backups. A renamed class keeps it."""
    from raft_engine.service.served_class import state_kind_named

    return state_kind_named(name).name


def this_release() -> Release:
    return Release(**json.loads(os.environ["RELEASE"]))


class Kubernetes:
    """The objects of the pod's namespace. Any unexpected reply raises an exception, which fails the script.

    Without a `token`, requests have that of the pod's account.
    """

    def __init__(self, token: str = "") -> None:
        self._token = token
        self.namespace = (ACCOUNT / "namespace").read_text().strip()
        host, port = os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"])
        trust = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
        trust.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the CAs of older clusters lack extensions that this flag requires
        url = httpx.URL(scheme="https", host=host, port=port)
        self._client = httpx.Client(base_url=url, verify=trust, timeout=30, trust_env=False)  # a platform may set a proxy

    def get(self, kind: str, name: str) -> dict[str, Any] | None:
        """Return an object, or None if it does not exist."""
        reply = self._request("GET", kind, f"/{name}")
        return None if reply.status_code == HTTPStatus.NOT_FOUND else dict(reply.raise_for_status().json())

    def create(self, kind: str, name: str, app: str, data: dict[str, str]) -> None:
        """Create a secret or a ConfigMap, unless it exists."""
        reply = self._request("POST", kind, "", {"metadata": {"name": name, "labels": {"app": app}}, "data": data})
        if reply.status_code != HTTPStatus.CONFLICT:
            reply.raise_for_status()
            print(f"created {kind}/{name}")

    def change_secret(self, secret: dict[str, Any], data: dict[str, str]) -> bool:
        """Change some keys of a secret. Return False, and change nothing, if it has changed since it was read."""
        patch = {"metadata": {"resourceVersion": secret["metadata"]["resourceVersion"]}, "data": data}
        reply = self._request("PATCH", "secrets", f"/{secret['metadata']['name']}", patch)
        return reply.status_code != HTTPStatus.CONFLICT and reply.raise_for_status().is_success

    def _request(self, method: str, kind: str, rest: str, body: object = None) -> httpx.Response:
        token = self._token or (ACCOUNT / "token").read_text().strip()  # the kubelet replaces it every hour
        group = "apis/apps/v1" if kind == "statefulsets" else "api/v1"
        path = f"/{group}/namespaces/{self.namespace}/{kind}{rest}"
        form = "application/merge-patch+json" if method == "PATCH" else "application/json"
        return self._client.request(
            method, path, json=body, headers={"Authorization": f"Bearer {token}", "Content-Type": form}
        )


def kubectl(words: str) -> str:
    """Return a command for the operator, whose current namespace may have a release of the same name."""
    return f"kubectl -n {os.environ['RAFTCTL_NAMESPACE']} {words}"


def raftctl(words: str) -> str:
    """Return the command with which the operator runs raftctl in its pod."""
    return kubectl(f"exec -it {os.environ['RAFTCTL_WORKLOAD']} -- raftctl {words}")


def why_secrets_are_needed(release: Release, kubernetes: Kubernetes) -> str:
    """Name the missing secrets without which pods cannot start, or return "" if there are none."""
    missing = [name for name in (release.node_secret, release.admin_secret) if kubernetes.get("secrets", name) is None]
    if not missing:
        return ""
    subject = f"The secret {missing[0]} is" if len(missing) == 1 else f"The secrets {' and '.join(missing)} are"
    if not release.makes_secrets:
        return f"{subject} missing, so pods cannot start. Create what the value existingSecrets names."
    return (
        f"{subject} missing, so pods cannot start. Restore your copy, or name your own secrets in existingSecrets. "
        'For a new CA and new tokens, follow "Replace lost secrets" in docs/kubernetes.md, which keeps the data.'
    )


def log_in(secret: dict[str, Any]) -> None:
    """Give raftctl the CA certificate and the token of a secret."""
    for key, variable in (("ca.crt", "RAFTCTL_CACERT"), ("token", "RAFTCTL_TOKEN_FILE")):
        file = Path(key).absolute()
        file.touch(0o600)
        file.write_bytes(base64.b64decode(secret["data"][key]))
        os.environ[variable] = str(file)


def exit_code_of(*command: str) -> int:
    """Run a command, whose output goes to the Job's log."""
    return subprocess.run(command, check=False).returncode


def error_of(*arguments: str) -> str:
    """Run raftctl quietly, and return its error, or "" if it has succeeded."""
    done = subprocess.run(["raftctl", "--quiet", *arguments], capture_output=True, text=True, check=False)
    if done.returncode == 0:
        return ""
    return done.stderr.strip().removeprefix("error: ") or f"raftctl exited with {done.returncode}"


def failed_checks() -> set[str]:
    """Return the names of the checks of `raftctl health` that fail."""
    done = subprocess.run(["raftctl", "health", "-o", "json"], capture_output=True, check=False)
    checks = json.loads(done.stdout)["data"]["checks"] if done.stdout else []
    return {check["name"] for check in checks if check["condition"] != "ok"}


def nodes() -> list[dict[str, Any]]:
    """Return the nodes as `raftctl nodes` reports them. The list is empty if raftctl reaches none."""
    done = subprocess.run(["raftctl", "nodes", "-o", "json"], capture_output=True, check=False)
    return list(json.loads(done.stdout)["data"]["nodes"]) if done.stdout else []
