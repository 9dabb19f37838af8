"""Follows the members of an application's cluster in the background, so that its client outlives all given endpoints.

A *search* asks a given endpoint for its status. Only if none of them leads to a node that serves does it ask the members.
Those that serve the same cluster are listed in `spare`, until a given endpoint works again. No call waits for a search or
tries a member that has not answered, so members that a balancer hides cost a call nothing.

One thread of the process starts the searches of all clients. So an idle client follows too, and no client needs a thread of its own.
"""

from __future__ import annotations

import atexit
import contextlib
import math
import threading
import weakref
from collections import deque
from collections.abc import Sequence
from http import HTTPStatus
from typing import Final

from raft_engine.common.net.endpoint_urls import endpoint_urls
from raft_engine.common.system.forks import PerProcess
from raftctl.client.access import Access
from raftctl.client.cluster_identity import ClusterIdentity
from raftctl.client.http import is_plain
from raftctl.client.http_types import Reply
from raftctl.client.parallel import ParallelCalls
from raftctl.client.replies import decode_status
from raftctl.client.transport import Attempt, NoReplyError, NotSentError
from raftctl.cluster.models import NodeStatus
from raftctl.errors import CtlError
from raftctl.keys.driver import Task
from raftctl.keys.endpoints import Endpoints
from raftctl.keys.known_members import KnownMembers
from raftctl.keys.threads import ThreadDriver, run

SEARCH_EVERY_S = 10.0
SEARCH_GAP_S = 1.0
"""The least time between two searches, if a failure or a new leader suggests that the members have changed."""
TICK_S = 0.25
STATUS_S = 2.0
_HEAD_START_S: Final = 0.5
"""How long the endpoint that has worked last is asked alone."""
_DENIED: Final = frozenset({HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN})
_SERVED: Final = frozenset({HTTPStatus.OK, HTTPStatus.NOT_MODIFIED, HTTPStatus.NOT_FOUND, HTTPStatus.PRECONDITION_FAILED})


class FollowingEndpoints(Endpoints):
    """The endpoints of an application, followed by the spare URLs. A copy shares the search."""

    def __init__(self, search: MemberSearch) -> None:
        super().__init__(search.given)
        self._search = search

    def _list_urls(self) -> list[str]:
        return [*self._given, *self._search.spare]

    def cluster_at(self, url: str) -> str:
        return "" if url in self._given else self._search.cluster

    def note_reply(self, url: str, reply: Reply) -> None:
        if reply.status in _SERVED and (cluster := reply.headers.get("x-raft-cluster")):
            self._search.note_success(url, cluster, reply.headers.get("x-raft-leader", ""))

    def move_to_end(self, url: str) -> None:
        super().move_to_end(url)
        self._search.hurry()


