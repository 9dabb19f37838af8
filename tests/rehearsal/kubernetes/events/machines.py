"""Workers that are taken out of service, fail, or run two nodes."""

from __future__ import annotations

from tests.rehearsal.kubernetes.events import steps
from tests.rehearsal.kubernetes.lab import Lab, shown
from tests.rehearsal.kubernetes.machines import Machine
from tests.rehearsal.programs import require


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


def shared_worker(lab: Lab) -> str:
    shared = lab.get("pod raft-1")["spec"]["nodeName"]
    lab.operator.type(f"{steps.UPGRADE} --set {steps.SHARING} --wait")
    _rebuild_without(lab, " ".join(lab.workers.keys() - {shared}))
    keeping_apart = f"{steps.UPGRADE} --set antiAffinity=required --wait"
    steps.require_refusal(lab, keeping_apart, f"raft-1 and raft-2 share the machine {shared}")
    _rebuild_without(lab, shared)
    lab.operator.type(keeping_apart)
    require(len(set(_places(lab))) == 3, "two nodes still share a worker")
    return "the guard refused a shared worker, until a node had moved"


def _rebuild_without(lab: Lab, workers: str) -> None:
    lab.operator.type(f"kubectl cordon {workers}")
    lab.follow("Rebuild a node")
    lab.operator.type(f"kubectl uncordon {workers}")


def _places(lab: Lab) -> list[str]:
    return [pod["spec"]["nodeName"] for pod in lab.get("pods -l app=raft")["items"]]


def _worker_with_one_node(lab: Lab) -> Machine:
    """The writer's worker is not among the choices."""
    places = _places(lab)
    return next(lab.workers[name] for name in ("n2", "n3") if places.count(name) == 1)
