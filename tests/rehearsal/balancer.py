"""A machine with HAProxy in front of the cluster, as docs/balancers.md describes it."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from tests.rehearsal.manual import block
from tests.rehearsal.names import NAME, NamedHost, name_and_ipv4
from tests.rehearsal.programs import require
from tests.rehearsal.shell import Shell

PAGE: Final = "balancers.md"
PORT: Final = 9100
RAFTCTL_PORT: Final = 9200
SERVER_TIMEOUT_S: Final = 60


class Balancer:
    def __init__(self, operator: Shell, nodes: Iterable[int]) -> None:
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
        (folder / "ca.crt").write_text((operator.home / "certs/ca.crt").read_text())
        self.serve(nodes)

    def serve(self, nodes: Iterable[int]) -> None:
        """Send requests to these nodes from now on."""
        self.host.path("/etc/haproxy/haproxy.cfg").write_text(configuration(nodes))
        self.host.run("systemctl", "reload-or-restart", "haproxy")


def admit_balancer(operator: Shell, nodes: Iterable[int]) -> None:
    """Name the balancer in the settings of new nodes, unless they have inherited a setting."""
    name, ipv4 = name_and_ipv4("balancer")
    security = block(PAGE, "HAProxy", "toml", {"orders.example.com": name, "10.0.0.9": ipv4})
    for node in nodes:
        file = operator.home / f"{NAME}-{node}/node.toml"
        settings = file.read_text()
        missing = "".join(line for line in security.splitlines(keepends=True) if line.split()[0] not in settings)
        file.write_text(settings.replace("[security]\n", f"[security]\n{missing}"))


def configuration(nodes: Iterable[int]) -> str:
    """Return the manual's configuration, with the second frontend that the manual asks for raftctl."""
    text = block(PAGE, "HAProxy", "haproxy")
    require(f"timeout server {SERVER_TIMEOUT_S // 60}m" in text, f"{PAGE} has another timeout for the servers")
    servers = re.findall(r"(?m)^ +server .*\n", text)
    ours = (re.sub(r"(?<=[n.-])1\b", str(node), servers[0]) for node in nodes)
    text = text.replace("".join(servers), "".join(ours))
    second = text[text.index("frontend ") :].replace(f":{PORT}", f":{RAFTCTL_PORT}").replace("/readyz", "/livez")
    return text + "\n" + re.sub(r"(frontend|backend) \S+", r"\1 raftctl-\1", second)
