"""Each time limit of a run is longer than the longest pause of what it waits for, with the default settings."""

from __future__ import annotations

import pytest

from raft_engine.common.run_record import TTL_S
from raft_engine.config import Config
from raft_engine.core.election_backoff import ROUND_FACTOR_MAX
from raft_engine.core.ticking import QUORUM_SILENCE_FACTOR
from raft_engine.kv.disk import reserved_file
from raft_engine.lifecycle import copied_directory, early_copy, lost_snapshot, retries
from raft_engine.runtime import snapshot_transfers
from raft_engine.server import certificate_watch, file_watch
from raft_engine.transport import copy_stream, dialing
from raftctl import deadline
from raftctl.commands.observe import doctor_fix
from raftctl.commands.operate import maintenance
from raftctl.runbook import lock
from raftctl.runbook.apply import runbook as apply
from raftctl.runbook.builtin import rejoin, rejoin_blank
from raftctl.runbook.drivers import command, interface
from raftctl.runbook.steps import catch_up, digest_proof, goal, leadership
from raftctl.runbook.steps.early_copy import RENEW_EVERY_S

CONFIG = Config()
RECONNECT_S = CONFIG.reconnect_backoff_max_ms / 1000 + dialing.CONNECT_TIMEOUT_S + dialing.HELLO_TIMEOUT_S
ELECTION_S = (QUORUM_SILENCE_FACTOR + ROUND_FACTOR_MAX) * CONFIG.election_timeout_max_ms / 1000
NEXT_CHUNK_S = CONFIG.install_snapshot_timeout_ms / 1000

LIMITS_AND_PAUSES = {
    "a catch-up, after failed transfers": (catch_up.STALL_S, snapshot_transfers.PAUSE_MS[1] / 1000 + NEXT_CHUNK_S),
    "a catch-up, after a lost snapshot": (catch_up.STALL_S, lost_snapshot.PAUSE_MAX_S + NEXT_CHUNK_S),
    "a catch-up, across an election": (catch_up.STALL_S, ELECTION_S + RECONNECT_S),
    "an early copy over a silent link": (catch_up.STALL_S, copy_stream.CONNECT_S + copy_stream.SILENCE_S),
    "a restarted node follows": (rejoin.FOLLOW_S, ELECTION_S + RECONNECT_S),
    "a blank node is admitted": (rejoin_blank.ADMIT_S, ELECTION_S + RECONNECT_S),
    "a fixed node is reached": (doctor_fix._SETTLE_S, RECONNECT_S),
    "a barrier is stored": (leadership.BARRIER_WAIT_S, RECONNECT_S + CONFIG.stall_timeout_ms / 1000),
    "a leader, after a failed engine": (goal.LEADER_WAIT_S, retries.PAUSE_MAX_S + RECONNECT_S + ELECTION_S),
    "a started cluster has a leader": (deadline.STARTED_WITHIN_S, RECONNECT_S + ELECTION_S),
    "a start on a copied directory": (interface.START_STOP_S, copied_directory.ALONE_S + RECONNECT_S),
    "a start by a command, after a failed engine": (command.SEEN_S, retries.PAUSE_MAX_S),
    "a rolling restart, after a failed engine": (maintenance._RESTART_S, retries.PAUSE_MAX_S + RECONNECT_S + ELECTION_S),
    "new files are loaded": (apply._LOADED_S, file_watch.CHECK_INTERVAL_S + certificate_watch.RETRY_S + RECONNECT_S),
    # In these pairs, a node has the limit, and the run pauses.
    "the node keeps its early copy": (early_copy.LEASE_S, RENEW_EVERY_S + digest_proof.DIGEST_WAIT_S),
    "the leader keeps the file of an early copy": (reserved_file.UNUSED_S, RENEW_EVERY_S + interface.START_STOP_S),
    "the leader keeps the permission to revert": (leadership.ARM_TTL_S, command.TIME_LIMIT_S + command.SEEN_S),
    "the cluster keeps the lock": (TTL_S, lock._RENEW_AFTER_S + digest_proof.DIGEST_WAIT_S),
}


@pytest.mark.parametrize("wait", LIMITS_AND_PAUSES)
def test_a_limit_outlasts_the_longest_pause(wait):
    limit_s, pause_s = LIMITS_AND_PAUSES[wait]
    assert limit_s > pause_s
