"""The endpoint as a part of another ASGI application, below any path.

Without tokens only clients of this machine may use it, as the application may be reachable from
other networks.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any, Final
from urllib.parse import quote

from raft_engine.common.net.hosts import is_loopback
from raft_engine.common.net.networks import unmapped
from raft_engine.management.app import ManagementApp
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.request_response import BASE_HEADERS, Receive, Scope, Send, problem_reply, send_reply
from raft_engine.runtime.cross_thread import Home

_PASSED_ON: Final = ("type", "asgi", "http_version", "method", "scheme", "query_string", "headers", "client", "server")


class MountedApp:
    """An ASGI application for `app.mount(path, …)` of Starlette and FastAPI, or for use on its
    own.

    Args:
        home: The event loop of the engine, on which the endpoint runs.
        is_open: Whether clients of other machines may use the endpoint without a token.
    """

    def __init__(self, app: ManagementApp, home: Home, *, is_open: bool) -> None:
        self._app = app
        self._home = home
        self._is_open = is_open

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            if scope["type"] == "lifespan":
                await _lifespan(receive, send)
            elif scope["type"] == "websocket":
                await send({"type": "websocket.close", "code": 1000})
            return
        scope = _with_unmapped_client(scope)
        if not self._admits(scope):
            detail = "without tokens, this endpoint answers only clients on its own machine"
            problem = ProblemError("forbidden", detail, hint="open the engine with tokens=FILE")
            await send_reply(send, problem_reply(problem, None), BASE_HEADERS)
            return
        if self._home.is_current:
            await self._app(_below_root(scope), receive, send)
            return
        await self._serve_on_engine_loop(scope, receive, send)

    async def _serve_on_engine_loop(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Run the endpoint on the engine's loop, while `receive` and `send` still run on the loop of the server."""
        server_loop = Home()  # a new `Home` stands for the loop that is running

        # `Home.run` needs coroutines, whereas a server's `receive` and `send` may return any awaitable.
        async def receive_coroutine() -> Any:
            return await receive()

        async def send_coroutine(message: Any) -> None:
            await send(message)

        def receive_on_server_loop() -> Awaitable[Any]:
            return server_loop.run(receive_coroutine)

        def send_on_server_loop(message: Any) -> Awaitable[None]:
            return server_loop.run(lambda: send_coroutine(message))

        await self._home.run(lambda: self._app(_below_root(scope), receive_on_server_loop, send_on_server_loop))

    def _admits(self, scope: Scope) -> bool:
        if self._is_open or self._app.context.node.security.tokens:
            return True
        client = scope.get("client")
        return client is not None and is_loopback(client[0])


def _with_unmapped_client(scope: Scope) -> Scope:
    """Return the request with its client's IPv4 address, if the application's server reports a mapped address."""
    client = scope.get("client")
    return {**scope, "client": (unmapped(client[0]), client[1])} if client else scope


def _below_root(scope: Scope) -> Scope:
    """Return the request as if the endpoint were the whole server."""
    root: str = scope.get("root_path", "").rstrip("/")
    path: str = scope["path"]
    raw: bytes = scope.get("raw_path") or quote(path).encode()
    raw_root = quote(root).encode()
    path = path.removeprefix(root) if path.startswith(root + "/") else path
    raw = raw.removeprefix(raw_root) if raw.startswith(raw_root + b"/") else raw
    return {name: scope[name] for name in _PASSED_ON if name in scope} | {"path": path, "raw_path": raw, "root_path": ""}


async def _lifespan(receive: Receive, send: Send) -> None:
    """Answer the server's start and stop events; nothing else is necessary."""
    for event in ("startup", "shutdown"):
        await receive()
        await send({"type": f"lifespan.{event}.complete"})
