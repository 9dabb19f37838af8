"""A simulated cluster loses its majority at any moment; what the plan keeps is in the new cluster,
with real stores on simulated disks.
"""

from __future__ import annotations

import random
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec
import pytest

from raft_engine.common.start_position import COUNTED_SINCE, first_numbers
from raft_engine.config import Config
from raft_engine.errors import RaftError
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.kv.stream import as_of
from raft_engine.lifecycle.replay import replay
from raft_engine.runtime.startup_recovery import restore_node
from raft_engine.storage.directory.new_cluster import StateKind, begin_cluster
from raft_engine.storage.files import Files
from raft_engine.storage.identity import new_incarnation
from raft_engine.testing.sim.node import DATA, SimNode
from raft_engine.testing.simulator import CALM, Simulation
from raft_engine.types.entry import Entry, EntryKind, decode_record, make_entry
from raft_engine.types.ids import NOBODY, LogIndex, Term
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raftctl.checks.recovery import Choice, Report, choose, read_report
from tests.simulation.fault_profile import profile_of, quiet
from tests.skips import does_not_apply

pytestmark = pytest.mark.slow

NEW_ID = "e" * 32
FIRST = make_entry(Term(0), NOBODY, LogIndex(1), EntryKind.MEMBERSHIP, b"")
"""Stands for the first configuration, which no leader wrote."""


class Committed(list):
    """The committed log; `own_term`: entries that were committed while a leader of their term
    led.
    """

    def __init__(self, simulation: Simulation) -> None:
        super().__init__()
        self._simulation = simulation
        self.own_term: set[LogId] = set()

    def append(self, entry: Entry) -> None:
        leader = self._simulation.leader()
        if leader is not None and leader.engine.term == entry.term:
            self.own_term.add(entry.log_id)
        super().append(entry)


def lived(seed: int) -> Simulation:
    """A cluster whose machines all lose their power in the middle of it: with the fault profile of the
    seed, or with leaders cut off.
    """
    drawn = profile_of(seed)
    if seed % 2:
        faults = replace(CALM, partitions_per_s=4.0, writes_per_s=100.0)
        drawn = replace(drawn, nodes=5, faults=faults, config=Config(max_payload_entries=7))
    simulation = Simulation(seed, drawn.nodes, drawn.config, drawn.faults)
    simulation.checks.committed = Committed(simulation)
    simulation.run(5.0, heal=False)
    for node in simulation.nodes.values():
        node.lose_power(node.dice)
        node.end()
    return simulation


def report(node: SimNode) -> dict | None:
    """What is in the node's directory, as raft-engine inspect says it; None: it cannot be
    opened.
    """
    node.repair()
    node.open_process()
    try:
        data_dir = node.open(stores=True, starts=False)
        machine = MemoryStore()
        restored = restore_node(data_dir.log, data_dir.snapshots, machine)
        identity = data_dir.identity
        data_dir.close()
    except RaftError, OSError:
        return None
    snapshot = restored.snapshot

    def configuration(stored) -> dict:
        return msgspec.to_builtins(stored.membership, str_keys=True) | {"log_id": log_id(stored.log_id)}

    return {
        "path": f"n{node.node_id}",
        "running_process": None,
        "identity": {
            "cluster": identity.cluster,
            "cluster_id": identity.cluster_id,
            "node_id": node.node_id,
            "incarnation": identity.incarnation,
            "boot_count": identity.boot_count,
            "membership": msgspec.to_builtins(identity.membership, str_keys=True),
        },
        "hard_state": {"recovery": None},
        "log": {
            "purged": log_id(restored.purged),
            "last": log_id(restored.last),
            "runs": [dict(zip(("first_index", "term", "node_id"), run, strict=True)) for run in restored.runs],
            "memberships": [configuration(stored) for stored in restored.memberships],
        },
        "snapshots": [
            {"last_log_id": log_id(snapshot.last_log_id), "is_whole": True, "membership": configuration(snapshot.membership)}
        ]
        if snapshot.last_log_id != BEFORE_LOG
        else [],
        "state_machine": {"applied": None},
    }


def log_id(value: LogId) -> dict | None:
    return None if value == BEFORE_LOG else {"term": value.term, "node_id": value.node_id, "index": value.index}


