"""Runs deploy/container/compose.yaml on Docker Engine, on a host of the rehearsal. It needs root and micromamba.

The cluster begins with the files and the image of the last release, and keeps its volumes when it gets those of this
tree. Then the host, a node's container and another container each run the main commands, and write to every node.
The images are those of the lab for Kubernetes, so the Dockerfile's first stage does not run.
"""

# ruff: noqa: T201 (this is a command, and printing is what it does)

from __future__ import annotations

import os
import shlex
import shutil
import sys
from pathlib import Path
from typing import Final

from tests.rehearsal import manual, sandbox
from tests.rehearsal.hosts import DATA, Host, create_network
from tests.rehearsal.image import IMAGE, build_image
from tests.rehearsal.kubernetes import images, layers
from tests.rehearsal.programs import Failure, require, run
from tests.rehearsal.shell import Shell
from tests.rehearsal.wheels import ROOT

PACKAGES: Final = "docker.io iptables curl"
DOCKER: Final = layers.named("docker", IMAGE, layers.INSTALL, PACKAGES)
LOG: Final = ROOT / "build/rehearsal-compose.log"
COMPOSE: Final = "docker compose -f deploy/container/compose.yaml"
NEIGHBOUR: Final = "docker run --rm --network raft_default --entrypoint '' -e RAFTCTL_STATE=/tmp/raftctl raft-engine"
SERVICES: Final = ("n1:9101", "n2:9101", "n3:9101")
PUBLISHED: Final = ("127.0.0.1:9101", "127.0.0.1:9102", "127.0.0.1:9103")
START_DOCKER: Final = f"""
mount -o bind /proc/sys/net /proc/sys/net && mount -o remount,bind,rw /proc/sys/net  # the settings of the host's own network
mkdir -p /etc/docker
echo '{{"data-root": "{DATA}/docker", "exec-opts": ["native.cgroupdriver=cgroupfs"]}}' >/etc/docker/daemon.json
usermod --append --groups docker op
systemctl start docker
"""
APPLICATION: Final = """
import sys, urllib.request as r
for node in sys.argv[1:]:
    r.urlopen(r.Request(f"http://{node}/v1/kv/app", node.encode(), method="PUT"))
    assert all(r.urlopen(f"http://{other}/v1/kv/app").read() == node.encode() for other in sys.argv[1:])
"""


class DockerHost(Host):
    image = f"{DOCKER}:{IMAGE}"


def build_docker() -> None:
    if DOCKER.exists():
        return
    print("Installing Docker Engine and Compose for the host.")
    layer = layers.changes(layers.INSTALL.format(PACKAGES) + "rm /etc/systemd/system/*.wants/docker*", below=[IMAGE])
    run(
        "install",
        "-D",
        "-t",
        layer / "usr/local/lib/docker/cli-plugins",
        layers.from_conda("docker-compose") / "docker-compose",
    )
    layers.keep(layer, DOCKER)


def start(host: Host, operator: Shell, name: str, tree: Path) -> None:
    """Start the cluster with an image and the files of its tree, on the volumes that exist."""
    image = images.kept(name)
    images.save(image, host.path("/tmp/image.tar"))
    images.install_programs(image, host)
    shutil.copytree(tree / "deploy", operator.home / "deploy", dirs_exist_ok=True)
    operator.type(f"docker load -i /tmp/image.tar && docker tag {name} raft-engine")
    operator.type(f"{COMPOSE} up -d --wait")
    operator.type(f"raftctl -e {PUBLISHED[0]} health --wait --timeout 2m")


def operate(operator: Shell, raftctl: str) -> None:
    """Run the main commands. Each node is their target once, so that leaders and followers are."""
    for node in (1, 2, 3):
        operator.type(f"{raftctl} trigger elect --node {node} --yes --confirm demo")
        operator.type(f"{raftctl} health --wait")
        operator.type(f"{raftctl} kv put by-raftctl {node}")
        require(operator.type(f"{raftctl} kv get by-raftctl").strip() == str(node), f"{raftctl} reads an old value")
        require("3 of 3 voters up" in operator.type(f"{raftctl} status"), f"{raftctl} does not see every node")
    operator.type(f"{raftctl} purge-log --upto snapshot --all --snapshot --yes --confirm demo")
    for node in (1, 3):
        operator.type(f"{raftctl} rejoin-node {node} --yes --confirm demo")
    operator.type(f"{raftctl} doctor")


def rehearse() -> None:
    LOG.parent.mkdir(exist_ok=True)
    LOG.unlink(missing_ok=True)
    create_network()
    host = DockerHost("desk", 100)
    host.run("sh", "-ec", START_DOCKER)
    operator = Shell(host, LOG)
    start(host, operator, images.RELEASED, images.RELEASED_TREE)
    operator.type(f"raftctl -e {PUBLISHED[0]} kv put old kept")
    start(host, operator, images.NEW, ROOT)
    require(operator.type(f"raftctl -e {PUBLISHED[0]} kv get old").strip() == "kept", "the upgrade lost a key")
    operator.type(f"raftctl -e {PUBLISHED[0]} finish-upgrade --yes --confirm demo")
    print(f"The volumes of {images.RELEASED} work.")
    for raftctl in (
        f"raftctl -e {PUBLISHED[0]}",
        f"{COMPOSE} exec n2 raftctl",
        f"{NEIGHBOUR} raftctl -e {','.join(SERVICES)}",
    ):
        operate(operator, raftctl)
        print(f"The main commands work with: {raftctl}")
    for python, nodes in (("python3", PUBLISHED), (f"{NEIGHBOUR} python3", SERVICES)):
        operator.type(f"{python} -c {shlex.quote(APPLICATION)} {' '.join(nodes)}")
        print(f"An application writes and reads at {', '.join(nodes)}.")
    operator.type(f"{COMPOSE} down --volumes")
    _build, *lines = manual.shown("cluster.md", "Containers")
    for line in lines:
        operator.type(line)
    print("The manual's commands work on new volumes.")


def main() -> int:
    os.umask(0o022)  # the users of the host must be able to read their files
    sys.stdout.reconfigure(line_buffering=True)
    try:
        if sys.argv[1:] == ["--inside"] and os.getpid() == 1:
            rehearse()
            return 0
        with sandbox.prepared():
            build_image()
            build_docker()
            print(f"Building the images. Commands are kept in {LOG.relative_to(ROOT)}.")
            images.build_of_this_tree()
            images.build_of_last_release()
            return sandbox.run_inside(sys.executable, "-m", "tests.rehearsal.compose", "--inside")
    except Failure as failure:
        print(f"error: {str(failure).strip()}", file=sys.stderr)
        return 1


if __name__ == "__main__":
    sys.exit(main())
