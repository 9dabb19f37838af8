"""Local volumes of the default storage class. Each is used once, so that a new claim always gets an empty one."""

from __future__ import annotations

import uuid
from collections.abc import Iterable
from typing import Any, Final

from tests.rehearsal.hosts import DATA, Host

SPARE: Final = 12
"""How many free volumes each worker has when an event begins."""
STORAGE_CLASS: Final = {
    "apiVersion": "storage.k8s.io/v1",
    "kind": "StorageClass",
    "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
    "provisioner": "kubernetes.io/no-provisioner",
    "volumeBindingMode": "WaitForFirstConsumer",
}


def further_volumes(existing: list[Any], workers: Iterable[Host]) -> list[dict[str, Any]]:
    """Create the directories that the workers lack for `SPARE` free volumes, and return their manifests."""
    free = [one["metadata"]["name"].partition("-")[0] for one in existing if "claimRef" not in one["spec"]]
    return [_create(worker) for worker in workers for _ in range(SPARE - free.count(worker.name))]


def _create(worker: Host) -> dict[str, Any]:
    name = f"{worker.name}-{uuid.uuid4().hex[:8]}"
    path = f"{DATA}/volumes/{name}"
    worker.path(path).mkdir(parents=True)
    on_worker = {"key": "kubernetes.io/hostname", "operator": "In", "values": [worker.name]}
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": name},
        "spec": {
            "storageClassName": "local",
            "capacity": {"storage": "1Ti"},  # satisfies any claim; the volumes of a worker share a few GB
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": path},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_worker]}]}},
        },
    }
