"""The replies of the management endpoint, with the fields that raftctl uses.

Missing fields get a default. Unknown fields stay in the raw document, which `-o json` shows. The
types of the engine are not imported, because the two programs may have different versions.
Source: docs/http-api.md.
"""

from __future__ import annotations

from typing import Final

import msgspec

from raft_engine.common.entry_waits import own_position
from raft_engine.common.key_groups import KeyGroup
from raft_engine.common.run_record import RunSummary
from raft_engine.common.settings.deployment import Deployment
from raft_engine.common.settings.token_lines import TokenLine, client_of
from raftctl.cluster.node_hints import Hinted, split_fatal
from raftctl.cluster.states import Flow, State
from raftctl.cluster.wording import replication_state


class LogId(msgspec.Struct, frozen=True, order=True):
    """Identifies a log entry: term, leader that proposed it, index. Ordered by term, then index."""

    term: int
    node_id: int
    index: int

    def __str__(self) -> str:
        return f"entry {self.index}"

    @property
    def as_argument(self) -> str:
        """The log id in the form that `raft-engine` reads and that JSON shows."""
        return f"T{self.term}-N{self.node_id}.{self.index}"


BEFORE_LOG: Final = LogId(0, 0, 0)


class Address(msgspec.Struct, frozen=True):
    raft: str = ""
    management: str = ""


class Membership(msgspec.Struct, frozen=True, kw_only=True):
    """The members of a cluster.

    Attributes:
        configs: One voter set, or two during a membership change.
        incarnations: The incarnation of each member. There are two, the old one first, while a member is replaced
            by a new incarnation.
    """

    configs: tuple[tuple[int, ...], ...] = ()
    learners: tuple[int, ...] = ()
    nodes: dict[int, Address] = {}
    log_id: LogId | None = None
    committed: bool = True
    incarnations: dict[int, tuple[str, ...]] = {}

    @property
    def voters(self) -> tuple[int, ...]:
        return tuple(sorted({node_id for config in self.configs for node_id in config}))

    @property
    def members(self) -> list[int]:
        """Voters and learners, in order."""
        return sorted({*self.voters, *self.learners})

    def differs_from(self, other: Membership) -> bool:
        """Return whether the members or their roles differ. etcd has no log id that would tell."""
        return (self.configs, self.incarnations) != (other.configs, other.incarnations)

    @property
    def order(self) -> LogId:
        """The sort key that finds the newest membership of a cluster.

        An index alone would prefer a change that a deposed leader never committed.
        """
        return self.log_id or BEFORE_LOG


class Recovery(msgspec.Struct, frozen=True):
    """The state of a wiped node that has yet to receive the entries up to `until`."""

    until: LogId | None = None
    reason: str = ""


class Replication(msgspec.Struct, frozen=True, kw_only=True):
    """The replication to one node, as the leader reports it.

    `matching` is the last entry that the node is known to hold. `revert_armed` says that the node has the
    permission to rejoin once with less data.
    """

    matching: LogId | None = None
    lag: int = 0
    state: str = ""
    last_ack_ms_ago: float | None = None
    revert_armed: bool = False
    revert_armed_ms_left: float | None = None
    snapshot_sent_bytes: int = 0
    snapshot_size_bytes: int = 0
    round_trip_ms: float | None = None
    round_trip_min_ms: float | None = None

    @property
    def is_measured(self) -> bool:
        """Whether `lag` counts entries: the leader knows an entry that the node holds."""
        return self.matching is not None or self.lag == 0

    @property
    def behind(self) -> str:
        """How far the node lags behind the leader, as the text that follows `is`."""
        if self.is_measured:
            return f"{self.lag} {'entry' if self.lag == 1 else 'entries'} behind"
        return "waiting for a snapshot" if self.state == Flow.SNAPSHOT else "at an unknown position"

    @property
    def condition(self) -> str:
        """The node's lag while entries are replicated, otherwise why they are not. The text follows the word `is`."""
        return self.behind if self.state == Flow.REPLICATE else replication_state(self.state)


