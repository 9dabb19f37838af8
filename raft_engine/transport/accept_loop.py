"""The listening sockets of a port, which can be closed without leaking a connection.

asyncio's own server accepts each connection in a separate task. A connection that is accepted in
the same turn as `close` has no owner and stays open (CPython issue 109564). Here `close` waits for
those tasks.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import math
import os
import socket
from collections.abc import Callable
from typing import Any, Final

from raft_engine.common.net.lookups import awaited_addresses_of
from raft_engine.common.system.forks import close_in_children
from raft_engine.common.system.tasks import Tasks
from raft_engine.transport.dual_stack import ANY_IPV4, DualStack, Ipv4, is_any_ipv6
from raft_engine.transport.reporting import LogOnce, logger

BACKLOG: Final = 2048
_PER_TURN: Final = 64
"""Connections accepted in one turn of the event loop."""
_PAUSE_S: Final = 0.1
"""After running out of file descriptors or memory, accepting resumes after this pause."""
_ANY_HOST: Final = "*"
"""What the C library takes for a wildcard, although it is neither a name nor an address."""


class Acceptor:
    """One port. `make` returns the protocol of each connection. Without `dual_stack`, `[::]` accepts only IPv6."""

    def __init__(self, make: Callable[[], asyncio.Protocol], dual_stack: DualStack | None = None) -> None:
        self._make = make
        self._dual_stack = dual_stack or DualStack()
        self._log = LogOnce()
        self._listeners: dict[socket.AddressFamily, socket.socket] = {}
        self._pauses: dict[socket.AddressFamily, asyncio.TimerHandle] = {}
        self._wildcard_port: int | None = None
        """The port, while the acceptor listens on `[::]`."""
        self._opening = Tasks()

    async def start(self, host: str, port: int) -> tuple[str, int]:
        """Start listening, and return the real host and port.

        Raises:
            OSError: The address cannot be listened on.
        """
        self._loop = asyncio.get_running_loop()
        addresses = [host] if host == _ANY_HOST else await awaited_addresses_of(host, math.inf)
        # This call asks no name server. It only converts the address, with the scope of a link-local one.
        found = socket.getaddrinfo(
            addresses[0], port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE | socket.AI_NUMERICHOST
        )
        family, _, _, _, address = found[0]
        if not is_any_ipv6(host):
            return self._listen(family, address)
        bound = self._listen_on_wildcard(address)
        self._wildcard_port = bound[1]
        self._dual_stack.on_change = self._follow_dual_stack
        return bound

    async def close(self) -> None:
        """Stop listening. No protocol is created afterwards. The caller closes the existing connections."""
        self._wildcard_port = None
        for family in list(self._listeners):
            self._stop_listening(family)
        while self._opening:
            await asyncio.wait(self._opening)

    def _listen_on_wildcard(self, address: tuple[Any, ...]) -> tuple[str, int]:
        """Listen on `[::]`, and on `0.0.0.0` if the port accepts IPv4. After an error, no socket stays open."""
        ipv4 = self._dual_stack.ipv4
        try:
            host, port = self._listen(socket.AF_INET6, address)
        except OSError as error:
            if error.errno != errno.EAFNOSUPPORT or ipv4 is Ipv4.OFF:
                raise
            logger.warning("this machine has no IPv6, so [::]:%d accepts only IPv4", address[1])
            return self._listen(socket.AF_INET, (ANY_IPV4, address[1]))
        if ipv4 is Ipv4.IF_FREE:
            self._add_ipv4_or_warn(port)
        elif ipv4 is Ipv4.REQUIRED:
            try:
                self._listen(socket.AF_INET, (ANY_IPV4, port))
            except OSError as error:
                self._stop_listening(socket.AF_INET6)
                raise OSError(error.errno, f"{error.strerror} on IPv4, which dual_stack asks for") from error
        return host, port

    def _add_ipv4_or_warn(self, port: int) -> None:
        try:
            self._listen(socket.AF_INET, (ANY_IPV4, port))
        except OSError as error:
            logger.warning(
                "[::]:%d accepts only IPv6, because the node cannot listen on %s:%d: %s "
                "(hint: free that port and restart the node, or set dual_stack to false)",
                *(port, ANY_IPV4, port, error.strerror),
            )

    def _follow_dual_stack(self) -> None:
        """Open or close the IPv4 socket of a running port. Its connections stay open."""
        port = self._wildcard_port
        if port is None:
            return
        accepts_ipv4 = self._dual_stack.ipv4 is not Ipv4.OFF
        has_socket = socket.AF_INET in self._listeners
        if accepts_ipv4 and not has_socket:
            self._add_ipv4_or_warn(port)
        elif has_socket and not accepts_ipv4:
            self._stop_listening(socket.AF_INET)
            logger.warning(
                "with the changed settings, [::]:%d accepts no new IPv4 connections "
                "(hint: if nodes or clients use IPv4, set dual_stack to true)",
                port,
            )

    def _listen(self, family: socket.AddressFamily, address: tuple[Any, ...]) -> tuple[str, int]:
        try:
            listener = socket.create_server(address, family=family, backlog=BACKLOG)
        except OSError as error:  # the text of this error repeats the address
            if error.errno is None:
                raise
            raise OSError(error.errno, os.strerror(error.errno)) from error
        self._listeners[family] = listener
        listener.setblocking(False)
        close_in_children(listener.fileno())
        self._loop.add_reader(listener, self._accept, family)
        bound = listener.getsockname()
        return str(bound[0]), int(bound[1])

    def _stop_listening(self, family: socket.AddressFamily) -> None:
        if pause := self._pauses.pop(family, None):
            pause.cancel()
        listener = self._listeners.pop(family)
        self._loop.remove_reader(listener)
        listener.close()

    def _accept(self, family: socket.AddressFamily) -> None:
        listener = self._listeners[family]
        for _ in range(_PER_TURN):
            try:
                accepted, _ = listener.accept()
            except BlockingIOError, InterruptedError, ConnectionAbortedError:
                return
            except OSError as error:
                self._log.warn(
                    "no connection can be accepted",
                    f"{error.strerror}; trying again (hint: raise the limit of open files: LimitNOFILE=, ulimit -n)",
                )
                self._loop.remove_reader(listener)
                self._pauses[family] = self._loop.call_later(_PAUSE_S, self._loop.add_reader, listener, self._accept, family)
                return
            accepted.setblocking(False)
            close_in_children(accepted.fileno())
            self._opening.start(self._open(accepted))

    async def _open(self, accepted: socket.socket) -> None:
        with contextlib.suppress(OSError):
            await self._loop.connect_accepted_socket(self._make, accepted)
