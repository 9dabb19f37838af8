"""The parts of the mutation campaign: the modules that each one mutates, and the tests that must notice."""

from __future__ import annotations

from typing import NamedTuple


class Part(NamedTuple):
    sources: list[str]
    tests: list[str]
    is_pure: bool = False
    """Calls in this code have no effects, so an expression with calls may be evaluated twice."""


def _files(directory: str, names: str) -> list[str]:
    return [f"{directory}{name}.py" for name in names.split()]


PARTS = {
    "triggers": Part(
        [
            *_files("raftctl/actions/", "triggers purge election forced_election"),
            *_files("raftctl/checks/", "trigger_rules leader_fitness"),
        ],
        [
            *_files("tests/raftctl/actions/test_", "triggers trigger_plans triggers_in_trouble purge_on_full_disk"),
            "tests/raftctl/checks/test_leader_fitness.py",
            "tests/raftctl/commands/test_preferred_leader.py",
        ],
        is_pure=True,
    ),
    "rules": Part(
        _files("raftctl/checks/", "member_rules space_rules rejoin_rules restore_rules backup_rules"),
        [
            *_files("tests/raftctl/checks/test_", "member_rules rejoin_rules restore_rules backup_rules"),
            *_files("tests/raftctl/actions/", "backups/test_backup test_purge_on_full_disk"),
        ],
        is_pure=True,
    ),
    "runner": Part(
        ["raftctl/runbook/runner.py"],
        [
            *_files(
                "tests/raftctl/runbook/test_",
                "runbook_framework runbook_planning runbook_succession runbook_resuming runbook_lock repeated_runs",
            ),
            "tests/raftctl/commands/operate/test_runs.py",
        ],
    ),
    "locks": Part(
        _files("raft_engine/recipes/", "locks calling/waiting"),
        _files("tests/recipes/test_", "lock_timing lock_grants outages leaving exit waiting leases locks queues"),
    ),
    "queues": Part(
        _files("raft_engine/recipes/", "queues shared_state stored/leases"),
        _files(
            "tests/recipes/test_",
            "locks outages queues queue_calls leases time_notes shared_state recipes classes lost_attributes",
        ),
    ),
}
