"""Polls the members of an etcd cluster, and makes one observation of their replies.

etcd's leader reports nothing about its followers. So a follower's lag is the leader's committed index minus
the follower's own applied index.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec

from raftctl.advice import Advice, Command, Hint
from raftctl.client.etcd import sightings
from raftctl.client.etcd.alarms import alarms_of
from raftctl.client.etcd.channel import Channels
from raftctl.client.etcd.identity import Identity
from raftctl.client.etcd.messages import Member, Status, header_of, members_of, status_of
from raftctl.client.etcd.naming import for_unstarted
from raftctl.client.etcd.numbering import Numbering
from raftctl.client.parallel import ask_each
from raftctl.cluster import models
from raftctl.cluster.etcd_vitals import Metrics
from raftctl.cluster.observation import NodeError, NodeReport, Observation
from raftctl.config.endpoint_url import has_loopback_host, host_and_port
from raftctl.errors import CtlError

_REPORTED: Final = (
    *("cluster", "cluster_id", "node_id", "incarnation", "version", "advertised", "state", "term", "leader", "last_log"),
    *("committed", "applied", "membership", "alarms", "replication", "etcd"),
)
"""The fields of a node's status that have a meaning on etcd."""
_OF_LOGIN: Final = frozenset({"no_leader", "unauthorized", "forbidden"})
_RESTORED_APART: Final = (
    "if the members were restored one by one, each is a cluster of its own: restore all of them from one snapshot"
)


class Reply(msgspec.Struct, frozen=True):
    """The reply of the member at `url`. `is_balancer` is true if two members have answered at that URL."""

    url: str
    status: Status
    members: tuple[Member, ...]
    is_balancer: bool

    @property
    def cluster_id(self) -> str:
        return f"{self.status.header.cluster:x}"

    @property
    def is_alone(self) -> bool:
        """Whether the member leads a cluster that has no other member."""
        return [member.id for member in self.members] == [self.status.leader] and not self.is_balancer


