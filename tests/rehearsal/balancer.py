"""A machine with HAProxy in front of the cluster, as docs/balancers.md describes it."""

from __future__ import annotations

import re
from typing import Final

from tests.rehearsal.cluster import Cluster
from tests.rehearsal.deployment import NAME
from tests.rehearsal.manual import block
from tests.rehearsal.names import NamedHost
from tests.rehearsal.programs import require

PAGE: Final = "balancers.md"
PORT: Final = 9100
RAFTCTL_PORT: Final = 9200
SERVER_TIMEOUT_S: Final = 60


class Balancer:
    """The nodes know the balancer after the next `cluster apply`, which restarts them."""

    def __init__(self, cluster: Cluster) -> None:
        self.host = host = NamedHost("balancer")
        self.url = f"https://{host.address}:{PORT}"
        self.url_for_raftctl = f"https://{host.address}:{RAFTCTL_PORT}"
        folder = host.path("/etc/haproxy")
        host.run(
            *("openssl", "req", "-x509", "-noenc", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"),
            *("-subj", "/CN=balancer", "-addext", f"subjectAltName=DNS:{host.address}"),
            *("-keyout", "/etc/haproxy/own.key", "-out", "/etc/haproxy/own.crt"),
        )
        self.certificate = (folder / "own.crt").read_text()
        (folder / f"{NAME}.pem").write_text(self.certificate + (folder / "own.key").read_text())
        (folder / "ca.crt").write_text((cluster.operator.home / "certs/ca.crt").read_text())
        (folder / "haproxy.cfg").write_text(configuration())
        host.run("systemctl", "start", "haproxy")

        security = block(PAGE, "HAProxy", "toml", {"orders.example.com": host.address, "10.0.0.9": host.ipv4})
        for node in cluster.hosts:
            file = cluster.operator.home / f"{NAME}-{node}/node.toml"
            settings = file.read_text().replace("[security]\n", f"[security]\n{security}")
            file.write_text(f"{settings}\n{block(PAGE, 'Forward writes', 'toml')}")


def configuration() -> str:
    """Return the manual's configuration, with the second frontend that the manual asks for raftctl."""
    text = block(PAGE, "HAProxy", "haproxy")
    require(f"timeout server {SERVER_TIMEOUT_S // 60}m" in text, f"{PAGE} has another timeout for the servers")
    second = text[text.index("frontend ") :].replace(f":{PORT}", f":{RAFTCTL_PORT}").replace("/readyz", "/livez")
    return text + "\n" + re.sub(r"(frontend|backend) \S+", r"\1 raftctl-\1", second)
