"""The JSON bodies of requests and replies.

Requests refuse unknown fields, so that a misspelt option is not silently ignored. Replies may get
new fields. Log ids are `{term, node_id, index}`, or null for "before the log". This module imports
only a few plain data types from the engine, so it can be copied into a client together with those.
Source: RFC 9457 for problems.
"""

from __future__ import annotations

from typing import Annotated, Any, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from raft_engine.common.run_record import RunSummary
from raft_engine.common.settings.deployment import Deployment
from raft_engine.types.deploys import SetAside
from raft_engine.types.hints import HintStep

_INT64_MAX = 2**63 - 1
"""The largest signed 64-bit number, which every language can represent."""

Id = Annotated[int, Meta(ge=1, le=_INT64_MAX, description="A node's id.")]
Index = Annotated[int, Meta(ge=0, le=_INT64_MAX, description="Index of a log entry.")]
FirstIndex = Annotated[int, Meta(ge=1, le=_INT64_MAX, description="Index of a log entry.")]
TermNumber = Annotated[int, Meta(ge=0, le=_INT64_MAX, description="A term.")]
Duration = Annotated[int, Meta(ge=0, le=_INT64_MAX, description="Milliseconds.")]
Name = Annotated[str, Meta(min_length=1, max_length=256)]
Revision = Annotated[int, Meta(ge=1, le=_INT64_MAX, description="Log index of the entry that wrote a key.")]
DEPRECATED = Meta(extra_json_schema={"deprecated": True})
"""Marks the former name of a field. It is accepted and sent as before."""


# --- parts ----------------------------------------------------------------------------------------


class LogIdBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The id of a log entry: term, proposing leader, index."""

    term: TermNumber
    node_id: Annotated[int, Meta(ge=0, le=_INT64_MAX)]
    index: Index


class VoteBody(msgspec.Struct, frozen=True):
    """The vote of a node. It is `committed` if a quorum is known to have granted it."""

    term: int
    node_id: int
    committed: bool


class AddressBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The addresses of a node: `raft` is host:port, `management` an http(s) URL."""

    raft: Name
    management: Name


class MembershipBody(msgspec.Struct, frozen=True):
    """The members of a cluster. `configs` has one voter set, or two during a joint change. `incarnations`
    lists the valid incarnations of each node id.
    """

    configs: list[list[int]]
    learners: list[int]
    nodes: dict[int, AddressBody]
    log_id: LogIdBody | None
    committed: bool
    incarnations: dict[int, list[str]]


class RecoveryBody(msgspec.Struct, frozen=True):
    until: LogIdBody | None
    reason: str


class ReplicationBody(msgspec.Struct, frozen=True):
    """One member as the leader sees it. `revert_armed_ms_left` is null if the member has no
    permission to revert, or if the permission has no time limit.

    `round_trip_ms` is the median round trip of the last 15 heartbeats, and `round_trip_min_ms` is the
    shortest. Both are omitted until five were answered, and while the member is unreachable.
    """

    matching: LogIdBody | None
    lag: int
    state: str
    last_ack_ms_ago: float | None
    revert_armed: bool
    revert_armed_ms_left: float | None
    incarnation: str
    snapshot_sent_bytes: int
    snapshot_size_bytes: int
    round_trip_ms: float | UnsetType = UNSET
    round_trip_min_ms: float | UnsetType = UNSET


class RestoringBody(msgspec.Struct, frozen=True):
    """Progress of installing a leader's snapshot into the state machine."""

    snapshot: LogIdBody | None
    restored_bytes: int
    size_bytes: int


class AlarmBody(msgspec.Struct, frozen=True):
    code: str
    detail: str
    hint: str
    node: int | None
    hint_steps: tuple[HintStep, ...] = ()


class CertificateBody(msgspec.Struct, frozen=True):
    """A certificate. Times are RFC 3339 in UTC."""

    names: tuple[str, ...]
    subject: str
    issuer: str
    not_before: str
    not_after: str
    fingerprint: str


class TlsFailureBody(msgspec.Struct, frozen=True):
    """Why a connection to another node failed. `reason` has the same values as in the metric
    `raft_tls_refused_total`.
    """

    reason: str
    detail: str
    hint: str
    hint_steps: tuple[HintStep, ...] = ()


