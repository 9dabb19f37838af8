"""Polls the members of an etcd cluster, and makes one observation of their replies.

etcd's leader reports nothing about its followers. So a follower's lag is the leader's committed index minus
the follower's own applied index.

A member has two keys: etcd's own `id`, and the node number that `Numbering` gives it.

A poll asks the endpoints, takes the newest member list from their replies, and asks each member at its own URL
(see `client_urls.py`). If that fails, an endpoint that has answered for the member takes its place.
The observation has a *row* (`NodeReport`) for each member, whether it answers or not. Three kinds of reply become errors:

- A *foreign* reply has the id of another cluster.
- A *split-off* member has started empty, and leads a cluster of its own. It has the expected ids all the same,
  because etcd derives them from the initial configuration.
- An *unlisted* member is not in the member list.

`Identity` remembers the members and the revision of earlier polls. A cluster has *gone back* if its revision has
fallen below the remembered one, as after a loss of data.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import msgspec

from raftctl.advice import Advice, Command, Hint
from raftctl.client.etcd import sightings
from raftctl.client.etcd.alarms import alarms_of
from raftctl.client.etcd.channel import Channels
from raftctl.client.etcd.client_urls import ambiguous_urls, better_than_endpoint, on_machine_of, own_urls
from raftctl.client.etcd.identity import Identity
from raftctl.client.etcd.messages import Member, Status, members_of, status_of
from raftctl.client.etcd.naming import for_unstarted
from raftctl.client.etcd.numbering import Numbering
from raftctl.client.parallel import ask_each
from raftctl.cluster import models
from raftctl.cluster.etcd_vitals import Metrics
from raftctl.cluster.observation import NodeError, NodeReport, Observation
from raftctl.config.endpoint_url import host_and_port
from raftctl.errors import CtlError

_REPORTED: Final = (
    "cluster",
    "cluster_id",
    "node_id",
    "incarnation",
    "version",
    "advertised",
    "state",
    "term",
    "leader",
    "last_log",
    "committed",
    "applied",
    "membership",
    "alarms",
    "replication",
    "etcd",
)
"""The fields of a node's status that have a meaning on etcd."""
_LOGIN_ERRORS: Final = frozenset({"no_leader", "unauthorized", "forbidden"})
TO_NAME_MEMBER: Final = Advice(
    "add its address to the endpoints", "or give it a URL of its own with --advertise-client-urls"
)
_RESTORED_APART: Final = (
    "if the members were restored one by one, each is a cluster of its own: restore all of them from one snapshot"
)


class Reply(msgspec.Struct, frozen=True):
    """The reply of the member at `url`."""

    url: str
    status: Status
    members: tuple[Member, ...]

    @property
    def cluster_id(self) -> str:
        return f"{self.status.header.cluster:x}"

    @property
    def member_id(self) -> int:
        return self.status.header.member

    @property
    def is_alone(self) -> bool:
        """Whether the member leads a cluster that has no other member."""
        return [member.id for member in self.members] == [self.member_id] and self.status.leads


