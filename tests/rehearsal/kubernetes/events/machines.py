"""Workers that are taken out of service, fail, or run two nodes."""

from __future__ import annotations

import itertools
import time

from tests.rehearsal.kubernetes.events import steps
from tests.rehearsal.kubernetes.lab import RAFTCTL, Lab, shown
from tests.rehearsal.kubernetes.machines import Machine
from tests.rehearsal.programs import require, wait_until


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


def dead_machine(lab: Lab) -> str:
    """The worker has a node and the raftctl pod, and no worker is spare."""
    worker = _worker_with_one_node(lab)
    ordinal = _places(lab).index(worker.name)
    node = {"raft-2": f"raft-{ordinal}"}
    deleting, waiting, rejoining = rebuild = shown("Rebuild a node", node | {"node 3": f"node {ordinal + 1}"})
    away_s = _switch_off_with_raftctl(lab, worker)
    lab.operator.type(f"{deleting} --wait=false")  # the operator would interrupt it
    lab.follow("If a machine is dead", node)
    wait_until(
        lambda: "anti-affinity" in str(lab.get("pods -l app=raft")["items"][ordinal:][:1]), "the pod waits", pause_s=2
    )
    lab.follow("Without a spare machine", node)
    for line in (waiting, rejoining, f"{steps.UPGRADE} --set paused=false --wait"):
        lab.operator.type(line)
    _move_back(lab, [worker], [rebuild])
    return f"raftctl was back after {away_s:.0f} s; rebuilt the node on a shared worker"


def dead_majority(lab: Lab) -> str:
    """Only the worker of the writer is left."""
    survivor = _places(lab).index("n1")
    lost = [ordinal for ordinal in range(3) if ordinal != survivor]
    both = f"raft-{{{lost[0]},{lost[1]}}}"
    words = {"raft-{1,2}": both, "exec raft-0": f"exec raft-{survivor}", "s raft-0": f"s raft-{survivor}"}
    words |= {
        "-i raft-0": f"-i raft-{survivor}",
        "--lost 2=": f"--lost {lost[0] + 1}=",
        "--lost 3=": f"--lost {lost[1] + 1}=",
    }
    lines = shown("Recover from a lost majority", words)
    planning, (claims, pods), recovering = lines[:4], lines[4:6], lines[6:]
    workers = [lab.workers["n2"], lab.workers["n3"]]
    with lab.writer.resting():
        lab.operator.type(f"{RAFTCTL} verify digest")  # the survivor then has every acknowledged write
        away_s = _switch_off_with_raftctl(lab, *workers)
        for line in (*planning, claims, f"{pods} --force"):
            lab.operator.type(line)
        lab.follow("Without a spare machine", {"raft-2": both})
        for line in recovering:
            lab.operator.type(line)
    lab.operator.type(f"{steps.UPGRADE} --set paused=false --wait")
    _move_back(
        lab, workers, [shown("Rebuild a node", {"raft-2": f"raft-{one}", "node 3": f"node {one + 1}"}) for one in lost]
    )
    return f"raftctl was back after {away_s:.0f} s; recovered on the last worker"


def _switch_off_with_raftctl(lab: Lab, *workers: Machine) -> float:
    """Move the raftctl pod to one of the workers, switch them off, and return the seconds until raftctl runs again."""
    others = " ".join(lab.workers.keys() - {worker.name for worker in workers})
    lab.operator.type(f"kubectl cordon {others} && kubectl delete pod -l app=raftctl")
    lab.operator.type(f"kubectl rollout status deploy/raftctl && kubectl uncordon {others}")
    for worker in workers:
        worker.power_off()
    began = time.monotonic()
    lab.operator.type("until timeout 5 kubectl exec deploy/raftctl -- true; do sleep 2; done")
    return time.monotonic() - began


def _move_back(lab: Lab, workers: list[Machine], rebuilds: list[list[str]]) -> None:
    """Boot the workers, and give each node a worker of its own again."""
    crowded = " ".join(set(_places(lab)))
    for worker in workers:
        worker.boot()
    lab.operator.type(f"kubectl wait --for=condition=Ready nodes --all --timeout=4m && kubectl cordon {crowded}")
    for line in itertools.chain(*rebuilds):
        lab.operator.type(line)
    lab.operator.type(f"kubectl uncordon {crowded} && {steps.UPGRADE} --set antiAffinity=required --wait")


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
