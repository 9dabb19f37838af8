"""One poll of all nodes: a row for every endpoint and member, whether it answers or not, and quorum
arithmetic.

raftctl sees the cluster from outside. A node that does not answer raftctl may be dead, or only its endpoint
may be blocked while it replicates as usual. Counting such a node as up would let an operator stop the last
voter that a quorum needs. Calling the node down would send the operator to a recovery that loses writes. So
there are two questions. Rules that guard an action ask `is_up` and `Quorum.reached`, which count only what
raftctl has seen. Statements about the cluster ask `Quorum.is_lost` and `doubt_of_lost_quorum`, which also use
what the leader and its followers report.

Each of these terms is stricter than the one before:

    answers   The node has returned a status.
    runs      It answers, its engine runs, and the membership names its incarnation. `down` lists the other members.
    is up     It runs, and counts towards the next write. Otherwise `absence` says why not.

So a recovering node is not up, but is not in `down` either.

No I/O: a client gathers the replies. Nothing here needs a leader, so reads work without one.
Source: docs/concepts.md (which nodes count as up).
"""

from __future__ import annotations

import enum
import functools
from collections.abc import Container, Mapping, Sequence
from typing import Final

import msgspec

from raft_engine.common.net.hosts import is_ip_address
from raft_engine.common.settings.deployment import SHIPPED
from raft_engine.common.succession import is_prompt
from raftctl.advice import NO_ADVICE, Advice
from raftctl.cluster.majority import majority
from raftctl.cluster.models import Membership, NodeStatus, Replication, SetAside, index_of
from raftctl.cluster.pods import Pod, pod_at
from raftctl.cluster.states import Flow, Role, State
from raftctl.config.endpoint_url import host_and_port
from raftctl.text import human_ms, listed

NO_NODE: Final = 0
"""An id that no node has. It stands in for an unknown id, and for the target of a rule that excuses no node."""
ALL_NODES: Final[Container[int]] = range(1 << 64)
"""Contains every node id, and 0 for an endpoint without a known id.

Pass this value as `full_timeout_for` if the result of the poll may refuse an action.
"""


NO_TIME: Final = "no_time"
"""The error code of a node that was not polled in time. Nothing is known about such a node."""
UNUSABLE_CERTIFICATE: Final = "unusable_certificate"
"""The error code of a member of etcd that runs, but with which grpcio can make no TLS connection."""
UNTRUSTED: Final = "its certificate is not trusted"
"""The cause of the error `unreachable` for a member of etcd whose certificate fails the verification."""

SUPERSEDED: Final = "superseded"
"""The error code of a node that answers, but whose cluster was replaced by another cluster."""

MISPLACED: Final = frozenset({"other_cluster", "duplicate_id", SUPERSEDED})
"""Error codes of nodes that answer, but are not of this cluster, or have the id of another node."""


class Absence(enum.StrEnum):
    """Why a node does not count as up, as the text that follows its name.

    Attributes:
        STOPPED: The node answers, but its engine is stopped or has failed.
        EXCLUDED: The node counts for no quorum, because it is fenced or its copied directory is not confirmed yet.
    """

    SILENT = "does not answer"
    STOPPED = "is down"
    UNKNOWN = "was not polled in time"
    UNUSABLE = "runs, but cannot be polled because of a certificate"
    NOT_ADMITTED = "is not admitted"
    EXCLUDED = "is excluded"
    UNREACHED = "is not reachable from the leader"
    RECOVERING = "is recovering"
    STALLED = "is stalled"


class NodeError(msgspec.Struct, frozen=True):
    """Why a node has no status.

    Attributes:
        hint: What to do, if that is known.
        cause: Why a request failed, without the request's URL.
    """

    code: str
    detail: str
    hint: Advice = NO_ADVICE
    cause: str = ""


