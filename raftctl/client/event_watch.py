"""Follows the events of all nodes: one thread per node fills a common queue.

A lost connection is an event too, and so is a reconnection. After a reconnection, the node sends the missed
events that it still has.
"""

from __future__ import annotations

import queue
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from raft_engine.common.texts.wording import voter_sets
from raftctl.client.interface import ClusterClient
from raftctl.client.server_sent_events import RawEvent
from raftctl.cluster.wording import replication_state
from raftctl.errors import CtlError
from raftctl.text import listed, printable

RETRY_S: Final = 1.0
FIRST_EVENT_S: Final = 5.0
"""A stream begins with the node's status. If the status does not arrive within this time, that is reported."""
_QUEUED_MAX: Final = 10_000
_REFUSALS: Final = ("unauthorized", "forbidden")
_REVOKED: Final = "if the token or certificate was revoked, start again with a valid one"


class Event(msgspec.Struct, frozen=True):
    """An event of a node. `data` is as the node sent it."""

    node: int
    kind: str
    event_id: str | None
    data: Mapping[str, Any]


class _StreamLost(NamedTuple):
    """The node's stream has ended, or could not be opened."""

    why: str


class _Refused(NamedTuple):
    """The node has refused the credentials."""

    error: CtlError


class _FirstEventDue:
    """`FIRST_EVENT_S` have passed since raftctl began to follow the node."""


_Item = RawEvent | _StreamLost | _Refused | _FirstEventDue
"""What the queue holds for a node."""


class Watch:
    """Follows several nodes; iterate over `events`."""

    def __init__(self, client: ClusterClient) -> None:
        self._client = client
        self._queue: queue.Queue[tuple[int, _Item]] = queue.Queue(_QUEUED_MAX)
        self._listening: set[int] = set()
        self._lost: set[int] = set()
        """The nodes whose connection has been reported as lost."""
        self._refusing: set[int] = set()
        """The lost nodes whose refusal of the credentials has been reported."""
        self._nodes_with_items: set[int] = set()
        """The nodes for which any item has arrived, even an error."""
        self._closed = threading.Event()

    def close(self) -> None:
        """Stop following the nodes. A thread that is still waiting for a node ends with the program."""
        self._closed.set()

    def listen_to(self, node: int) -> None:
        """Follow another node."""
        if node not in self._listening:
            self._listening.add(node)
            threading.Thread(target=self._listen, args=(node,), daemon=True, name=f"watch-{node}").start()
            timer = threading.Timer(FIRST_EVENT_S, self._queue.put, [(node, _FirstEventDue())])
            timer.daemon = True
            timer.start()

    def _listen(self, node: int) -> None:
        last_id: str | None = None
        while not self._closed.is_set():
            ending: _StreamLost | _Refused = _StreamLost("the stream ended")
            try:
                for event in self._client.listen(node, last_id):
                    last_id = event.event_id or last_id
                    self._queue.put((node, event))
            except CtlError as error:
                ending = _Refused(error) if error.code in _REFUSALS else _StreamLost(error.message)
            except ValueError as error:
                ending = _StreamLost(str(error))
            self._queue.put((node, ending))
            self._closed.wait(RETRY_S)

    def events(self, deadline: float | None) -> Iterator[Event]:
        """Yield events until `deadline` on the monotonic clock, or forever if `deadline` is None.

        Raises:
            CtlError: `unauthorized` or `forbidden` if a node refuses access and no other node is connected.
        """
        while True:
            try:
                left_s = None if deadline is None else deadline - time.monotonic()
                if left_s is not None and left_s <= 0:
                    return
                node, received = self._queue.get(timeout=left_s)
            except queue.Empty:
                return
            yield from self._events_in_item(node, received)

    def _events_in_item(self, node: int, received: _Item) -> Iterator[Event]:
        """Yield the events for an item of the queue."""
        is_first = node not in self._nodes_with_items
        self._nodes_with_items.add(node)
        if isinstance(received, RawEvent):
            yield from self._delivered(node, received)
        elif isinstance(received, _Refused):
            yield from self._refused(node, received.error)
        elif isinstance(received, _StreamLost):
            yield from self._disconnected(node, received.why)
        elif is_first:  # `_FirstEventDue` has come before anything from the node
            yield from self._disconnected(node, f"no status within {FIRST_EVENT_S:g} s; does a proxy buffer the stream?")

    def _delivered(self, node: int, raw: RawEvent) -> Iterator[Event]:
        """Yield a node's event, preceded by its reconnection if the node was lost. Follow any new member."""
        if node in self._lost:
            self._lost.discard(node)
            self._refusing.discard(node)
            yield Event(node, "connection", None, {"connected": True, "detail": "answers again"})
        data = _decoded(raw.data)
        if raw.kind == "membership":
            for member in map(int, data.get("nodes") or {}):
                self.listen_to(member)
        yield Event(node, raw.kind, raw.event_id or None, data)

    def _disconnected(self, node: int, why: str) -> Iterator[Event]:
        """Report a lost connection once."""
        if node not in self._lost:
            self._lost.add(node)
            yield Event(node, "connection", None, {"connected": False, "detail": why})

    def _refused(self, node: int, refusal: CtlError) -> Iterator[Event]:
        """Report a refusal once, and raise it if no node is left to follow."""
        self._lost.add(node)
        if node not in self._refusing:
            self._refusing.add(node)
            yield Event(node, "connection", None, {"connected": False, "detail": refusal.message})
        if self._lost == self._listening:
            raise CtlError(refusal.code, refusal.message, hint=_REVOKED)


