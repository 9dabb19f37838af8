"""The procedures of docs/kubernetes.md work on pods that start as they would there: their script,
variables and mounts, an unprivileged user, a read-only root. The test stands in for kubectl.
"""

from __future__ import annotations

import itertools
import json
import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import httpx
import pytest

from tests.acceptance.cluster import DEADLINE_S, RAFT, ROOT, wait_until
from tests.acceptance.kubernetes_page import commands_of, manifest

pytestmark = pytest.mark.full

USER = "10001"
PODS = (0, 1, 2)
TIMERS = "[raft]\n" + "".join(f"{name} = {value}\n" for name, value in RAFT.items())
"""With the default timers, a stall of 300 ms causes an election, which `doctor` reports as a problem."""


def address(pod: int) -> str:
    """Each pod has its own on the loopback interface, so that all of them can use the same ports."""
    return f"127.9.{pod + 1}.1"


class Pods:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.node, self.operator = (manifest(kind)["spec"]["template"]["spec"] for kind in ("StatefulSet", "Deployment"))
        self.settings = manifest("ConfigMap")["data"]
        self.running: dict[int, subprocess.Popen[bytes]] = {}
        self._versions = itertools.count()
        (directory / "hosts").write_text("".join(f"{address(pod)} raft-{pod}.raft\n" for pod in PODS))

    def follow(self, heading: str) -> None:
        for line in commands_of(heading):
            self.type(line)

    def type(self, line: str) -> None:
        words = line.split()
        match words:
            case ["raftctl", *_]:
                self.shell(line)
            case ["kubectl", "exec", *_]:
                self.shell(f"{self.in_operator_pod()} {line.partition(' -- ')[2]}")
            case ["kubectl", "create", "secret", "generic", name, *_]:
                self.write_secret(name, self.shell(f"echo {line.partition('|')[0]}").split())
            case ["kubectl", "apply", *_] | ["kubectl", "scale", *_, "--replicas=3"]:
                self.start(*PODS)
            case ["kubectl", "scale", *_, "--replicas=0"]:
                self.stop(*PODS)
            case ["kubectl", "rollout", "status", _]:
                wait_until(lambda: all(self.answers(pod, "/readyz") for pod in PODS), "the pods are ready")
            case ["kubectl", "patch", "configmap", *_]:
                removed = json.loads(shlex.split(line)[-1])["data"]
                self.settings = {name: text for name, text in self.settings.items() if name not in removed}
            case ["kubectl", "delete", "pvc", *claims]:
                for claim in (claim for claim in claims if not claim.startswith("-")):
                    (self.directory / claim).rename(self.directory / f"{next(self._versions)}.lost")
            case ["kubectl", "delete", "pod", name]:
                self.stop(int(name[-1]))
                wait_until(self.has_leader, "one of the other pods leads")
                self.start(int(name[-1]))
            case _:
                pytest.fail(f"no stand-in for: {line}")

    def shell(self, line: str) -> str:
        environment = {"PATH": f"{sys.prefix}/bin:{os.defpath}", "HOME": str(self.directory)}
        done = subprocess.run(
            ["bash", "-c", line],
            cwd=self.directory,
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, f"{line[-200:]}\n{done.stdout}{done.stderr}"
        return done.stdout

    def ctl(self, arguments: str) -> str:
        return self.shell(f"{self.in_operator_pod()} raftctl {arguments}")

    def write_secret(self, name: str, words: list[str]) -> None:
        """As the kubelet does: the files are links through `..data`, which is turned."""
        volume = self.directory / f"secret-{name}"
        version = volume / f"..{next(self._versions)}"
        version.mkdir(parents=True)
        for source in (word.removeprefix("--from-file=") for word in words if word.startswith("--from-file=")):
            key, _, file = source.rpartition("=")
            key = key or Path(file).name
            shutil.copyfile(self.directory / file, version / key)
            (version / key).chmod(0o400)
            if not (volume / key).is_symlink():
                (volume / key).symlink_to(f"..data/{key}")
        (volume / "..new").symlink_to(version.name)
        (volume / "..new").replace(volume / "..data")

    def inside(self, spec: dict, name: str) -> list[str]:
        """Return the command before which a program runs as it does in a pod."""
        (container,) = spec["containers"]
        volumes = {volume["name"]: volume for volume in spec["volumes"]}
        words = ["bwrap"]
        for mount in container["volumeMounts"]:
            secret = volumes.get(mount["name"], {}).get("secret")
            source = self.directory / (f"secret-{secret['secretName']}" if secret else f"{mount['name']}-{name}")
            source.mkdir(exist_ok=True)
            words += ["--ro-bind" if mount.get("readOnly") else "--bind", str(source), mount["mountPath"]]
        words += [each for path in ("/usr", sys.base_prefix, sys.prefix, str(ROOT)) for each in ("--ro-bind", path, path)]
        words += [each for link in ("bin", "lib", "lib64") for each in ("--symlink", f"usr/{link}", f"/{link}")]
        words += ["--ro-bind", str(self.directory / "hosts"), "/etc/hosts", "--dev", "/dev", "--proc", "/proc"]
        words += ["--remount-ro", "/", "--unshare-user", "--uid", USER, "--gid", USER, "--die-with-parent", "--clearenv"]
        variables = {"HOSTNAME": name, "HOME": "/nonexistent", "PATH": f"{sys.prefix}/bin:/usr/bin"}
        variables["PYTHONPATH"] = str(ROOT)  # the build under test
        variables |= {"RAFTCTL_REQUEST_TIMEOUT": "30s", "RAFTCTL_TIMEOUT": f"{DEADLINE_S:g}s"}
        variables |= {variable["name"]: variable["value"] for variable in container.get("env", [])}
        words += [each for variable in variables.items() for each in ("--setenv", *variable)]
        return [*words, "--chdir", container.get("workingDir", "/")]

    def in_operator_pod(self) -> str:
        return shlex.join(self.inside(self.operator, "raftctl"))

    def start(self, *pods: int) -> None:
        (container,) = self.node["containers"]
        for pod in pods:
            template = self.directory / f"template-raft-{pod}"
            shutil.rmtree(template, ignore_errors=True)
            template.mkdir()
            for name, text in self.settings.items():
                (template / name).write_text(text.replace("0.0.0.0", address(pod)) + TIMERS * (name == "node.toml"))
            command = [*self.inside(self.node, f"raft-{pod}"), *container["command"], *container["args"]]
            with (self.directory / f"log-{pod}").open("ab") as log:
                self.running[pod] = subprocess.Popen(command, stdout=log, stderr=log)
        wait_until(lambda: all(self.answers(pod, "/livez") for pod in pods), "the pods run")

    def stop(self, *pods: int) -> None:
        for pod in pods:
            process = self.running.pop(pod)
            process.terminate()
            process.wait(60)
            wait_until(lambda pod=pod: self.get(pod, "/livez") is None, "the pod has ended")

    def get(self, pod: int, path: str, token: str = "") -> httpx.Response | None:
        """As a probe of the kubelet, which names the address of the pod and checks no certificate."""
        headers = {"Authorization": f"Bearer {(self.directory / token).read_text().strip()}"} if token else {}
        try:
            url = f"https://{address(pod)}:9101{path}"
            return httpx.get(url, headers=headers, verify=False, trust_env=False, timeout=DEADLINE_S)
        except httpx.TransportError:
            return None

    def answers(self, pod: int, path: str, token: str = "") -> bool:
        return (reply := self.get(pod, path, token)) is not None and reply.status_code == 200

    def statuses(self) -> list[dict]:
        return [self.get(pod, "/v1/status", "ann.token").json() for pod in sorted(self.running)]

    def has_leader(self) -> bool:
        statuses = self.statuses()
        return any(all(other["leader"] == one["node_id"] for other in statuses) for one in statuses)


@pytest.fixture
def pods(tmp_path: Path):
    if shutil.which("bwrap") is None:
        pytest.skip("needs bubblewrap")
    made = Pods(tmp_path)
    yield made
    made.stop(*made.running)
    for log in tmp_path.glob("log-*"):
        sys.stdout.write(log.read_text()[-2000:])  # shown if the test fails


def test_the_pods_are_operated_as_the_page_says(pods: Pods):
    pods.follow("Set up")
    pods.follow("Run raftctl")
    pods.ctl("kv put greeting hello")
    first = pods.statuses()

    *changes, doctor = commands_of("Change certificates and tokens")
    for line in changes:
        pods.type(line)
    old = {status["tls"]["certificate"]["fingerprint"] for status in first}
    wait_until(lambda: not old & {status["tls"]["certificate"]["fingerprint"] for status in pods.statuses()}, "renewed")
    wait_until(
        lambda: all(pods.answers(pod, "/v1/kv/greeting?consistency=stale", "shop.token") for pod in PODS), "the token"
    )
    pods.type(doctor)  # it reports a problem while only some nodes have loaded the new token

    job = manifest("CronJob")["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    pods.shell(shlex.join([*pods.inside(job, "job"), *job["containers"][0]["command"]]))

    pods.follow("Rebuild a node")
    assert pods.statuses()[2]["incarnation"] != first[2]["incarnation"]
    pods.ctl("health --wait")

    pods.follow("Back up")
    pods.settings = manifest("ConfigMap")["data"]  # as after another kubectl apply
    pods.follow("Restore a backup")
    assert pods.statuses()[0]["cluster_id"] != first[0]["cluster_id"]
    assert pods.ctl("kv get greeting").strip() == "hello"
    pods.ctl("health --wait")
