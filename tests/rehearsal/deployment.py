"""Deploys the cluster: with the two commands of the README, or by hand."""

from __future__ import annotations

import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from tests.acceptance.pages import calm
from tests.rehearsal.balancer import admit_balancer
from tests.rehearsal.hosts import Host
from tests.rehearsal.image import DEBIAN_PYTHON, PYTHON
from tests.rehearsal.names import NAME, with_names
from tests.rehearsal.shell import Shell
from tests.rehearsal.wheels import RELEASED_WHEELS, ROOT, WHEELS
from tests.samples import commands

APPLY: Final = "raftctl cluster apply --yes"
CREATE_TOKEN: Final = "raftctl token create write shop"
CREATE_DEPOT_TOKEN: Final = "raftctl token create write {} --prefix depot/"
SHORT_PATH: Final = "Defaults secure_path=/sbin:/bin:/usr/sbin:/usr/bin\n"
"""As in the RHEL family, sudo does not search /usr/local/bin."""
BY_HAND: Final = """
sudo /usr/bin/python3 -m venv /opt/raft
sudo /opt/raft/bin/pip install --quiet --no-index --find-links wheels raftctl
sudo useradd --system raft
sudo ln -s /opt/raft/bin/raftctl /opt/raft/bin/raft-engine /usr/local/bin/
sudo cp /opt/raft/share/raftctl/deploy/systemd/* /etc/systemd/system/
sudo install -D -o raft -m 600 -t /etc/raft orders-*/*
sudo ln -s /var/lib/raft /etc/raft/data
sudo sed -i 's|^data_dir *=.*|data_dir = "/var/lib/raft"|' /etc/raft/node.toml
sudo systemctl enable --now raft-engine
"""


def documented() -> tuple[str, str]:
    """Return the README's two commands, as a script types them for the rehearsal's cluster and host names."""
    lines = commands((ROOT / "README.md").read_text("utf-8"))
    create, apply = (line.replace("orders", NAME) for line in lines if line.startswith("raftctl cluster "))
    return with_names(create), f"{apply} --yes"


def install_raftctl(operator: Shell, wheels: Path) -> None:
    """Give the operator the directory `wheels`, and the raftctl that is in it."""
    shutil.rmtree(operator.home / "wheels", ignore_errors=True)
    shutil.copytree(wheels, operator.home / "wheels")
    python = DEBIAN_PYTHON if wheels == RELEASED_WHEELS else PYTHON
    operator.type_in_linux(f"rm -rf .local/bin/python* .local/lib && {python} -m venv .local")
    operator.type_in_linux(".local/bin/pip install -qU --no-index --find-links wheels raftctl")


def accept_host_key(operator: Shell, host: Host) -> None:
    """The manual's commands for ssh name a machine by its IPv4 address, and the others by its name."""
    operator.type(f"ssh-keyscan {host.address} {host.ipv4} >>.ssh/known_hosts")


def deploy(operator: Shell, hosts: dict[int, Host], *, is_calm: bool, wheels: Path = WHEELS) -> float:
    """Form the cluster `NAME`, and return how many seconds that took. The clients' token is in `shop.token`."""
    install_raftctl(operator, wheels)
    began = time.monotonic()
    create, apply = documented()
    operator.type(create)
    operator.type(CREATE_TOKEN)
    _prepare(operator, hosts, is_calm=is_calm)
    operator.type(apply)
    return time.monotonic() - began


def deploy_last_release(operator: Shell, hosts: dict[int, Host], *, is_calm: bool) -> float:
    return deploy(operator, hosts, is_calm=is_calm, wheels=RELEASED_WHEELS)


def deploy_by_hand(operator: Shell, hosts: dict[int, Host], *, is_calm: bool) -> float:
    """Deploy the last release without `cluster apply`."""

    def set_up(node: int) -> None:
        operator.type(f"scp -r wheels {NAME}-{node} {hosts[node].address}:")
        for line in BY_HAND.strip().splitlines():
            operator.type_on(hosts[node], line)

    install_raftctl(operator, RELEASED_WHEELS)
    began = time.monotonic()
    operator.type_in_linux(documented()[0])
    operator.type_in_linux(CREATE_TOKEN)
    _prepare(operator, hosts, is_calm=is_calm)
    with ThreadPoolExecutor() as terminals:
        list(terminals.map(set_up, hosts))
    operator.type_in_linux("raftctl init")
    return time.monotonic() - began


def _prepare(operator: Shell, hosts: dict[int, Host], *, is_calm: bool) -> None:
    for node, host in hosts.items():
        accept_host_key(operator, host)
        host.path("/etc/sudoers.d/path").write_text(SHORT_PATH)
        if is_calm:
            calm(operator.home / f"{NAME}-{node}/node.toml")
    admit_balancer(operator, hosts)
    operator.type_in_linux(CREATE_DEPOT_TOKEN.format("depot"))
