"""Changes of the chart's values, also those that must be refused."""

from __future__ import annotations

from tests.rehearsal.kubernetes import images
from tests.rehearsal.kubernetes.events import steps
from tests.rehearsal.kubernetes.lab import Lab
from tests.rehearsal.programs import require, wait_until


def grow(lab: Lab) -> str:
    lab.operator.type(f"{steps.UPGRADE} --set {steps.SHARING} --wait")
    before, revision = steps.pods(lab), steps.deployed_revision(lab)
    lab.follow("Add nodes")
    require(steps.voters(lab) == [1, 2, 3, 4, 5], "the cluster has not grown")
    steps.require_refusal(lab, f"{steps.UPGRADE} --set replicas=3", "raftctl member remove 4 5")
    steps.require_refusal(lab, f"helm rollback raft {revision}", "raftctl member remove 4 5")
    lab.follow("After a refused rollback")
    require(before.items() <= steps.pods(lab).items(), "a pod was restarted")
    return "five voters; the guard kept the pods of members"


def shrink(lab: Lab) -> str:
    staying = {name: uid for name, uid in steps.pods(lab).items() if name < "raft-3"}
    lab.follow("Remove nodes")
    require(steps.voters(lab) == [1, 2, 3], "the cluster has not shrunk")
    wait_until(lambda: steps.pods(lab) == staying, "only the first three pods are left, without a restart", pause_s=1)
    return "three voters, without a restart"


def refusals(lab: Lab) -> str:
    steps.require_refusal(lab, f"{steps.UPGRADE} --set settings.raft.heartbeat_interval_ms=9000", "heartbeat_interval_ms")
    steps.require_refusal(lab, f"{steps.UPGRADE} --set fullnameOverride=other", "cannot be changed")
    steps.require_refusal(lab, f"{steps.UPGRADE} --set settings.state_machine.class=Shared", "not of Shared")
    steps.require_refusal(lab, f"helm upgrade raft deploy/helm/raft --set image={images.NEW}", "--reset-then-reuse-values")
    return "a wrong setting, other names, a class, and forgotten values"


def later_name(lab: Lab) -> str:
    upgrade = f"{steps.UPGRADE} --set 'extraNames={{kv.example.com}}' --wait"
    commands = steps.printed_commands(steps.require_refusal(lab, upgrade, "kv.example.com"), "mkdir")
    lab.operator.type(f"cd $(mktemp --directory) && {commands}")
    lab.operator.type(upgrade)

    def have_the_names() -> bool:
        names = [status["tls"]["certificate"]["names"] for status in steps.statuses(lab).values()]
        return [{"kv.example.com", "raft-client"} <= set(of_node) for of_node in names] == [True] * 3

    wait_until(have_the_names, "all nodes have the name", pause_s=3)
    return "refused, and the printed commands added the name"


def later_storage(lab: Lab) -> str:
    """The lab's volumes cannot grow, so the size shrinks, which only new volumes follow."""
    before, upgrade = steps.pods(lab), f"{steps.UPGRADE} --set storage.size=5Gi --wait"
    lab.operator.type(steps.printed_commands(steps.require_refusal(lab, upgrade, "cannot change `storage`"), "kubectl"))
    lab.operator.type(upgrade)
    require(steps.pods(lab) == before, "a pod was restarted")
    return "refused, and the printed command kept the pods"