@dataclass
class _Answers:
    """The replies and the failures of one poll so far. The expected cluster is the one that the command is for."""

    expected_cluster_id: str
    replies: list[Reply]
    failed: dict[str, NodeError]

    @property
    def own(self) -> list[Reply]:
        return [reply for reply in self.replies if reply.cluster_id == self.expected_cluster_id]

    @property
    def foreign(self) -> list[Reply]:
        return [reply for reply in self.replies if reply.cluster_id != self.expected_cluster_id]

    def add(self, replies: Sequence[Reply], failed: Mapping[str, NodeError]) -> None:
        self.replies += replies
        self.failed |= failed

    def not_asked(self, urls: Sequence[str]) -> list[str]:
        asked = {host_and_port(url) for url in self.failed} | {host_and_port(reply.url) for reply in self.replies}
        return [url for url in urls if host_and_port(url) not in asked]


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
    """Whether to fetch the quota from the metrics of members that do not report it in their status (before etcd 3.6)."""
    urls: dict[int, str] = field(default_factory=dict)
    """The URL at which each member answered, by member number."""
    members: dict[int, Member] = field(default_factory=dict)
    """The members by number, as they were last listed."""
    _is_reachable: dict[str, bool] = field(default_factory=dict)
    """True for a URL that has ever answered, and False for one that has only failed while its member answered elsewhere."""

    def observe(self, within_s: float) -> Observation:
        """Poll all endpoints, then the members that have not answered at their own URL. The URLs of a member are tried in turn."""
        replies, failed = self._ask(self.endpoints, within_s)
        expected_cluster_id = self.identity.choose_among([reply.cluster_id for reply in replies])
        answers = _Answers(expected_cluster_id, replies, failed)
        if self._needs_remembered_members(answers):
            answers.add(*self._ask(answers.not_asked(self.identity.urls), within_s))
        listed = _newest_members(answers.own)
        while urls := self._next_urls(answers, listed):
            answers.add(*self._ask(urls, within_s))
        return self._conclude(answers, listed)

    def _needs_remembered_members(self, answers: _Answers) -> bool:
        """Return whether to ask the members that were last seen, because the endpoints may not show the whole cluster."""
        has_worked_with_cluster = self.identity.is_in_use
        if answers.foreign and not has_worked_with_cluster:
            return False  # the operator has to say which cluster is meant; see `Identity.hint`
        if not _newest_members(answers.own):
            return True  # nobody has listed the members, as when a runbook has stopped the only endpoint
        return self._may_have_lost_data(answers.own)

    def _may_have_lost_data(self, replies: Sequence[Reply]) -> bool:
        """Return whether all replies are behind the remembered revision, or the cluster is known to have gone back."""
        known = self.identity.known
        return all(reply.status.header.revision < known.revision for reply in replies) or known.went_back

    def _next_urls(self, answers: _Answers, members: Sequence[Member]) -> list[str]:
        """Return one untried URL of each member that has not answered at a URL of its own."""
        urls = []
        for member in members:
            answered_at = {host_and_port(reply.url) for reply in answers.own if reply.member_id == member.id}
            candidates = own_urls(member, members)
            if answered_at.intersection(map(host_and_port, candidates)):
                continue
            if answered_at:  # a URL behind a firewall delays only the first poll
                for url in answers.failed.keys() & candidates:
                    self._is_reachable.setdefault(url, False)
                candidates = [url for url in better_than_endpoint(member, members) if self._is_reachable.get(url, True)]
            urls += answers.not_asked(candidates)[:1]
        return urls

    def _conclude(self, answers: _Answers, listed: Sequence[Member]) -> Observation:
        """Remember what a finished poll has found, and return it as an observation. `listed` is the newest member list."""
        has_several_members = len(listed) > 1  # in a cluster of one, it is normal to be alone
        split_off = {reply.member_id: reply for reply in answers.own if reply.is_alone and has_several_members}
        in_cluster = [reply for reply in answers.own if reply.member_id not in split_off]
        reply_by_id = _best_replies(in_cluster, listed)

        number_of_id = self.numbering.of(listed)
        self._remember_members(listed, number_of_id, reply_by_id, taken={reply.url for reply in in_cluster})
        # A member is shown with its first client URL. After `_remember_members`, that is the one at which it answered.
        shown_members = [msgspec.structs.replace(member, client_urls=self.urls_of(member)) for member in listed]

        view = _view(in_cluster, shown_members, number_of_id)
        rows = self._rows(answers, shown_members, view, reply_by_id=reply_by_id, split_off=split_off)
        went_back_from = self._update_identity(shown_members, [reply.status for reply in in_cluster])
        is_corrupt = any(name == "CORRUPT" for reply in in_cluster for _member, name in reply.status.alarms)
        return Observation(nodes=tuple(rows), is_etcd=True, went_back_from=went_back_from, refuses_compaction=is_corrupt)

    def _remember_members(
        self,
        listed: Sequence[Member],
        number_of_id: Mapping[int, int],
        reply_by_id: Mapping[int, Reply],
        *,
        taken: Collection[str],
    ) -> None:
        """Keep the listed members, and the URL at which each has answered.

        A silent member keeps its earlier URL, unless another member has `taken` it. For a member that advertises no
        usable URL, that may be an endpoint at which an earlier command has found it.
        """
        self.members = {number_of_id[member.id]: member for member in listed}
        answered = {number_of_id[one]: reply.url for one, reply in reply_by_id.items() if one in number_of_id}
        without_url = {node for node, one in self.members.items() if ambiguous_urls(one, listed) == [*one.client_urls]}
        remembered = self.identity.known.nodes.items()
        earlier = {node: url for url, node in remembered if node in without_url and url in self.endpoints} | self.urls
        self.urls = {node: url for node, url in earlier.items() if url not in taken} | answered

    def _rows(
        self,
        answers: _Answers,
        members: Sequence[Member],
        view: _View,
        *,
        reply_by_id: Mapping[int, Reply],
        split_off: Mapping[int, Reply],
    ) -> list[NodeReport]:
        """Return a row for each member, and then the rows of other clusters, unlisted members and failed endpoints.

        By member id, `split_off` has the replies of members that have formed a cluster of their own, and `reply_by_id`
        has those of the others.
        """
        rows = []
        for member in sorted(members, key=lambda member: view.numbers[member.id]):
            if member.id in split_off:
                rows.append(_split_off_row(split_off[member.id], member, view))
            elif member.id in reply_by_id:
                rows.append(self._answering_row(reply_by_id[member.id], member, view))
            else:
                rows.append(_silent_row(answers.failed, member, view))
        rows += self._foreign_rows(answers, members, answering=reply_by_id.keys())
        rows += [_unlisted_row(reply) for member_id, reply in reply_by_id.items() if member_id not in view.numbers]
        rows += self._failed_endpoints(answers.failed, members)
        return rows

    def _foreign_rows(self, answers: _Answers, members: Sequence[Member], answering: Collection[int]) -> list[NodeReport]:
        """Return a row for each member of another cluster that answers at an endpoint, or in place of a member."""
        urls_of_silent = [url for member in members if member.id not in answering for url in member.client_urls]
        expected_urls = {*self.endpoints, *urls_of_silent}
        # If some members do answer for the expected cluster, the endpoints are not simply those of a wrong cluster.
        hint = _RESTORED_APART if answering else self.identity.hint
        misplaced = [reply for reply in answers.foreign if reply.url in expected_urls]
        return [_foreign_row(reply, answers.expected_cluster_id, hint) for reply in misplaced]

    def _failed_endpoints(self, failed: Mapping[str, NodeError], members: Sequence[Member]) -> list[NodeReport]:
        """Return a row for each endpoint that has failed and is no member's URL."""
        reported_urls = set(self.endpoints)
        if not members:  # a remembered member whose login fails says more than an endpoint that is down
            reported_urls |= {url for url, error in failed.items() if error.code in _LOGIN_ERRORS}
        member_addresses = {host_and_port(url) for member in members for url in member.client_urls}
        return [
            NodeReport(node_id=None, management=url, error=error)
            for url, error in failed.items()
            if url in reported_urls and host_and_port(url) not in member_addresses
        ]

    def _update_identity(self, members: Sequence[Member], statuses: Sequence[Status]) -> int:
        """Pass this poll on to `Identity.learn`. Return the revision that the cluster went back from, or 0."""
        if not members:
            return 0
        numbers = self.numbers
        node_at_url = {url: numbers[member.id] for member in members for url in member.client_urls}
        peer_urls_of_voters = {numbers[member.id]: member.peer_urls for member in members if not member.is_learner}
        headers = [status.header for status in statuses]
        revisions = {numbers[header.member]: header.revision for header in headers if header.member in numbers}
        # A leader that has applied all that it has committed shows that no member has a higher revision.
        is_latest = any(one.leads and one.applied >= one.committed for one in statuses)
        return self.identity.learn(node_at_url, peer_urls_of_voters, revisions, is_latest=is_latest)

    @property
    def numbers(self) -> dict[int, int]:
        """The number of each member id."""
        return {member.id: number for number, member in self.members.items()}

    def urls_of(self, member: Member) -> tuple[str, ...]:
        """Return the URLs that lead to a listed member, if any is known. The one at which it answered comes first."""
        members = self.members.values()
        answered_at = self.urls.get(self.numbers[member.id])
        own = own_urls(member, members)
        if answered_at is not None:
            return (answered_at, *(url for url in own if url != answered_at))
        if own or not member.name:
            return tuple(own)
        unclaimed = [url for url in self.endpoints if url not in self.urls.values()]
        return tuple(on_machine_of(member, members, unclaimed))

    def url_of(self, node: int) -> str:
        """Return the URL at which a member has answered.

        Raises:
            CtlError: `unreachable` if there is none.
        """
        if node not in self.urls:
            raise CtlError("unreachable", f"node {node} does not answer")
        return self.urls[node]

    def status_at(self, url: str, within_s: float) -> Status:
        """Return the status of whichever member answers at a URL, and record the answer for unfinished restores."""
        status = status_of(self.channels.read(url, "Maintenance/Status", within_s=within_s))
        sightings.note(f"{status.header.cluster:x}", [url])
        return status

    def _ask(self, urls: Sequence[str], within_s: float) -> tuple[list[Reply], dict[str, NodeError]]:
        """Return the replies, and the error at each other URL."""
        results = ask_each(lambda url: self._reply_at(url, within_s), [*dict.fromkeys(urls)])
        replies = [result for result in results.values() if isinstance(result, Reply)]
        self._is_reachable |= {reply.url: True for reply in replies}
        failed = {
            url: NodeError(result.code, result.message, result.hint, cause=str(result.measured.get("cause", "")))
            for url, result in results.items()
            if isinstance(result, CtlError)
        }
        return replies, failed

    def _reply_at(self, url: str, within_s: float) -> Reply:
        try:
            status = self.status_at(url, within_s)
            if self.needs_quota and not status.quota_bytes:
                status = self._with_quota_from_metrics(status, url, within_s)
            return self._reply_with_members(status, url, within_s)
        except ValueError as error:
            raise CtlError("not_an_endpoint", f"{url} did not reply like etcd: {error}") from error

    def _with_quota_from_metrics(self, status: Status, url: str, within_s: float) -> Status:
        try:
            metrics = self.channels.metrics(url, within_s) or Metrics()
        except CtlError:
            return status
        return msgspec.structs.replace(status, quota_bytes=metrics.quota_bytes)

    def _reply_with_members(self, status: Status, url: str, within_s: float) -> Reply:
        """Ask for the member list at the URL that has reported `status`, and return both as one reply."""
        if status.is_learner:  # a learner cannot list the members
            return Reply(url, status, ())
        members = members_of(self.channels.read(url, "Cluster/MemberList", within_s=within_s))
        urls = [one for member in members if member.id == status.header.member for one in own_urls(member, members)]
        sightings.note(f"{status.header.cluster:x}", urls)  # the endpoint may differ from the member's own URLs
        return Reply(url, status, members)

    def _answering_row(self, reply: Reply, member: Member, view: _View) -> NodeReport:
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
            # etcd reports only the index of an entry, so the member's present term and leader stand in for the entry's.
            return models.LogId(reported.term, leader or 0, index)

        return models.NodeStatus(
            cluster=self.cluster or cluster_id,
            cluster_id=cluster_id,
            node_id=number,
            incarnation=f"{member.id:x}",
            version=reported.version,
            advertised=view.membership.nodes[number],
            state=reported.state,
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


def _view(replies: Sequence[Reply], members: Sequence[Member], numbers: dict[int, int]) -> _View:
    statuses = [reply.status for reply in replies]
    answering = frozenset(reply.member_id for reply in replies) & numbers.keys()
    leader_ids = [status.header.member for status in statuses if status.leads]
    alarm_source = leader_ids[0] if leader_ids else min(answering, default=None)
    return _View(numbers, _membership(members, numbers), _replication(statuses, numbers), answering, alarm_source)


def _membership(members: Sequence[Member], numbers: Mapping[int, int]) -> models.Membership:
    return models.Membership(
        configs=(tuple(sorted(numbers[member.id] for member in members if not member.is_learner)),),
        learners=tuple(sorted(numbers[member.id] for member in members if member.is_learner)),
        nodes={numbers[member.id]: _address(member) for member in members},
        incarnations={numbers[member.id]: (f"{member.id:x}",) for member in members},
    )


def _replication(statuses: Sequence[Status], numbers: Mapping[int, int]) -> dict[int, models.Replication]:
    """Return the replication to each listed follower that answers, as a leader of raft_engine would report it."""
    committed = max((status.committed for status in statuses if status.leads), default=0)
    return {
        numbers[status.header.member]: models.Replication(
            matching=models.LogId(status.term, 0, status.applied),
            lag=max(0, committed - status.applied),
            state="replicate",
        )
        for status in statuses
        if status.header.member in numbers and not status.leads
    }


def _address(member: Member) -> models.Address:
    peer_url = member.peer_urls[0] if member.peer_urls else ""
    client_url = member.client_urls[0] if member.client_urls else ""
    return models.Address(raft=peer_url.partition("://")[2], management=client_url)


def _best_replies(replies: Sequence[Reply], members: Sequence[Member]) -> dict[int, Reply]:
    """Return one reply for each member id: the first of those whose URL is least likely to be a balancer's."""
    by_id = {member.id: member for member in members}
    advertised = {host_and_port(url) for member in members for url in member.client_urls}

    def doubts(reply: Reply) -> tuple[bool, ...]:
        member = by_id.get(reply.member_id, Member(reply.member_id))
        address = host_and_port(reply.url)
        is_own = address in map(host_and_port, own_urls(member, members))
        return not is_own, not on_machine_of(member, members, [reply.url]), address in advertised

    worst_first = reversed(sorted(replies, key=doubts))  # noqa: C413 (of equal replies, the first must come last)
    return {reply.member_id: reply for reply in worst_first}  # a better reply overwrites a worse one


def _silent_row(failed: Mapping[str, NodeError], member: Member, view: _View) -> NodeReport:
    node = view.numbers[member.id]
    error_at = {host_and_port(url): error for url, error in failed.items()}
    errors = [error_at[address] for address in map(host_and_port, member.client_urls) if address in error_at]
    if errors:
        error = errors[0]
    elif member.client_urls:
        error = NodeError("unreachable", "another member answers at its URL")
    elif member.name:  # a member gets its name when it first starts
        error = NodeError("no_url", "cannot be asked, because it advertises no client URL of its own", TO_NAME_MEMBER)
    else:
        error = NodeError("not_started", "was added, but has never started", for_unstarted(node, member))
    return view.row(member, view.membership.nodes[node].management, error=error)


def _foreign_row(reply: Reply, expected_cluster_id: str, hint: Hint) -> NodeReport:
    message = f"answers as a member of the cluster {reply.cluster_id}, not of the expected cluster {expected_cluster_id}"
    return NodeReport(node_id=None, management=reply.url, error=NodeError("other_cluster", message, Advice(hint)))


def _split_off_row(reply: Reply, member: Member, view: _View) -> NodeReport:
    """Return the row of an initial member that started empty, and so formed a cluster of its own with the old ids."""
    node = view.numbers[member.id]
    is_empty = reply.status.header.revision <= 1
    rebuild = Command("rejoin-node", node)
    advice = Advice("rebuild it at once", rebuild.automatic() if is_empty else rebuild)
    loss_warning = "" if is_empty else "anything that clients wrote to this member is not in the cluster"
    detail = "has started without its data, and answers as a cluster of its own"
    return view.row(member, reply.url, error=NodeError("other_cluster", detail, Advice(advice, loss_warning)))


def _unlisted_row(reply: Reply) -> NodeReport:
    """Return the row of a member that is in no member list: a learner that is the only endpoint, or a removed member."""
    message = "answers, but is no longer a member"
    hint = Advice(Command("context refresh"))
    if reply.status.is_learner:
        message = "is a learner, which cannot list the members"
        hint = Advice("name a voter: --endpoint URL")
    return NodeReport(node_id=None, management=reply.url, error=NodeError("not_an_endpoint", f"{reply.url} {message}", hint))


def _newest_members(replies: Sequence[Reply]) -> tuple[Member, ...]:
    """Return the newest member list in the replies of one cluster. Learners report no list.

    Lists are compared by revision first, because a member that started empty counts its own terms.
    """
    with_list = [reply for reply in replies if reply.members]
    latest = max(with_list, key=lambda one: (one.status.header.revision, one.status.term, one.status.applied), default=None)
    return latest.members if latest is not None else ()