class MemberSearch:
    """What one client knows of its cluster. Threads share it without a lock, because the next search mends a lost update.

    Attributes:
        spare: The members to use while no given endpoint works.
    """

    def __init__(self, given: Sequence[str], access: Access, identity: ClusterIdentity) -> None:
        self.given = list(given)
        self.spare: tuple[str, ...] = ()
        self.driver = ThreadDriver()
        self._access = access
        self._identity = identity
        scheme = "http" if all(map(is_plain, given)) else "https"
        self._members = KnownMembers(lambda url: f"{scheme}:{url.partition(':')[2]}")
        self._preferred = self.given[0]
        self._reached = ""
        """The cluster at the given endpoint that has worked last."""
        self._leader = ""
        self._due_at = -math.inf
        self._not_before = -math.inf

    @property
    def cluster(self) -> str:
        """The id of the cluster whose members may be used."""
        return self._identity.id or self._reached

    def note_success(self, url: str, cluster: str, leader: str) -> None:
        """Record that a node has served a call. The searches begin, or go on after `stop` or a fork."""
        if leader != self._leader or cluster != self._reached:
            self._leader = leader
            self._due_at = -math.inf
        if url in self.given:
            self._use_given(url, cluster)
        _timer.get().add(self)

    def hurry(self) -> None:
        """Search soon, because an endpoint has failed."""
        if self._reached:
            self._due_at = -math.inf
            _timer.get().add(self)

    def stop(self) -> None:
        """Begin no search until the next call."""
        _timer.get().discard(self)

    def start_if_due(self) -> Task | None:
        now = self.driver.now()
        if now < max(self._due_at, self._not_before):
            return None
        self._due_at = self._not_before = now + SEARCH_EVERY_S  # a flag would stay set in a child that is forked meanwhile
        return self.driver.spawn(self._search_and_pause(), "raftctl-member-search")

    async def _search_and_pause(self) -> None:
        with contextlib.suppress(RuntimeError):  # no thread can be started
            self.search()
        self._not_before = self.driver.now() + SEARCH_GAP_S

    def search(self) -> None:
        """Read the members, and update `spare`. This method blocks."""
        self._access.refresh()
        replies: list[int] = []

        def ask(url: str) -> NodeStatus | None:
            if (reply := self._request_status(url)) is None:
                return None
            replies.append(reply.status)
            return decode_status(reply)

        if not self._find_given(ParallelCalls(ask)):
            self._find_spare(ParallelCalls(ask))
        if HTTPStatus.OK not in replies and not _DENIED.isdisjoint(replies):
            self.stop()  # an idle client with a revoked token would fill the audit logs

    def _find_given(self, probes: ParallelCalls[str, NodeStatus | None]) -> bool:
        """Return whether a given endpoint works. It may lead to any cluster that a call would accept there."""
        first = self._preferred
        others = [url for url in self.given if url != first]
        probes.add([first])
        while (arrival := probes.next(_HEAD_START_S if others else None)) or others:
            if arrival is not None and (status := arrival[1]) is not None and self._identity.id in {"", status.cluster_id}:
                self._members.note(status.cluster_id, status)  # a removed node may know who has replaced it
                if _serves(status):
                    self._use_given(arrival[0], status.cluster_id)
                    return True
            probes.add(others)
            others = []
        return False

    def _use_given(self, url: str, cluster: str) -> None:
        self.spare = ()
        self._preferred = url
        self._reached = cluster

    def _find_spare(self, probes: ParallelCalls[str, NodeStatus | None]) -> None:
        """Ask the members, and those that they name. A spare URL stays while its node only lacks a leader."""
        cluster = self.cluster
        asked = set(self.given)
        while True:
            members = self._members.urls(cluster).values()
            self.spare = tuple(url for url in self.spare if url in members)
            probes.add([url for url in members if url not in asked])
            asked.update(members)
            if (arrival := probes.next()) is None or cluster != self.cluster:
                return
            url, status = arrival
            if status is None or status.cluster_id != cluster:
                self.spare = tuple(other for other in self.spare if other != url)
                continue
            self._members.note(cluster, status)
            if _serves(status) and url not in self.spare:
                self.spare = (*self.spare, url)

    def _request_status(self, url: str) -> Reply | None:
        """Return the reply, or None if there is none, if the URL is invalid, or if the token may not go there."""
        try:
            endpoint_urls([url], has_secret=False)
            with_token = self._access.headers_for(url)
            # A member's address may have passed to another cluster, whose nodes refuse a request that names ours.
            is_in_doubt = bool(with_token) and url not in self.given
            if is_in_doubt and self._get(url, "/livez", {"x-raft-cluster": self.cluster}).status != HTTPStatus.OK:
                return None
            return self._get(url, "/v1/status", with_token)
        except ValueError, CtlError, NotSentError, NoReplyError:
            return None
        finally:
            self.driver.disconnect(url)

    def _get(self, url: str, path: str, headers: dict[str, str]) -> Reply:
        tls = None if is_plain(url) else self._access.tls.last().context
        attempt = Attempt("GET", url, path, {"user-agent": "raftctl"} | headers, tls=tls, timeout_s=STATUS_S)
        return run(self.driver.send(attempt))


def _serves(status: NodeStatus) -> bool:
    is_member = status.node_id in status.membership.nodes and not status.has_alarm("removed")
    return is_member and bool(status.leader) and not (status.stopped or status.out_of_service or status.takes_no_part)


class _Timer:
    """Starts the searches that are due. Its thread ends when no client is left, and keeps none alive."""

    def __init__(self) -> None:
        self._searches: weakref.WeakSet[MemberSearch] = weakref.WeakSet()
        self._lock = threading.RLock()  # a signal handler may make a call
        self._is_running = False
        self._latest: deque[Task] = deque(maxlen=8)

    def add(self, search: MemberSearch) -> None:
        if search in self._searches:
            return
        with self._lock:
            if not self._is_running:
                work = self._run(search.driver)
                try:
                    search.driver.spawn(work, "raftctl-members")
                except RuntimeError:  # no thread can be started, as at the interpreter's exit; the next call tries again
                    work.close()
                    return
                self._is_running = True
            self._searches.add(search)

    def discard(self, search: MemberSearch) -> None:
        with self._lock:
            self._searches.discard(search)

    def end(self) -> None:
        """Drop all clients, and wait briefly for their searches. OpenSSL can crash if a thread uses it during the exit."""
        with self._lock:
            self._searches.clear()
        while self._latest:
            run(self._latest.pop().stop())

    async def _run(self, driver: ThreadDriver) -> None:
        await driver.sleep(TICK_S)
        while self._start_searches():
            await driver.sleep(TICK_S)

    def _start_searches(self) -> bool:
        """Return whether any client is left."""
        with self._lock:
            for search in [*self._searches]:
                with contextlib.suppress(RuntimeError):  # no thread can be started
                    if task := search.start_if_due():
                        self._latest.append(task)
            self._is_running = bool(self._searches)
            return self._is_running


_timer: Final = PerProcess(_Timer)


@atexit.register
def end_searches() -> None:
    """End the searches of this process, until a client's next call."""
    _timer.get().end()
