"""Advice that depends on how the nodes are deployed: how settings and credentials reach them, and how to get a new node.

Nodes run as *services*, in pods, or are started by hand. Services get their files from the cluster's directory, so an
edit there changes nothing until `cluster apply` has delivered it. Without a `folder`, that command finds the directory
through the context.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

from raft_engine.common.settings.deployment import KEPT_EDIT
from raftctl.advice import DIR, HOST, NAME, URL, Advice, Command, Hint
from raftctl.checks.diagnosis import DoctorInput
from raftctl.cluster import pods
from raftctl.cluster.observation import Observation
from raftctl.credentials.renewal import FOLDER, in_folder
from raftctl.text import quoted

SIGHUP: Final = "then send SIGHUP to each process"
RUNS_EARLIER_RELEASE: Final = "runs an earlier release, which the cluster refuses since its upgrade was finished"
_CREDENTIALS_IN_POD: Final = "/etc/raft/secret/"
_DEFAULT_FOLDER: Final = Path(FOLDER)


def to_change_settings(observed: Observation, edit: str, by_hand: Hint, folder: Path = _DEFAULT_FOLDER) -> Advice:
    """Return how a change of settings takes effect.

    Args:
        edit: What to change. The sentence ends with the file, as in "remove X from every node.toml".
        by_hand: The step after the edit, for nodes that were started by hand.
    """
    if observed.are_services:
        return Advice(f"{edit} in the cluster's directory, then", in_folder(Command("cluster apply"), folder), KEPT_EDIT)
    if observed.is_in_pods:
        return Advice(f"{edit}, which the chart writes from its values ({pods.SETTINGS})")
    return Advice(Advice(edit), by_hand)


def to_deliver(facts: DoctorInput, by_hand: str, setting: str, nodes: Iterable[int] = ()) -> Advice:
    """Return how a changed file reaches the nodes.

    Args:
        by_hand: The advice for nodes that are neither services nor pods. The path that each of `nodes` reads is added.
        setting: The setting that names the file.
    """
    paths = {node: str(path) for node, one in facts.settings.items() if (path := one.settings.get(setting))}
    apply = in_folder(Command("cluster apply"), facts.certificate_folder)
    if facts.now.are_services:
        return Advice(apply)
    if facts.now.is_in_pods or any(path.startswith(_CREDENTIALS_IN_POD) for path in paths.values()):
        return Advice(f"write the files in {facts.certificate_folder} to the Kubernetes secret ({pods.CREDENTIALS})")
    if not facts.now.statuses:  # no node has told how it is deployed
        return Advice(by_hand, "or, if the nodes are services", apply)
    return Advice(by_hand, *(f"node {node} reads {quoted(paths[node])}" for node in nodes if node in paths))


def to_replace_files(facts: DoctorInput, by_hand: str) -> Advice:
    """Return how the nodes get the certificates that another tool has issued."""
    if not facts.now.are_services:
        return Advice(by_hand)
    place = f"unless that tool writes the files on the machines, put them into {facts.certificate_folder}, then"
    return Advice(place, in_folder(Command("cluster apply"), facts.certificate_folder))


def to_install(observed: Observation) -> Advice:
    """Return how a further machine gets an empty node. There is no advice unless the nodes are services."""
    if not observed.are_services:
        return Advice()
    return Advice(Command("cluster new", observed.cluster or NAME, HOST), "then", Command("cluster apply", package=DIR))


def to_install_release(
    observed: Observation, by_hand: Hint = "start that node with the release of the other members"
) -> Advice:
    """Return how all nodes get the same release. `by_hand` is the advice for nodes that are neither services nor pods."""
    if observed.are_services:
        return Advice("to upgrade the remaining nodes", Command("cluster apply", package=DIR))
    if observed.is_in_pods:
        return Advice(f"wait for the rollout; if it has halted, see {pods.SETTINGS}")
    return Advice(by_hand)


def to_grow(observed: Observation) -> Advice:
    """Return how to get a further voter."""
    add = Command("member add", HOST, voter=True)
    return Advice(to_install(observed), "then" if observed.are_services else "start a new node, then", add)


def to_replace(observed: Observation, node: int) -> Advice:
    """Return how a node on another machine takes the place of a voter."""
    if observed.are_services:
        return Advice(to_install(observed), "then", Command("replace-node", node, with_=HOST))
    return Advice(Command("replace-node", node, with_=URL))


def after_removal(observed: Observation, nodes: Sequence[int]) -> list[str]:
    """Return the lines of the plan that say what becomes of the machines of the removed nodes."""
    if observed.are_services:
        return ["the next `cluster apply` disables the service and the timers, and keeps the data"]
    if len(nodes) > 1:
        return ["afterwards, stop the processes of these nodes, and keep their data directories for a while"]
    return [
        f"afterwards, stop the process of node {nodes[0]}",
        "keep its data directory until you are sure that you do not need it",
    ]
