"""The names that `raft_engine` exports, and the import paths that releases have documented."""

import ast
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

import raft_engine

RELEASED = {
    "raft_engine": """
        BEFORE_LOG AllowNextRevertError BarrierOutcome ChangeMembershipError Config ConfigError Entry EntryKind
        ExactlyOnce Expectation Fatal ForwardToLeader InitializeError LeaderChange LogId LogStorage Member
        NodeAddress NodeId NodeNotFound NotAdmitted NotAllowed OutcomeUnknown Overloaded Panicked PeerId
        PendingWrite PreconditionFailed Raft RaftError RaftMetrics Refusal RefusalCode Refused Rejected ServerState
        Session SessionExpired SessionTable SnapshotDeferred SnapshotStorage StateMachine Stopped StorageError
        StorageFailed TransferLeaderError Transport TransportError TriggerOutcome WaitTimeout WriteOutcome
        __version__ initialize is_compiled new_cluster open_raft
    """,
    "raft_engine.kv.commands": "encode_put encode_delete encode_operations Put Delete Check Condition",
    "raft_engine.kv.memory_store": "MemoryStore",
    "raft_engine.recipes": "Claim LockBusy LockLost NotYetSupported Replicated Shared command query while_leading",
    "raft_engine.storage.files": "Files",
    "raft_engine.storage.interface": "LogRun LogState WorksBeside",
    "raft_engine.sync": "open_raft",
    "raft_engine.testing.crash_points": "explore",
    "raft_engine.testing.failure_report": "explain",
    "raft_engine.testing.log_scripts": "LOG_SCRIPTS log_subject script",
    "raft_engine.testing.minimising": "Schedule",
    "raft_engine.testing.sim_workload": "",
    "raft_engine.testing.simulator": "Faults Simulation",
    "raft_engine.testing.snapshot_scripts": "SNAPSHOT_SCRIPTS snapshot_subject",
    "raft_engine.testing.storage_suite": "LOG_CASES MachineMaker run_suite",
    "raft_engine.transport.local": "LocalNetwork LocalTransport",
    # Undocumented, but a store written against 0.1.0 or 0.2.0 had no other way to get them.
    "raft_engine.storage.snapshot_format": "check_snapshot encode_snapshot new_snapshot_id read_chunks",
    "raft_engine.types.entry": "decode_record",
    "raft_engine.types.hard_state": "HardState",
    "raft_engine.types.membership": "StoredMembership decode_membership",
    "raft_engine.types.snapshot": "SnapshotMeta",
}


@pytest.mark.parametrize("path", RELEASED)
def test_released_import_path(path):
    module = import_module(path)
    assert [name for name in RELEASED[path].split() if not hasattr(module, name)] == []


def test_star_import_gives_every_lazy_import():
    source = ast.parse(Path(raft_engine.__file__).read_text("utf-8"))
    declared = {alias.name for node in source.body if isinstance(node, ast.ImportFrom) for alias in node.names}
    imported = {}
    exec("from raft_engine import *", imported)
    assert set(imported) == declared | {"__builtins__"}


def test_import_loads_no_submodule():
    program = "import sys, raft_engine; print(*(name for name in sys.modules if name.startswith('raft_engine')))"
    assert subprocess.check_output([sys.executable, "-c", program], text=True).split() == ["raft_engine"]


def test_unknown_name():
    with pytest.raises(AttributeError, match="no attribute 'Rafts'"):
        raft_engine.Rafts  # noqa: B018
