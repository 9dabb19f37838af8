"""The `ClusterClient` for etcd.

A command that has no counterpart on etcd is refused before it uses this client, according to the command's
row in `command_table.py`.

`node` is a node number, while etcd's own messages use the member's id. A revision is here etcd's count
of the changes to its keys, and is not a log index. In `encode({1: ...})`, the keys are protobuf field numbers.
"""

from __future__ import annotations

import functools
import statistics
import time
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from raft_engine.common.backup_record import RECORD_KEY
from raft_engine.common.history_keys import HISTORY_PREFIX
from raftctl.advice import Advice, see
from raftctl.checks.etcd.space import CAUGHT_UP_LAG, files_over_quota
from raftctl.checks.leader_fitness import best_successor
from raftctl.client.etcd import messages
from raftctl.client.etcd.alarms import ALARM_NAMES, node_and_code
from raftctl.client.etcd.channel import Channels
from raftctl.client.etcd.client_urls import ambiguous_urls
from raftctl.client.etcd.messages import Location, Member, Status, hash_of, header_of, members_of, status_of
from raftctl.client.etcd.naming import for_unstarted, initial_cluster_of, options_to_join
from raftctl.client.etcd.polling import TO_NAME_MEMBER, Poller
from raftctl.client.etcd.protobuf import blobs, decode, encode
from raftctl.client.etcd.usage import usage_of
from raftctl.client.links import with_links
from raftctl.client.parallel import ask_each
from raftctl.client.plaintext import check_all_were_asked
from raftctl.client.progress import ProgressSampler, await_last_entry
from raftctl.client.server_sent_events import RawEvent
from raftctl.cluster import models
from raftctl.cluster.etcd_vitals import Metrics
from raftctl.cluster.key_usage import PrefixUsage
from raftctl.cluster.models import ActionReply, DigestReply, Expect, NodeSettings, NodeStatus
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.cluster.states import State
from raftctl.deadline import poll
from raftctl.errors import CtlError, or_error
from raftctl.text import counted, human_bytes, listed

_POLL_S: Final = 1.0
"""The interval between two polls of `listen`."""
_PRESENT_REVISION: Final = 0
"""In a request for a hash, this stands for whichever revision the member has."""
_AT_LOWEST_REVISION: Final = 0
"""As the argument `at` of `digests`, this stands for the lowest revision of the members."""
_TRIES_MAX: Final = 4
"""The most attempts to compare hashes. A compaction between two replies makes their hashes incomparable."""
_CALL_S: Final = 5.0
"""The least time limit of a request that is not a status poll. A longer `--request-timeout` replaces it."""
_REWRITE_S: Final = 600.0
"""The time limit for compaction and defragmentation, which process the whole database."""
_ELECTED_S: Final = 30.0
"""The time to wait for a new leader, or for a defragmented member to catch up."""
_SETTLED_S: Final = 8.0
"""The time for which adding a member is retried. etcd refuses a new member for 5 s after another has returned."""
_HISTORY_END: Final = HISTORY_PREFIX + b"\xff"
_RECORD_ROOM_BYTES: Final = 128 * 1024
"""The room that a record must find below the quota. A write copies each page on its way through the database's trees."""
_TEMPORARY_ERRORS: Final = frozenset({"no_leader", "not_leader", "unreachable", "refused", "outcome_unknown"})
"""After these errors the same call may soon be accepted."""


class _Positions(NamedTuple):
    """How far some members have come.

    Attributes:
        resting_at: The index that all have committed and applied, or None if they differ or one does not answer.
        lowest_revision: The lowest revision of those that answer.
    """

    resting_at: int | None
    lowest_revision: int

    @property
    def is_at_rest(self) -> bool:
        return self.resting_at is not None


class _Basis(NamedTuple):
    """The history that a hash covers: from the last compaction to a revision. Only hashes of one basis are comparable."""

    revision: int
    compacted_at: str


class _Watched(NamedTuple):
    """What `listen` compares between two polls of a member. `alarms` has the codes of the member's own alarms."""

    state: str
    term: int
    leader: int | None
    alarms: frozenset[str]


