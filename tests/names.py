"""A stand-in for the system's resolver, and an address that answers nothing."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Iterator

from raft_engine.common.net.hosts import is_ip_address
from tests.polling import DEADLINE_S

NO_NAME_SERVER = socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
NO_SUCH_NAME = socket.gaierror(socket.EAI_NONAME, "Name or service not known")


class Resolver:
    """Resolves the names in `answers`, each to a list of IP addresses or to an error."""

    def __init__(self) -> None:
        self.answers: dict[str, list[str] | OSError] = {}
        self.asked: list[str] = []
        self._is_answering = threading.Event()
        self._is_answering.set()
        self._system = socket.getaddrinfo

    def go_silent(self) -> None:
        """Make look-ups wait until `answer` is called."""
        self._is_answering.clear()

    def answer(self) -> None:
        """End the pending look-ups, and answer later ones at once."""
        self._is_answering.set()

    def getaddrinfo(self, host, *args, **kwargs):
        if is_ip_address(host):
            return self._system(host, *args, **kwargs)
        self.asked.append(host)
        self._is_answering.wait(DEADLINE_S)
        answer = self.answers.get(host, NO_SUCH_NAME)
        if isinstance(answer, OSError):
            raise type(answer)(*answer.args)
        return [found for ip in answer for found in self._system(ip, *args, **kwargs)]


@contextlib.contextmanager
def dropping(ip: str, port: int) -> Iterator[None]:
    """Make a loopback address drop attempts to connect, as a firewall does. Linux does so while a backlog is full."""
    with socket.create_server((ip, port), backlog=0), socket.create_connection((ip, port)):
        yield