@dataclass
class Poller:
    """Polls the members, and remembers where each member answered.

    `cluster` is the name to show. If the name is empty, the cluster's id is shown.
    """

    channels: Channels
    endpoints: Sequence[str]
    numbering: Numbering
    cluster: str
    identity: Identity
    needs_quota: bool = False
    urls: dict[int, str] = field(default_factory=dict)
    """The URL at which each member answered, by member number."""
    members: dict[int, Member] = field(default_factory=dict)
    """The members by number, as they were last listed."""

    def observe(self, within_s: float) -> Observation:
        """Poll all endpoints, then the members that no endpoint led to. The URLs of a member are tried in turn.

        If no endpoint lists the members, the members that were last seen are asked, because a runbook may
        have stopped the only endpoint. That fallback is not used at the first contact if an endpoint belongs
        to another cluster.
        """
        replies, failed = self._ask(self.endpoints, within_s)
        meant = self.identity.meant_among([reply.cluster_id for reply in replies])

        def ask_also(urls: Sequence[str]) -> None:
            more, more_failed = self._ask(urls, within_s)
            replies.extend(more)
            failed.update(more_failed)

        def not_asked(urls: Sequence[str]) -> list[str]:
            asked = {host_and_port(url) for url in (*failed, *(reply.url for reply in replies))}
            return [url for url in urls if host_and_port(url) not in asked]

        may_look_further = self.identity.is_in_use or all(reply.cluster_id == meant for reply in replies)
        known = self.identity.known
        is_older = all(reply.status.header.revision < known.revision for reply in replies if reply.cluster_id == meant)
        if may_look_further and (not _listed(replies, meant) or is_older or known.went_back):
            ask_also(not_asked(self.identity.urls))
        members = _listed(replies, meant)
        while True:
            own = [reply for reply in replies if reply.cluster_id == meant]
            answered = {reply.status.header.member for reply in own if not reply.is_balancer}
            urls = [url for member in members if member.id not in answered for url in not_asked(self.urls_of(member))[:1]]
            if not urls:
                break
            ask_also(urls)
        alone = {reply.status.header.member: reply for reply in own if reply.is_alone and len(members) > 1}
        own = [reply for reply in own if reply.status.header.member not in alone]
        numbers = self.numbering.of(members)
        self.members = {numbers[member.id]: member for member in members}
        at = {reply.status.header.member: reply for reply in sorted(own, key=lambda one: one.is_balancer)[::-1]}
        self.urls |= {numbers[member]: reply.url for member, reply in at.items() if member in numbers}
        members = tuple(msgspec.structs.replace(member, client_urls=self.urls_of(member)) for member in members)
        view = _view(own, members, numbers)
        rows = [
            _alone(alone[member.id], member, view)
            if member.id in alone
            else self._row(member, at.get(member.id), failed, view)
            for member in members
        ]
        absent = {url for member in members if member.id not in at for url in member.client_urls}
        hint = _RESTORED_APART if own else self.identity.hint
        foreign = [reply for reply in replies if reply.cluster_id != meant]
        rows += [_foreign(reply, meant, hint) for reply in foreign if reply.url in {*self.endpoints, *absent}]
        rows += [_unlisted(reply) for member, reply in at.items() if member not in numbers]
        places = {host_and_port(url) for member in members for url in member.client_urls}
        # A remembered member whose login fails says more than an endpoint that is down.
        without_login = [] if members else [url for url, error in failed.items() if error.code in _OF_LOGIN]
        rows += [
            NodeReport(node_id=None, management=url, error=error)
            for url, error in failed.items()
            if url in (*self.endpoints, *without_login) and host_and_port(url) not in places
        ]
        rows.sort(key=lambda row: row.node_id or 1 << 32)
        return Observation(nodes=tuple(rows), is_etcd=True, went_back_from=self._learn(members, [one.status for one in own]))

    def _learn(self, members: Sequence[Member], statuses: Sequence[Status]) -> int:
        """Pass a poll to `Identity.learn`, and return the result."""
        if not members:
            return 0
        numbers = self.numbers
        return self.identity.learn(
            {url: numbers[member.id] for member in members for url in member.client_urls},
            {numbers[member.id]: member.peer_urls for member in members if not member.is_learner},
            {numbers[one.header.member]: one.header.revision for one in statuses if one.header.member in numbers},
            is_latest=any(one.leader == one.header.member and one.applied >= one.committed for one in statuses),
        )

    @property
    def numbers(self) -> dict[int, int]:
        """The number of each member id."""
        return {member.id: number for number, member in self.members.items()}

    def urls_of(self, member: Member) -> tuple[str, ...]:
        """Return the client URLs of a member. The URL at which the member answered comes first, and loopback
        URLs come last.
        """
        answered = self.urls.get(self.numbers.get(member.id, 0))
        return tuple(sorted(member.client_urls, key=lambda url: (url != answered, has_loopback_host(url))))

    def status_at(self, url: str, within_s: float) -> Status:
        """Return the status of whichever member answers at a URL, and record the answer for unfinished restores."""
        status = status_of(self.channels.read(url, "Maintenance/Status", within_s=within_s))
        sightings.note(f"{status.header.cluster:x}", [url])
        return status

    def _ask(self, urls: Sequence[str], within_s: float) -> tuple[list[Reply], dict[str, NodeError]]:
        def ask(url: str) -> Reply:
            try:
                status = self.status_at(url, within_s)
                if self.needs_quota and not status.quota_bytes:
                    with contextlib.suppress(CtlError):
                        metrics = self.channels.metrics(url, within_s) or Metrics()
                        status = msgspec.structs.replace(status, quota_bytes=metrics.quota_bytes)
                reply = b"" if status.is_learner else self.channels.read(url, "Cluster/MemberList", within_s=within_s)
                members = members_of(reply)  # a learner cannot list the members
                own = [one for member in members if member.id == status.header.member for one in member.client_urls]
                sightings.note(f"{status.header.cluster:x}", own)  # the endpoint may differ from the member's own URLs
                return Reply(url, status, members, header_of(reply).member not in {0, status.header.member})
            except ValueError as error:
                raise CtlError("not_an_endpoint", f"{url} did not reply like etcd: {error}") from error

        found = ask_each(ask, [*dict.fromkeys(urls)])
        failed = {
            url: NodeError(reply.code, reply.message, reply.hint, str(reply.measured.get("cause", "")))
            for url, reply in found.items()
            if isinstance(reply, CtlError)
        }
        return [reply for reply in found.values() if isinstance(reply, Reply)], failed

    def _row(self, member: Member, reply: Reply | None, failed: Mapping[str, NodeError], view: _View) -> NodeReport:
        number = view.numbers[member.id]
        if reply is None:
            silent = {host_and_port(url): error for url, error in failed.items()}
            error = next((silent[place] for url in member.client_urls if (place := host_and_port(url)) in silent), None)
            never = NodeError("not_started", "was added, but has never started", for_unstarted(number, member))
            error = error or (never if not member.name else NodeError("unreachable", "another member answers at its URL"))
            return view.row(member, view.membership.nodes[number].management, error=error)
        status = self._status(member, reply.status, view)
        document = msgspec.to_builtins(status, str_keys=True)
        raw = {"engine": "etcd"} | {key: document[key] for key in _REPORTED if document[key] is not None}
        return view.row(member, reply.url, status=status, raw=raw)

    def _status(self, member: Member, reported: Status, view: _View) -> models.NodeStatus:
        leader = view.numbers.get(reported.leader)
        number = view.numbers[member.id]
        leads = reported.leader == member.id
        cluster_id = f"{reported.header.cluster:x}"

        def entry(index: int) -> models.LogId:
            return models.LogId(reported.term, leader or 0, index)

        return models.NodeStatus(
            cluster=self.cluster or cluster_id,
            cluster_id=cluster_id,
            node_id=number,
            incarnation=f"{member.id:x}",
            version=reported.version,
            advertised=view.membership.nodes[number],
            state="leader" if leads else "learner" if reported.is_learner else "follower",
            term=reported.term,
            leader=leader,
            last_log=entry(reported.committed),
            committed=entry(reported.committed),
            applied=entry(reported.applied),
            membership=view.membership,
            alarms=tuple(alarms_of(reported, view.numbers, view.answering, include_absent=member.id == view.alarm_source)),
            replication=view.replication if leads else None,
            etcd=models.EtcdStatus(
                name=member.name,
                revision=reported.header.revision,
                size_bytes=reported.size_bytes,
                in_use_bytes=reported.in_use_bytes,
                quota_bytes=reported.quota_bytes or None,
                downgrade_to=reported.downgrade_to or None,
            ),
        )


