"""Limits the number of client connections, and the memory of their requests and replies.

The log, snapshots, the state machine and peers need file descriptors at any time, and an engine
that gets none stops. So the number of connections depends on the process's limit of open files, and
a part of that limit is reserved for the node.

Polls for changes hold their connections for minutes. They have a limit of their own, and their connections are allowed
in addition to the others, so that they cannot keep other clients out.
"""

from __future__ import annotations

import logging
import math
import os
import resource
import time
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterator, Sized
from heapq import nsmallest
from typing import Final, Protocol

from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.protocol.request_response import Message, Receive
from raft_engine.types.outcomes import RefusalCode

CONNECTIONS_MAX: Final = 4096
POLLS_MAX: Final = 12_000
"""The most polls that wait for a change of keys."""
RESERVED_DESCRIPTORS: Final = 384
"""The file descriptors that are reserved for the node: 256 for connections of peers
(`transport.listener`), 64 for files, and 64 for clients that are being refused.
"""
RESERVED_PART_MAX: Final = 0.75
"""If the limit of open files is low, clients still get a quarter of that limit."""
IDLE_S: Final = 10.0
"""A connection that was unused for this long may be closed in favour of a new connection."""
SILENT_S: Final = 1.0
"""The shorter idle time that applies if a connection has never sent a request, or if its address
has too many connections.
"""
HOST_PART_MAX: Final = 0.25
"""An address with more than this share of all connections counts as having too many connections."""
BODIES_BYTES_MAX: Final = 128 * 1024 * 1024
"""The limit for the total size of the request bodies in progress. It is twice the limit of
uncommitted writes (`max_uncommitted_bytes`).
"""
UNSENT_BYTES_MAX: Final = 512 * 1024 * 1024
"""The limit for the total size of the replies that clients have not read."""
PIPELINED_BYTES_MAX: Final = 32 * 1024 * 1024
"""The limit for the memory of the requests that wait behind polls and large replies, which may take minutes."""
_STALLED_BYTES: Final = 256 * 1024
"""The memory counted for a stalled client's pending requests, in addition to its unsent replies."""
_CANDIDATES_MAX: Final = 256
_SEARCH_EVERY_S: Final = 0.1
"""The interval between two searches for idle connections, because checking thousands of connections
takes milliseconds.
"""
_WARN_EVERY_S: Final = 60.0

_log = logging.getLogger(__name__)


class Client(Protocol):
    """The interface of a connection for this module."""

    @property
    def descriptor(self) -> int: ...

    @property
    def host(self) -> str:
        """The address of the client."""

    @property
    def is_silent(self) -> bool:
        """Whether the client has never sent anything."""

    @property
    def idle_since(self) -> float:
        """The time of the connection's last reply on the event loop's clock. It is infinite while a
        request is in progress, unless the client has stopped reading a large reply.
        """

    def close_idle(self) -> None: ...

    def abort(self) -> None:
        """Close the connection, and discard what was not sent."""


class Presence:
    """Tells a poll that its client has closed the connection, or its half of it. The requests of a connection share it.

    Attributes:
        on_leave: Set by the request that is waiting.
    """

    __slots__ = ("_group", "has_left", "on_leave")

    def __init__(self) -> None:
        self.has_left = False
        self.on_leave: Callable[[], None] | None = None
        self._group: set[Presence] | None = None

    def join(self, group: set[Presence]) -> None:
        """Be in `group` until the client leaves."""
        if not self.has_left:
            self._group = group
            group.add(self)

    def leave(self) -> None:
        self.has_left = True
        if self._group is not None:
            self._group.discard(self)
        if self.on_leave is not None:
            self.on_leave()


