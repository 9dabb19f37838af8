"""Workers that are taken out of service, or fail."""

from __future__ import annotations

from tests.rehearsal.kubernetes.lab import Lab, shown
from tests.rehearsal.kubernetes.machines import Machine


def drain(lab: Lab) -> str:
    worker = _worker_with_one_node(lab)
    emptying, refilling = shown("Drain a machine", {"MACHINE": worker.name})
    lab.operator.type(emptying)
    lab.writer.wait_for_progress()
    lab.operator.type(f"{refilling} && kubectl rollout status deploy/raftctl")
    return f"writes went on without {worker.name}"


def power_off(lab: Lab) -> str:
    worker = _worker_with_one_node(lab)
    worker.power_off()
    lab.writer.wait_for_progress()
    worker.boot()
    lab.operator.type("until kubectl exec deploy/raftctl -- true; do sleep 2; done")  # its pod may have been on that worker
    return f"writes went on without {worker.name}"


def _worker_with_one_node(lab: Lab) -> Machine:
    """The writer's worker is not among the choices."""
    places = [pod["spec"]["nodeName"] for pod in lab.get("pods -l app=raft")["items"]]
    return next(lab.workers[name] for name in ("n2", "n3") if places.count(name) == 1)
