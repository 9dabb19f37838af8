"""A node with every kind of credential, whose endpoint shows which path a request takes and what it leaves behind."""

from __future__ import annotations

import hashlib
from contextlib import contextmanager
from ipaddress import ip_network
from pathlib import Path

from raft_engine.common.certificates import Certificate
from raft_engine.common.settings.token_lines import TokenLine
from raft_engine.management.protocol.access import Security, Token
from raft_engine.transport.tls_settings import TlsSettings
from tests.management.class_calls import Client
from tests.management.piped import DATE
from tests.management.wire import until

RIGHTS = {
    **{role: (role, ()) for role in ("monitor", "read", "write", "operate", "admin")},
    "shop": ("write", (b"shop/", b"\xff")),
    "viewer": ("read", (b"shop/",)),
    "r": ("write", (b"r",)),  # this prefix covers the keys of raftctl
}
"""Each name is a token, and the host of a certificate."""


def rules(rights=RIGHTS, *, proxy="127.0.0.1", refuse=()) -> Security:
    lines = [
        TokenLine(role, name, digest, host, prefixes)
        for name, (role, prefixes) in rights.items()
        for digest, host in ((hashlib.sha256(name.encode()).digest(), ""), (b"", name))
    ]
    tls = TlsSettings(cert=Path(), key=Path(), ca=Path(), domain="demo", refuse=frozenset(refuse))
    return Security(frozenset({"localhost"}), tuple(map(Token.of, lines)), tls, (ip_network(proxy),) if proxy else ())


def certificate_of(name: str, not_after: float = 2.0**33) -> Certificate:
    return Certificate(name, "ca", (name,), (), 0.0, not_after, (), False, fingerprint=name)


def request_of(start: str, *lines: str) -> bytes:
    """Return a request for a key, such as `PUT shop/a`."""
    body = "v" if start.startswith("PUT") else ""
    head = [start.replace(" ", " /v1/kv/", 1) + " HTTP/1.1", "Host: localhost", *lines, f"Content-Length: {len(body)}"]
    return "\r\n".join([*head, "", body]).encode("latin-1")


class Observed:
    def __init__(self, endpoint) -> None:
        self.endpoint = endpoint
        self.node = endpoint.node
        self.node.security = rules()
        self.context = endpoint.server.app.context
        self.now = 1.0
        self.context.authentication._now = lambda: self.now
        self.was_fast = False
        self.commands = []
        apply = self.node.raft.apply
        self.node.raft.apply = lambda data: self.commands.append(data) or apply(data)

    @contextmanager
    def connected(self, certificate=None):
        client = Client(self.endpoint)
        client.connection.certificate = certificate
        try:
            yield client
        finally:
            client.connection.connection_lost(None)

    async def ask(self, request: bytes, certificate=None, meanwhile=None) -> bytes:
        """Return the reply on a new connection. `meanwhile` is awaited with that connection after the request is sent."""
        with self.connected(certificate) as client:
            client.connection.data_received(request)
            self.was_fast = client.connection.scope is None
            if meanwhile is not None:
                await meanwhile(client.connection)
            await until(lambda: client.pipe.written and not client.connection.tasks)
            return DATE.sub(b"", client.pipe.written)

    async def status(self, request: bytes, certificate=None) -> int:
        return int((await self.ask(request, certificate)).split()[1])

    async def traces(self) -> tuple:
        await self.node.audit.close()
        audited = sorted(
            repr([line.get(name) for name in ("event", "from", "code", "detail", "count")]) for line in self.node.audited
        )
        guesses = self.context.authentication._guessing
        return self.commands, self.context.requests, self.context.loads.by_label(), audited, guesses
