"""Failures of the workers."""

from __future__ import annotations

from tests.rehearsal.kubernetes.lab import Lab


def power_off(lab: Lab) -> str:
    """Switch off a worker with one node, other than that of the writer."""
    places = [pod["spec"]["nodeName"] for pod in lab.get("pods")["items"] if pod["metadata"]["name"][5:].isdigit()]
    worker = next(lab.workers[name] for name in ("n2", "n3") if places.count(name) == 1)
    worker.power_off()
    lab.writer.wait_for_progress()
    worker.boot()
    lab.operator.type("until kubectl exec deploy/raftctl -- true; do sleep 2; done")  # its pod may have been on that worker
    return f"writes went on without {worker.name}"