class EtcdClient:
    """See `ClusterClient`."""

    def __init__(self, channels: Channels, poller: Poller, *, request_timeout_s: float, poll_timeout_s: float) -> None:
        self._channels = channels
        self._poller = poller
        self._progress = ProgressSampler(channels.deadline)
        self.identity = poller.identity
        self._request_timeout_s = request_timeout_s
        self._call_s = max(_CALL_S, request_timeout_s)
        self._poll_timeout_s = poll_timeout_s
        self._last_poll: Observation | None = None

    def close(self) -> None:
        self._channels.close()

    def log_out(self) -> None:
        self._channels.log_out()

    @property
    def cluster(self) -> str:
        return self._last_poll.cluster if self._last_poll is not None else ""

    @property
    def last_poll(self) -> Observation | None:
        return self._last_poll

    def observe(self, *, full_timeout_for: Container[int] = ()) -> Observation:
        # A poll has one timeout for all members. So if any member needs the full timeout, all get it.
        needs_full_timeout = full_timeout_for != ()
        within_s = self._request_timeout_s if needs_full_timeout else self._poll_timeout_s
        self._last_poll = self._progress.observe(lambda: self._poller.observe(within_s))
        check_all_were_asked(self._last_poll)
        return self._last_poll

    def follow(self, cluster_id: str, urls: Sequence[str]) -> None:
        """Switch to the cluster that a restore has created, and make the context remember that cluster."""
        self.identity.follow(cluster_id, urls)
        self.observe(full_timeout_for=ALL_NODES)

    def listed_members(self) -> dict[int, Member]:
        """Return the members by number, as they were last listed, with the URLs that lead to each. No quorum is needed."""
        poller = self._poller
        return {node: msgspec.structs.replace(one, client_urls=poller.urls_of(one)) for node, one in poller.members.items()}

    def ambiguous_urls(self) -> dict[int, list[str]]:
        """Return the advertised URLs that do not identify their member, for each member that has any."""
        members = self._poller.members
        return {node: urls for node, one in members.items() if (urls := ambiguous_urls(one, members.values()))}

    def status(self, node: int) -> NodeStatus:
        observed = self.observe(full_timeout_for=(node,))
        report = observed.report(node)
        if report is None or report.status is None:
            raise CtlError("unreachable", f"node {node} {report.silence if report else 'is not a member'}")
        return report.status

    def heartbeat(self, *, wait_s: float) -> ActionReply:
        """Send a linearizable read to the leader, which makes the leader contact a quorum."""
        leader = self._leader()
        request = messages.range_request(b"\0", limit=1, keys_only=True)
        self._ask(leader.node_id, "KV/Range", request, max(wait_s, self._call_s))
        return _done("heartbeat", leader, f"a quorum confirmed that node {leader.node_id} leads term {leader.term}")

    def transfer_leader(self, to: int, *, expect: Expect | None, wait_s: float) -> ActionReply:
        """Ask the leader to transfer leadership.

        If the target does not respond, the old leader continues to lead, and the call runs into its time
        limit.
        """
        leader = self._leader()
        if expect is not None and expect.leader not in {None, leader.node_id}:
            message = f"node {leader.node_id} leads now, not node {expect.leader}"
            raise CtlError("leadership_lost", message, hint="run the command again")
        self._change("Maintenance/MoveLeader", encode({1: self._poller.members[to].id}), wait_s)
        return msgspec.structs.replace(_agreed("transfer_leader", leader), requested={"to": to}, detail="the leader agreed")

    def mark_for_digests(self, *, wait_s: float) -> None:
        """Mark nothing, because etcd can hash past revisions."""

    def digests(self, nodes: Sequence[int], at: int | None, *, wait_s: float) -> Mapping[int, DigestReply | CtlError]:
        """Return etcd's own hash (CRC-32C) of each member at one revision, with the revision of its last compaction.

        A member whose hash cannot be compared with the others has an error. The comparison is then tried again.

        `at` is the revision to hash, or `_AT_LOWEST_REVISION`, or None to let this method choose. The attempts then
        alternate between two revisions:

        - The present revision is the stricter test: it alone exposes a member that skipped or repeated the last entries.
          But its hashes are comparable only while nothing is written.
        - The lowest revision of the members works under load. But it may fail if etcd last compacted at that revision:
          etcd has that hash only if it was cached before the compaction, and loses it at a restart.

        The present revision comes first if the members are at rest.
        """
        positions = self._positions(nodes)
        prefers_present = positions.is_at_rest  # matters only if `at` is None
        hashes = self._ask_for_hashes(nodes, at, positions, wait_s, prefers_present=prefers_present)
        for _retry in range(_TRIES_MAX - 1):
            if not any(map(_is_unavailable, hashes.values())):
                break
            prefers_present = not prefers_present
            hashes = self._ask_for_hashes(nodes, at, self._positions(nodes), wait_s, prefers_present=prefers_present)
        return hashes

    def _ask_for_hashes(
        self, nodes: Sequence[int], at: int | None, before: _Positions, wait_s: float, *, prefers_present: bool
    ) -> dict[int, DigestReply | CtlError]:
        """Make one attempt of `digests`. `before` has the members' positions just before the attempt."""
        revision = _revision_to_hash(at, before, prefers_present=prefers_present)
        replies = ask_each(functools.partial(self._digest, revision=revision, wait_s=wait_s), nodes)
        stayed_at_rest = before.is_at_rest and self._positions(nodes).resting_at == before.resting_at
        return _comparable(replies, is_at_rest=stayed_at_rest)

    def _digest(self, node: int, *, revision: int, wait_s: float) -> DigestReply:
        reply = self._ask(node, "Maintenance/HashKV", encode({1: revision}), max(wait_s, self._request_timeout_s))
        hashed_revision = header_of(reply).revision if revision == _PRESENT_REVISION else revision
        return DigestReply(hashed_revision, hash_of(reply), "crc32c")

    def _positions(self, nodes: Sequence[int]) -> _Positions:
        statuses = [one for one in ask_each(self._status, nodes).values() if isinstance(one, Status)]
        indexes = {one.applied for one in statuses} | {one.committed for one in statuses}
        have_all_answered = len(statuses) == len(nodes)
        resting_at = indexes.pop() if have_all_answered and len(indexes) == 1 else None
        return _Positions(resting_at, lowest_revision=min((one.header.revision for one in statuses), default=0))

    def hashes(self, observed: Observation, wait_s: float) -> tuple[dict[int, str], str]:
        """Return the hash of each voter that answers, and why some of these hashes are missing."""
        answering_voters = [node for node in observed.membership.voters if observed.status(node)]
        replies = self.digests(answering_voters, None, wait_s=wait_s)
        errors = [f"node {node}: {one.message}" for node, one in replies.items() if isinstance(one, CtlError)]
        return {node: one.digest for node, one in replies.items() if isinstance(one, DigestReply)}, "; ".join(errors)

    def settings(self, nodes: Sequence[int], tokens_tag: str = "") -> Mapping[int, NodeSettings | CtlError]:  # noqa: ARG002
        return {}

    def lacks_role(self, nodes: Sequence[int], role: str) -> Mapping[int, CtlError]:  # noqa: ARG002 (etcd checks each call)
        return {}

    def metrics(self, node: int) -> Metrics | None:
        """Return the metrics of a member. They need a connection of their own, which a balancer may send elsewhere."""
        url = self._poller.url_of(node)
        metrics = self._channels.metrics(url, self._poll_timeout_s)
        member = self._poller.members.get(node)
        if metrics and member and f"{member.id:x}" in (metrics.active_peers or ()):  # no member is its own peer
            raise CtlError("other_node", f"{url} leads to several members", hint=TO_NAME_MEMBER)
        return metrics

    def unreached_peers(self, nodes: Sequence[int], skip: Sequence[int] = ()) -> Mapping[int, set[int]]:
        unreached = {}
        for node, metrics in ask_each(self.metrics, nodes).items():
            if isinstance(metrics, Metrics) and metrics.active_peers is not None:
                ids = {peer: f"{member.id:x}" for peer, member in self._poller.members.items() if peer not in {node, *skip}}
                unreached[node] = {peer for peer, member_id in ids.items() if member_id not in metrics.active_peers}
        return unreached

    def clocks(self, nodes: Sequence[int]) -> Mapping[int, tuple[float, float]]:  # noqa: ARG002 (etcd reports no time)
        return {}

    def listen(self, node: int, last_id: str | None) -> Iterator[RawEvent]:  # noqa: ARG002 (etcd keeps no events)
        """Poll the member, and yield what changed."""
        previous: _Watched | None = None
        while True:
            reported = self._status(node)
            alarms = frozenset(name.lower() for member, name in reported.alarms if member == reported.header.member)
            current = _Watched(reported.state, reported.term, self._poller.numbers.get(reported.leader), alarms)
            if previous is None:
                applied = models.LogId(reported.term, 0, reported.applied)
                yield _event("status", state=current.state, term=current.term, applied=applied)
                yield from _alarm_changes(frozenset(), current.alarms)
            else:
                yield from _changes(previous, current)
            previous = current
            time.sleep(_POLL_S)

    # -- members -----------------------------------------------------------------------------------

    def add_member(self, name: str, peer_url: str) -> ActionReply:
        """Add a learner. The reply has the options with which the learner must be started.

        A peer URL can be added only once, so after a lost reply the member list shows whether the learner was
        added.
        """
        leader = self._leader()
        wait_for_retry = poll(_SETTLED_S, every_s=1.0)
        members = self.members()
        # Send the request until the learner is listed. A temporary error is raised only once the time is up.
        while (added := _member_at(peer_url, members)) is None:
            try:
                self.add_urls([peer_url], as_learner=True)
            except CtlError as error:
                if error.code not in _TEMPORARY_ERRORS:
                    raise
                has_time_left = wait_for_retry()
                if not has_time_left:
                    raise
            members = self.members()
        initial = initial_cluster_of(members, {added.id: name})
        options = options_to_join(name, initial)
        text = f"added {name} with the id {added.id:x}. Start it with an empty data directory and these options: {options}"
        return _done("add_learner", leader, text, effective={"id": f"{added.id:x}", "initial_cluster": initial})

    def add_urls(self, peer_urls: Sequence[str], *, as_learner: bool) -> None:
        """Add one member that is reached at all these URLs."""
        self._change("Cluster/MemberAdd", encode({1: peer_urls, 2: int(as_learner)}))

    def set_peer_url(self, member_id: int, peer_url: str) -> ActionReply:
        """Replace the peer URLs of a member. Some versions of etcd promote a learner in doing so."""
        self._require_unchanged_members()
        leader = self._leader()
        if any(one.id == member_id and one.peer_urls == (peer_url,) for one in self._poller.members.values()):
            return _done("set_address", leader, f"the peer URL is {peer_url} already", changed=False)
        self._change("Cluster/MemberUpdate", encode({1: member_id, 2: peer_url}))
        return _agreed("set_address", leader)

    def set_voters(self, voters: Sequence[int], *, retain: bool, expect: Expect | None, wait_s: float) -> ActionReply:  # noqa: ARG002 (etcd demotes no voter)
        """Promote the learners among `voters`."""
        if expect is not None:
            self._require_unchanged_members()
        leader = self._leader()
        for node in sorted({*voters} & {*leader.membership.learners}):
            self._change("Cluster/MemberPromote", encode({1: self._poller.members[node].id}), wait_s)
        return _agreed("change_voters", leader)

    def remove_member(self, node: int, *, expect: Expect | None, wait_s: float) -> ActionReply:
        """Remove a member. If the member leads, transfer leadership first."""
        request = encode({1: self._poller.members[node].id})
        if expect is not None:
            self._require_unchanged_members()
        self._move_leadership_off(node)
        leader = self._leader()
        self._change("Cluster/MemberRemove", request, wait_s)
        return _agreed("remove_member", leader)

    def members(self) -> tuple[Member, ...]:
        """Return the members that the present leader knows."""
        self.observe()
        return members_of(self._read_from_leader("Cluster/MemberList", messages.member_list_request(linearizable=True)))

    def members_known_to(self, node: int) -> tuple[Member, ...]:
        """Return the members that one voter lists, however far behind it is."""
        return members_of(self._ask(node, "Cluster/MemberList"))

    def location_of(self, node: int) -> Location:
        """Return the name, the id and the URLs of a member as last listed.

        Raises:
            CtlError: `refused` if the member has never started, or no URL is known to lead to it.
        """
        member = self._poller.members[node]
        if not member.name:
            raise CtlError("refused", f"node {node} has never started", hint=for_unstarted(node, member))
        member = self.listed_members()[node]
        if not member.client_urls:
            raise CtlError("refused", f"node {node} advertises no client URL of its own", hint=TO_NAME_MEMBER)
        return Location.of(member)

    def is_silent(self, url: str) -> bool:
        reply = or_error(self._status_at, url)
        return isinstance(reply, CtlError) and reply.code == "unreachable"

    def answer_at(self, url: str) -> Status | None:
        """Return the status of whichever member answers at a URL, or None if no member answers.

        Raises:
            CtlError: The member refuses this user.
        """
        try:
            return self._status_at(url)
        except CtlError as error:
            if error.code in {"unauthorized", "forbidden"}:
                raise
            return None

    def check_login(self, url: str) -> None:
        """Raise the login's error if a member runs at a URL, but gives no status because a login needs a leader."""
        reply = or_error(self._status_at, url)
        if isinstance(reply, CtlError) and reply.code == "no_leader":
            raise reply

    def may_authenticate(self) -> bool:
        """Return False if the cluster has no user root, without which authentication is off.

        `Auth/AuthStatus` would be exact, but appends a kind of entry that members of etcd 3.4 do not know.
        """
        reply = or_error(self._read_from_leader, "Auth/UserList")
        return isinstance(reply, CtlError) or b"root" in blobs(decode(reply), 2)

    def cluster_at(self, url: str) -> str | None:
        """Return the id of the cluster that answers at a URL; see `answer_at`."""
        return None if (status := self.answer_at(url)) is None else f"{status.header.cluster:x}"

    # -- keys: the lock of runbooks ----------------------------------------------------------------

    def kv_get(self, key: bytes, *, consistency: str) -> models.Value:
        if consistency == "stale" and (member := (self._last_poll or self.observe()).view) is not None:
            reply = self._ask(member.node_id, "KV/Range", messages.range_request(key, serializable=True))
        else:
            reply = self._channels.read(self._url_for_keys(), "KV/Range", messages.range_request(key), within_s=self._call_s)
        found = messages.range_of(reply).items
        if not found:
            raise CtlError("key_not_found", f"there is no key {key.decode('utf-8', 'replace')}")
        return models.Value(found[0].value, found[0].revision)

    def kv_put(self, key: bytes, value: bytes, *, revision: int | None, create: bool, request_id: str) -> models.WriteReply:  # noqa: ARG002 (etcd has no request ids)
        return self._write(messages.put_request(key, value, if_revision=0 if create else revision))

    def kv_delete(self, key: bytes, *, revision: int | None, request_id: str) -> models.WriteReply:  # noqa: ARG002 (as above)
        return self._write(messages.delete_request(key, if_revision=revision))

    def _write(self, transaction: bytes) -> models.WriteReply:
        """Send a transaction.

        Raises:
            CtlError: `precondition_failed` if the key has changed.
        """
        reply = self._channels.change(self._url_for_keys(), "KV/Txn", transaction, within_s=self._call_s)
        if not messages.has_succeeded(reply):
            raise CtlError("precondition_failed", "the key was changed meanwhile")
        return models.WriteReply(revision=header_of(reply).revision)

    # -- the records of commands -------------------------------------------------------------------

    def records(self, nodes: Sequence[int]) -> Mapping[int, models.KeyPage | CtlError]:
        return ask_each(self._records, nodes)

    def record_revisions(self) -> list[tuple[bytes, bytes, int]]:
        return self._records(self._leader().node_id, keys_only=True).rows

    def _records(self, node: int, *, keys_only: bool = False) -> models.KeyPage:
        request = messages.range_request(HISTORY_PREFIX, end=_HISTORY_END, serializable=True, keys_only=keys_only)
        items = messages.range_of(self._ask(node, "KV/Range", request)).items
        return models.KeyPage(rows=[(item.key, item.value, item.revision) for item in items])

    def put_record(self, key: bytes, record: Mapping[str, object]) -> None:
        """Write a record, unless that write could be the one that raises the alarm `nospace`."""
        sizes = {one.node_id: one.etcd for one in (self._last_poll or self.observe()).of_members if one.etcd}
        metrics = ask_each(self.metrics, [node for node in sizes if not sizes[node].quota_bytes])
        for node, size in sizes.items():
            quota_bytes = one.quota_bytes if isinstance(one := metrics.get(node), Metrics) else size.quota_bytes
            if quota_bytes and size.size_bytes + _RECORD_ROOM_BYTES >= quota_bytes:
                raise CtlError("writes_refused", f"the file of node {node} leaves no room below its quota")
        self._write(messages.put_request(key, msgspec.json.encode(record), if_revision=None))

    def delete_record(self, key: bytes) -> None:
        self._write(messages.delete_request(key, if_revision=None))

    def _url_for_keys(self) -> str:
        """Return the leader's URL. If raftctl cannot reach the leader, a follower forwards the request."""
        observed = self._last_poll or self.observe()
        followers = [one for one in observed.statuses if one.state == State.FOLLOWER and one.leader is not None]
        is_leader_hidden = observed.leader is None and followers
        return self._poller.url_of((followers[0] if is_leader_hidden else self._leader()).node_id)

    # -- space -------------------------------------------------------------------------------------

    def usage(self, node: int, read_for_s: float) -> list[PrefixUsage]:
        """Return the number of keys and bytes by prefix, as one member has them. No quorum is needed."""
        return usage_of(functools.partial(self._ask, node, "KV/Range"), read_for_s)

    def is_compacted(self, node: int, revision: int) -> bool:
        """Return whether a member is known to have no history before this revision."""
        # Read any key as it was one revision earlier. The revision 0 would mean the present one.
        request = messages.range_request(b"\0", revision=max(1, revision - 1), serializable=True)
        reply = or_error(self._ask, node, "KV/Range", request)
        # etcd's refusal of a compacted revision has this code, whichever request it answers.
        return isinstance(reply, CtlError) and reply.code == "digest_not_available"

    def compact(self, upto: int) -> ActionReply:
        """Delete old revisions. After a lost reply the request is repeated, and etcd then says whether it was done.

        Raises:
            CtlError: `not_observed` if the second reply is lost too.
        """
        leader = self._leader()
        is_changed = self._compact_with_one_retry(upto)
        if not is_changed:
            return _done("compact", leader, f"the history before revision {upto} is deleted already", changed=False)
        return _done("compact", leader, f"deleted the history before revision {upto}")

    def _compact(self, upto: int) -> bool:
        """Send one request. Return False if the history was deleted already."""
        try:
            self._change("KV/Compact", messages.compaction_request(upto, physical=True), _REWRITE_S)
        except CtlError as error:
            if "has been compacted" not in error.message:
                raise
            return False
        return True

    def _compact_with_one_retry(self, upto: int) -> bool:
        """Do as `_compact`, but repeat the request if its reply is lost."""
        try:
            return self._compact(upto)
        except CtlError as error:
            if not error.outcome_unknown:
                raise
        try:
            self._compact(upto)
        except CtlError as error:
            if not error.outcome_unknown:
                raise
            raise CtlError("not_observed", error.message, hint="it is safe to run the command again") from error
        return True  # if the repetition has found nothing to delete, the first request is taken to have done it

    def append_entry(self, *, wait_s: float) -> None:  # noqa: ARG002 (the call has its own timeout)
        self._read_from_leader("Maintenance/Alarm")  # etcd appends an entry for this read, even while it refuses writes

    def defragment(self, node: int) -> ActionReply:
        """Rewrite the database of a member. If the member leads, transfer leadership first.

        Raises:
            CtlError: `not_observed` if the defragmentation failed halfway, or may still be running;
                `refused` if another member does not store a fresh entry.
        """
        self._require_others_in_step(node)
        self._move_leadership_off(node)
        bytes_before = self._status(node).size_bytes
        self._rewrite_database(node)
        self._await_defragmented(node)
        bytes_after = self._status(node).size_bytes
        message = f"its database went from {human_bytes(bytes_before)} to {human_bytes(bytes_after)}"
        sizes = {"size_bytes": bytes_after, "size_bytes_before": bytes_before}
        return _done("defragment", self._leader(), message, node=node, effective=sizes)

    def _move_leadership_off(self, node: int) -> None:
        """If `node` leads, transfer leadership to another voter, if there is one.

        Raises:
            CtlError: `not_observed` if the transfer is not observed in time.
        """
        leader = self._leader()
        observed = self._last_poll or self.observe()
        others = observed.up_without(node)
        if leader.node_id != node or not others:
            return
        observed = with_links(self, observed)
        self.transfer_leader(best_successor(observed, others), expect=None, wait_s=self._call_s)
        wait_for_retry = poll(_ELECTED_S)
        while self.observe().leader_id in {None, node}:
            if not wait_for_retry():
                raise CtlError("not_observed", f"no other member became leader within {_ELECTED_S:g} s", hint=see("status"))

    def _require_others_in_step(self, node: int) -> None:
        """Append an entry, and refuse to defragment `node` if that entry reveals that another member is stalled."""
        self.append_entry(wait_s=0)
        observed = await_last_entry(self.observe(), self.observe)
        others = [one for one in self._poller.members if one != node]
        stalls = [f"node {one} {why}" for one in others if (why := observed.stall(one))]
        if stalls:
            message = f"refused to defragment node {node}: {listed(stalls)}"
            raise CtlError("refused", message, hint=see("doctor"), rule_ids=["all-caught-up"])

    def _rewrite_database(self, node: int) -> None:
        url = self._poller.url_of(node)
        try:
            self._channels.change(url, "Maintenance/Defragment", within_s=_REWRITE_S)
        except CtlError as error:
            if not error.outcome_unknown:
                raise
            raise _unfinished_defragmentation(node, error, is_silent=self.is_silent(url)) from error

    def _await_defragmented(self, node: int) -> None:
        """Wait until a member has caught up after its defragmentation."""
        wait_for_retry = poll(_ELECTED_S)
        while (lag := self.observe().lag(node)) is None or lag > CAUGHT_UP_LAG:
            if not wait_for_retry():
                raise CtlError("not_observed", f"node {node} is defragmented, but has not caught up", hint=see("status"))

    def clear_alarms(self, alarms: Container[tuple[int | None, str]]) -> ActionReply:
        """Clear the alarms, each given as a node and a code, and check that writes work.

        Raises:
            CtlError: etcd still refuses writes.
        """

        def is_given(member_id: int, alarm_name: str) -> bool:
            return node_and_code(member_id, alarm_name, self._poller.numbers) in alarms

        leader = self._leader()
        cleared = self.clear_alarms_if(is_given)
        what = f"cleared {counted(cleared, 'alarm')}" if cleared else "there was no alarm"
        try:
            self._probe_writes()
        except CtlError as error:
            raise CtlError(
                error.code, f"{what}, but the check of writes failed: {error.message}", hint=error.hint
            ) from error
        return _done("clear_alarms", leader, f"{what}; writes are accepted", changed=cleared > 0)

    def _probe_writes(self) -> None:
        """Check that etcd accepts a write, and that no member raises an alarm because of that write.

        The write grants a lease of one second, which leaves no key behind. The member that receives a write compares
        its own file with its quota at once, while the others raise their alarm some time after the reply. So each
        voter receives one. A learner accepts none, and is given the time to apply the writes.
        """
        request = messages.lease_request(ttl_s=1)
        for node in self._voters_with_leader():
            self._channels.change(self._poller.url_of(node), "Lease/LeaseGrant", request, within_s=self._call_s)
        observed = await_last_entry(self.observe(), self.observe)
        if too_large := files_over_quota(observed):
            raise CtlError("writes_refused", "; ".join(too_large.values()), hint=see("doctor"))
        if raised := messages.raised_alarms_of(self._read_from_leader("Maintenance/Alarm")):
            names = sorted({ALARM_NAMES.get(kind, "an alarm") for _member, kind in raised})
            raise CtlError("writes_refused", f"etcd has raised {listed(names)}", hint=see("doctor"))

    def _voters_with_leader(self) -> list[int]:
        """Return the leader, and the voters that are up and follow it."""
        leader = self._leader().node_id
        observed = self.observe()
        following = {status.node_id for status in observed.of_members if status.leader == leader}
        return [leader, *(node for node in observed.up_without(leader) if node in following)]

    def clear_alarms_if(self, is_meant: Callable[[int, str], bool]) -> int:
        """Clear the alarms that `is_meant` selects, and return their number.

        `is_meant` gets the id of the member and the name of the alarm.
        """
        self.observe()
        count = 0
        for member, kind in messages.raised_alarms_of(self._read_from_leader("Maintenance/Alarm")):
            if is_meant(member, ALARM_NAMES.get(kind, "")):
                self._change("Maintenance/Alarm", messages.clear_alarm_request(member, kind))
                count += 1
        return count

    def confirmed_revision(self, node: int) -> int:
        """Return a member's revision once a quorum has confirmed that the member has every acknowledged write."""
        return header_of(self._ask(node, "KV/Range", messages.range_request(RECORD_KEY))).revision

    def snapshot_pieces(self, node: int) -> Iterator[bytes]:
        """Yield the snapshot of a member: the database, followed by the database's SHA-256."""
        self._status(node)  # raises if another member answers at this URL
        for message in self._channels.stream(self._poller.url_of(node), "Maintenance/Snapshot", within_s=_REWRITE_S * 6):
            yield from blobs(decode(message), 3)

    # -- one call ----------------------------------------------------------------------------------

    def _leader(self) -> NodeStatus:
        """Return the leader, as last seen or polled again.

        Raises:
            CtlError: `no_leader` if no member leads.
        """
        observed = self._last_poll or self.observe()
        leader = observed.leader or self.observe(full_timeout_for=ALL_NODES).leader
        if leader is None:
            raise CtlError("no_leader", "etcd has no leader", hint=see("doctor"))
        return leader

    def _require_unchanged_members(self) -> None:
        """Poll the members again just before they are changed, because etcd has no conditional changes.

        Raises:
            CtlError: `precondition_failed` if the members have changed since the last poll.
        """
        planned = self._leader().membership
        self.observe(full_timeout_for=ALL_NODES)
        present = self._leader().membership
        if present.differs_from(planned):
            raise CtlError("precondition_failed", "the members have changed since the plan", hint="run the command again")

    def _read_from_leader(self, method: str, request: bytes = b"") -> bytes:
        return self._channels.read(self._poller.url_of(self._leader().node_id), method, request, within_s=self._call_s)

    def _change(self, method: str, request: bytes, wait_s: float = 0.0) -> bytes:
        url = self._poller.url_of(self._leader().node_id)
        return self._channels.change(url, method, request, within_s=max(wait_s, self._call_s))

    def _ask(self, node: int, method: str, request: bytes = b"", within_s: float | None = None) -> bytes:
        """Return the reply of this member.

        Raises:
            CtlError: `other_node` if a different member has replied.
        """
        url = self._poller.url_of(node)
        reply = self._channels.read(url, method, request, within_s=self._call_s if within_s is None else within_s)
        member = header_of(reply).member
        if member and self._poller.numbers.get(member) != node:
            hint = "make the members' own addresses reachable, or give the context one endpoint for each member"
            raise CtlError("other_node", f"{url} leads to the member {member:x}, not to node {node}", hint=hint)
        return reply

    def _status(self, node: int) -> Status:
        """Return the status of a member. This also verifies who answers, before a call whose reply has no member id."""
        return status_of(self._ask(node, "Maintenance/Status", within_s=self._request_timeout_s))

    def _status_at(self, url: str) -> Status:
        return self._poller.status_at(url, self._request_timeout_s)