class TlsBody(msgspec.Struct, frozen=True):
    """The TLS settings in use. `authorities` lists all trusted CAs. `intermediates` and `authority`
    vouch for `certificate`, which works only while they are valid. `peers` has the certificate that
    each other member showed last. `links` says whether the connection to each member uses TLS.
    `failures` lists the members that cannot be reached because of certificates or TLS.
    """

    mode: str
    domain: str
    certificate: CertificateBody
    authorities: list[CertificateBody]
    intermediates: list[CertificateBody]
    authority: CertificateBody | None
    peers: dict[int, CertificateBody]
    links: dict[int, bool]
    failures: dict[int, TlsFailureBody]


class ReserveBody(msgspec.Struct, frozen=True):
    """The disk reserve of a node.

    Attributes:
        reserve_bytes: The setting `kv.reserve_bytes`, plus the space that the node's next full snapshots need.
        available_bytes: The free space, plus what the node frees by itself: old and spare log segments, and free pages.
        has_space: Whether `available_bytes` is at least `reserve_bytes`.
        refuses_writes: Whether this node leads and refuses puts, because the voters that have space form no quorum.
        keeps_log: Whether the node is near its reserve, and keeps old log because automatic snapshots or purges are off.
    """

    reserve_bytes: int
    available_bytes: int
    has_space: bool
    refuses_writes: bool
    keeps_log: bool


class FullDiskBody(msgspec.Struct, frozen=True):
    """The space of a node whose engine a full disk has stopped. `purgeable_bytes` is what a purge up to the snapshot
    frees, or null until it is measured. `needed_bytes` estimates the free space that the engine needs.
    """

    purgeable_bytes: int | None
    needed_bytes: int


class KeyValueCounts(msgspec.Struct, frozen=True):
    """The number of keys in the store, and the total size of keys and values. Under heavy load
    these figures may be a few seconds old. `file_bytes` is the size of the database file, and is
    absent for a store in memory.
    """

    keys: int
    bytes: int
    file_bytes: int | UnsetType = UNSET


class RuntimeConfigBody(msgspec.Struct, frozen=True):
    enable_tick: bool
    enable_heartbeat: bool
    enable_elect: bool
    enable_pre_vote: bool


class LeaderBody(msgspec.Struct, frozen=True):
    """The leader to send the request to. `management` is null if this node does not know its
    address.
    """

    id: int
    management: str | None


class ExpectBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The state that the caller expects; omitted fields are not compared."""

    term: TermNumber | None = None
    leader: Id | None = None
    membership_log_id: LogIdBody | None = None
    last_log_id: LogIdBody | None = None


# --- requests -------------------------------------------------------------------------------------


class Mutation(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request without parameters of its own."""

    expect: ExpectBody | None = None


class ElectRequest(Mutation, frozen=True, kw_only=True):
    pre_vote: bool = True


class SnapshotRequest(Mutation, frozen=True, kw_only=True):
    """A request for a snapshot. With `keep_log`, no automatic purge follows that snapshot."""

    keep_log: bool = False


class PurgeLogRequest(Mutation, frozen=True, kw_only=True):
    """A request to purge the log up to and including `upto`. If the snapshot ends earlier, the
    purge stops there, or is refused with `strict`.
    """

    upto: FirstIndex
    strict: bool = False


class TransferLeaderRequest(Mutation, frozen=True, kw_only=True):
    to: Id


class AllowNextRevertRequest(Mutation, frozen=True, kw_only=True):
    """A request to give or withdraw the permission to revert. With a `ttl_ms` of 0, the permission
    lasts until it is used or withdrawn, or until leadership is lost.
    """

    to: Id
    allow: bool = True
    ttl_ms: Duration = 0


class InitRequest(Mutation, frozen=True, kw_only=True):
    """A request to form a cluster. With `abort` it discards a preparation that was never started."""

    members: dict[Id, AddressBody] = {}
    abort: bool = False