def copied_out(files: Files, path: Path, target: Path) -> Path:
    """Copy a simulated directory to the real disk, where `inspect` can read it."""
    if not files.is_directory(path):
        target.write_bytes(files.read_whole(path))
        return target
    target.mkdir(0o700)
    for name in files.names(path):
        copied_out(files, path / name, target / name)
    return target


def made_anew(simulation: Simulation, choice: Choice) -> tuple[LogId, MemoryStore]:
    """Carry the plan out on the chosen node's disk; return where the new log begins, and what its
    state machine starts with.
    """
    node = simulation.nodes[choice.chosen.node_id]
    last = choice.chosen.last
    term, index = first_numbers(last.term, last.index, COUNTED_SINCE + 1e6)
    base = LogId(Term(term), node.node_id, LogIndex(index))
    data_dir = node.open(stores=False, starts=False)
    old, files = data_dir.identity, node.files
    data_dir.close()
    kind = StateKind("in memory", lambda _scratch: nullcontext(MemoryStore()))
    with TemporaryDirectory() as real:
        copy = copied_out(files, DATA, Path(real) / "data")
        chunks = list(replay(copy, LogId(last.term, last.node_id, last.index), kind, Files())(Path(real) / "scratch"))
    new = msgspec.structs.replace(old, incarnation=new_incarnation(files), cluster_id=NEW_ID, boots=(), boot_count=0)
    address = simulation.addresses[node.node_id]
    begin_cluster(DATA, new, address, base, lambda _scratch: as_of(base, chunks), files)
    data_dir = node.open(stores=True)
    machine = MemoryStore()
    restored = restore_node(data_dir.log, data_dir.snapshots, machine)
    data_dir.close()
    assert restored.last == base
    return base, machine


def log_of(simulation: Simulation, last: LogId) -> list[Entry]:
    """Return all entries up to this one, purged ones too: no two logs differ before an entry that
    both have.
    """
    entries: list[Entry] = []
    index, term = last.index, last.term
    while index > 1:
        record, previous = simulation.checks._entries[index, term]
        entries.append(decode_record(record, 0))
        index, term = index - 1, previous
    return [FIRST, *entries[::-1]]


def left_after(simulation: Simulation, seed: int) -> list[Report]:
    """Return the reports of those that are left: fewer than a quorum, and not none."""
    chance = random.Random(f"lost majority {seed}")
    reports = {number: found for number, node in simulation.nodes.items() if (found := report(node)) is not None}
    count = min((len(simulation.nodes) - 1) // 2, len(reports))
    left = sorted(chance.sample(sorted(reports), count))
    return [read_report(msgspec.json.encode(reports[number]), f"n{number}") for number in left]


def missing_in(simulation: Simulation, reports: list[Report], chosen: Report) -> list[LogId]:
    """Return what was committed in its own term, is held by a survivor, and is not in this one's
    log.

    An entry that only a later leader committed looks like one that was overwritten (figure 8 of the
    paper).
    """

    def ids(one: Report) -> set[LogId]:
        return {entry.log_id for entry in log_of(simulation, LogId(one.last.term, one.last.node_id, one.last.index))}

    held = set().union(*map(ids, reports))
    return sorted((held & simulation.checks.committed.own_term) - ids(chosen))


@pytest.mark.sampled(5)
@pytest.mark.parametrize("seed", [*range(1, 13), 59, 71])
def test_only_what_no_survivor_can_vouch_for_is_missing(seed):
    with quiet():
        simulation = lived(seed)
        reports = left_after(simulation, seed)
        if max(one.last.index for one in reports) == 0:
            pytest.skip(does_not_apply("the cluster had not begun"))
        choice = choose(reports, dict.fromkeys(simulation.nodes.keys() - {one.node_id for one in reports}, "lost"))
        base, machine = made_anew(simulation, choice)
    last = choice.chosen.last
    kept = log_of(simulation, LogId(last.term, last.node_id, last.index))
    expected = MemoryStore()
    expected.apply(kept)
    assert machine.digest_view().value.result(120) == expected.digest_view().value.result(120)
    assert missing_in(simulation, reports, choice.chosen) == []
    assert base.index > max(len(simulation.committed), *(entry.index for entry in kept))


@pytest.mark.parametrize("seed", [3, 5])
def test_the_longest_log_would_lack_acknowledged_writes(seed):
    with quiet():
        simulation = lived(seed)
        reports = left_after(simulation, seed)
    assert missing_in(simulation, reports, max(reports, key=lambda one: one.last.index))