def _changes(previous: _Watched, current: _Watched) -> Iterator[RawEvent]:
    """Yield an event for each difference between two polls of a member."""
    if current.term != previous.term:
        yield _event("term", term=current.term)
    if (current.leader, current.term, current.state) != (previous.leader, previous.term, previous.state):
        yield _event("leader", leader=current.leader, term=current.term, state=current.state)
    yield from _alarm_changes(previous.alarms, current.alarms)


def _alarm_changes(previous: frozenset[str], current: frozenset[str]) -> Iterator[RawEvent]:
    for code in sorted(current ^ previous):
        is_raised = code in current
        yield _event("alarm", code=code, detail="etcd has raised it" if is_raised else "it was cleared", raised=is_raised)


def _event(kind: str, **fields: object) -> RawEvent:
    return RawEvent("", kind, msgspec.json.encode(fields))


def _revision_to_hash(at: int | None, positions: _Positions, *, prefers_present: bool) -> int:
    """Return the revision for one attempt of `EtcdClient.digests`, which describes `at`."""
    if at is None:
        return _PRESENT_REVISION if prefers_present else positions.lowest_revision
    if at == _AT_LOWEST_REVISION:
        return positions.lowest_revision
    return at


def _is_unavailable(reply: DigestReply | CtlError) -> bool:
    return isinstance(reply, CtlError) and reply.code == "digest_not_available"


