"""Three control-plane nodes as kubeadm makes them, on loopback: static pods with TLS and a kubelet
each. raftctl runs on cp1, and an operator types what it prints for the others.
"""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path
from typing import Self

import yaml

from tests.acceptance.cluster import wait_until
from tests.acceptance.etcd_cluster import CURRENT, YES, EtcdCluster, environment
from tests.acceptance.etcd_managers import Kubelet
from tests.certificates import Authority

_STAND_INS = {
    "ssh": 'node=cp${1##*.}; shift; cd "$NODES/$node" && exec sh -c "$(echo "$*" | sed "s#/cp1/#/$node/#g")"',
    "scp": 'node=${3%:}; exec cp "$1" "$2" "$NODES/cp${node##*.}"',
}
"""The node cpN has the address 127.0.0.N, and its files are below cpN where those of cp1 are below cp1."""


class ControlPlane(EtcdCluster):
    def __init__(self, folder: Path, options: tuple[str, ...] = (), count: int = 3) -> None:
        super().__init__(folder, count, options=options, scheme="https", program=CURRENT)
        self.clients = {number: self.clients[1].replace(".1:", f".{number}:") for number in self.clients}
        self.peers = {number: url.replace(".1:", f".{number}:") for number, url in self.peers.items()}
        authority = Authority(folder / "etcd-pki")
        self._server = authority.issue("server", *(f"127.0.0.{number}" for number in self.clients))
        cert, key = authority.issue("healthcheck-client")
        self.tls = {"cacert": authority.file, "cert": cert, "key": key}
        for name in ("bin", *(f"cp{number}" for number in self.clients)):
            (folder / name).mkdir()
        for name, line in _STAND_INS.items():
            (folder / "bin" / name).write_text(f"#!/bin/sh\n{line}\n", "utf-8")
            (folder / "bin" / name).chmod(0o755)
        self._kubelets = [Kubelet(folder / f"cp{number}", self.program) for number in self.clients]
        path = f"{folder}/bin:{Path(self.program).parent}:{os.environ['PATH']}"
        self._environment = environment(folder) | {"PATH": path, "NODES": str(folder)}

    def __enter__(self) -> Self:
        for number in (1, 2, 3):
            self.write_manifest(number, ",".join(f"cp{one}={self.peers[one]}" for one in (1, 2, 3)))
        for kubelet in self._kubelets:
            kubelet.start()
        return self

    def __exit__(self, *_error: object) -> None:
        for kubelet in self._kubelets:
            kubelet.end()

    def write_manifest(self, number: int, initial: str, *more: str) -> None:
        data = str(self.folder / f"cp{number}" / "data")
        options = self.urls_of(number) | {
            "name": f"cp{number}",
            "data-dir": data,
            "initial-cluster": initial,
            "cert-file": self._server[0],
            "key-file": self._server[1],
            "client-cert-auth": "true",
            "trusted-ca-file": self.tls["cacert"],
        }
        command = ["etcd", *(f"--{name}={value}" for name, value in options.items()), *self.options, *more]
        container = {"command": command, "name": "etcd", "volumeMounts": [{"mountPath": data, "name": "etcd-data"}]}
        pod = {"spec": {"containers": [container], "volumes": [{"hostPath": {"path": data}, "name": "etcd-data"}]}}
        (new := self.folder / "new.yaml").write_text(yaml.safe_dump(pod), "utf-8")
        new.rename(self.manifest(number))

    def manifest(self, number: int) -> Path:
        return self.folder / f"cp{number}" / "manifests" / "etcd.yaml"

    def form(self) -> None:
        self.done("context", "add", "cp", "--from-kubeadm", str(self.manifest(1)))
        self.wait_for_health()

    def pid(self, number: int) -> int:
        return int((self.folder / f"cp{number}/etcd.pid").read_text("utf-8"))

    def run_kubelets(self) -> None:
        """Return when the processes are those that the manifests ask for."""
        for kubelet in self._kubelets:
            kubelet.look()

    def power_off(self, *numbers: int) -> None:
        """End members, and return when the others have noticed."""
        for number in numbers:
            self.cut_power(number)
        self.wait_until_settled()

    def cut_power(self, number: int) -> None:
        """End the process. The stand-in for the kubelet starts it again only when its manifest changes."""
        os.kill(self.pid(number), signal.SIGKILL)
        wait_until(lambda: not self.listens(number), f"cp{number} has ended")

    def destroy(self, number: int) -> None:
        """Cut the power of a member, and damage its database, so that it cannot start."""
        self.power_off(number)
        (self.folder / f"cp{number}" / "data/member/snap/db").write_bytes(b"?" * 32768)

    def advice(self, *beginnings: str) -> list[str]:
        """Return the commands of `raftctl doctor` that begin so."""
        printed = " ".join(self.raftctl("doctor").stdout.split())
        found = [re.search(rf"raftctl {beginning}( --[a-z-]+| \d+)*", printed) for beginning in beginnings]
        assert all(found), printed
        return [one[0] for one in found]

    def follow(
        self,
        line: str,
        *,
        code: int = 0,
        types: bool = True,
        until: str | None = None,
        confirms: bool = True,
        off: tuple[int, ...] = (),
    ) -> str:
        """Run a command of raftctl, and type the commands that it prints; return all of its output.

        Args:
            types: if false, Ctrl-C is pressed when the first member is to be started.
            until: Ctrl-C is pressed at the line that begins so, and nothing more is typed.
            confirms: if false, the line gets no options that confirm it.
            off: the machines whose commands are not typed.
        """
        words = [sys.executable, "-m", *shlex.split(line), *(YES if confirms else ())]
        printed, until = "", until if types else "to continue after Ctrl-C"
        with subprocess.Popen(
            words, env=self._environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        ) as run:
            try:
                for text in run.stdout:
                    printed += text
                    if text.startswith("  $ ") and types and not any(f"root@127.0.0.{one}" in text for one in off):
                        subprocess.run(text[4:], shell=True, env=self._environment, check=True, timeout=60)
                    elif until and text.startswith(until):
                        types, until = False, None
                        run.send_signal(signal.SIGINT)
                run.wait()
            finally:
                run.kill()
        print(printed)  # noqa: T201 (shown after a failure)
        assert run.returncode == code
        return printed