class NewClusterRequest(Mutation, frozen=True, kw_only=True):
    """A part of a backup. `checksum` is the last 32 bytes of the file, and identifies the backup.
    Without `data`, the request asks how many bytes the node has received.
    """

    checksum: Annotated[bytes, Meta(min_length=32, max_length=32)]
    size_bytes: Annotated[int, Meta(ge=1, le=_INT64_MAX)]
    offset: Annotated[int, Meta(ge=0, le=_INT64_MAX)] = 0
    data: bytes = b""


class LearnerRequest(Mutation, frozen=True, kw_only=True):
    """A request to add a learner. With `blocking` the reply comes when the learner has caught up."""

    id: Id
    raft: Name
    management: Name
    blocking: bool = True


class VotersRequest(Mutation, frozen=True, kw_only=True):
    """A request to change the voters. Give either the complete set in `voters`, or changes to the
    current set in `add` and `remove`. Each new voter must already be a learner. With `retain`,
    removed voters become learners.
    """

    voters: Annotated[list[Id], Meta(max_length=1024)] | None = None
    add: Annotated[list[Id], Meta(max_length=1024)] = []
    remove: Annotated[list[Id], Meta(max_length=1024)] = []
    retain: bool = False


class AddressRequest(Mutation, frozen=True, kw_only=True):
    """The new addresses of a member."""

    id: Id
    raft: Name
    management: Name


class RuntimeConfigRequest(Mutation, frozen=True, kw_only=True):
    """Omitted fields keep their values."""

    enable_tick: bool | None = None
    enable_heartbeat: bool | None = None
    enable_elect: bool | None = None
    enable_pre_vote: bool | None = None


class BackupRequest(Mutation, frozen=True, kw_only=True):
    """A request for a backup. With `stale`, the backup holds what this node has applied, and no
    quorum is asked. `skip_damaged` implies `stale`, and leaves out damaged keys.
    """

    stale: bool = False
    skip_damaged: bool = False


class BarrierRequest(Mutation, frozen=True, kw_only=True):
    """A request for a barrier. With `digest` every node keeps a digest of its state machine at this
    entry.
    """

    exclude: Annotated[list[Id], Meta(max_length=1024)] = []
    digest: bool = False


class PrepareDigestRequest(Mutation, frozen=True, kw_only=True):
    """A request that tells a node its side in a rebuild, which begins with the next digest.

    The `source` will send its state. It keeps the state that it reads for the digest for a minute, so that it need
    not check that state again.

    With `early_copy`, the source also hashes its database file, so that the target can copy that file before its wipe.
    With `keep_state` set to false, it keeps nothing.

    With `quick`, only the source computes SHA-256, and adds a quick hash. A `witness` computes only the quick hash, and
    the `target`, which will be rebuilt, reads nothing. This holds for one barrier within a minute.
    """

    side: Literal["source", "witness", "target"]
    early_copy: bool = False
    keep_state: bool = True
    quick: bool = False


class OfferDigestRequest(Mutation, frozen=True, kw_only=True):
    """The hashes that the source of a rebuild has returned for the barrier `index`."""

    index: FirstIndex
    digest: Annotated[str, Meta(pattern="^[0-9a-f]{64}$", max_length=64)]
    quick_hash: Annotated[str, Meta(pattern="^[0-9a-f]{32}$", max_length=32)]


class EarlyCopyRequest(Mutation, frozen=True, kw_only=True):
    """A request about a copy of the database file that the leader has kept at the barrier `index`."""

    index: FirstIndex


class EarlyCopyBody(msgspec.Struct, frozen=True):
    """A copy of the leader's database that a node fetches before its wipe.

    Attributes:
        index: The last entry that the copy includes.
        size_bytes: The size of the whole copy, or 0 until the leader has answered.
        error: Why the copy has failed, or an empty string.
        file_hash: The hash of the copy, once the node has read it back from the disk.
    """

    index: int
    state: Literal["fetching", "ready", "failed"]
    stored_bytes: int
    size_bytes: int
    error: str
    file_hash: str = ""


class CopySourceReply(msgspec.Struct, frozen=True):
    """Whether the leader still keeps the file of an early copy. `file_hash` is empty until it has verified that file."""

    kept: bool
    file_hash: str


class EngineRunBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Identifies one run of a node's engine. `boot_count` counts process starts, and `engine_starts` counts
    engine starts within the process.
    """

    incarnation: Name
    boot_count: Annotated[int, Meta(ge=0, le=_INT64_MAX)]
    engine_starts: Annotated[int, Meta(ge=0, le=_INT64_MAX)]


class WipeRequest(Mutation, frozen=True, kw_only=True):
    """A request to wipe a stopped node. `expect_engine_run` is the run of the engine that was
    stopped before the barrier. If the engine ran again since, the wipe is refused, as it may have
    acknowledged later entries. `expect_life` is its deprecated name, which raftctl 0.9.0 sends.
    """

    confirm_node: Id
    confirm_cluster: Name
    recover_until: LogIdBody
    reason: Annotated[str, Meta(max_length=1024)] = "wiped over the management endpoint"
    expect_engine_run: EngineRunBody | None = None
    expect_life: Annotated[EngineRunBody | None, DEPRECATED] = None


class RestoreRequest(Mutation, frozen=True, kw_only=True):
    """A request to undo a wipe, with the directory that the wipe returned as `retired`."""

    confirm_node: Id
    confirm_cluster: Name
    retired: Name


class RemoveRetiredRequest(RestoreRequest, frozen=True, kw_only=True):
    """A request to delete the directory `retired`. With `discard`, it is deleted even if an undo may need it."""

    discard: bool = False


class RetireRequest(Mutation, frozen=True, kw_only=True):
    """A request to set the whole data directory aside. It applies only while the node has this `incarnation`."""

    confirm_node: Id
    confirm_cluster: Name
    incarnation: Name


class PutOperation(msgspec.Struct, frozen=True, kw_only=True, tag_field="op", tag="put", forbid_unknown_fields=True):
    """An operation that writes a value. A key that is not UTF-8 is given as `key_base64`."""

    value_base64: bytes
    key: str | None = None
    key_base64: bytes | None = None


class DeleteOperation(msgspec.Struct, frozen=True, kw_only=True, tag_field="op", tag="delete", forbid_unknown_fields=True):
    """An operation that deletes a key."""

    key: str | None = None
    key_base64: bytes | None = None


class CheckOperation(msgspec.Struct, frozen=True, kw_only=True, tag_field="op", tag="check", forbid_unknown_fields=True):
    """An operation that requires the key to have this revision. With null, the key must be absent."""

    revision: Revision | None
    key: str | None = None
    key_base64: bytes | None = None


Operation = PutOperation | DeleteOperation | CheckOperation

OPERATIONS_MAX = 4096
"""The maximum number of operations in one atomic entry, as many as an engine appends in one
batch."""


class OperationsRequest(Mutation, frozen=True, kw_only=True):
    """One atomic entry: if any check fails, nothing is changed."""

    ops: Annotated[list[Operation], Meta(min_length=1, max_length=OPERATIONS_MAX)]


# --- replies --------------------------------------------------------------------------------------


class RunBody(RunSummary, frozen=True, kw_only=True):
    """A run of a runbook that is in progress (`running`), or that stopped before its end.

    `text` says which runbook it is, who started it, and which step it has reached. `nodes` are the
    nodes that it is working on. `command` is what to type to finish a stopped run.
    """


class ScrubBody(msgspec.Struct, frozen=True):
    """The last scrub: when it finished, the entry after which it read the state, and how the other
    voters compared. The voters in `not_comparable` run another program, and the voters in `missing`
    gave no digest.
    """

    finished_at: str
    index: int
    equal: list[int]
    differing: list[int]
    not_comparable: list[int]
    missing: list[int]


class Status(msgspec.Struct, frozen=True, kw_only=True):
    """The status of one node. Only a leader has `replication`, `waiting_ms` and `stalled_members`.

    Attributes:
        bootstrap_state: The value is `blank`, `prepared` or `started`.
        birth: The deprecated name of `bootstrap_state`. raftctl 0.9.0 reads only this name.
        fatal_code: The kind of the failure in `fatal`, which is `directory_gone` or `engine_failed`.
            The field is null if there is no failure.
        free_bytes: The free space of the data directory's file system, or 0 with `over_quota`.
        over_quota: Present while a disk quota keeps the engine stopped.
        full_disk: Present while a full disk keeps the engine stopped, and the node would accept a purge.
        continues: After a recovery, this maps each old cluster's id to its last surviving log entry.
        run: The running or interrupted runbook, as far as this node knows.
        out_of_service: Why the node refuses reads and writes, or null. A node that is out of service still
            votes.
        scrub: The result of the last scrub, or null.
        excluded: The code of the alarm that excludes this node from every quorum, or null.
        snapshot_is_point: Whether the newest snapshot is a checkpoint snapshot.
        application: The version of the application's state machine. The key-value store omits this field.
        set_aside: The attributes of a replicated class whose changes are discarded during a deploy. Without
            such attributes, the field is omitted.
        log_bytes: The size of the log's segment files. A stopped engine has this field only with `full_disk`.
        deployment: How the node is run, so that a client can print commands that fit its machine.
        waiting_ms: How long the leader has been waiting for each member to store an entry. For the leader
            itself, waiting to apply a committed entry also counts.
        stalled_members: The members whose `waiting_ms` has reached `stall_timeout_ms`. A leader that is out of
            service also lists itself.
        sync_ms: The median time in which the log has written and synced its last 15 batches. The field is
            omitted until the engine has synced five.
        early_copy: The copy of the leader's database that a rebuild has asked for. Otherwise the field is omitted.
        reading: Whether a long read of the node's data, as for a digest, is making progress. If not, the field is omitted.
        reserve: The disk reserve. The field is omitted unless a key-value store with a reserve is running.
        leader_priority: The node's `raft.leader_priority`.
        stalled_recently: Whether, within the last 20 times `stall_timeout_ms`, the node has waited for its disk
            long enough for a leader to hand over.
    """

    cluster: str
    cluster_id: str
    node_id: int
    incarnation: str
    boot_count: int
    engine_starts: int
    version: str
    advertised: AddressBody
    bootstrap_state: str
    birth: Annotated[str, DEPRECATED]
    state: str
    recovering: RecoveryBody | None
    term: int
    vote: VoteBody
    leader: int | None
    last_log: LogIdBody | None
    committed: LogIdBody | None
    applied: LogIdBody | None
    snapshot: LogIdBody | None
    purged: LogIdBody | None
    membership: MembershipBody
    building_snapshot: bool
    restoring: RestoringBody | None
    transfer_to: int | None
    last_quorum_acked_ms_ago: float | None
    election_timeout_max_ms: float
    runtime_config: RuntimeConfigBody
    alarms: list[AlarmBody]
    fatal: str | None
    fatal_code: str | None
    free_bytes: int
    log_bytes: int | UnsetType = UNSET
    kv: KeyValueCounts
    tls: TlsBody | None = None
    run: RunBody | None = None
    out_of_service: str | None = None
    scrub: ScrubBody | None = None
    snapshot_is_point: bool = False
    deployment: Deployment | None = None
    excluded: str | None = None
    application: str | UnsetType = UNSET
    set_aside: SetAside | UnsetType = UNSET
    continues: dict[str, LogIdBody | None] | UnsetType = UNSET
    replication: dict[int, ReplicationBody] | UnsetType = UNSET
    waiting_ms: dict[int, int] | UnsetType = UNSET
    stalled_members: tuple[int, ...] | UnsetType = UNSET
    sync_ms: float | UnsetType = UNSET
    full_disk: FullDiskBody | UnsetType = UNSET
    over_quota: bool | UnsetType = UNSET
    early_copy: EarlyCopyBody | UnsetType = UNSET
    leader_priority: int = 0
    stalled_recently: bool = False
    reading: bool | UnsetType = UNSET
    reserve: ReserveBody | UnsetType = UNSET


class ClientBody(msgspec.Struct, frozen=True):
    """A line of the tokens file. `certificate` is the DNS name in the client's certificate, or null for a bearer token.

    `role` and `name` are the first two words of the line. So a client that is limited to prefixes appears as a
    monitor, and its `name` includes its role and its prefixes.
    """

    role: str
    name: str
    certificate: str | None


class Settings(msgspec.Struct, frozen=True):
    """A node's settings, named as in node.toml, and the clients that may access it."""

    node_id: int
    settings: dict[str, Any]
    clients: list[ClientBody]


