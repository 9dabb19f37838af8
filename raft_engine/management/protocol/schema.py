"""The JSON bodies of requests, and of the replies that raftctl does not share (`common/replies.py`, `status_reply.py`).

Requests refuse unknown fields, so that a misspelt option is not silently ignored. Replies may get
new fields. Log ids are `{term, node_id, index}`, or null for "before the log".
Source: RFC 9457 for problems.
"""

from __future__ import annotations

from typing import Annotated, Any, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from raft_engine.common.replies import ProblemLeader
from raft_engine.common.status_reply import DEPRECATED, HintStep, Status
from raft_engine.kv.commands import OPERATIONS_MAX

_INT64_MAX = 2**63 - 1
"""The largest signed 64-bit number, which every language can represent."""

Id = Annotated[int, Meta(ge=1, le=_INT64_MAX, description="A node's id.")]
Index = Annotated[int, Meta(ge=0, le=_INT64_MAX, description="Index of a log entry.")]
FirstIndex = Annotated[int, Meta(ge=1, le=_INT64_MAX, description="Index of a log entry.")]
TermNumber = Annotated[int, Meta(ge=0, le=_INT64_MAX, description="A term.")]
Duration = Annotated[int, Meta(ge=0, le=_INT64_MAX, description="Milliseconds.")]
Name = Annotated[str, Meta(min_length=1, max_length=256)]
Revision = Annotated[int, Meta(ge=1, le=_INT64_MAX, description="Log index of the entry that wrote a key.")]


# --- parts ----------------------------------------------------------------------------------------


class LogIdBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The id of a log entry: term, proposing leader, index."""

    term: TermNumber
    node_id: Annotated[int, Meta(ge=0, le=_INT64_MAX)]
    index: Index


class AddressBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The addresses of a node: `raft` is host:port, `management` an http(s) URL."""

    raft: Name
    management: Name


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

    With `spared`, the `target`, which will be rebuilt, reads nothing and has no digest. This holds for one barrier within
    a minute.
    """

    side: Literal["source", "witness", "target"]
    early_copy: bool = False
    keep_state: bool = True
    spared: bool = False


class EarlyCopyRequest(Mutation, frozen=True, kw_only=True):
    """A request about a copy of the database file that the leader has kept at the barrier `index`."""

    index: FirstIndex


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


class OperationsRequest(Mutation, frozen=True, kw_only=True):
    """One atomic entry: if any check fails, nothing is changed."""

    ops: Annotated[list[Operation], Meta(min_length=1, max_length=OPERATIONS_MAX)]


# --- replies --------------------------------------------------------------------------------------


class MemberError(msgspec.Struct, frozen=True):
    """Why a member's status is missing. With `refused`, a process runs at its address, but has refused the request."""

    code: str
    detail: str
    refused: bool = False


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


class RunResult(msgspec.Struct, frozen=True):
    """The start and the result of a runbook's run, as raftctl has recorded them. `outcome` is `unfinished`, `done`,
    `incomplete`, `undone`, or the code of raftctl's error. The times are those of the operator's machine.
    """

    run: Annotated[str, Meta(min_length=1, max_length=400)]
    began_at: Annotated[str, Meta(max_length=40)]
    ended_at: Annotated[str, Meta(max_length=40)] = ""
    outcome: Annotated[str, Meta(max_length=40)] = "unfinished"


class Cluster(msgspec.Struct, frozen=True, kw_only=True):
    """The health of the cluster. `reachable` counts the voters that respond to their leader. A voter does not
    count if it is recovering, excluded or stalled, or has an unexpected incarnation. `failure_tolerance` is how
    many more voters may fail.

    In a joint configuration, the numbers describe whichever voter set tolerates fewer failures.

    `runs` has the last five runs in the asked node's data. `first_members` has the management addresses with which
    the cluster was formed, if that node took part, or else those in its settings.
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
    runs: list[RunResult] = []
    first_members: dict[int, str] = {}


class PrepareDigestReply(msgspec.Struct, frozen=True):
    """`prepared` is false if the state machine is not the key-value store on disk."""

    prepared: bool


class ProbeReply(msgspec.Struct, frozen=True):
    status: str


class WriteReply(msgspec.Struct, frozen=True):
    """The result of a write. If `duplicate` is true, it is the result of an earlier write with the
    same Idempotency-Key.
    """

    log_id: LogIdBody
    revision: int
    duplicate: bool = False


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
    `revision`. If the key is not UTF-8, `key_base64` has it, and `key` is only an approximation. A `put` of an
    expiring key has `ttl_ms`. So does a `renew`, which appears only with `renewals=true`, and leaves the key's revision as it is.
    """

    op: Literal["put", "delete", "renew"]
    key: str
    value_base64: bytes | None = None
    revision: int
    key_base64: bytes | None = None
    ttl_ms: int | None = None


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
    leader: ProblemLeader | None = None
    term: int | None = None
    hint: str | None = None
    hint_steps: tuple[HintStep, ...] = ()
    rule_ids: list[str] | UnsetType = UNSET
    revision: int | UnsetType | None = UNSET
    key: str | UnsetType = UNSET
    measured: dict[str, Any] | UnsetType = UNSET
    duplicate: bool | UnsetType = UNSET
