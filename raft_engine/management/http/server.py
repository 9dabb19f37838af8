"""Runs the application on uvicorn, in the node's own event loop.

Source: uvicorn `server.py`.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
from typing import cast

import msgspec
import uvicorn

from raft_engine.diagnostics.log_throttle import Recent
from raft_engine.errors import TransportError
from raft_engine.management.admission import Admission, connections_max, descriptors_max
from raft_engine.management.app import ManagementApp
from raft_engine.management.control import NodeControl
from raft_engine.management.http.connection import Connection, sweep
from raft_engine.management.http.fast_path import FastPath
from raft_engine.management.protocol.problems import PROBLEM_JSON, ProblemError, problem_body
from raft_engine.transport.accept_loop import Acceptor
from raft_engine.transport.dual_stack import DualStack
from raft_engine.transport.tls_port import TlsPort

_log = logging.getLogger("raft_engine.management.server")

GRACE_S = 2
"""How long requests in progress may take when the endpoint stops; then they are answered with
503."""
LAST_WORD_S = 1
"""How long the requests that are cancelled after `GRACE_S` may take to send that error."""
OPENING_S = 10.0
"""How long a client may keep the endpoint waiting before and during its TLS handshake. A busy
client program with hundreds of connections needs seconds.
"""


class ManagementServer:
    """The endpoint of one node. Call `start`, then `stop`, once."""

    def __init__(self, node: NodeControl, dual_stack: DualStack | None = None) -> None:
        self.app = ManagementApp(node)
        self._server = _Server(
            _Config(
                self.app,
                http=Connection,
                ws="none",
                lifespan="off",
                interface="asgi3",
                proxy_headers=False,
                server_header=False,
            ),
            self.app,
        )
        self._tls = node.tls
        self._port = TlsPort(
            node.tls.of_clients,
            lambda _begun: self._server.make_connection(),
            _refusal_of_plaintext,
            self._on_failed_handshake,
            arrivals_max=connections_max(descriptors_max()) // 4,
            opening_s=OPENING_S,
            trusts=node.tls.trusts,
        )
        self._acceptor = Acceptor(self._port.accept, dual_stack)
        node.tls.on_change_for_clients = self._close_distrusted
        self._failures = Recent()
        self._serving: asyncio.Task[None] | None = None
        self._sweeping: asyncio.Task[None] | None = None

    async def start(self, host: str, port: int) -> int:
        """Start listening, and return the port. A `port` of 0 takes any free port.

        Raises:
            TransportError: The address cannot be listened on.
        """
        self._serving = asyncio.create_task(self._server.serve(), name="management")
        ready = asyncio.create_task(self._server.ready.wait())
        await asyncio.wait((self._serving, ready), return_when=asyncio.FIRST_COMPLETED)
        if self._serving.done():
            ready.cancel()
            await self._serving  # raises the error that has ended the task, if any
        try:
            _, bound = await self._acceptor.start(host, port)
        except OSError as error:
            await self.stop()
            reason = error.strerror or str(error)
            address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
            raise TransportError(
                f"the management endpoint cannot listen on {address}: {reason}; free the port or choose another management address"
            ) from error
        self._sweeping = asyncio.create_task(
            sweep(self._server.server_state.connections, asyncio.get_running_loop()), name="management-sweep"
        )
        return bound

    async def stop(self) -> None:
        """Stop listening, give requests in progress a moment to finish, and close all
        connections.
        """
        self.app.context.stopping = True
        await self.app.context.watchers.close()
        await self._acceptor.close()
        await self._port.close()
        await self.app.events.close()
        self._server.should_exit = True
        if self._sweeping is not None:
            self._sweeping.cancel()
        if self._serving is not None:
            await self._serving
        await self.app.close()

    def _close_distrusted(self) -> None:
        """Close the connections that the present TLS settings would not allow, after the replies to
        requests in progress.
        """
        for connection in list(self._server.server_state.connections):
            client = cast("Connection", connection)
            context = client.socket.get_extra_info("sslcontext")
            if not self._tls.accepts_client(context, has_certificate=client.certificate is not None):
                client.distrust()

    def _on_failed_handshake(self, error: Exception, host: str) -> None:
        why = self._tls.count_refused("management", error, f"a client at {host}")
        if why is not None and self._failures.is_new(f"{host} {why.reason}"):
            _log.info("a TLS handshake failed: %s", why.detail)


def _refusal_of_plaintext() -> bytes:
    """Return the reply to a client that uses http."""
    problem = ProblemError("tls_required", "the request came without TLS")
    body = msgspec.json.encode(problem_body(problem, None))
    head = b"HTTP/1.1 400 Bad Request\r\ncontent-type: %b\r\ncontent-length: %d\r\nconnection: close\r\n\r\n"
    return head % (PROBLEM_JSON, len(body)) + body


class _Config(uvicorn.Config):
    def configure_logging(self) -> None:
        """Leave uvicorn's loggers alone, because an application's own server may use them."""


class _Server(uvicorn.Server):
    """uvicorn without its signal handlers and log messages, and with an event for the end of its start."""

    def __init__(self, config: uvicorn.Config, app: ManagementApp) -> None:
        super().__init__(config)
        self.ready = asyncio.Event()
        self._app = app
        self._fast_path: FastPath | None = None
        connections = cast("set[Connection]", self.server_state.connections)
        self._admission = Admission(connections, app.context.bodies, app.context.watchers.connections)

    async def serve(self, sockets: list[socket.socket] | None = None) -> None:
        """Run until `should_exit` is set. There is no socket, as an `Acceptor` accepts the connections."""
        self.config.load()
        now = asyncio.get_running_loop().time
        self._fast_path = FastPath(self._app.context, lambda: self.server_state.default_headers, now)
        self.ready.set()
        await self.main_loop()
        await self.shutdown(sockets)

    def make_connection(self) -> asyncio.Protocol:
        return Connection(self._fast_path, self._admission, config=self.config, server_state=self.server_state, app_state={})

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:  # noqa: ARG002 (uvicorn's signature)
        for connection in list(self.server_state.connections):
            connection.shutdown()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(GRACE_S):
                while self.server_state.connections or self.server_state.tasks:  # noqa: ASYNC110 (uvicorn has no event)
                    await asyncio.sleep(0.01)
        for task in self.server_state.tasks:
            task.cancel()
        if self.server_state.tasks:  # cancelled requests still send an error to their clients
            await asyncio.wait(self.server_state.tasks, timeout=LAST_WORD_S)
        for connection in list(self.server_state.connections):
            cast("Connection", connection).give_up()