class Admission:
    """Decides which clients may connect and stay. `clients` are the open connections, which the server maintains.
    `polling` are those among them that have carried a poll, which still count as such between two polls.

    There are three independent limits:

    - `admit` limits the number of connections, and closes an idle one to make room for a new one. A search for idle
      connections is slow, so each search queues many *candidates*, which the following calls use up.
    - `on_stalled` limits the memory of unsent replies. A client is *stalled* while its write buffer is full.
    - `on_pipeline_waits` limits the memory of pipelined requests.
    """

    def __init__(self, clients: Collection[Client], bodies: Bodies, polling: Sized = ()) -> None:
        self.bodies = bodies
        self._polling = polling
        self._clients = clients
        self._candidates: deque[tuple[float, Client]] = deque()
        """The connections to close next, each with its `idle_since` at the search. A later use changes that time."""
        self._searched_at = self._warned_at = -math.inf
        self._stalled: dict[Client, int] = {}
        """The memory of each client that does not keep up with its replies, the oldest first."""
        self._unsent_bytes = 0
        self._pipelines: dict[Client, int] = {}
        self._pipelined_bytes = 0

    def on_pipeline_waits(self, client: Client, size_bytes: int) -> None:
        """Count the requests that a client has pipelined, or disconnect the client if they exceed the limit."""
        self.on_pipeline_moves(client)  # the new count replaces any earlier one
        if self._pipelined_bytes + size_bytes > PIPELINED_BYTES_MAX:
            _log.warning("a client at %s is disconnected: too many pipelined requests are waiting", client.host)
            client.abort()
            return
        self._pipelines[client] = size_bytes
        self._pipelined_bytes += size_bytes

    def on_pipeline_moves(self, client: Client) -> None:
        """Stop counting the pipelined requests of a client."""
        self._pipelined_bytes -= self._pipelines.pop(client, 0)

    def on_stalled(self, client: Client, buffered: int) -> None:
        """Count the unsent bytes of a client. Beyond the limit, the clients that have been stalled
        longest are disconnected.
        """
        self.on_drained(client)  # the new count replaces any earlier one
        self._stalled[client] = buffered + _STALLED_BYTES
        self._unsent_bytes += self._stalled[client]
        while self._unsent_bytes > UNSENT_BYTES_MAX:
            oldest = next(iter(self._stalled))
            self.on_drained(oldest)
            _log.warning("a client at %s is disconnected: it has too many unread replies", oldest.host)
            oldest.abort()

    def on_drained(self, client: Client) -> None:
        """Stop counting the unsent bytes of a client."""
        self._unsent_bytes -= self._stalled.pop(client, 0)

    def admit(self, client: Client, now: float) -> None:
        """Accept `client`, which is already among the open connections. If there are too many
        connections, close an idle connection.

        Raises:
            ProblemError: All connections are in use.
        """
        descriptors = descriptors_max()
        most = connections_max(descriptors)
        # Descriptors are assigned lowest first, so a high number shows that other files have used up the rest.
        first_reserved = descriptors - reserved(descriptors)
        for_polls = min(len(self._polling), polls_max(descriptors))
        if len(self._clients) <= most + for_polls and client.descriptor < first_reserved:
            return
        idle = self._take_idle_connection(client, now)
        if idle is not None:
            idle.close_idle()
            return
        self._warn(descriptors)
        raise ProblemError("too_many_connections", f"{len(self._clients) - 1} connections are open, and all are in use")

    def _take_idle_connection(self, newcomer: Client, now: float) -> Client | None:
        """Take the next connection to close from the candidates. If none is left, search again when that is due."""
        client = self._take_candidate(newcomer)
        is_search_due = now >= self._searched_at + _SEARCH_EVERY_S
        if client is None and is_search_due:
            self._search_candidates(now)
            return self._take_candidate(newcomer)
        return client

    def _take_candidate(self, newcomer: Client) -> Client | None:
        """Take the first candidate that has not been used since the search, or return None if none is left."""
        while self._candidates:
            since, client = self._candidates.popleft()
            is_still_idle = client.idle_since == since
            if is_still_idle and client is not newcomer:
                return client
        return None

    def _search_candidates(self, now: float) -> None:
        """Queue idle connections in the order in which they should be closed.

        Connections that never sent anything come first, because strangers can open such connections
        again and again. Within each group, the connection that has been idle longest comes first.
        """

        def closing_order(idle: tuple[Client, float]) -> tuple[int, float]:
            client, since = idle
            group = 0 if client.is_silent else 1
            return group, since

        self._searched_at = now
        first_to_close = nsmallest(_CANDIDATES_MAX, self._idle(now), key=closing_order)
        self._candidates.extend((since, client) for client, since in first_to_close)

    def _idle(self, now: float) -> Iterator[tuple[Client, float]]:
        """Yield the connections that may be closed, and since when they are idle."""
        hosts = Counter(client.host for client in self._clients)
        crowded = {host for host, count in hosts.items() if count > len(self._clients) * HOST_PART_MAX}
        for client in self._clients:
            since = client.idle_since
            is_suspect = client.is_silent or client.host in crowded
            allowed_s = min(SILENT_S, IDLE_S) if is_suspect else IDLE_S
            if since <= now - allowed_s:
                yield client, since

    def _warn(self, descriptors: int) -> None:
        if time.monotonic() < self._warned_at + _WARN_EVERY_S:
            return
        self._warned_at = time.monotonic()
        if descriptors - reserved(descriptors) < CONNECTIONS_MAX + min(len(self._polling), POLLS_MAX):
            why = f"this process may have {descriptors} open files, and {reserved(descriptors)} are kept for the node itself"
            remedy = "raise the limit: LimitNOFILE= of the systemd service, --ulimit nofile= of the container, or ulimit -Hn"
        else:
            why = f"a node accepts at most {CONNECTIONS_MAX}, besides those of polls for changes"
            remedy = "let clients reuse connections, or use other nodes too"
        _log.warning("new client connections are refused: %d are in use; %s (hint: %s)", len(self._clients) - 1, why, remedy)