class NodeReport(msgspec.Struct, frozen=True, kw_only=True):
    """One row of a poll. Either `status` or `error` is None.

    `node_id` is None for an endpoint that did not report its id. Only members of etcd have a `name`.
    """

    node_id: int | None
    management: str
    raft: str = ""
    name: str = ""
    status: NodeStatus | None = None
    raw: Mapping[str, object] | None = None
    error: NodeError | None = None

    @property
    def is_unknown(self) -> bool:
        """Whether the node was not polled in time."""
        return self.error is not None and self.error.code == NO_TIME

    @property
    def is_unusable(self) -> bool:
        """Whether the node runs, but cannot be polled because grpcio cannot use a certificate."""
        return self.error is not None and self.error.code == UNUSABLE_CERTIFICATE

    @property
    def may_be_down(self) -> bool:
        """Whether the node is unreachable, and has not even presented a certificate."""
        return self.error is not None and self.error.code == "unreachable" and self.error.cause != UNTRUSTED

    @property
    def absence(self) -> Absence:
        """Why a node without a status does not count as up."""
        if self.is_unusable:
            return Absence.UNUSABLE
        return Absence.UNKNOWN if self.is_unknown else Absence.SILENT

    @property
    def is_misplaced(self) -> bool:
        """Whether a different node answers in place of the node of this row."""
        return self.error is not None and self.error.code in MISPLACED

    @property
    def is_superseded(self) -> bool:
        """Whether the answering node belongs to a cluster that was replaced."""
        return self.error is not None and self.error.code == SUPERSEDED

    @property
    def is_denied(self) -> bool:
        """Whether the node answers, but refuses this client's credentials."""
        return self.error is not None and self.error.code in {"unauthorized", "forbidden", "certificate_refused"}

    @property
    def silence(self) -> str:
        """Why there is no status, as the text that follows the name of the node."""
        if self.error is None:
            return "does not answer"
        if self.is_unusable:
            return f"cannot be polled: {self.error.detail}"
        return self.error.detail if self.is_misplaced else f"does not answer: {self.error.detail}"

    @property
    def why_no_status(self) -> str:
        """The reason alone, without the verb that `silence` adds."""
        return self.error.detail if self.error is not None else "no answer"


class Quorum(msgspec.Struct, frozen=True):
    """The state of the quorum in one poll.

    Attributes:
        reachable: How many voters are up. A voter that answers, but is recovering or stalled, does not count.
        tolerance: How many more voters may fail before writes stop.
        unknown: How many voters were not polled, for lack of time or because of a certificate.
        heard: How many voters do not answer raftctl, but have just answered the leader.
    """

    voters: int
    needed: int
    reachable: int
    tolerance: int
    unknown: int = 0
    heard: int = 0

    @property
    def reached(self) -> bool:
        """Whether raftctl itself has seen a quorum of voters that are up."""
        return self.voters > 0 and self.reachable >= self.needed

    @property
    def takes_writes(self) -> bool:
        """Whether a quorum is up, by what raftctl or the leader has seen."""
        return self.voters > 0 and self.reachable + self.heard >= self.needed

    @property
    def is_lost(self) -> bool:
        """Whether there is no quorum, even if every voter that was not polled is up."""
        return self.voters > 0 and self.reachable + self.heard + self.unknown < self.needed


