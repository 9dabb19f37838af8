"""The pods of deploy/kubernetes start as they would there: their script and files, an unprivileged
user, a read-only root.
"""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.acceptance.cluster import ROOT, wait_until

USER = "10001"
PODS = (0, 1, 2)


class Pods:
    """`address`: of a pod's own on the loopback interface, so that all of them can use the same
    ports.
    """

    def __init__(self, directory: Path) -> None:
        text = (ROOT / "deploy/kubernetes/raft.yaml").read_text()
        documents = {each["kind"]: each for each in yaml.safe_load_all(text)}
        [self.container] = documents["StatefulSet"]["spec"]["template"]["spec"]["containers"]
        self.directory = directory
        self.secret = directory / "certs"
        self.hosts = directory / "hosts"
        self.hosts.write_text("".join(f"{self.address(pod)} raft-{pod}.raft\n" for pod in PODS))
        for pod in PODS:
            (directory / f"data-{pod}").mkdir()
            template = directory / f"template-{pod}" / "node.toml"
            template.parent.mkdir()
            template.write_text(documents["ConfigMap"]["data"]["node.toml"].replace("0.0.0.0", self.address(pod)))
        self.raftctl("cert", "ca", "--domain", "orders")
        self.raftctl("cert", "node", *(f"{pod + 1}=raft-{pod}.raft" for pod in PODS))
        (self.secret / "tokens").write_text(self.raftctl("token", "admin", "ann"))
        (self.secret / "tokens").chmod(0o600)

    @staticmethod
    def address(pod: int) -> str:
        return f"127.9.{pod + 1}.1"

    def raftctl(self, *arguments: str) -> str:
        """Run raftctl in the directory; it must succeed."""
        command = [sys.executable, "-m", "raftctl", *arguments]
        done = subprocess.run(command, cwd=self.directory, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def inside(self, pod: int) -> list[str]:
        """Return the command before which a program runs as it does in a pod."""
        paths = ("/usr", sys.base_prefix, sys.prefix, ROOT)
        read_only = [each for path in paths for each in ("--ro-bind", str(path), str(path))]
        links = [each for name in ("bin", "lib", "lib64") for each in ("--symlink", f"usr/{name}", f"/{name}")]
        mounts = {
            f"template-{pod}": "/etc/raft/template",
            "certs": "/etc/raft/secret",
            "hosts": "/etc/hosts",
        }
        bound = [each for name, path in mounts.items() for each in ("--ro-bind", str(self.directory / name), path)]
        writable = [
            "--bind",
            str(self.directory / f"data-{pod}"),
            "/var/lib/raft",
            "--tmpfs",
            "/run/raft",
        ]
        own = ["--dev", "/dev", "--proc", "/proc", "--remount-ro", "/", "--unshare-user", "--uid", USER, "--gid", USER]
        environment = ["--setenv", "HOSTNAME", f"raft-{pod}", "--setenv", "PATH", f"{sys.prefix}/bin:/usr/bin"]
        return ["bwrap", "--tmpfs", "/tmp", *read_only, *links, *bound, *writable, *own, "--die-with-parent", *environment]

    def start(self, pod: int) -> subprocess.Popen[bytes]:
        command = [*self.inside(pod), *self.container["command"], *self.container["args"]]
        with (self.directory / f"log-{pod}").open("wb") as log:
            return subprocess.Popen(command, stdout=log, stderr=log)

    def condition(self) -> str:
        """Return what `raftctl health` says from inside the first pod."""
        options = ["-e", "https://raft-0.raft:9101", "--cacert", "/etc/raft/secret/ca.crt", "-o", "json"]
        token = (self.directory / "ann.token").read_text().strip()
        command = [*self.inside(0), "--setenv", "RAFTCTL_TOKEN", token, "raftctl", "health", *options]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        return json.loads(done.stdout)["data"]["condition"] if done.stdout else done.stderr


@pytest.mark.exhaustive
def test_three_pods_form_a_cluster_with_tls(tmp_path: Path):
    if shutil.which("bwrap") is None:
        pytest.skip("needs bubblewrap")
    pods = Pods(tmp_path)
    running = [pods.start(pod) for pod in PODS]
    try:
        wait_until(lambda: pods.condition() == "ok", "the cluster is healthy")
    except AssertionError as error:
        logs = [(tmp_path / f"log-{pod}").read_text()[-2000:] for pod in PODS]
        raise AssertionError("\n".join([str(error), pods.condition(), *logs])) from error
    finally:
        for each in running:
            each.terminate()
            each.wait(60)
