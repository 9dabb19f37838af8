"""The running lab with its operator, which is all that an event needs. Its state is in the hosts, not in this object."""

from __future__ import annotations

import json
import shutil
from collections.abc import Mapping
from typing import Any, Final

from tests.rehearsal.kubernetes import images, volumes
from tests.rehearsal.kubernetes.machines import DESK, WORKERS, Machine
from tests.rehearsal.kubernetes.writer import Writer
from tests.rehearsal.programs import require, wait_until
from tests.rehearsal.shell import Shell
from tests.rehearsal.wheels import ROOT
from tests.samples import commands, sections

NAMESPACE: Final = "data"
"""That of the events' release, and of the operator's context for the lab's own commands."""
FIRST_NAMESPACE: Final = "default"
"""The current namespace for each command that names `NAMESPACE`, as those of the guide do. It may have a first release."""
LOGS: Final = ROOT / "build/rehearsal-kubernetes"
GUIDE: Final = "kubernetes.md"
MANIFESTS_GUIDE: Final = "../deploy/kubernetes/README.md"
RAFTCTL: Final = "kubectl exec deploy/raftctl -- raftctl"


def shown(heading: str, words: Mapping[str, object] | None = None) -> list[str]:
    """Return the commands in the code blocks of a section of the guide, with `words` in place of its examples.

    The placeholder for the namespace always becomes that of the lab.
    """
    lines = commands((sections("upgrade.md") | sections(GUIDE) | sections(MANIFESTS_GUIDE)).get(heading, ""))
    require(lines, f"{GUIDE} has no commands in a section {heading!r}")
    for example, real in (words or {}).items():
        require(any(example in line for line in lines), f"no command in {heading!r} of {GUIDE} contains {example!r}")
        lines = [line.replace(example, str(real)) for line in lines]
    return [line.replace("NAMESPACE", NAMESPACE) for line in lines]


class Operator(Shell):
    """Shows if a part of a printed command lacks its namespace, because that part then acts on the first release."""

    def type(self, line: str, code: int = 0) -> str:
        elsewhere = "export KUBECONFIG=~/.kube/first && " if f" -n {NAMESPACE} " in line else ""
        return super().type(elsewhere + line, code)


class Lab:
    def __init__(self) -> None:
        LOGS.mkdir(parents=True, exist_ok=True)
        self.desk = Machine("desk", DESK)
        self.workers = {name: Machine(name, number) for name, number in WORKERS.items()}
        self.operator = Operator(self.desk, LOGS / "operator.log")
        self.writer = Writer(self.operator)

    def follow(self, heading: str, words: Mapping[str, object] | None = None) -> list[str]:
        """Type every command of a section of the guide, and return their outputs."""
        return [self.operator.type(line) for line in shown(heading, words)]

    def raftctl(self, arguments: str, code: int = 0) -> Any:
        """Run raftctl in its pod, and return the field `data` of the result."""
        return self.operator.data(f"{RAFTCTL} {arguments}", code)

    def get(self, what: str) -> Any:
        """Return the result of `kubectl get`, which stays out of the transcript."""
        return json.loads(self._kubectl("get", *what.split(), "--output=json"))

    def apply(self, *manifests: Mapping[str, Any]) -> None:
        self.desk.path("/tmp/manifests.json").write_text(
            json.dumps({"apiVersion": "v1", "kind": "List", "items": manifests})
        )
        self._kubectl("apply", "--server-side", "--filename=/tmp/manifests.json")

    def wait_until_running(self, *pods: str) -> None:
        """Wait until these pods exist and run. They need not be ready."""

        def are_running() -> bool:
            lasting = [pod for pod in self.get("pods")["items"] if "deletionTimestamp" not in pod["metadata"]]
            return {pod["metadata"]["name"] for pod in lasting if pod["status"]["phase"] == "Running"}.issuperset(pods)

        wait_until(are_running, f"the pods {', '.join(pods)} run", pause_s=1)

    def load_images(self, *loaded: images.Image) -> None:
        for worker in filter(Machine.is_on, self.workers.values()):
            for image in loaded:
                images.load(image, worker)

    def install_raftctl(self, image: images.Image) -> None:
        """Give the operator the raftctl of an image."""
        images.install_programs(image, self.desk)

    def refresh(self) -> None:
        """Give the operator `deploy/` as it is now, `released/deploy/` and `older/deploy/`. Provide free volumes."""
        for tree, name in ((ROOT, "deploy"), (images.RELEASED_TREE, "released/deploy"), (images.OLDER_TREE, "older/deploy")):
            shutil.rmtree(self.operator.home / name, ignore_errors=True)
            shutil.copytree(tree / "deploy", self.operator.home / name)
        self.desk.run("sh", "-c", "chown -R op: ~op/deploy ~op/released ~op/older")
        workers = filter(Machine.is_on, self.workers.values())
        if further := volumes.further_volumes(self.get("persistentvolumes")["items"], workers):
            self.apply(volumes.STORAGE_CLASS, *further)

    def reset(self) -> None:
        """Empty the namespace and the operator's home, and make all workers usable again."""
        for worker in self.workers.values():
            if not worker.is_on():
                worker.boot()
        self._kubectl("uncordon", *self.workers)
        self._kubectl("delete", "namespace", NAMESPACE, "--ignore-not-found")
        self._kubectl("create", "namespace", NAMESPACE)
        self._kubectl("wait", "--for=create", "serviceaccount/default", "--timeout=4m")
        self.operator.type("rm -rf -- * .config .local .cache")
        self.refresh()

    def keep_logs(self) -> None:
        for host in filter(Machine.is_on, (self.desk, *self.workers.values())):
            (LOGS / f"{host.name}.log").write_text(host.journal(), "utf-8")
        script = "kubectl get pods,pvc,events -o wide; kubectl get pods -o name | xargs -rn1 kubectl logs --prefix"
        pods = self.desk.attempt("env", "KUBECONFIG=/etc/kubernetes/config", "sh", "-c", script)
        (LOGS / "pods.log").write_text(pods.stdout + pods.stderr, "utf-8")

    def _kubectl(self, *words: str) -> str:
        return self.desk.run("kubectl", "--kubeconfig=/etc/kubernetes/config", "--cache-dir=/tmp/kubectl", *words)
