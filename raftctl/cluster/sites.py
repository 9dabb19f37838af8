"""Commands for the machine or the pod of a node, with that node's paths, user and service."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import NamedTuple

from raft_engine.common.settings.deployment import SAVED_KEYS, SHIPPED, Deployment
from raft_engine.common.settings.service_layout import SERVICE, SERVICE_DATA
from raftctl.advice import DIR, FILE, Advice, Command, EngineCommand, OtherCommand, Words
from raftctl.cluster.models import Address, NodeStatus
from raftctl.cluster.pods import Pod, pod_at
from raftctl.config.endpoint_url import host_and_port


class Site(NamedTuple):
    """Where and how a node runs. Commands for a service go through `ssh`, if its address is known."""

    deployment: Deployment = Deployment()
    address: Address = Address()

    @property
    def pod(self) -> Pod | None:
        return None if self.deployment.is_service else pod_at(self.address.management)

    def fit(self, command: Command) -> Command:
        """Return a command of `raft-engine`, written with the placeholder `node.toml`, for this node.

        A node that was started by hand only gets the path of its settings. For a service or a pod, the command is also
        wrapped in `ssh` or `kubectl exec`. Redirections stay outside, so that they name the operator's own files.
        """
        if not (self.deployment.is_service or self.pod):
            if "config" in command.options:
                return command.with_options(config=self.deployment.config)
            return command
        asks_to_confirm = command.path == "new-cluster" and "confirm" not in command.options
        on_site = self.typed(self.deployment.fit(command.argv), asks=asks_to_confirm)
        return on_site.into(command.output_file).reading(command.input_file)

    def typed(self, words: Sequence[str], *, asks: bool = False) -> Command:
        """Return the command that an operator types to run `words` in the node's pod or on its machine.

        A command that `asks` a question gets a terminal. If the machine is unknown, the words stay as they are.
        """
        if pod := self.pod:
            return pod.typed(words, asks=asks)
        if (host_port := host_and_port(self.address.management)) is None:
            return Words("", *words)  # the path of the command is empty, because the words include the program
        return OtherCommand("ssh -t" if asks else "ssh", host_port[0], shlex.join(words))  # noqa: TID251 (for the remote shell)

    def service(self, verb: str) -> Command | None:
        """Return the command that starts, stops or restarts the node, if the node is a service."""
        return self.typed(["sudo", "systemctl", verb, SERVICE]) if self.deployment.is_service else None

    @property
    def to_restart(self) -> Command | None:
        """The command that restarts the node's process, if it is known."""
        return pod.to_restart if (pod := self.pod) else self.service("restart")

    @property
    def offline_backup(self) -> Command:
        """The command that saves the stopped node's data. Its arguments are known only for a service."""
        directory, file = (SERVICE_DATA, SAVED_KEYS) if self.deployment.is_service else (DIR, FILE)
        return EngineCommand("backup", directory, file)

    def while_stopped(self, node: str, command: Command) -> Advice:
        """Return the steps that run a command on a stopped node. `node` names it in the sentence."""
        if self.deployment.is_service:
            return Advice(f"stop {node}", self.service("stop"), "then", self.fit(command), "then", self.service("start"))
        if pod := self.pod:
            return pod.while_held(node, self.fit(command))
        return Advice(f"stop {node}, then run on its machine", self.fit(command), "then start the node")


def site_of(status: NodeStatus) -> Site:
    return Site(status.deployment or Deployment(), status.advertised)


def site_among(statuses: Sequence[NodeStatus], node: int | None) -> Site:
    """Return the site of a member. A member that does not answer is taken to run like its peers, if they are
    services or pods.
    """
    for status in statuses:
        if status.node_id == node:
            return site_of(status)
    addresses = [one.membership.nodes[node] for one in statuses if node is not None and node in one.membership.nodes]
    if not addresses:
        return Site()
    if pod_at(addresses[0].management):
        return Site(statuses[0].deployment or Deployment(), addresses[0])
    if all(one.deployment == SHIPPED for one in statuses):  # all run as the standard service, with its default paths
        return Site(SHIPPED, addresses[0])
    return Site()
