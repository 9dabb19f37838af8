"""Recognises nodes that run in pods of Kubernetes, and has the advice for them.

A pod is known by its name in the DNS, so that a node is recognised even if it is down or old.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from raftctl.advice import Advice, Command, Placeholder, Step, Words
from raftctl.config.endpoint_url import host_and_port
from raftctl.config.environment import variable

_FULL_NAME: Final = re.compile(r"(?P<pod>[a-z0-9-]+-\d+)\.[a-z0-9-]+\.(?P<namespace>[a-z0-9-]+)\.svc(?:\..*)?")
_SHORT_NAME: Final = re.compile(r"(?P<pod>(?P<set>[a-z0-9-]+)-\d+)\.(?P=set)")
"""As in the chart, the Service has the name of the StatefulSet. A machine `db-1.lan` does not match."""
_UNKNOWN_NAMESPACE: Final = Placeholder("NAMESPACE")
_HOLD: Final = "/run/raft/hold"
"""While this file exists, the container of the chart starts no node."""


def _section(heading: str) -> str:
    return f'"{heading}" in docs/kubernetes.md'


REBUILD: Final = _section("Rebuild a node")
RESTORE: Final = _section("Restore a backup")
EMPTY: Final = _section("Empty the volumes")
DEAD_MACHINE: Final = _section("If a machine is dead")
RECOVER: Final = _section("Recover from a lost majority")
SETTINGS: Final = _section("Change settings, or upgrade")
CREDENTIALS: Final = _section("Change certificates and tokens")
ADD: Final = _section("Add nodes")
REMOVE: Final = _section("Remove nodes")
BACK_UP: Final = _section("Back up")
IF_NEW: Final = "if the pod has just started, wait half a minute, until its name has the new address"


class Pod(NamedTuple):
    """A pod, or a workload such as `deploy/raftctl`, for which kubectl chooses one."""

    name: str
    namespace: str

    def kubectl(self, *words: str) -> Command:
        """Return a command of kubectl for the pod's namespace. Another namespace may have a pod of the same name."""
        return Words("", "kubectl", "-n", self.namespace, *words)

    def typed(self, words: Sequence[str], *, asks: bool = False) -> Command:
        """Return a command that runs in the pod. A command that `asks` a question needs a terminal."""
        if "-" in words:  # it reads standard input
            return self.kubectl("exec", "-i", self.name, "--", *words)
        terminal_option = ["-it"] if asks else []
        return self.kubectl("exec", *terminal_option, self.name, "--", *words)

    def while_held(self, node: str, command: Command) -> Advice:
        """Return the steps that run a command while the pod runs without its node."""
        hold = self.typed(["sh", "-c", f"touch {_HOLD} && kill 1"])
        return Advice(f"stop {node}", hold, "when its container has restarted", command, "then", self.to_release)

    @property
    def to_release(self) -> Command:
        """The command that lets a held node start."""
        return self.typed(["rm", _HOLD])

    @property
    def to_describe(self) -> Command:
        return self.kubectl("describe", "pod", self.name)

    @property
    def to_restart(self) -> Command:
        """The StatefulSet creates the pod again, with the same volume."""
        return self.kubectl("delete", "pod", self.name)

    @property
    def to_start(self) -> Advice:
        """How to find out why the pod does not run. Kubernetes starts it as soon as it can."""
        return Advice(
            f"to see why {self.name} is Pending or restarts",
            self.to_describe,
            "if there is no such pod, check the number of replicas",
            self.kubectl("get", "statefulset", self.name.rpartition("-")[0]),
            f"if its kubelet is gone, see {DEAD_MACHINE}",
        )


def pod_at(url: str) -> Pod | None:
    """Return the pod that a management URL names. A short name is a pod's only if raftctl runs in a pod too."""
    if (host_port := host_and_port(url)) is None:
        return None
    host = host_port[0]
    if found := _FULL_NAME.fullmatch(host):
        return Pod(found["pod"], found["namespace"])
    if "KUBERNETES_SERVICE_HOST" in os.environ and (found := _SHORT_NAME.fullmatch(host)):
        return Pod(found["pod"], _own_namespace())
    return None


def _own_namespace() -> str:
    """Only the chart tells it. An application's pod may resolve the short names of another namespace than its own."""
    return variable("NAMESPACE") or _UNKNOWN_NAMESPACE


def raftctl_pod() -> Pod | None:
    """Return the pod in which the operator runs raftctl with `kubectl exec`, if this raftctl runs in a pod of the chart."""
    workload = variable("WORKLOAD")
    return Pod(workload, _own_namespace()) if workload else None


def is_set_up_for(workload: Pod, url: str) -> bool:
    """Return whether the chart gives a workload the endpoints and the credentials of the cluster at `url`."""
    node = pod_at(url)
    if node is None or node.namespace != workload.namespace:
        return False
    stateful_set = node.name.rpartition("-")[0]
    return workload.name in {f"deploy/{stateful_set}ctl", f"deploy/{stateful_set}-backups"}


def with_recovery_in_pods(advice: Advice) -> Advice:
    """Return the advice with each bare `recover plan` replaced by a pointer to the guide.

    That command needs reports from pods in which no node runs.
    """

    def fitted(step: Step) -> Step:
        if step.command is None or step.command.path != "recover plan" or step.command.options:
            return step
        pointer = f"follow {RECOVER}"
        return Step(f"{step.text}, {pointer}" if step.text else pointer)

    return Advice(*map(fitted, advice.steps))