class Restoring(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot of the leader that a node is installing."""

    snapshot: LogId | None = None
    restored_bytes: int = 0
    size_bytes: int = 0


class Alarm(Hinted, frozen=True):
    code: str = ""
    detail: str = ""
    node: int | None = None


class RuntimeConfig(msgspec.Struct, frozen=True):
    enable_tick: bool = True
    enable_heartbeat: bool = True
    enable_elect: bool = True
    enable_pre_vote: bool = True

    @property
    def switched_off(self) -> list[str]:
        """The names of the switches that are off, without `enable_`."""
        return [name for name in ("tick", "heartbeat", "elect", "pre_vote") if not getattr(self, f"enable_{name}")]


class EngineRun(msgspec.Struct, frozen=True):
    """One run of a node's engine, identified by the incarnation, the start of the process and the start of the engine."""

    incarnation: str
    boot_count: int
    engine_starts: int


class FullDisk(msgspec.Struct, frozen=True):
    """What a purge would free on a node that a full disk has stopped (None until measured), and the free space it needs."""

    purgeable_bytes: int | None = None
    needed_bytes: int = 0


class KeyValueCounts(msgspec.Struct, frozen=True):
    keys: int = 0
    bytes: int = 0
    file_bytes: int = 0


class Reserve(msgspec.Struct, frozen=True):
    """The disk space that a node keeps back from clients' writes.

    Attributes:
        available_bytes: The free space of the disk, and the unused space in the node's own files.
        refuses_writes: The node leads, and the voters that have space form no quorum.
        keeps_log: The node would give up log entries, but its automatic snapshots or purges are switched off.
    """

    reserve_bytes: int = 0
    available_bytes: int = 0
    has_space: bool = True
    refuses_writes: bool = False
    keeps_log: bool = False


class Certificate(msgspec.Struct, frozen=True):
    """A certificate as a node reports it. Times are in RFC 3339."""

    names: tuple[str, ...] = ()
    subject: str = ""
    issuer: str = ""
    not_before: str = ""
    not_after: str = ""


class TlsFailure(Hinted, frozen=True):
    """Why a node cannot connect to another node."""

    reason: str = ""
    detail: str = ""


class Tls(msgspec.Struct, frozen=True):
    """The TLS state of a node.

    `intermediates` and `authority` vouch for `certificate`.

    Attributes:
        peers: The certificates that other nodes presented.
        links: Whether the connection to each other node uses TLS.
        failures: The nodes to which no connection is possible, with the reason.
    """

    mode: str = ""
    domain: str = ""
    certificate: Certificate = Certificate()
    authorities: tuple[Certificate, ...] = ()
    intermediates: tuple[Certificate, ...] = ()
    authority: Certificate | None = None
    peers: dict[int, Certificate] = {}
    links: dict[int, bool] = {}
    failures: dict[int, TlsFailure] = {}

    @property
    def own_authorities(self) -> list[Certificate]:
        """The CAs that `raftctl cert ca` made, which carry the cluster's domain as their name."""
        return [one for one in self.authorities if one.names == (self.domain,)]


class EtcdStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The part of a status that only a member of etcd reports.

    Attributes:
        revision: The revision of the last change to the member's data.
        quota_bytes: None if the quota is not reported.
        downgrade_to: The target version of a downgrade in progress.
    """

    name: str = ""
    revision: int = 0
    size_bytes: int = 0
    in_use_bytes: int = 0
    quota_bytes: int | None = None
    downgrade_to: str | None = None


class EarlyCopyStatus(msgspec.Struct, frozen=True):
    """The copy of the leader's database that a node fetches before its wipe. `state` is `fetching`, `ready` or `failed`."""

    index: int
    state: str
    stored_bytes: int = 0
    size_bytes: int = 0
    error: str = ""
    file_hash: str = ""


class CopySource(msgspec.Struct, frozen=True):
    """Whether the leader keeps the file of an early copy. `file_hash` is empty until it has verified that file."""

    kept: bool
    file_hash: str = ""


class SetAside(msgspec.Struct, frozen=True):
    """The attributes of a replicated class whose changes are discarded during a deploy."""

    attributes: tuple[str, ...] = ()
    prepared: bool = False
    """Whether `prepare_deploy` is a cause."""
    detail: str = ""
    hint: str = ""


class NodeStatus(msgspec.Struct, frozen=True, kw_only=True):
    """What a node reports of itself. `replication` is None on a node that does not lead.

    Attributes:
        excluded: The code of the alarm that excludes the node from every quorum.
        out_of_service: Why the node refuses reads and writes. Such a node still votes.
        waiting_ms: On the leader, how long it has been waiting for each member to store an entry.
        continues: After a recovery, the last surviving log entry of each old cluster, by that cluster's id.
        snapshot_is_point: The newest snapshot is a checkpoint, which refers to the database and has no copy of the data.
        stalled_recently: The node has lately waited for its disk long enough for a leader to hand over.
    """

    cluster: str
    node_id: int
    cluster_id: str = ""
    incarnation: str = ""
    boot_count: int = 0
    engine_starts: int = 0
    version: str = ""
    application: str = ""
    set_aside: SetAside | None = None
    advertised: Address = Address()
    bootstrap_state: str = "started"
    state: str = ""
    recovering: Recovery | None = None
    term: int = 0
    leader: int | None = None
    last_log: LogId | None = None
    committed: LogId | None = None
    applied: LogId | None = None
    snapshot: LogId | None = None
    purged: LogId | None = None
    membership: Membership = Membership()
    building_snapshot: bool = False
    restoring: Restoring | None = None
    last_quorum_acked_ms_ago: float | None = None
    runtime_config: RuntimeConfig = RuntimeConfig()
    alarms: tuple[Alarm, ...] = ()
    excluded: str | None = None
    out_of_service: str | None = None
    full_disk: FullDisk | None = None
    over_quota: bool = False
    fatal: str | None = None
    fatal_code: str | None = None
    free_bytes: int | None = None
    early_copy: EarlyCopyStatus | None = None
    reading: bool = False
    log_bytes: int | None = None
    kv: KeyValueCounts | None = None
    reserve: Reserve | None = None
    snapshot_is_point: bool = False
    deployment: Deployment | None = None
    tls: Tls | None = None
    election_timeout_max_ms: float | None = None
    replication: dict[int, Replication] | None = None
    waiting_ms: dict[int, float] = {}
    stalled_members: tuple[int, ...] = ()
    sync_ms: float | None = None
    leader_priority: int = 0
    stalled_recently: bool = False
    etcd: EtcdStatus | None = None
    continues: dict[str, LogId | None] = {}
    run: RunSummary | None = None

    @property
    def data_bytes(self) -> int | None:
        """Size of the state machine, None if it is not reported."""
        return self.kv.bytes if self.kv is not None else None

    @property
    def is_at_reserve(self) -> bool:
        return self.reserve is not None and not self.reserve.has_space

    @property
    def positions(self) -> dict[int, int]:
        """For each member, the index up to which it has done its work, according to this leader.

        A follower's work is to store an entry. The leader must also apply it once it is committed. Later entries are
        waiting for that member, which is how a stall is detected.
        """
        own = own_position(index_of(self.last_log), index_of(self.committed), index_of(self.applied))
        of_followers = {node: index_of(target.matching) for node, target in (self.replication or {}).items()}
        return of_followers | {self.node_id: own}

    @property
    def leads(self) -> bool:
        return self.state == State.LEADER

    @property
    def is_started(self) -> bool:
        """Whether the node belongs to a cluster: it is neither blank nor only prepared for one."""
        return self.bootstrap_state == "started"

    @property
    def stopped(self) -> bool:
        return self.state == State.SHUTDOWN

    @property
    def is_older_copy(self) -> bool:
        """Whether the node's data directory is an older copy. Peers refuse the node, because they know a
        later boot of it.
        """
        return self.has_alarm("older_copy")

    @property
    def data_elsewhere(self) -> Alarm | None:
        """The alarm of an empty node that has found its data in another place, or a volume that is not mounted."""
        return next((alarm for alarm in self.alarms if alarm.code == "data_elsewhere"), None)

    def has_alarm(self, *codes: str) -> bool:
        """Return whether the node reports one of these alarms."""
        return any(alarm.code in codes for alarm in self.alarms)

    @property
    def is_superseded(self) -> bool:
        """Whether another cluster has replaced the node's cluster."""
        return self.has_alarm("superseded")

    @property
    def takes_no_part(self) -> bool:
        """Whether the node is excluded from every quorum, for example because its directory is an older copy."""
        return self.excluded is not None

    @property
    def failure(self) -> str:
        """The error that has stopped the engine, without its remedy, or ""."""
        return split_fatal(self.fatal or "")[0]

    @property
    def remedy(self) -> str:
        """What the node advises against its `failure`, or ""."""
        return split_fatal(self.fatal or "")[1]

    @property
    def directory_gone(self) -> bool:
        """Whether the node's data directory was moved or removed while the node ran."""
        return self.fatal_code == "directory_gone"

    @property
    def is_damaged(self) -> bool:
        """Whether the node has found damage in its store or cannot read it, and so sends its data to no other node."""
        return self.has_alarm("state_damaged", "state_unreadable")

    @property
    def data_fault(self) -> str:
        """The word for data that is not intact. A failed read proves no damage."""
        return "unreadable" if self.has_alarm("state_unreadable") else "damaged"

    @property
    def streams_backups(self) -> bool:
        """Whether the node sends a backup without writing a snapshot to its disk. The node of an application does not."""
        return not self.application

    @property
    def file_bytes(self) -> int:
        """The size of the database file. It is 0 if the node has no such file."""
        return self.kv.file_bytes if self.kv is not None else 0

    def runs_other_program_than(self, other: NodeStatus) -> bool:
        """Return whether two nodes of an application may have different digests for the same state."""
        return bool(self.application and other.application) and self.application != other.application

    @property
    def sends_file(self) -> bool:
        """Whether this leader would send its database file to a node, and not a full snapshot."""
        return self.snapshot_is_point and self.file_bytes > 0

    @property
    def cannot_start(self) -> bool:
        """Whether the last start of the node's engine failed because its files are damaged."""
        return self.has_alarm("cannot_start")

    @property
    def fitness(self) -> int:
        """How well the node could lead, in the order of the engine's `Fitness`: a lower number is better."""
        if self.has_alarm("disk_stalled"):
            return 5  # STALLED
        if self.out_of_service:
            return 3  # HALTED
        if self.is_damaged:
            return 2  # DAMAGED
        return 0 if self.runtime_config.enable_elect else 1  # FIT or DRAINED

    @property
    def engine_run(self) -> EngineRun:
        return EngineRun(self.incarnation, self.boot_count, self.engine_starts)


def index_of(log_id: LogId | None) -> int:
    """Return the index of a log id. None, the position before the first entry, has the index 0."""
    return 0 if log_id is None else log_id.index


class ActionReply(msgspec.Struct, frozen=True, kw_only=True):
    """What a change did, as the node reports it."""

    action: str
    node: int
    requested: dict[str, object] = {}
    effective: dict[str, object] = {}
    changed: bool = False
    observed: bool = False
    detail: str = ""
    leader: int | None = None
    term: int = 0


class BarrierReply(msgspec.Struct, frozen=True):
    log_id: LogId
    acked_by: tuple[int, ...] = ()


class BackupReply(msgspec.Struct, frozen=True):
    """The reply to a request for a backup. `observed` is false while the node is still making the backup."""

    id: str
    observed: bool = False


class BackupPart(msgspec.Struct, frozen=True):
    """A range of bytes of a backup. The size and the checksum describe the whole backup.

    While the node is still making the backup, `sha256` is None and the size is an estimate.
    """

    data: bytes
    size_bytes: int
    sha256: str | None


class NewClusterReply(msgspec.Struct, frozen=True):
    """The reply to an uploaded part of a backup. `cluster_id` is None while the node waits for further parts."""

    received_bytes: int = 0
    cluster_id: str | None = None


class Client(msgspec.Struct, frozen=True):
    """A line of a tokens file, without its hash. `certificate` is a certificate's DNS name, or None for a bearer token.

    `role` and `name` are the first two words of the line. For a client that is limited to prefixes, see `line`.
    """

    role: str
    name: str
    certificate: str | None = None

    @property
    def line(self) -> TokenLine:
        """The client with its real name, role and prefixes."""
        return client_of(self.role, self.name)._replace(host=self.certificate or "")


class NodeSettings(msgspec.Struct, frozen=True):
    """The settings that a node uses, by their full names in node.toml, and the clients that it admits."""

    settings: dict[str, object]
    clients: tuple[Client, ...]


class DigestReply(msgspec.Struct, frozen=True):
    """The digest of a node. `program` is the version of the state machine, and is empty on etcd."""

    index: int
    digest: str
    algorithm: str = "sha256"
    program: str = ""
    parts: dict[str, str] = {}
    by_file_hash: bool = False
    """Whether the node has taken the digest from the leader, after both have found the same hash of their whole files."""
    quick_hash: str = ""
    """A cheaper hash of the same data, if the node was prepared for a quick comparison."""

    def is_comparable(self, other: DigestReply) -> bool:
        """Return whether different digests would mean different data, and not merely different programs."""
        is_either_unknown = not self.program or not other.program
        return is_either_unknown or self.program == other.program


class PrepareDigestReply(msgspec.Struct, frozen=True):
    prepared: bool


class PeerError(msgspec.Struct, frozen=True):
    code: str = ""


class PeerAnswer(msgspec.Struct, frozen=True):
    error: PeerError | None = None


class Peers(msgspec.Struct, frozen=True):
    """What a node has heard when it asked every member at the member's raft address."""

    members: dict[int, PeerAnswer]

    @property
    def unreached(self) -> set[int]:
        return {node for node, one in self.members.items() if one.error and one.error.code in {"unreachable", "timed_out"}}


class LogCheck(msgspec.Struct, frozen=True):
    """What is wrong with the log on a node's disk. The list is empty if the log is intact."""

    problems: list[str]


class WipeReply(msgspec.Struct, frozen=True):
    retired_to: str


class RestoreReply(msgspec.Struct, frozen=True):
    """The reply to the undo of a wipe. It says where the node keeps the data that the undo replaced."""

    set_aside_to: str


class Space(msgspec.Struct, frozen=True):
    """What takes the space on a node's disk. `other_bytes` is None if it is unknown."""

    log_bytes: int = 0
    state_bytes: int = 0
    snapshot_bytes: int = 0
    retired_bytes: int = 0
    other_bytes: int | None = None


class Retired(msgspec.Struct, frozen=True):
    """A directory with retired data. `kept` says why the directory must not be removed, and is None if it may be removed."""

    name: str
    size_bytes: int = 0
    reason: str = ""
    kept: str | None = None


class RetiredList(msgspec.Struct, frozen=True):
    items: tuple[Retired, ...]


class AuditLines(msgspec.Struct, frozen=True):
    """The last lines of a node's audit log, oldest first. `complete` is true if the log has no older lines."""

    items: tuple[dict[str, object], ...]
    complete: bool = True


class WriteReply(msgspec.Struct, frozen=True):
    log_id: LogId | None = None
    revision: int = 0


class Value(msgspec.Struct, frozen=True):
    """A stored value and the revision that wrote it."""

    value: bytes
    revision: int


class KeyChange(msgspec.Struct, frozen=True):
    """A `put` or a `delete` of a key. If `key_base64` is set, it has the key's bytes, and `key` does not count.

    Attributes:
        is_listed: Whether the key comes from the list with which a watch begins.
    """

    op: str
    key: str
    revision: int
    value_base64: bytes | None = None
    key_base64: bytes | None = None
    is_listed: bool = False

    @property
    def key_bytes(self) -> bytes:
        return self.key.encode() if self.key_base64 is None else self.key_base64


class ChangeList(msgspec.Struct, frozen=True):
    changes: tuple[KeyChange, ...]
    upto_revision: int


class ExpiringKey(msgspec.Struct, frozen=True, gc=False):
    """A key of a page that has a ttl."""

    key: bytes
    ttl_ms: int
    ttl_left_ms: int


class KeyPage(msgspec.Struct, frozen=True):
    """One page of a list. The page has `rows` (key, value, revision), `keys`, a `count` or the `usage`, as requested.

    `next` is the key after which to continue, or None if there are no more keys. The page reflects at
    least the entries up to `applied`.

    On request, a page of rows also says which keys have a ttl (`expiring`), and whether the credential is `limited` to
    prefixes.
    """

    rows: list[tuple[bytes, bytes, int]] = []
    keys: list[bytes] = []
    count: int = 0
    next: bytes | None = None
    applied: int = 0
    expiring: list[ExpiringKey] | None = None
    limited: bool = False
    usage: list[KeyGroup] = []

    def ttls(self) -> dict[bytes, ExpiringKey]:
        return {one.key: one for one in self.expiring or ()}


class Deletion(msgspec.Struct, frozen=True, rename={"kept": "kept_base64", "next": "next_base64"}):
    """The result of deleting a part of a prefix. `kept` has the keys that were too new, and `next` is as in `KeyPage`."""

    deleted: int
    kept: list[bytes]
    next: bytes | None


class ProblemLeader(msgspec.Struct, frozen=True):
    id: int
    management: str | None = None


class Problem(Hinted, frozen=True, kw_only=True):
    """The fields of an error reply (RFC 9457) that raftctl uses."""

    type: str = ""
    title: str = ""
    status: int = 0
    detail: str = ""
    code: str = ""
    leader: ProblemLeader | None = None
    rule_ids: tuple[str, ...] = ()
    measured: dict[str, object] = msgspec.field(default_factory=dict)
    duplicate: bool = False


class Expect(msgspec.Struct, frozen=True, omit_defaults=True):
    """The condition that the plan relies on. The node refuses the change if the condition no longer holds."""

    term: int | None = None
    leader: int | None = None
    membership_log_id: LogId | None = None
