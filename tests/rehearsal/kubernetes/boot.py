"""Boots the hosts, and makes a Kubernetes cluster of them."""

from __future__ import annotations

import shutil
from pathlib import Path

from tests.rehearsal.hosts import create_network
from tests.rehearsal.kubernetes import images
from tests.rehearsal.kubernetes.lab import NAMESPACE, Lab
from tests.rehearsal.kubernetes.machines import Machine
from tests.rehearsal.programs import run, wait_until


def boot() -> Lab:
    create_network()
    lab = Lab()
    _route(lab)
    _set_up(lab.desk, "control.sh", NAMESPACE)
    for worker in lab.workers.values():
        worker.path("/etc/kubernetes").mkdir()
        shutil.copy(lab.desk.path("/etc/kubernetes/config"), worker.path("/etc/kubernetes"))
        _set_up(worker, "worker.sh", worker.number)
    lab.load_images(*images.helpers())
    lab.load_images(images.kept(images.NEW), images.kept(images.RELEASED), images.kept(images.OLDER))
    lab.install_raftctl(images.kept(images.NEW))
    wait_until(lambda: len(lab.get("nodes")["items"]) == len(lab.workers), "the kubelets have registered", pause_s=1)
    lab.operator.type("kubectl wait --for=condition=Ready nodes --all --timeout=4m")
    lab.reset()
    return lab


def _route(lab: Lab) -> None:
    """The pods of worker N have the addresses 10.244.N.0/24. Services have 10.96.0.0/16, which any worker translates."""
    for worker in lab.workers.values():
        run("ip", "netns", "exec", worker.name, "sh", "-c", "echo 1 >/proc/sys/net/ipv4/ip_forward")
        run("ip", "-n", worker.name, "route", "add", "10.96.0.0/16", "dev", "eth0")
        for host in (lab.desk, *lab.workers.values()):
            if host is not worker:
                run("ip", "-n", host.name, "route", "add", f"10.244.{worker.number}.0/24", "via", worker.address)
    run("ip", "-n", lab.desk.name, "route", "add", "10.96.0.0/16", "via", lab.workers["n1"].address)


def _set_up(host: Machine, script: str, argument: object) -> None:
    text = "".join(Path(__file__).with_name(name).read_text("utf-8") for name in ("units.sh", script))
    host.run("sh", "-c", text, script, argument)
