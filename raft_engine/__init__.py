"""An embeddable Raft engine: a consensus core without I/O, durable storage, peer transport and a
management endpoint.

The imports are lazy, because raftctl imports this package for `raft_engine.common` and must not load the engine.
"""

lazy from raft_engine.api.exactly_once import ExactlyOnce, SessionTable
lazy from raft_engine.api.initialize import initialize
lazy from raft_engine.api.leader_watch import LeaderChange
lazy from raft_engine.api.pending_write import PendingWrite
lazy from raft_engine.api.raft import Raft
lazy from raft_engine.api.session import Session
lazy from raft_engine.build import __version__, is_compiled
lazy from raft_engine.config import Config
lazy from raft_engine.errors import (
    AccessDenied,
    AllowNextRevertError,
    ChangeMembershipError,
    ConfigError,
    Damaged,
    Fatal,
    ForwardToLeader,
    InitializeError,
    LockBusy,
    LockLost,
    NodeNotFound,
    NotAdmitted,
    NotAllowed,
    OutcomeUnknown,
    Overloaded,
    Panicked,
    PreconditionFailed,
    RaftError,
    Refused,
    Rejected,
    SessionExpired,
    SnapshotDeferred,
    Stopped,
    StorageError,
    StorageFailed,
    TransferLeaderError,
    TransportError,
    WaitTimeout,
)
lazy from raft_engine.recipes.calling.clock import reset_time
lazy from raft_engine.recipes.client.remote import connect
lazy from raft_engine.recipes.definition.calls import NotYetSupported, command, query
lazy from raft_engine.recipes.definition.styles import Awaited
lazy from raft_engine.recipes.deploying import prepare_deploy
lazy from raft_engine.recipes.leading import while_leading
lazy from raft_engine.recipes.replicated import Replicated
lazy from raft_engine.recipes.shared import AsyncShared, Shared
lazy from raft_engine.recipes.shared_state import Claim
lazy from raft_engine.recipes.watching import Changes, watch
lazy from raft_engine.service.new_cluster import new_cluster
lazy from raft_engine.service.opening import open_raft
lazy from raft_engine.storage.interface import LogRun, LogState, LogStorage, SnapshotStorage, StateMachine, SuppliesDigest
lazy from raft_engine.transport.interface import Transport
lazy from raft_engine.types.entry import Entry, EntryKind, RecordError, decode_record
lazy from raft_engine.types.hard_state import HardState
lazy from raft_engine.types.ids import LogIndex, NodeId, PeerId, Term
lazy from raft_engine.types.log_id import BEFORE_LOG, LogId
lazy from raft_engine.types.membership import Member, Membership, NodeAddress, StoredMembership, decode_membership
lazy from raft_engine.types.metrics import RaftMetrics, ServerState
lazy from raft_engine.types.outcomes import BarrierOutcome, Expectation, Refusal, RefusalCode, TriggerOutcome, WriteOutcome
lazy from raft_engine.types.snapshot import SnapshotMeta
lazy from raft_engine.types.vote import Vote

__all__ = [
    "BEFORE_LOG",
    "AccessDenied",
    "AllowNextRevertError",
    "AsyncShared",
    "Awaited",
    "BarrierOutcome",
    "ChangeMembershipError",
    "Changes",
    "Claim",
    "Config",
    "ConfigError",
    "Damaged",
    "Entry",
    "EntryKind",
    "ExactlyOnce",
    "Expectation",
    "Fatal",
    "ForwardToLeader",
    "HardState",
    "InitializeError",
    "LeaderChange",
    "LockBusy",
    "LockLost",
    "LogId",
    "LogIndex",
    "LogRun",
    "LogState",
    "LogStorage",
    "Member",
    "Membership",
    "NodeAddress",
    "NodeId",
    "NodeNotFound",
    "NotAdmitted",
    "NotAllowed",
    "NotYetSupported",
    "OutcomeUnknown",
    "Overloaded",
    "Panicked",
    "PeerId",
    "PendingWrite",
    "PreconditionFailed",
    "Raft",
    "RaftError",
    "RaftMetrics",
    "RecordError",
    "Refusal",
    "RefusalCode",
    "Refused",
    "Rejected",
    "Replicated",
    "ServerState",
    "Session",
    "SessionExpired",
    "SessionTable",
    "Shared",
    "SnapshotDeferred",
    "SnapshotMeta",
    "SnapshotStorage",
    "StateMachine",
    "Stopped",
    "StorageError",
    "StorageFailed",
    "StoredMembership",
    "SuppliesDigest",
    "Term",
    "TransferLeaderError",
    "Transport",
    "TransportError",
    "TriggerOutcome",
    "Vote",
    "WaitTimeout",
    "WriteOutcome",
    "__version__",
    "command",
    "connect",
    "decode_membership",
    "decode_record",
    "initialize",
    "is_compiled",
    "new_cluster",
    "open_raft",
    "prepare_deploy",
    "query",
    "reset_time",
    "watch",
    "while_leading",
]