def descriptors_max() -> int:
    """Return how many files and sockets this process may have open."""
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return 2**31 if soft == resource.RLIM_INFINITY else soft


def open_descriptors() -> int:
    """Return how many files and sockets are open."""
    return len(os.listdir("/proc/self/fd"))  # noqa: PTH208 (only counted)


def reserved(descriptors: int) -> int:
    """Return how many of `descriptors` are reserved for the node."""
    return min(RESERVED_DESCRIPTORS, int(descriptors * RESERVED_PART_MAX))


def connections_max(descriptors: int) -> int:
    return min(CONNECTIONS_MAX, descriptors - reserved(descriptors))


def polls_max(descriptors: int) -> int:
    """Return how many polls may wait. Other clients keep `CONNECTIONS_MAX` descriptors, or half of them if they are few."""
    for_clients = descriptors - reserved(descriptors)
    return min(POLLS_MAX, for_clients - min(CONNECTIONS_MAX, for_clients // 2))


class Bodies:
    """The memory used by the bodies of all requests in progress."""

    def __init__(self) -> None:
        self.held_bytes = 0

    def try_take(self, count: int) -> bool:
        """Count further bytes and return True. If the bytes would exceed the limit, return False instead."""
        if self.held_bytes + count > BODIES_BYTES_MAX:
            return False
        self.held_bytes += count
        return True

    def take(self, count: int) -> None:
        """Count further bytes.

        Raises:
            ProblemError: The bytes exceed the limit, and are not counted.
        """
        if not self.try_take(count):
            detail = f"the requests in progress occupy {self.held_bytes} bytes; nothing was accepted"
            hint = "try again later, with fewer large requests at once"
            raise ProblemError(RefusalCode.OVERLOADED.value, detail, hint=hint)

    def give_back(self, count: int) -> None:
        self.held_bytes -= count


class Arriving:
    """The `receive` of one request, which counts the received bytes until `close`.

    Attributes:
        has_begun: Whether the application has asked for the body.
        is_complete: Whether the last part of the body has arrived.
    """

    def __init__(self, receive: Receive, bodies: Bodies) -> None:
        self._receive = receive
        self._bodies = bodies
        self._held_bytes = 0
        self.has_begun = self.is_complete = False

    async def __call__(self) -> Message:
        self.has_begun = True
        message = await self._receive()
        self.is_complete = not message.get("more_body", False)
        size = len(message.get("body", b""))
        if size:
            self._bodies.take(size)
            self._held_bytes += size
        return message

    def close(self) -> None:
        self._bodies.give_back(self._held_bytes)
        self._held_bytes = 0