class MemberError(msgspec.Struct, frozen=True):
    code: str
    detail: str


class Member(msgspec.Struct, frozen=True):
    """One member as seen by the asked node. Either `status` (unchanged from that member) or `error`
    is null. `excluded` is as in a status.
    """

    raft: str
    management: str
    voter: bool
    status: dict[str, Any] | None
    error: MemberError | None
    excluded: str | None = None


class HealthLimits(msgspec.Struct, frozen=True):
    """The limits that `raftctl health` applies. A node may lag by `lag_max` entries, and a leader
    may be without contact to a quorum for `quorum_silent_ms_max`. `accepted_alarms` do not degrade
    health. `step_alarms` are expected on the nodes that a runbook is working on.
    """

    lag_max: int
    quorum_silent_ms_max: float
    accepted_alarms: list[str]
    step_alarms: list[str]


class Cluster(msgspec.Struct, frozen=True, kw_only=True):
    """The health of the cluster. `reachable` counts the voters that respond to their leader. A voter does not
    count if it is recovering, excluded or stalled, or has an unexpected incarnation. `failure_tolerance` is how
    many more voters may fail.

    In a joint configuration, the numbers describe whichever voter set tolerates fewer failures.
    """

    cluster: str
    asked: int
    view: Status
    members: dict[int, Member]
    voters: int
    quorum: int
    reachable: int
    failure_tolerance: int
    has_quorum: bool
    limits: HealthLimits | None = None


