"""Opens a TCP connection to the first of a host's IP addresses that accepts one.

An address that does not answer must not use up the time of the others, as when a firewall drops IPv6. So each address
gets only a head start. Then the next one is tried as well, and the earlier attempts continue.
Source: RFC 8305, 5.
"""

from __future__ import annotations

import contextlib
import math
import os
import selectors
import socket
import time
from collections import deque
from collections.abc import Iterable, Sequence
from typing import Final

from raft_engine.common.net.lookups import addresses_of

HEAD_START_S: Final = 0.25
_SELECT_S_MAX: Final = 3600.0
"""The system refuses a wait of many days, which a user's timeout may ask for."""


def open_socket(host: str, port: int, timeout_s: float, lookup_s: float | None = None) -> socket.socket:
    """Return a blocking socket with this timeout and without delayed sending, which is connected to a host.

    Args:
        lookup_s: How long to wait for a name that has no known address, before `timeout_s` begins. The default is
            `timeout_s`.

    Raises:
        OSError: The name cannot be resolved, its first look-up is slow, or no address has accepted in time.
    """
    return connect_to(addresses_of(host, timeout_s if lookup_s is None else lookup_s), port, timeout_s)


def connect_to(ips: Sequence[str], port: int, timeout_s: float) -> socket.socket:
    """Do what `open_socket` does, for a host whose addresses are known."""
    sock = socket.create_connection((ips[0], port), timeout_s) if len(ips) == 1 else _run_race(ips, port, timeout_s)
    with contextlib.suppress(OSError):  # the other side may have closed the connection already
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return sock


def _run_race(ips: Sequence[str], port: int, timeout_s: float) -> socket.socket:
    ends_at = time.monotonic() + timeout_s
    with contextlib.closing(Race(ips, port, timeout_s)) as race:
        while True:
            wait_s = min(race.start_next(), ends_at - time.monotonic())
            if winner := race.winner_among(_writable(race.pending, wait_s)):
                winner.settimeout(timeout_s)
                return winner
            if time.monotonic() >= ends_at:
                raise TimeoutError("timed out")


def _writable(sockets: Sequence[socket.socket], timeout_s: float) -> list[socket.socket]:
    """Return the writable sockets as soon as there are any, or none after the timeout."""
    with selectors.DefaultSelector() as selector:
        for sock in sockets:
            selector.register(sock, selectors.EVENT_WRITE, sock)
        return [key.data for key, _ in selector.select(min(timeout_s, _SELECT_S_MAX))]


class Race:
    """The attempts to connect to the addresses of one host. The caller does the waiting, so an event loop can use it too.

    Call `start_next`, wait until one of the `pending` sockets is writable or the returned time has passed, and pass
    the writable sockets to `winner_among`. Repeat that until there is a winner, and call `close` in any case.
    """

    def __init__(self, ips: Sequence[str], port: int, timeout_s: float) -> None:
        self.pending: list[socket.socket] = []
        self._untried = deque(ips)
        self._port = port
        self._head_start_s = min(HEAD_START_S, timeout_s / 2 / len(ips))  # even the last address has half of the time
        self._error: OSError | None = None

    def start_next(self) -> float:
        """Begin to connect to the next address, if there is one. Return how long to wait, which may be infinite.

        Raises:
            OSError: Every address has failed. This is the last error.
        """
        while self._untried:
            try:
                self.pending.append(_start_connecting(self._untried.popleft(), self._port))
                break
            except OSError as error:
                self._error = error.with_traceback(None)
        if not self.pending:
            assert self._error is not None, "a race has an address"
            raise OSError(*self._error.args)
        return self._head_start_s if self._untried else math.inf

    def winner_among(self, writable: Iterable[socket.socket]) -> socket.socket | None:
        """Return a socket that is connected, which the caller then owns. Close those that have failed."""
        for sock in writable:
            code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            self.pending.remove(sock)
            if code == 0:
                return sock
            sock.close()
            self._error = OSError(code, os.strerror(code))
        return None

    def close(self) -> None:
        """Give up the attempts that are still pending."""
        while self.pending:
            self.pending.pop().close()


def _start_connecting(ip: str, port: int) -> socket.socket:
    # For an IP address, `getaddrinfo` asks no name server. It only finds the family, and the number of an interface.
    family, kind, protocol, _, address = socket.getaddrinfo(ip, port, 0, socket.SOCK_STREAM, 0, socket.AI_NUMERICHOST)[0]
    with contextlib.ExitStack() as on_failure:
        sock = on_failure.enter_context(socket.socket(family, kind, protocol))
        sock.setblocking(False)
        with contextlib.suppress(BlockingIOError):
            sock.connect(address)
        on_failure.pop_all()
    return sock
