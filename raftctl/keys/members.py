"""Chooses among the endpoints and the members, for raftctl's own requests for keys.

A URL is used only after it has answered a request for its status, which is called a *probe*. Probes run in parallel, so a
node that hangs delays little, and gets no write whose outcome would then be unknown. A probe also tells the node's cluster,
the members and the leader. So no request, and no token, goes to an address that only a redirect has named.
Source: RFC 8305 (happy eyeballs).
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from raftctl.client import parallel, transport
from raftctl.client.cluster_identity import ClusterIdentity
from raftctl.client.http import Http
from raftctl.client.http_types import Reply
from raftctl.client.replies import decode_status
from raftctl.cluster.models import NodeStatus, index_of
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError, or_error
from raftctl.keys.endpoints import Endpoints
from raftctl.keys.known_members import KnownMembers
from raftctl.keys.retries import Call, Retries

_PROBE_AGAIN_S: Final = 5.0
"""How old the members of a long-running command may be before its next reply makes it ask for them."""


class Members(Endpoints):
    """The endpoints, followed by the members of the newest membership. A copy shares all but the order of the URLs.

    Attributes:
        leader: The id of the leader, or 0.
        silent: The URLs that did not answer their last probe, or led to another cluster. The value is whether that was
            the first failure, after which a URL may only be slow.
        is_long_running: Whether to look for changes of the members in the background.
        statuses: The last status of each node of the cluster that has answered.
    """

    def __init__(self, endpoints: Sequence[str], http: Http, identity: ClusterIdentity, now: Callable[[], float]) -> None:
        super().__init__(endpoints)
        self._http = http
        self._identity = identity
        self._now = now
        self._known = KnownMembers(http.with_scheme_in_use)
        self._probed_at: dict[str, float] = {}
        """The URLs that have answered a probe, and have not failed since."""
        self._reached_at: dict[int, str] = {}
        self._advertised_by: dict[str, int] = {}
        """The node that has answered at each URL and named it as its own. No such URL is a balancer's."""
        self.leader = 0
        self.silent: dict[str, bool] = {}
        self.is_long_running = False
        self.statuses: dict[int, NodeStatus] = {}

    @property
    def member_urls(self) -> dict[int, str]:
        """The members' own URLs."""
        return self._known.urls(self._identity.id)

    def _list_urls(self) -> list[str]:
        """Return the endpoints and the members.

        A long-running command leaves out removed nodes, which would hold each poll and each forwarded write. Other commands
        keep them, because a stale read may be meant for one.
        """
        member_urls = self.member_urls
        urls = [*self._given, *member_urls.values()]
        if self.is_long_running and member_urls:
            removed = {url for url, node in self._advertised_by.copy().items() if node not in member_urls}
            urls = [url for url in urls if url not in removed or url in member_urls.values()]
        return list(dict.fromkeys(urls))

    @property
    def leader_url(self) -> str | None:
        """Where the last known leader is reached."""
        return self._reached_at.get(self.leader, self.member_urls.get(self.leader))

    def follower_at(self, url: str) -> int:
        """Return the node that names a URL as its own, unless it is the last known leader. Otherwise return 0."""
        node = self._advertised_by.get(url, 0)
        return 0 if node == self.leader else node

    def _find_leader_url(self, call: Call) -> str | None:
        return self.leader_url if call.needs_leader else None

    def select_round(self, call: Call) -> list[str]:
        """Return the URLs that answer, or all if none does. Behind a balancer, the members may never answer."""
        urls = self.urls
        if all(url in self.silent for url in urls):
            return urls
        return [url for url in urls if url not in self.silent or url == self._find_leader_url(call)]

    def choose(self, call: Call, retries: Retries) -> str:
        """Return the best URL that answers. Silent URLs are probed too, and a late answer counts for the next attempt.

        Raises:
            CtlError: The last URL of the round has failed its probe.
        """
        if len(self.urls) == 1:
            if not call.needs_leader:
                return self.urls[0]  # there is no choice, and a stale read is meant for this node
            if not self._probed_at and not call.attempts:
                self._probe_only_endpoint(call, retries)
        with contextlib.suppress(RuntimeError):  # no thread can be started, as at a limit on tasks
            self._probe_until_one_answers(call, retries)
        ranked = self._rank_untried(call, retries)
        best = min(ranked, key=lambda url: url not in self._probed_at)
        for overtaken in ranked[: ranked.index(best)]:
            self.move_to_end(overtaken)
        return best

    def _probe_only_endpoint(self, call: Call, retries: Retries) -> None:
        """Ask for the leader. An answer does not count toward `--timeout`, which may allow for only one round trip."""
        call.endpoint = self.urls[0]
        begun = self._now()
        with self._http.deadline.aside(math.inf):
            if error := self._probe(call.endpoint, retries.ends_at - begun):
                raise error
        retries.ends_at += self._now() - begun

    def _rank_untried(self, call: Call, retries: Retries) -> list[str]:
        untried = [url for url in self.urls if url not in retries.tried] or self.urls
        return sorted(untried, key=lambda url: url != self._find_leader_url(call))

    def _probe_until_one_answers(self, call: Call, retries: Retries) -> None:
        """Return when the best URL has answered, or shortly after another one has."""
        probes = parallel.ParallelCalls(partial(self._probe, most_s=retries.ends_at - self._now()))
        asked: set[str] = set()
        while (untried := self._rank_untried(call, retries))[0] not in self._probed_at:
            call.endpoint = untried[0]
            unknown = [url for url in untried if url not in self._probed_at]
            probes.add([url for url in unknown if url not in asked])
            asked.update(unknown)
            arrival = probes.next(None if unknown == untried else parallel.ALONE_S)
            if arrival is None:
                return
            call.endpoint, error = arrival
            if error is not None:
                self.move_to_end(call.endpoint)
                if retries.tried.union([call.endpoint]).issuperset(self.select_round(call)):
                    raise error
                retries.note(call.endpoint, error, self._now())

    def _probe(self, url: str, most_s: float) -> CtlError | None:
        """Return why a URL cannot be used. One that was silent may only be slow, and gets the full timeout. Thread-safe."""
        timeout_s = self._http.full_timeout_s if url in self.silent else self._http.poll_timeout_s
        within_s = max(min(timeout_s, most_s), 0.001)
        ends_at = self._now() + within_s
        reply = or_error(self._http.send, "GET", f"{url}/v1/status", within_s=within_s)
        was_dropped = isinstance(reply, CtlError) and isinstance(reply.__cause__, transport.NoReplyError)
        if was_dropped and (left_s := ends_at - self._now()) > within_s / 2:  # a proxy may drop only this path
            reply = or_error(self._http.send, "GET", f"{url}/livez", within_s=left_s)
        if isinstance(reply, CtlError):
            self.note_silence(url)
            return reply
        return self.note_answer(url, decode_status(reply))

    def note_poll(self, observed: Observation) -> None:
        """Take a poll of all nodes for a probe of each."""
        for row in observed.nodes:
            if row.status is not None:
                self.note_answer(row.management, row.status)
            elif row.error is not None and row.error.code in {"unreachable", "other_cluster"}:
                self.note_silence(row.management)
                self.move_to_end(row.management)
        self.leader = observed.leader_id or 0

    def note_silence(self, url: str) -> None:
        self.silent[url] = url not in self.silent
        self._probed_at.pop(url, None)

    def note_answer(self, url: str, status: NodeStatus | None) -> CtlError | None:
        """Record an answer, or return why its node is of no use. An answer without a status may be a balancer's."""
        if status is not None and status.cluster_id:
            if not self._identity.id:  # this is an endpoint, and its members' addresses may lead to another cluster
                self._identity.learn({url: status}, is_sure=False)
            if refusal := self._identity.refusal(url, status.cluster_id):
                self.note_silence(url)
                return refusal
            self._learn(url, status)
        self.silent.pop(url, None)
        self._probed_at[url] = self._now()
        return None

    def _learn(self, url: str, status: NodeStatus) -> None:
        self.note_revision(status.cluster_id, index_of(status.applied), self._now())
        self.statuses[status.node_id] = status
        self._reached_at[status.node_id] = url
        if status.advertised.management.rstrip("/") == url:  # from here, a node's address may lead to another node
            self._advertised_by[url] = status.node_id
        newest = self._known.newest.get(self._identity.id, status)
        if status.term >= newest.term and (status.leader or url == self._reached_at.get(self.leader)):
            self.leader = status.leader or 0  # a request that names a dead leader never passes a balancer
        before = set(self.member_urls.values())
        self._known.note(self._identity.id, status)
        for removed in before.difference(self.member_urls.values()):
            self.move_to_end(removed)  # an endpoint may stay

    def note_reply(self, url: str, reply: Reply) -> None:
        named = reply.headers.get("x-raft-leader", "")
        leader = int(named) if named.isdecimal() and named != "0" else self.leader
        has_new_leader, self.leader = leader != self.leader, leader
        if self.is_long_running and (has_new_leader or self._now() - self._probed_at.get(url, 0.0) >= _PROBE_AGAIN_S):
            self._probed_at[url] = self._now()
            with contextlib.suppress(RuntimeError):  # as in `choose`
                transport.in_background(partial(self._probe, url, self._http.request_timeout_s))

    def move_to_end(self, url: str) -> None:
        super().move_to_end(url)
        self._probed_at.pop(url, None)
