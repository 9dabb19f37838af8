"""Forms a cluster of Debian's etcd service with TLS, and connects raftctl to it with the manual's commands."""

from __future__ import annotations

import shutil
import time
from typing import Final

from tests.rehearsal.deployment import accept_host_key, install_raftctl
from tests.rehearsal.etcd.layouts import variables
from tests.rehearsal.hosts import DATA, Host
from tests.rehearsal.names import name_and_ipv4, with_names
from tests.rehearsal.programs import require, wait_until
from tests.rehearsal.shell import Shell
from tests.rehearsal.wheels import ROOT, WHEELS
from tests.samples import commands, sections

ETCDUTL: Final = ROOT / ".tools/etcd-3.5/etcdutl"
"""Debian 12 has no etcdutl."""
ETCD_3_5: Final = ETCDUTL.with_name("etcd")
NEW_CERTIFICATE: Final = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 365"


def documented(section: str) -> list[str]:
    """Return the commands of raftctl in a section of the guide."""
    return [line for line in commands(sections("etcd.md")[section]) if line.startswith("raftctl ")]


def deploy_etcd(operator: Shell, hosts: dict[int, Host], *, is_calm: bool, version: str) -> float:
    """Form the cluster `cp` of the members cp1 to cp3, and return how many seconds that took."""
    require(ETCDUTL.exists(), f"{ETCDUTL} is missing\nhint: sh scripts/install_etcd.sh")
    install_raftctl(operator, WHEELS)
    shutil.copy(ETCDUTL, operator.home / ".local/bin")
    began = time.monotonic()
    operator.type(f"{NEW_CERTIFICATE} -subj /CN=ca -out ca.crt -keyout ca.key")
    _issue(operator, "client", "DNS:desk")
    for node, host in hosts.items():
        accept_host_key(operator, host)
        _issue(operator, "member", f"DNS:{host.address},DNS:{name_and_ipv4('balancer')[0]}")
        if version == "3.5":
            shutil.copy(ETCD_3_5, host.path("/usr/bin/etcd"))
        host.path("/etc/etcd").mkdir()
        for name in ("ca.crt", "member.crt", "member.key"):
            shutil.copy(operator.home / name, host.path("/etc/etcd"))
        with host.path("/etc/default/etcd").open("a") as file:
            file.write(variables(options_of(node, hosts, is_calm=is_calm)))
        host.path("/etc/fstab").write_text(f"{DATA} /var/lib/etcd none bind\n")
        host.run(
            "sh", "-c", "mount --all && chown -R etcd: /etc/etcd /var/lib/etcd && systemctl enable --now --no-block etcd"
        )
    for host in hosts.values():
        wait_until(lambda host=host: host.attempt("systemctl", "is-active", "etcd").returncode == 0, "etcd has started")
    for line in documented("Connect"):
        operator.type(with_names(line))
    return time.monotonic() - began


def _issue(operator: Shell, name: str, address: str) -> None:
    operator.type(
        f"{NEW_CERTIFICATE} -subj /CN={name} -out {name}.crt -keyout {name}.key -CA ca.crt -CAkey ca.key"
        f" -addext subjectAltName={address} -addext basicConstraints=CA:FALSE"
    )


def options_of(node: int, hosts: dict[int, Host], *, is_calm: bool) -> dict[str, str]:
    """Return etcd's options for a member of a cluster of these hosts."""
    url = f"https://{hosts[node].address}"
    tls = {
        "cert-file": "/etc/etcd/member.crt",
        "key-file": "/etc/etcd/member.key",
        "trusted-ca-file": "/etc/etcd/ca.crt",
        "client-cert-auth": "true",
    }
    return {
        "name": f"cp{node}",
        "initial-cluster": ",".join(f"cp{number}=https://{host.address}:2380" for number, host in hosts.items()),
        "listen-client-urls": "https://0.0.0.0:2379",  # for etcd, that includes IPv6
        "advertise-client-urls": f"{url}:2379",
        "listen-peer-urls": "https://0.0.0.0:2380",
        "initial-advertise-peer-urls": f"{url}:2380",
        **{side + name: value for side in ("", "peer-") for name, value in tls.items()},
        **({"election-timeout": "3000"} if is_calm else {}),
    }
