"""A real kube-apiserver and its controllers take the manifests, and the kubectl commands of
docs/kubernetes.md. There is no kubelet, so the pods stay pending.
"""

from __future__ import annotations

import contextlib
import shutil
from pathlib import Path

import pytest

from tests.acceptance.kubernetes_api import Kubernetes

pytestmark = pytest.mark.full

PROGRAMS = ("etcd", "kube-apiserver", "kube-controller-manager", "kubectl")


def test_kubernetes_takes_the_manifests_and_the_commands_of_the_page(tmp_path: Path):
    if missing := [program for program in PROGRAMS if shutil.which(program) is None]:
        pytest.skip(f"needs {', '.join(missing)} (conda-forge: kubernetes-server, kubernetes-client)")
    with contextlib.ExitStack() as stack:
        kubernetes = Kubernetes(tmp_path, stack)
        kubernetes.start()
        kubernetes.follow("Set up")
        first, secret = kubernetes.until_all_exist(), kubernetes.data_of("secret raft")
        assert {"ca.crt", "tokens", *(f"node-{node}.{end}" for node in "123" for end in ("crt", "key"))} == secret.keys()
        assert {"node.toml"} == kubernetes.data_of("configmap raft").keys()

        kubernetes.follow("Change certificates and tokens")
        assert ["ca.crt"] == [name for name, data in kubernetes.data_of("secret raft").items() if data == secret[name]]

        kubernetes.follow("Rebuild a node")
        second = kubernetes.until_all_exist(none_of=frozenset({first["raft-2"], first["data-raft-2"]}))
        assert {"raft-2", "data-raft-2"} == {name for name in first if first[name] != second[name]}

        kubernetes.follow("Restore a backup")
        kubernetes.until_all_exist(none_of=frozenset(uid for name, uid in second.items() if name.startswith("data-")))

        kubernetes.must("kubectl scale statefulset raft --replicas=4")
        kubernetes.follow("Change settings, or upgrade")
        assert kubernetes.must("kubectl get statefulset raft -o jsonpath={.spec.replicas}") == "4"
        assert kubernetes.must("kubectl get statefulset/raft deploy/raftctl -o jsonpath={..image}").count(":NEW") == 2
        assert {"node.toml"} == kubernetes.data_of("configmap raft").keys()
        kubernetes.follow("Repair automatically")
