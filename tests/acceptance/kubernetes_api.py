"""A real API server of Kubernetes."""

from __future__ import annotations

import contextlib
import json
import os
import secrets
import subprocess
import sys
from pathlib import Path

from tests.acceptance.cluster import wait_until
from tests.certificates import Authority
from tests.ports import free_ports


class Kubernetes:
    def __init__(self, directory: Path, stack: contextlib.ExitStack) -> None:
        self.directory, self._stack = directory, stack
        self._servers: list[subprocess.Popen[bytes]] = []
        self._watches: dict[Path, subprocess.Popen[bytes]] = {}
        self._environment = {
            "PATH": f"{sys.prefix}/bin:{os.environ['PATH']}",
            "HOME": str(directory),
            "KUBECONFIG": str(directory / "kubeconfig"),
        }

    def start_api_server(self, store: str) -> None:
        """`store`: its options for etcd."""
        api = f"127.0.0.1:{free_ports(1)[0]}"
        authority, token = Authority(self.directory / "pki"), secrets.token_hex()
        cert, key = authority.issue("api", "127.0.0.1")
        (self.directory / "users.csv").write_text(f"{token},admin,1,system:masters\n")
        config = {
            "current-context": "test",
            "clusters": [
                {"name": "test", "cluster": {"server": f"https://{api}", "certificate-authority": str(authority.file)}}
            ],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": "data"}}],
        }
        (self.directory / "kubeconfig").write_text(json.dumps(config))
        self._launch(
            f"kube-apiserver {store} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 "
            f"--secure-port={api.partition(':')[2]} --endpoint-reconciler-type=none --token-auth-file=users.csv "
            f"--tls-cert-file={cert} --tls-private-key-file={key} --service-cluster-ip-range=10.96.0.0/24 "
            f"--service-account-issuer=https://{api} --service-account-key-file={cert} --service-account-signing-key-file={key}"
        )
        wait_until(lambda: self.run("kubectl get --raw /readyz || sleep 0.5").stdout == "ok", "the API server is ready")

    def _launch(self, line: str) -> None:
        words = line.split()
        with (self.directory / f"{words[0]}.log").open("wb") as log:
            process = subprocess.Popen(words, cwd=self.directory, env=self._environment, stdout=log, stderr=log)
        self._servers.append(process)
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)

    def run(self, line: str) -> subprocess.CompletedProcess[str]:
        for server in self._servers:
            assert server.poll() is None, (self.directory / f"{server.args[0]}.log").read_text()[-2000:]
        command = ["bash", "-o", "pipefail", "-c", line]
        return subprocess.run(
            command, cwd=self.directory, env=self._environment, capture_output=True, text=True, timeout=120, check=False
        )

    def watch(self, path: str) -> Path:
        """Begin one watch, which is not renewed; return the file of its events."""
        file = self.directory / f"watch-{len(self._watches)}.json"
        with file.open("wb") as events:
            command = ["kubectl", "get", "--raw", f"{path}?watch=1"]
            self._watches[file] = subprocess.Popen(command, env=self._environment, stdout=events, stderr=events)
        self._stack.callback(self._watches[file].wait)
        self._stack.callback(self._watches[file].kill)
        return file

    def has_ended(self, watch: Path) -> bool:
        return wait_until(lambda: self._watches[watch].poll() is not None, "the watch has ended")

    def must(self, line: str) -> str:
        done = self.run(line)
        assert (done.returncode, "Warning" in done.stderr) == (0, False), f"{line}\n{done.stderr}"
        return done.stdout
