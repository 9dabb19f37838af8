"""The replies of the management endpoint as raftctl sees them. raftctl imports all of them from here.

Most structs are those that the endpoint encodes (`raft_engine/common/replies.py` and `status_reply.py`). This module adds
raftctl's conclusions and words, and the few replies that raftctl reads in a form of its own. Missing fields get a default.
Unknown fields stay in the raw document, which `-o json` shows.
Source: docs/http-api.md.
"""

from __future__ import annotations

import msgspec

from raft_engine.common import status_reply
from raft_engine.common.copy_recovery import RECOVERS
from raft_engine.common.entry_waits import own_position
from raft_engine.common.key_groups import KeyGroup
from raft_engine.common.replies import (
    ActionReply,
    AuditLines,
    BackupReply,
    BarrierReply,
    Client,
    CopySource,
    Deletion,
    DigestReply,
    LogCheck,
    NewClusterReply,
    NodeSettings,
    ProblemLeader,
    RestoreReply,
    Retired,
    RetiredList,
    Space,
    WipeReply,
)
from raft_engine.common.status_reply import (
    BEFORE_LOG,
    Address,
    Certificate,
    EarlyCopyStatus,
    FullDisk,
    Hinted,
    KeyValueCounts,
    LogId,
    Membership,
    Recovery,
    Reserve,
    Restoring,
    RuntimeConfig,
    SetAside,
    Tls,
    TlsFailure,
)
from raftctl.advice import Advice
from raftctl.cluster.node_hints import advice_of, split_fatal
from raftctl.cluster.states import Flow, State
from raftctl.cluster.wording import replication_state

__all__ = [
    "BEFORE_LOG",
    "ActionReply",
    "Address",
    "AuditLines",
    "BackupReply",
    "BarrierReply",
    "Certificate",
    "Client",
    "CopySource",
    "Deletion",
    "DigestReply",
    "EarlyCopyStatus",
    "FullDisk",
    "KeyValueCounts",
    "LogCheck",
    "LogId",
    "Membership",
    "NewClusterReply",
    "NodeSettings",
    "ProblemLeader",
    "Recovery",
    "Reserve",
    "RestoreReply",
    "Restoring",
    "Retired",
    "RetiredList",
    "RuntimeConfig",
    "SetAside",
    "Space",
    "Tls",
    "TlsFailure",
    "WipeReply",
]
"""The shared structs. The classes below are public too."""


class Replication(status_reply.Replication, frozen=True, omit_defaults=False):
    """The replication to one node, with the words for it. `matching` is the last entry that the node is known to hold."""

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


class Alarm(status_reply.Alarm, frozen=True):
    @property
    def advice(self) -> Advice:
        return advice_of(self)


class EngineRun(msgspec.Struct, frozen=True):
    """One run of a node's engine, identified by the incarnation, the start of the process and the start of the engine."""

    incarnation: str
    boot_count: int
    engine_starts: int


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


class NodeStatus(status_reply.Status, frozen=True, kw_only=True, omit_defaults=False):
    """What a node or a member of etcd reports of itself, and what follows from that."""

    alarms: tuple[Alarm, ...] = ()
    replication: dict[int, Replication] | None = None
    stalled_members: tuple[int, ...] = ()
    etcd: EtcdStatus | None = None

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
    def may_be_wiped(self) -> bool:
        """Whether the node recovers from a wipe, which has kept its vote. A copy recovers too, but may have lost a vote."""
        return self.recovering is not None and self.recovering.reason != RECOVERS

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


class BackupPart(msgspec.Struct, frozen=True):
    """A range of bytes of a backup. The size and the checksum describe the whole backup.

    While the node is still making the backup, `sha256` is None and the size is an estimate.
    """

    data: bytes
    size_bytes: int
    sha256: str | None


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


class WriteReply(msgspec.Struct, frozen=True):
    log_id: LogId | None = None
    revision: int = 0


class Value(msgspec.Struct, frozen=True):
    """A stored value and the revision that wrote it."""

    value: bytes
    revision: int


class KeyChange(msgspec.Struct, frozen=True):
    """A `put`, a `delete` or a `renew` of a key. If `key_base64` is set, it has the key's bytes, and `key` does not count.

    Attributes:
        is_listed: Whether the key comes from the list with which a watch begins.
    """

    op: str
    key: str
    revision: int
    value_base64: bytes | None = None
    key_base64: bytes | None = None
    is_listed: bool = False
    ttl_ms: int | None = None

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
    """One page of a list. The page has `rows` (key, value, revision), `keys` and their `sizes`, a `count` or the `usage`.

    `next` is the key after which to continue, or None if there are no more keys. The page reflects at
    least the entries up to `applied`, and no later one if it is `exact`.

    On request, a page of rows also says which keys have a ttl (`expiring`), and whether the credential is `limited` to
    prefixes.
    """

    rows: list[tuple[bytes, bytes, int]] = []
    keys: list[bytes] = []
    sizes: list[int] = []
    count: int = 0
    next: bytes | None = None
    applied: int = 0
    exact: bool | None = None
    expiring: list[ExpiringKey] | None = None
    limited: bool = False
    usage: list[KeyGroup] = []

    def ttls(self) -> dict[bytes, ExpiringKey]:
        return {one.key: one for one in self.expiring or ()}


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