class Observation(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """The replies of one poll. Each conclusion about the whole cluster is computed only once.

    Attributes:
        balancers: The endpoints that have led to more than one node.
        went_back_from: A revision of etcd that was seen before, and whose data the answering members lack.
            The value is 0 if there is no such revision.
        refuses_compaction: Whether etcd has the alarm `corrupt`, even if it is the leftover of a removed member.
        broken_links: The links between members that fail, as (source, target), or None if they were not probed.
    """

    nodes: tuple[NodeReport, ...]
    is_etcd: bool = False
    balancers: tuple[str, ...] = ()
    went_back_from: int = 0
    refuses_compaction: bool = False
    broken_links: frozenset[tuple[int, int]] | None = None

    @functools.cached_property
    def statuses(self) -> list[NodeStatus]:
        return [node.status for node in self.nodes if node.status is not None]

    @property
    def has_other_cluster(self) -> bool:
        """Whether a node of another cluster answers. That cluster may be the right one, so no new cluster
        should be formed.
        """
        return any(node.error is not None and node.error.code in {"other_cluster", SUPERSEDED} for node in self.nodes)

    @property
    def knows_members(self) -> bool:
        """Whether a leader reports the members. Without a leader, any endpoint may be a member."""
        return self.leader is not None

    @property
    def is_uninitialised(self) -> bool:
        """Whether no cluster has been formed. A silent node, or one that cannot read its log, may belong to a cluster."""
        is_silent = any(node.status is None and not node.is_misplaced for node in self.nodes)
        has_data = any(status.is_started and status.cluster_id for status in self.statuses)
        return not (self.membership.configs or is_silent or has_data)

    @property
    def of_members(self) -> list[NodeStatus]:
        """The statuses of the members. While the members are not known, the statuses of all nodes."""
        return [status for status in self.statuses if not self.knows_members or status.node_id in self.membership.members]

    @property
    def cluster(self) -> str:
        return self.view.cluster if self.view is not None else ""

    @property
    def lasting_id(self) -> str:
        """The cluster id by which runs are found. It is empty on etcd, where a run may be a restore that changes the id."""
        return "" if self.is_etcd else self.cluster_id

    @property
    def cluster_id(self) -> str:
        return self.view.cluster_id if self.view is not None else ""

    @functools.cached_property
    def leader(self) -> NodeStatus | None:
        return _leader_among(self.statuses)

    @property
    def leader_id(self) -> int | None:
        return self.leader.node_id if self.leader is not None else None

    @property
    def targets(self) -> Mapping[int, Replication]:
        """The leader's replication to each other member. Empty if there is no leader."""
        return (self.leader.replication or {}) if self.leader is not None else {}

    @property
    def silent_leader(self) -> int | None:
        """The node that followers name as leader in the latest term, if that node does not answer.

        A follower forgets its leader after an election timeout. So the leader has just failed, or only the
        leader's endpoint is unreachable.
        """
        named_leaders = {
            status.leader for status in self.statuses if status.state == State.FOLLOWER and status.term == self.term
        }
        return next((node_id for node_id in named_leaders if node_id is not None and self.status(node_id) is None), None)

    @property
    def doubt_of_lost_leader(self) -> str:
        """Why a quorum may have a leader although no leader answers. The text is empty if nothing suggests a leader."""
        if self.leader is not None or self.silent_leader is None:
            return ""
        if not self.quorum.reached or self.quorum.unknown:  # the quorum itself is in question, or the poll is incomplete
            return ""
        return f"the others follow node {self.silent_leader}, which does not answer"

    @property
    def doubt_of_lost_quorum(self) -> str:
        """Why writes may be possible although too few voters answer; empty if nothing suggests it."""
        if not self.quorum.is_lost:
            return ""
        if self.is_etcd and self.leader is not None:  # etcd's leader resigns soon after it loses its quorum
            return f"node {self.leader.node_id} still leads, so writes may be possible"
        if self.silent_leader is not None:
            silence = self.absence(self.silent_leader)
            why = "cannot be polled" if silence is Absence.UNUSABLE else "does not answer"
            return f"leader {self.silent_leader} {why} but still has a follower, so writes may be possible"
        return ""

    @property
    def is_quorum_certainly_lost(self) -> bool:
        """Whether too few voters answer, and none of them leads or follows a leader."""
        return self.leader is None and self.quorum.is_lost and not self.doubt_of_lost_quorum

    @functools.cached_property
    def view(self) -> NodeStatus | None:
        """The node whose membership is used."""
        return best_informed(self.statuses)

    @functools.cached_property
    def membership(self) -> Membership:
        return self.view.membership if self.view is not None else Membership()

    @property
    def term(self) -> int:
        return max((status.term for status in self.statuses), default=0)

    @functools.cached_property
    def quorum(self) -> Quorum:
        """The state of the quorum. In a joint configuration, the weaker voter set decides.

        A set that takes no writes is weaker than one that does. Otherwise the set with fewer spare voters is weaker.
        """
        sets = [self._quorum_of(config) for config in self.membership.configs]
        return min(sets, key=lambda one: (one.takes_writes, one.reachable - one.needed), default=Quorum(0, 0, 0, 0))

    def _quorum_of(self, config: tuple[int, ...]) -> Quorum:
        needed = majority(len(config))
        up = sum(1 for node_id in config if self.is_up(node_id))
        unknown = sum(1 for node_id in config if self.absence(node_id) in {Absence.UNKNOWN, Absence.UNUSABLE})
        return Quorum(
            voters=len(config),
            needed=needed,
            reachable=up,
            tolerance=max(0, up - needed),
            unknown=unknown,
            heard=sum(1 for node_id in config if self.answers_only_leader(node_id)),
        )

    def answers_only_leader(self, node_id: int) -> bool:
        """Whether a node that does not answer raftctl has just acknowledged entries of the leader.

        "Just" is half the longest election timeout: several heartbeats, and less than a failure takes to show.
        """
        if self.absence(node_id) is not Absence.SILENT:
            return False
        leader = self.leader
        replication = self.replication(node_id)
        if leader is None or replication is None or replication.state != Flow.REPLICATE:
            return False
        recent_ms = (leader.election_timeout_max_ms or 0) / 2
        is_recent = replication.last_ack_ms_ago is not None and replication.last_ack_ms_ago <= recent_ms
        return is_recent and not self.stall(node_id)

    def without(self, node_id: int) -> Observation:
        """Return the poll as if a node had not answered."""
        nodes = (msgspec.structs.replace(one, status=None) if one.node_id == node_id else one for one in self.nodes)
        return Observation(nodes=tuple(nodes), is_etcd=self.is_etcd, balancers=self.balancers)

    def with_broken_links(self, links: frozenset[tuple[int, int]] | None) -> Observation:
        return msgspec.structs.replace(self, broken_links=links)

    def with_leader(self, **fields: object) -> Observation:
        """Return the poll as if the leader had reported these fields."""

        def changed(row: NodeReport) -> NodeReport:
            if row.status is None or row.status is not self.leader:
                return row
            return msgspec.structs.replace(row, status=msgspec.structs.replace(row.status, **fields))

        return msgspec.structs.replace(self, nodes=tuple(map(changed, self.nodes)))

    def stall(self, node_id: int) -> str:
        """Return why a member makes no progress, as the text that follows its name, or an empty string.

        A member is stalled if the leader reports that. But a new leader needs time to measure a stall. So a
        follower that reports a stalled disk counts as stalled as soon as an entry waits for it. The alarm alone
        is not enough: the file that hangs may be one that no write needs.
        """
        leader = self.leader
        if leader is None:
            return ""
        status = self.status(node_id)
        reports_stalled_disk = status is not None and status is not leader and status.has_alarm("disk_stalled")
        delays_entry = bool(leader.waiting_ms.get(node_id))
        is_stalled_by_own_report = reports_stalled_disk and delays_entry
        if node_id not in leader.stalled_members and not is_stalled_by_own_report:
            return ""
        if node_id == leader.node_id and leader.out_of_service:
            return "is out of service"
        return f"has kept an entry waiting for {human_ms(leader.waiting_ms.get(node_id))}"

    @property
    def unusable(self) -> list[NodeError]:
        """The errors of the nodes that run, but cannot be polled because grpcio cannot use a certificate."""
        return [node.error for node in self.nodes if node.error is not None and node.is_unusable]

    @property
    def not_polled(self) -> str:
        """How many voters were not polled, and why."""
        return f"{self.quorum.unknown} not polled {'because of a certificate' if self.unusable else 'in time'}"

    @property
    def to_poll_all(self) -> Advice:
        """How to make the `unusable` nodes usable. The advice is empty if there are none."""
        return Advice(self.unusable[0].detail, self.unusable[0].hint) if self.unusable else NO_ADVICE

    @property
    def is_hidden_by_login(self) -> bool:
        """Whether no status is known although a member of etcd runs: a status needs a login, and a login needs a leader."""
        codes = {node.error.code for node in self.nodes if node.error is not None}
        return self.is_etcd and not self.statuses and "no_leader" in codes

    @property
    def has_stalled_leader(self) -> bool:
        """Whether the leader answers no write, however many voters are up."""
        return self.leader is not None and bool(self.stall(self.leader.node_id))

    @property
    def set_aside(self) -> SetAside | None:
        """What an unfinished deploy of a replicated class holds back.

        Nodes that have a leader are believed first, because a node that is cut off may report a deploy that has ended.
        """
        with_leader = [status for status in self.of_members if status.leader is not None]
        believed = with_leader or self.of_members
        reports = [status.set_aside for status in believed if status.set_aside]
        return max(reports, key=lambda report: len(report.attributes), default=None)

    @property
    def is_store_full(self) -> bool:
        """Whether the leader refuses writes that would grow the key-value store."""
        reserve = None if self.leader is None else self.leader.reserve
        return reserve is not None and reserve.refuses_writes

    def has_alarm(self, *codes: str) -> bool:
        """Return whether any node reports one of these alarms."""
        return any(status.has_alarm(*codes) for status in self.statuses)

    def leads(self, node_id: int) -> bool:
        return self.leader is not None and self.leader.node_id == node_id

    def runs(self, node_id: int) -> bool:
        """Return whether the node answers, its engine runs, and the configuration names its incarnation."""
        status = self.status(node_id)
        if status is None or status.stopped or status.fatal is not None:
            return False
        return not self.is_new_incarnation(status)

    def is_up(self, node_id: int) -> bool:
        """Return whether the node counts as up, both for the next write and if another node fails."""
        return self.absence(node_id) is None

    @property
    def drained(self) -> list[int]:
        """The nodes that report that they start no elections."""
        return [status.node_id for status in self.statuses if not status.runtime_config.enable_elect]

    def up_without(self, node_id: int) -> list[int]:
        """The other voters that are up."""
        return [other for other in self.membership.voters if other != node_id and self.is_up(other)]

    def can_campaign_without(self, node_id: int) -> bool:
        """Return whether another voter is up, and starts an election when there is no leader."""
        return any(other not in self.drained for other in self.up_without(node_id))

    def absence(self, node_id: int) -> Absence | None:
        """Return why the node does not count as up, or None if it counts. Without a leader, only the node's
        own status is used.
        """
        status = self.status(node_id)
        if status is None:
            report = self.report(node_id)
            return Absence.SILENT if report is None else report.absence
        if status.stopped or status.fatal is not None:
            return Absence.STOPPED
        incarnations = self.membership.incarnations.get(node_id, ())
        # The membership names two incarnations while the second replaces the first. Meanwhile only the first counts.
        if incarnations and status.incarnation != incarnations[0]:
            return Absence.NOT_ADMITTED
        if not self.leads(node_id) and (why := self._absence_of_follower(node_id, status)) is not None:
            return why
        return Absence.STALLED if self.stall(node_id) else None

    def _absence_of_follower(self, node_id: int, status: NodeStatus) -> Absence | None:
        flow = self.flow(node_id)
        if status.takes_no_part or flow == Flow.FENCED:
            return Absence.EXCLUDED
        if flow == Flow.UNREACHABLE:
            return Absence.UNREACHED
        if status.recovering is not None:
            return Absence.RECOVERING
        return None

    @property
    def absences(self) -> dict[int, Absence]:
        """Members that do not count as up, and why."""
        return {node_id: why for node_id in self.membership.members if (why := self.absence(node_id)) is not None}

    def lacks_only(self, nodes: Container[int]) -> bool:
        """Return whether every member that is not up is one of these nodes."""
        return all(node_id in nodes for node_id in self.absences)

    def moved_from(self, node_id: int) -> str | None:
        """Return the raft address that the node's peers use, if the node itself advertises a different address."""
        address = self.membership.nodes.get(node_id)
        return address.raft if address is not None and self.listens_elsewhere(node_id, address.raft) else None

    def stale_url(self, node_id: int) -> str | None:
        """Return the node's management URL from the membership, if that URL is outdated.

        The URL is outdated if the node advertises a different URL, and was not reached at the URL in the
        membership. A tunnel or a balancer changes neither the stored nor the advertised URL.
        """
        address = self.membership.nodes.get(node_id)
        report = self.report(node_id)
        if address is None or report is None or report.status is None:
            return None
        stored = host_and_port(address.management)
        advertised = host_and_port(report.status.advertised.management)
        reached_at = host_and_port(report.management)
        if stored is None or advertised is None or stored == reached_at:
            return None
        is_outdated = _certainly_differ(_joined(*stored), _joined(*advertised))
        return address.management if is_outdated else None

    def listens_elsewhere(self, node_id: int, raft: str) -> bool:
        """Return whether the node answers, and advertises a raft address that certainly differs from `raft`."""
        status = self.status(node_id)
        return status is not None and bool(status.advertised.raft) and _certainly_differ(raft, status.advertised.raft)

    def is_new_incarnation(self, status: NodeStatus) -> bool:
        """Return whether the node's data directory is new, so that the configuration names a different incarnation."""
        incarnations = self.membership.incarnations.get(status.node_id, ())
        return bool(incarnations) and status.incarnation not in incarnations

    def awaits_first_snapshot(self, status: NodeStatus) -> bool:
        """Return whether a new learner is receiving its first snapshot. Until that has arrived, it reports itself as blank."""
        if status.is_started or status.node_id in self.membership.voters or self.is_new_incarnation(status):
            return False
        return self.receives_snapshot(status.node_id)

    def receives_snapshot(self, node_id: int) -> bool:
        """Return whether the leader is sending a snapshot to a node, or is trying to."""
        return self.flow(node_id) == Flow.SNAPSHOT

    def rejects_snapshot(self, node_id: int) -> bool:
        """Return whether a node could not install the leader's last snapshot. The alarm lasts until one is installed."""
        status = self.status(node_id)
        return status is not None and status.has_alarm("snapshot_rejected")

    def role(self, node_id: int | None) -> Role:
        if node_id in self.membership.voters:
            return Role.VOTER
        return Role.LEARNER if node_id in self.membership.learners else Role.NONE

    def state(self, node: NodeReport) -> str:
        """Return the node's state in one word.

        A wiped voter reports itself as a learner until its log has caught up, so it is called `recovering` instead.
        """
        status = node.status
        if status is None:
            return _state_without_status(node)
        if status.state == State.LEARNER and (not status.is_started or self.is_new_incarnation(status)):
            return "blank"
        is_wiped = status.recovering is not None and not status.stopped and self.role(node.node_id) == Role.VOTER
        return "recovering" if is_wiped else status.state

    @property
    def down(self) -> list[int]:
        """The members for which `runs` is false: silent, not polled, stopped, failed, or with a new incarnation."""
        return [node_id for node_id in self.membership.members if not self.runs(node_id)]

    @property
    def missing(self) -> str:
        """The members of `down` as a measurement. A member that runs, but cannot be polled, is not called unreachable."""
        unusable = [node for node in self.down if self.absence(node) is Absence.UNUSABLE]
        unreachable = f"unreachable: {listed([node for node in self.down if node not in unusable])}"
        if not unusable:
            return unreachable
        not_polled = f"not polled because of a certificate: {listed(unusable)}"
        return not_polled if unusable == self.down else f"{unreachable}; {not_polled}"

    def is_misplaced(self, node_id: int) -> bool:
        """Return whether a different node answers at this node's address."""
        report = self.report(node_id)
        return report is not None and report.is_misplaced

    def report(self, node_id: int) -> NodeReport | None:
        return next((node for node in self.nodes if node.node_id == node_id), None)

    def pod(self, node: int) -> Pod | None:
        """Return the pod of a member, if it runs in one."""
        address = self.membership.nodes.get(node)
        return pod_at(address.management) if address is not None and not self.is_etcd else None

    @property
    def is_upgrade_finished(self) -> bool:
        """Whether a member knows that the last step of the upgrade is committed."""
        return any(status.upgrade_finished for status in self.of_members)

    @property
    def outdated_members(self) -> list[int]:
        """The members that run a release which the others refuse, because they have finished their upgrade."""
        needed = min((status.level for status in self.of_members if status.upgrade_finished), default=0)
        return [status.node_id for status in self.of_members if status.level < needed]

    @property
    def awaits_last_step(self) -> bool:
        """Whether all members that answer offer the last step of an upgrade, and the cluster has not taken it."""
        return {status.upgrade_finished for status in self.of_members} == {False}

    @property
    def are_services(self) -> bool:
        """Whether the nodes run under the systemd unit that `cluster apply` installs."""
        return any(status.deployment == SHIPPED for status in self.statuses)

    @property
    def is_in_pods(self) -> bool:
        """Whether every node runs in a pod. An endpoint may be a Service, so the nodes' own names count first."""
        urls = [status.advertised.management for status in self.statuses] or [node.management for node in self.nodes]
        return bool(urls) and not self.is_etcd and all(map(pod_at, urls))

    def status(self, node_id: int) -> NodeStatus | None:
        report = self.report(node_id)
        return report.status if report is not None else None

    def replication(self, node_id: int) -> Replication | None:
        """The leader's view of a node."""
        return self.targets.get(node_id)

    def flow(self, node_id: int) -> str | None:
        """Return how the leader replicates to a node (see `Flow`), or None if no leader reports on that node."""
        replication = self.replication(node_id)
        return replication.state if replication is not None else None

    def is_revert_permitted(self, node_id: int) -> bool:
        """Return whether a node has the permission, from `allow-next-revert`, to rejoin once with less data."""
        replication = self.replication(node_id)
        return replication is not None and replication.revert_armed

    def has_caught_up(self, node_id: int, lag_max: float) -> bool:
        """Return whether the node receives entries and lags by at most `lag_max`. The leader always counts as caught up."""
        if self.leads(node_id):
            return True
        replication = self.replication(node_id)
        return replication is not None and replication.state == Flow.REPLICATE and replication.lag <= lag_max

    def lacks_membership(self, node_id: int) -> bool:
        """Return whether a follower has yet to store the newest membership.

        A new member then lacks older entries too. Its lag does not show that, because a few entries can hold much data.
        """
        replication = self.replication(node_id)
        return replication is not None and index_of(replication.matching) < index_of(self.membership.log_id)

    def is_prompt(self, node_id: int) -> bool:
        """Return whether a follower answers the leader and stores its entries without delay."""
        leader = self.leader
        replication = self.replication(node_id)
        if leader is None or replication is None:
            return False
        waiting_ms = leader.waiting_ms.get(node_id, 0.0)
        return is_prompt(replication.last_ack_ms_ago, waiting_ms, leader.election_timeout_max_ms or 0.0)

    @property
    def has_priorities(self) -> bool:
        """Whether a node that answers has a `leader_priority`."""
        return any(status.leader_priority for status in self.statuses)

    def why_behind(self, node_id: int, lag_max: float) -> str:
        """Return a sentence if the node is stalled or has not caught up, otherwise an empty string."""
        stall = self.stall(node_id)
        if self.has_caught_up(node_id, lag_max):
            return f"node {node_id} {stall}" if stall else ""
        # The node is behind. Blame the stall only if nothing else is wrong: a silent or recovering node also keeps
        # entries waiting, but the state of its replication says more.
        if self.absence(node_id) is Absence.STALLED:
            return f"node {node_id} {stall}"
        replication = self.replication(node_id)
        if replication is None:
            return f"the leader does not replicate to node {node_id}"
        return f"node {node_id} is {replication.condition}"

    def progress(self, node_id: int) -> tuple[int, ...]:
        """Return values that grow while a node catches up. The node is stuck if none of the values grows."""
        status = self.status(node_id)
        replication = self.replication(node_id)
        restoring = status.restoring if status is not None else None
        return (
            index_of(replication.matching) if replication is not None else 0,
            replication.snapshot_sent_bytes if replication is not None else 0,
            index_of(status.applied) if status is not None else 0,
            restoring.restored_bytes if restoring is not None else 0,
        )

    def lag(self, node_id: int) -> int | None:
        """Entries that the node lacks according to the leader; 0 for the leader itself, None if
        unknown.
        """
        if self.leads(node_id):
            return 0
        replication = self.replication(node_id)
        if replication is None or replication.state == Flow.UNREACHABLE:
            return None
        if self.absence(node_id) in {Absence.SILENT, Absence.STOPPED}:
            return None
        return replication.lag


def best_informed(statuses: Sequence[NodeStatus]) -> NodeStatus | None:
    """Return the leader, otherwise the node with the latest membership."""
    return _leader_among(statuses) or max(statuses, key=lambda status: (status.membership.order, status.term), default=None)


def _leader_among(statuses: Sequence[NodeStatus]) -> NodeStatus | None:
    """Return the leader of the latest term. A leader that has not yet noticed that it was deposed does not count."""
    leaders = [status for status in statuses if status.leads]
    leader = max(leaders, key=lambda status: status.term, default=None)
    if leader is None:
        return None
    # A node that follows another node in a later term shows that this leader was deposed.
    later_followers = [status for status in statuses if status.term > leader.term and status.leader is not None]
    is_deposed = any(status.leader != leader.node_id for status in later_followers)
    return None if is_deposed else leader


def _state_without_status(node: NodeReport) -> str:
    if node.is_superseded:
        return "superseded"
    if node.is_unknown or node.is_unusable:
        return "unknown"
    return "misplaced" if node.is_misplaced else "unreachable"


def _joined(host: str, port: int) -> str:
    return f"{host}:{port}"


def _certainly_differ(one: str, other: str) -> bool:
    """Return whether two `HOST:PORT` addresses certainly differ: they have different ports or different IP addresses.

    A host name may resolve to any address, so a different name proves nothing.
    """
    if one == other:
        return False
    host, _, port = one.rpartition(":")
    other_host, _, other_port = other.rpartition(":")
    return port != other_port or (is_ip_address(host.strip("[]")) and is_ip_address(other_host.strip("[]")))