class _View(msgspec.Struct, frozen=True):
    """What all statuses of a poll have in common.

    Attributes:
        numbers: The node number of each member id.
        answering: The ids of the members that answer.
        alarm_source: The member whose status also carries the alarms of members that do not answer.
    """

    numbers: dict[int, int]
    membership: models.Membership
    replication: dict[int, models.Replication]
    answering: frozenset[int]
    alarm_source: int | None

    def row(self, member: Member, url: str, **fields: Any) -> NodeReport:
        node = self.numbers[member.id]
        return NodeReport(node_id=node, management=url, raft=self.membership.nodes[node].raft, name=member.name, **fields)


def _view(replies: Sequence[Reply], members: Sequence[Member], numbers: dict[int, int]) -> _View:
    membership = models.Membership(
        configs=(tuple(sorted(numbers[member.id] for member in members if not member.is_learner)),),
        learners=tuple(sorted(numbers[member.id] for member in members if member.is_learner)),
        nodes={
            numbers[member.id]: models.Address(
                next(iter(member.peer_urls), "").partition("://")[2], next(iter(member.client_urls), "")
            )
            for member in members
        },
        incarnations={numbers[member.id]: (f"{member.id:x}",) for member in members},
    )
    leading = [reply.status for reply in replies if reply.status.leader == reply.status.header.member]
    committed = max((status.committed for status in leading), default=0)
    replication = {
        numbers[status.header.member]: models.Replication(
            matching=models.LogId(status.term, 0, status.applied),
            lag=max(0, committed - status.applied),
            state="replicate",
        )
        for status in (reply.status for reply in replies)
        if status.header.member in numbers and status.header.member != status.leader
    }
    answering = frozenset(reply.status.header.member for reply in replies) & numbers.keys()
    alarm_source = next((status.header.member for status in leading), min(answering, default=None))
    return _View(numbers, membership, replication, answering, alarm_source)


def _foreign(reply: Reply, meant: str, hint: Hint) -> NodeReport:
    message = f"answers as a member of the cluster {reply.cluster_id}, not of the expected cluster {meant}"
    return NodeReport(node_id=None, management=reply.url, error=NodeError("other_cluster", message, Advice(hint)))


def _alone(reply: Reply, member: Member, view: _View) -> NodeReport:
    """Return the row of an initial member that started empty, and so formed a cluster of its own with the old ids."""
    node = view.numbers[member.id]
    is_empty = reply.status.header.revision <= 1
    rebuild = Command("rejoin-node", node)
    advice = Advice("rebuild it at once", rebuild.automatic() if is_empty else rebuild)
    lost = "" if is_empty else "anything that clients wrote to this member is not in the cluster"
    detail = "has started without its data, and answers as a cluster of its own"
    return view.row(member, reply.url, error=NodeError("other_cluster", detail, Advice(advice, lost)))


def _unlisted(reply: Reply) -> NodeReport:
    """Return the row of a member that is in no member list: a learner that is the only endpoint, or a removed member."""
    message = "answers, but is no longer a member"
    hint = Advice(Command("context refresh"))
    if reply.status.is_learner:
        message = "is a learner, which cannot list the members"
        hint = Advice("name a voter: --endpoint URL")
    return NodeReport(node_id=None, management=reply.url, error=NodeError("not_an_endpoint", f"{reply.url} {message}", hint))


def _listed(replies: Sequence[Reply], cluster_id: str) -> tuple[Member, ...]:
    """Return the newest member list of a cluster. Learners report no list.

    Lists are compared by revision first, because a member that started empty counts its own terms.
    """
    telling = [reply for reply in replies if reply.cluster_id == cluster_id and reply.members]
    latest = max(telling, key=lambda one: (one.status.header.revision, one.status.term, one.status.applied), default=None)
    return latest.members if latest is not None else ()