class ActionReply(msgspec.Struct, frozen=True, kw_only=True):
    """The result of an action. `changed` is false if the requested state already existed.
    `observed` is false if the action was accepted, but its effect was not seen before the wait
    ended.
    """

    action: str
    node: int
    requested: dict[str, Any]
    effective: dict[str, Any]
    changed: bool
    observed: bool
    detail: str
    leader: int | None
    term: int


class BarrierReply(msgspec.Struct, frozen=True):
    log_id: LogIdBody
    acked_by: list[int]


class BackupReply(msgspec.Struct, frozen=True, kw_only=True):
    """The description of a backup. If `observed` is false, the backup is still being created, and
    the other fields are null.
    If `current` is true, a quorum confirmed that the backup contains every write acknowledged before
    `taken_at`.
    `sha256` covers the whole file. For a stream, `sha256` and `size_bytes` are null.
    """

    id: str
    observed: bool
    size_bytes: int | None = None
    sha256: str | None = None
    taken_at: str | None = None
    last_log_id: LogIdBody | None = None
    current: bool | None = None


class NewClusterReply(msgspec.Struct, frozen=True):
    """The progress of an upload. Continue at `received_bytes`. `cluster_id` names the cluster created
    from the backup, and is null until the upload is complete.
    """

    received_bytes: int
    cluster_id: str | None


class DigestReply(msgspec.Struct, frozen=True):
    """SHA-256 of the replicated state after applying `index`. `program` identifies the state machine's code.
    Digests of different programs are not comparable. For a replicated class, `parts` has the digest of each
    attribute. With `by_file_hash`, the node has taken the digest from the leader, because its own hash of its whole
    database file equals the leader's. With `by_quick_hash`, it has done so because its `quick_hash` of the state equals
    the leader's.
    """

    index: int
    digest: str
    algorithm: str = "sha256"
    program: str = ""
    parts: dict[str, str] | UnsetType = UNSET
    by_file_hash: bool | UnsetType = UNSET
    quick_hash: str | UnsetType = UNSET
    by_quick_hash: bool | UnsetType = UNSET


class OfferDigestReply(msgspec.Struct, frozen=True):
    """The barrier for which the node has noted an offer."""

    index: int


class PrepareDigestReply(msgspec.Struct, frozen=True):
    """`prepared` is false if the state machine is not the key-value store on disk."""

    prepared: bool