def _basis_of(reply: DigestReply) -> _Basis:
    """Return the basis of a hash. On etcd, a reply's `index` is a revision, and its `digest` reads `HASH-COMPACTED_AT`."""
    _hash, _, compacted_at = reply.digest.partition("-")
    return _Basis(reply.index, compacted_at)


def _comparable(replies: Mapping[int, DigestReply | CtlError], *, is_at_rest: bool) -> dict[int, DigestReply | CtlError]:
    """Keep the hashes with the most frequent basis, and replace the other hashes with errors."""
    comparable = dict(replies)
    hashes = {node: one for node, one in replies.items() if isinstance(one, DigestReply)}
    if not hashes:
        return comparable
    basis_by_node = {node: _basis_of(one) for node, one in hashes.items()}
    common = statistics.mode(basis_by_node.values())
    for node, basis in basis_by_node.items():
        if is_at_rest and basis.revision != common.revision:
            # At rest, all members have applied the same entries, so another revision is itself a sign of different
            # data. An error would hide that. The caller compares only replies with the same `index`, so this reply
            # gets the common one, and its hash then shows as a mismatch.
            comparable[node] = msgspec.structs.replace(hashes[node], index=common.revision)
        elif basis != common:
            described = f"revision {basis.revision}, compacted at {basis.compacted_at}"
            message = f"its hash ({described}) cannot be compared with the other hashes"
            comparable[node] = CtlError("digest_not_available", message, hint="run the command again")
    return comparable


def _member_at(peer_url: str, members: Sequence[Member]) -> Member | None:
    return next((member for member in members if peer_url in member.peer_urls), None)


def _unfinished_defragmentation(node: int, cause: CtlError, *, is_silent: bool) -> CtlError:
    state = "does not answer now, so it may be rewriting its database or have crashed" if is_silent else "answers"
    hint = Advice(
        "read the member's log",
        "if its disk is full, free some space, delete member/snap/db.tmp* and restart the member",
        "do not defragment another member until this one accepts writes",
        see("status"),
    )
    message = f"the defragmentation of node {node} has not finished: {cause.message}. The member {state}"
    return CtlError("not_observed", message, hint=hint)


def _agreed(action: str, leader: NodeStatus) -> ActionReply:
    """Return the reply to a change whose effect is still to be observed."""
    return ActionReply(action=action, node=leader.node_id, changed=True, detail="etcd agreed", term=leader.term)


def _done(action: str, leader: NodeStatus, text: str, **fields: object) -> ActionReply:
    return msgspec.structs.replace(_agreed(action, leader), observed=True, detail=text, leader=leader.node_id, **fields)
