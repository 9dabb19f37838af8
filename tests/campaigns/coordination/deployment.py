"""Three real nodes as people deploy them: with TLS, behind HAProxy, and with credentials that are limited to prefixes.

    application ── route ── HAProxy ── node ── link ── node
                            operator ── firewall ──┘

Routes and links are proxies that delay each message, and that a fault can cut. The nodes advertise the firewall.
"""

from __future__ import annotations

import os
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from tests.acceptance.cluster import CALM, Cluster, Running
from tests.acceptance.haproxy import haproxy, node_settings
from tests.acceptance.lived_in import LEARNER, secure
from tests.acceptance.peer_links import NO_NODE, EncryptedLinks, Linked, PeerLinks, has_socket, inode_of_other_end
from tests.campaigns.coordination.history import PREFIXES
from tests.polling import wait_until
from tests.ports import free_ports

ROUND_TRIP_S = 0.02
WITH_TOKEN, WITH_CERTIFICATE = 1, 2
"""The routes that no fault cuts."""
OWN_ROUTES = (101, 102, 103, 104)
"""Each of these routes belongs to one holder, which uses the token."""

_PASS_THROUGH = """
listen certificates
    mode tcp
    bind 127.0.0.1:{port}
    balance roundrobin
    server n1 10.0.0.1:9101 track nodes/n1
    server n2 10.0.0.2:9101 track nodes/n2
    server n3 10.0.0.3:9101 track nodes/n3
"""
"""The manual's frontend ends TLS, so a client's certificate reaches the nodes only through this further one."""


class Routes(PeerLinks):
    """Proxies in front of HAProxy. Requests take the way from `NO_NODE` to the number of a route."""

    def _greeting(self, _dialer: socket.socket) -> tuple[bytes, int]:
        return b"", NO_NODE


class Firewall(PeerLinks):
    """Proxies in front of the nodes' endpoints, which turn away this process and the commands in `barred`.

    Attributes:
        starting: The lock that guards `barred`. A thread that acquires it knows the process of each connection.
    """

    def __init__(self, cluster: Cluster) -> None:
        self.barred: list[Running] = []
        self.starting = threading.Lock()
        super().__init__({node.node_id: node.management_port for node in cluster})

    def _greeting(self, dialer: socket.socket) -> tuple[bytes, int]:
        inode = inode_of_other_end(dialer)
        with self.starting:
            pids = [os.getpid(), *(one.pid for one in self.barred if one.returncode is None)]
        if any(has_socket(pid, inode) for pid in pids):
            raise EOFError
        return b"", NO_NODE


class Deployment(Cluster):
    """A cluster whose nodes and commands run the programs of the tree `source`.

    Attributes:
        secrets: A link to the directory with the application's present `token`, `crt` and `key`.
    """

    def __init__(self, directory: Path, source: Path) -> None:
        super().__init__(directory, name="orders", **CALM)
        self._source = source
        self._generation = 0
        self.ca, self.secrets = directory / "certs/ca.crt", directory / "secrets"
        self.fork_nodes()
        secure(self, [*self.nodes, LEARNER])
        self.tls = ssl.create_default_context(cafile=self.ca)
        for node in self:
            node.source = source
            node.extra += node_settings()
        self._deliver(self._issue())

        self._frontend, self._pass_through = free_ports(2)
        frontends = dict.fromkeys([WITH_TOKEN, *OWN_ROUTES], self._frontend) | {WITH_CERTIFICATE: self._pass_through}
        self.routes = Routes(frontends, ROUND_TRIP_S / 2)
        self.peers = Linked(self, EncryptedLinks(self, ROUND_TRIP_S / 2))
        self.firewall = Firewall(self)
        self._write_contexts()

    def _write_contexts(self) -> None:
        def write(file: Path, urls: list[str], credential: str) -> None:
            file.write_text(
                f'current-context = "orders"\n[contexts.orders]\nendpoints = {urls}\ncacert = "{self.ca}"\n{credential}\n'
            )

        write(self.config, [self.addresses(node)["management"] for node in self.nodes], 'token-file = "alice.token"')
        token, certificate = 'token-file = "secrets/token"', 'cert = "secrets/crt"\nkey = "secrets/key"'
        for route in self.routes.ports:
            write(
                self.directory / f"route-{route}.toml",
                [self.url(route)],
                certificate if route == WITH_CERTIFICATE else token,
            )

    def url(self, route: int) -> str:
        return f"https://127.0.0.1:{self.routes.ports[route]}"

    def addresses(self, node: int) -> dict[str, str]:
        """Return the addresses that a node advertises."""
        return {
            "raft": f"127.0.0.1:{self.peers.links.ports[node]}",
            "management": f"https://127.0.0.1:{self.firewall.ports[node]}",
        }

    @contextmanager
    def running(self) -> Iterator[None]:
        with ExitStack() as stack:
            for proxies in (self.routes, self.peers.links, self.firewall):
                stack.enter_context(closing(proxies))
            stack.callback(self.end)
            self.begin({str(node): self.addresses(node) for node in self.nodes})
            stack.enter_context(haproxy(self, port=self._frontend, more=_PASS_THROUGH.format(port=self._pass_through)))
            yield

    def start_application(self, route: int, *words: str) -> Running:
        """Start a raftctl that reaches only HAProxy, and that has its default time limits."""
        more = {"PYTHONPATH": str(self._source), "RAFTCTL_TIMEOUT": "", "RAFTCTL_REQUEST_TIMEOUT": ""}
        with self.firewall.starting:
            self.firewall.barred.append(Running(self, ["--config", f"route-{route}.toml", *words], **more))
            return self.firewall.barred[-1]

    # -- credentials -------------------------------------------------------------------------------

    def renew_credentials(self) -> None:
        """Renew the nodes' certificates, replace the application's token and certificate, and revoke the old ones.

        A node refuses a revoked certificate on an open connection, as it does an expired one. But unlike an expiry, a
        revocation waits for a busy machine.
        """
        old, new = self.secrets.readlink().name, self._issue()
        self.raftctl("cert", "renew", *(f"node-{node}" for node in self.nodes))
        wait_until(lambda: all(self._knowing(new)), "the nodes know the new credentials")
        self._deliver(new)
        self.raftctl("token", "revoke", old)
        wait_until(lambda: not any(self._knowing(old)), "the nodes refuse the old credentials")

    def _knowing(self, owner: str) -> list[bool]:
        """Return for each node whether it knows both credentials of an owner."""
        return [node.client.get("/v1/settings").text.count(f"{owner}:prefix-rights") == 2 for node in self]

    def _issue(self) -> str:
        """Create a token and a certificate for a new owner, in a directory of the same name. Return that name."""
        self._generation += 1
        owner, rights = f"shop-{self._generation}", [f"--prefix={prefix}" for prefix in PREFIXES]
        (self.directory / owner).mkdir()
        self.raftctl("token", "create", "write", owner, "--to", f"{owner}/token", *rights)
        self.raftctl("cert", "client", owner, "--role", "write", *rights)
        for end in ("crt", "key"):
            (self.directory / owner / end).hardlink_to(self.ca.with_name(f"client-{owner}.{end}"))
        return owner

    def _deliver(self, owner: str) -> None:
        """Replace all files at once, as Kubernetes updates a secret."""
        link = self.secrets.with_suffix(".new")
        link.symlink_to(owner)
        link.replace(self.secrets)
