"""etcd's bad days under a real kube-apiserver, each mended by the commands that raftctl prints."""

from __future__ import annotations

import contextlib
import json
import re
import shutil
from pathlib import Path

import pytest

from tests.acceptance.cluster import wait_until
from tests.acceptance.etcd_cluster import needs_etcdutl
from tests.acceptance.etcd_control_plane import ControlPlane
from tests.acceptance.kubernetes_api import Kubernetes

pytestmark = pytest.mark.full

_OPTIONS = {"cacert": "cafile", "cert": "certfile", "key": "keyfile"}
_MAPS = "/api/v1/namespaces/data/configmaps"


@needs_etcdutl
def test_kubernetes_agrees_with_the_store_after_a_rebuild_a_full_database_and_restores(tmp_path: Path):
    if missing := [program for program in ("kube-apiserver", "kubectl") if shutil.which(program) is None]:
        pytest.skip(f"needs {', '.join(missing)} (conda-forge: kubernetes-server, kubernetes-client)")
    with contextlib.ExitStack() as stack:
        plane = stack.enter_context(ControlPlane(tmp_path, (f"--quota-backend-bytes={8 << 20}",)))
        plane.form()
        kubernetes = Kubernetes(tmp_path, stack)
        files = " ".join(f"--etcd-{_OPTIONS[name]}={path}" for name, path in plane.tls.items())
        kubernetes.start_api_server(f"--etcd-servers={plane.clients[1]} {files}")
        kubernetes.must("kubectl create namespace data")

        def create(name: str) -> None:
            wait_until(lambda: re.search("created|exists", kubernetes.run(f"kubectl create cm {name} 2>&1").stdout), name)

        def agree_on(*names: str) -> None:
            stored = plane.etcdctl("get", "--prefix", "--keys-only", "/registry/configmaps/data/").stdout.split()
            assert [key.rpartition("/")[2] for key in stored] == [*names]
            for command in ("kubectl get cm -o json", f"kubectl get --raw {_MAPS}?resourceVersion=0"):  # the second: cached

                def listed(command: str = command) -> list[str]:
                    items = json.loads(kubernetes.run(f"sleep 0.2; {command}").stdout or "{}").get("items", [])
                    return sorted(item["metadata"]["name"] for item in items)

                wait_until(lambda: listed() == [*names], f"{command} shows {names}")

        watch = kubernetes.watch(_MAPS)
        create("a")
        plane.follow("raftctl rejoin-node cp1")  # the only endpoint of raftctl and of the API server
        plane.follow("raftctl rejoin-node cp2")
        create("b")
        wait_until(lambda: '"name":"b"' in watch.read_text("utf-8"), "the watch goes on")
        assert '"ERROR"' not in watch.read_text("utf-8")

        plane.fill_up()
        for line in plane.advice("compact", "defragment", "alarm clear"):
            plane.follow(line)
        create("c")
        saved = plane.follow(f"raftctl snapshot save {tmp_path}/cp.db")
        create("d")

        plane.destroy(2)
        plane.destroy(3)
        plane.follow(*plane.advice("backup restore"))
        create("e")
        agree_on("a", "b", "c", "d", "e")

        watch = kubernetes.watch(_MAPS)
        wait_until(lambda: "ADDED" in watch.read_text("utf-8"), "the watch has begun")
        kubernetes.must("kubectl delete cm a")
        wait_until(lambda: "DELETED" in watch.read_text("utf-8"), "the watch sees it")
        plane.follow(re.search(r"raftctl backup restore \S+", saved)[0])
        create("f")
        agree_on("a", "b", "c", "f")
        assert kubernetes.has_ended(watch)  # its client must list again
        plane.wait_for_health()