class LogCheck(msgspec.Struct, frozen=True):
    """What is wrong with the log on a node's disk. The list is empty if the log is intact."""

    problems: list[str]


class WipeReply(msgspec.Struct, frozen=True):
    retired_to: str


class RestoreReply(msgspec.Struct, frozen=True):
    """The directory with the data that was replaced."""

    set_aside_to: str


class Space(msgspec.Struct, frozen=True):
    """The size of the data directory's disk, and what takes its space. `log_bytes` includes the log's spare files,
    `state_bytes` covers the state machine's files, and `snapshot_bytes` includes an early copy. `other_bytes` is all
    else that is in use on the disk, including the files of other nodes.
    """

    disk_bytes: int
    log_bytes: int
    state_bytes: int
    snapshot_bytes: int
    retired_bytes: int
    other_bytes: int


class RetiredBody(msgspec.Struct, frozen=True):
    """A directory with retired data. `kept` says why the directory must not be removed, and is null
    if it may be removed.
    """

    name: str
    size_bytes: int
    reason: str
    kept: str | None


class RetiredList(msgspec.Struct, frozen=True):
    items: list[RetiredBody]


class History(msgspec.Struct, frozen=True):
    """The last lines of the audit log, oldest first. `complete` is true if the log has no older lines."""

    items: list[dict[str, Any]]
    complete: bool


class ProbeReply(msgspec.Struct, frozen=True):
    status: str


class WriteReply(msgspec.Struct, frozen=True):
    """The result of a write. If `duplicate` is true, it is the result of an earlier write with the
    same Idempotency-Key.
    """

    log_id: LogIdBody
    revision: int
    duplicate: bool = False


class DeletionReply(msgspec.Struct, frozen=True):
    """The result of deleting one batch of keys. `kept_base64` lists the keys that were kept because they
    changed after `upto_revision`. A repeated request does no harm.
    """

    deleted: int
    kept_base64: list[bytes]
    next_base64: bytes | None


class KeyValueItem(msgspec.Struct, frozen=True, omit_defaults=True):
    """One key with its value. If the key is not UTF-8, `key_base64` has it, and `key` is only an
    approximation. With `expiry=true`, `expiring` says whether the key has a ttl. Such a key has `ttl_ms`, and
    `ttl_left_ms`, which is an estimate by the answering node's clock. The leader's clock decides.
    """

    key: str
    value_base64: bytes
    revision: int
    key_base64: bytes | None = None
    expiring: bool | None = None
    ttl_ms: int | None = None
    ttl_left_ms: int | None = None


class KeyValueList(msgspec.Struct, frozen=True):
    """One page of keys. Pass `next` as `after` to get the next page; `next` is null on the last page. For a
    key that is not UTF-8, use `next_base64`.
    """

    items: list[KeyValueItem]
    next: str | None
    next_base64: bytes | None = None


class Change(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A write or a deletion of one key. Only a `put` has `value_base64`. The changes of one atomic batch have the same
    `revision`. If the key is not UTF-8, `key_base64` has it, and `key` is only an approximation.
    """

    op: Literal["put", "delete"]
    key: str
    value_base64: bytes | None = None
    revision: int
    key_base64: bytes | None = None


class ChangeList(msgspec.Struct, frozen=True):
    """All changes of the requested keys up to `upto_revision`, in order. Pass `upto_revision` as the next
    `after_revision`, at any node.
    """

    changes: list[Change]
    upto_revision: int


class Problem(msgspec.Struct, frozen=True, kw_only=True):
    """An error in the format of RFC 9457. `hint_steps` repeats `hint` for programs, with each command as an
    argument list. If `duplicate` is true, the error is that of an earlier write with the same Idempotency-Key,
    and `revision` may be out of date.
    """

    type: str
    title: str
    status: int
    detail: str
    code: str
    leader: LeaderBody | None = None
    term: int | None = None
    hint: str | None = None
    hint_steps: tuple[HintStep, ...] = ()
    rule_ids: list[str] | UnsetType = UNSET
    revision: int | UnsetType | None = UNSET
    key: str | UnsetType = UNSET
    measured: dict[str, Any] | UnsetType = UNSET
    duplicate: bool | UnsetType = UNSET
