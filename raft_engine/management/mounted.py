"""The endpoint as a part of another ASGI application, below any path.

It cannot know from where the application is reachable, and a client's address proves nothing behind a proxy. So it
counts as reachable from other machines, and needs tokens or `insecure_allow_anyone`.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any, Final
from urllib.parse import quote

from raft_engine.common.net.networks import unmapped
from raft_engine.management.app import ManagementApp
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.request_response import BASE_HEADERS, Receive, Scope, Send, problem_reply, send_reply
from raft_engine.runtime.cross_thread import Home

NO_TOKENS: Final = "the mounted endpoint has no tokens, so it refuses every client"
NO_TOKENS_HINT: Final = (
    'run `raftctl token create admin NAME`, and pass tokens="certs/tokens" to open_raft; '
    "or accept the risk with insecure_allow_anyone=True"
)
_PASSED_ON: Final = ("type", "asgi", "http_version", "method", "scheme", "query_string", "headers", "client", "server")


class MountedApp:
    """An ASGI application for `app.mount(path, …)` of Starlette and FastAPI, or for use on its
    own.

    Args:
        home: The event loop of the engine, on which the endpoint runs.
        allows_anyone: Whether every client is an admin if the node has no tokens. Otherwise such a node serves no client.
    """

    def __init__(self, app: ManagementApp, home: Home, *, allows_anyone: bool) -> None:
        self._app = app
        self._home = home
        self._allows_anyone = allows_anyone

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            if scope["type"] == "lifespan":
                await _lifespan(receive, send)
            elif scope["type"] == "websocket":
                await send({"type": "websocket.close", "code": 1000})
            return
        scope = _with_unmapped_client(scope)
        if not (self._allows_anyone or self._app.context.node.security.tokens):
            problem = ProblemError("forbidden", NO_TOKENS, hint=NO_TOKENS_HINT)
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
