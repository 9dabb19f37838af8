"""An embeddable Raft engine: a consensus core without I/O, durable storage, peer transport and a
management endpoint.

Names are loaded on first use (PEP 562), so importing the package is fast.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from raft_engine.api.exactly_once import ExactlyOnce, SessionTable
    from raft_engine.api.initialize import initialize
    from raft_engine.api.leader_watch import LeaderChange
    from raft_engine.api.pending_write import PendingWrite
    from raft_engine.api.raft import Raft
    from raft_engine.api.session import Session
    from raft_engine.build import is_compiled
    from raft_engine.config import Config
    from raft_engine.errors import (
        AllowNextRevertError,
        ChangeMembershipError,
        ConfigError,
        Fatal,
        ForwardToLeader,
        InitializeError,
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
    from raft_engine.service.new_cluster import new_cluster
    from raft_engine.service.opening import open_raft
    from raft_engine.storage.interface import LogStorage, SnapshotStorage, StateMachine
    from raft_engine.transport.interface import Transport
    from raft_engine.types.entry import Entry, EntryKind
    from raft_engine.types.ids import NodeId, PeerId
    from raft_engine.types.log_id import BEFORE_LOG, LogId
    from raft_engine.types.membership import Member, NodeAddress
    from raft_engine.types.metrics import RaftMetrics, ServerState
    from raft_engine.types.outcomes import BarrierOutcome, Expectation, Refusal, RefusalCode, TriggerOutcome, WriteOutcome

__version__ = "0.3.0"

_HOMES = {
    "AllowNextRevertError": "raft_engine.errors",
    "BEFORE_LOG": "raft_engine.types.log_id",
    "BarrierOutcome": "raft_engine.types.outcomes",
    "ChangeMembershipError": "raft_engine.errors",
    "Config": "raft_engine.config",
    "ConfigError": "raft_engine.errors",
    "Entry": "raft_engine.types.entry",
    "EntryKind": "raft_engine.types.entry",
    "ExactlyOnce": "raft_engine.api.exactly_once",
    "Expectation": "raft_engine.types.outcomes",
    "Fatal": "raft_engine.errors",
    "ForwardToLeader": "raft_engine.errors",
    "InitializeError": "raft_engine.errors",
    "LeaderChange": "raft_engine.api.leader_watch",
    "LogId": "raft_engine.types.log_id",
    "LogStorage": "raft_engine.storage.interface",
    "Member": "raft_engine.types.membership",
    "NodeAddress": "raft_engine.types.membership",
    "NodeId": "raft_engine.types.ids",
    "NodeNotFound": "raft_engine.errors",
    "NotAdmitted": "raft_engine.errors",
    "NotAllowed": "raft_engine.errors",
    "OutcomeUnknown": "raft_engine.errors",
    "Overloaded": "raft_engine.errors",
    "Panicked": "raft_engine.errors",
    "PeerId": "raft_engine.types.ids",
    "PendingWrite": "raft_engine.api.pending_write",
    "PreconditionFailed": "raft_engine.errors",
    "Raft": "raft_engine.api.raft",
    "RaftError": "raft_engine.errors",
    "RaftMetrics": "raft_engine.types.metrics",
    "Refusal": "raft_engine.types.outcomes",
    "RefusalCode": "raft_engine.types.outcomes",
    "Refused": "raft_engine.errors",
    "Rejected": "raft_engine.errors",
    "ServerState": "raft_engine.types.metrics",
    "Session": "raft_engine.api.session",
    "SessionExpired": "raft_engine.errors",
    "SessionTable": "raft_engine.api.exactly_once",
    "SnapshotDeferred": "raft_engine.errors",
    "SnapshotStorage": "raft_engine.storage.interface",
    "StateMachine": "raft_engine.storage.interface",
    "Stopped": "raft_engine.errors",
    "StorageError": "raft_engine.errors",
    "StorageFailed": "raft_engine.errors",
    "TransferLeaderError": "raft_engine.errors",
    "Transport": "raft_engine.transport.interface",
    "TransportError": "raft_engine.errors",
    "TriggerOutcome": "raft_engine.types.outcomes",
    "WaitTimeout": "raft_engine.errors",
    "WriteOutcome": "raft_engine.types.outcomes",
    "initialize": "raft_engine.api.initialize",
    "is_compiled": "raft_engine.build",
    "new_cluster": "raft_engine.service.new_cluster",
    "open_raft": "raft_engine.service.opening",
}

__all__ = [
    "BEFORE_LOG",
    "AllowNextRevertError",
    "BarrierOutcome",
    "ChangeMembershipError",
    "Config",
    "ConfigError",
    "Entry",
    "EntryKind",
    "ExactlyOnce",
    "Expectation",
    "Fatal",
    "ForwardToLeader",
    "InitializeError",
    "LeaderChange",
    "LogId",
    "LogStorage",
    "Member",
    "NodeAddress",
    "NodeId",
    "NodeNotFound",
    "NotAdmitted",
    "NotAllowed",
    "OutcomeUnknown",
    "Overloaded",
    "Panicked",
    "PeerId",
    "PendingWrite",
    "PreconditionFailed",
    "Raft",
    "RaftError",
    "RaftMetrics",
    "Refusal",
    "RefusalCode",
    "Refused",
    "Rejected",
    "ServerState",
    "Session",
    "SessionExpired",
    "SessionTable",
    "SnapshotDeferred",
    "SnapshotStorage",
    "StateMachine",
    "Stopped",
    "StorageError",
    "StorageFailed",
    "TransferLeaderError",
    "Transport",
    "TransportError",
    "TriggerOutcome",
    "WaitTimeout",
    "WriteOutcome",
    "__version__",
    "initialize",
    "is_compiled",
    "new_cluster",
    "open_raft",
]


def __getattr__(name: str) -> Any:
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_HOMES[name]), name)


def __dir__() -> list[str]:
    return sorted(__all__)