def _decoded(data: bytes) -> dict[str, Any]:
    try:
        decoded = msgspec.json.decode(data)
    except msgspec.MsgspecError:
        return {}
    return decoded if isinstance(decoded, dict) else {}


# -- as text ---------------------------------------------------------------------------------------


def sentence(event: Event) -> str:
    """Return the event as one line of text."""
    say = _SENTENCES.get(event.kind)
    return printable(say(event.data) if say is not None else str(dict(event.data)))


def _leader(data: Mapping[str, Any]) -> str:
    leads = f"node {data.get('leader')} leads term {data.get('term')}" if data.get("leader") else "no leader known"
    return f"{leads}; this node is {data.get('state')}"


def _membership(data: Mapping[str, Any]) -> str:
    learners = data.get("learners") or []
    text = voter_sets(data.get("configs") or [])
    if learners:
        text += f", learners {listed(learners)}"
    if not data.get("committed", True):
        text += ", not committed yet"
    return text


def _upto(data: Mapping[str, Any]) -> str:
    log_id = data.get("upto")
    return f"up to {log_id.get('index')}" if isinstance(log_id, dict) else "none"


def _revert(data: Mapping[str, Any]) -> str:
    may = "may rejoin with less data, once" if data.get("armed") else "may not rejoin with less data"
    return f"node {data.get('node')} {may}"


def _alarm(data: Mapping[str, Any]) -> str:
    if not data.get("raised", True):
        return f"cleared: {data.get('code')}"
    return f"{data.get('code')}: {data.get('detail')}"


def _status(data: Mapping[str, Any]) -> str:
    applied = data.get("applied")
    index = applied.get("index") if isinstance(applied, dict) else 0
    return f"is {data.get('state')} in term {data.get('term')}, applied up to {index}"


_SENTENCES: Final[Mapping[str, Callable[[Mapping[str, Any]], str]]] = {
    "leader": _leader,
    "term": lambda data: f"term {data.get('term')}",
    "membership": _membership,
    "replication": lambda data: f"node {data.get('node')} is {replication_state(str(data.get('state')))}",
    "snapshot": _upto,
    "purge": _upto,
    "revert": _revert,
    "alarm": _alarm,
    "status": _status,
    "connection": lambda data: str(data.get("detail")),
}
KINDS: Final = tuple(_SENTENCES)
"""Every kind of event: those that nodes send, `status` at the start of a stream, and raftctl's own `connection`."""
