"""Begins a new cluster for an application that embeds the engine: from a backup, or from the nodes
that remain after the loss of a majority.

    new_cluster("data/1", node_id=1, address="10.0.0.1:7101", state_machine=Counter(),
        backup="orders.raftbackup")

Described in docs/disaster.md.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import cast

from raft_engine.api.backup import kind_of
from raft_engine.errors import ConfigError
from raft_engine.kv.operator_keys import OPERATOR_KEYS_PREFIX
from raft_engine.kv.stream import as_of, begins_stream
from raft_engine.lifecycle.joining import refuse_second_cluster
from raft_engine.lifecycle.new_cluster import (
    Site,
    begin_with_backup,
    check_plan,
    follow_plan,
    has_followed,
    load_plan,
    locked,
    opened,
)
from raft_engine.service.program import machine_kind
from raft_engine.service.state_machine import MachineMaker, MachineSource, is_object
from raft_engine.storage.directory.new_cluster import StateKind
from raft_engine.storage.interface import StateMachine
from raft_engine.transport.credentials import NodeTls
from raft_engine.types.ids import NodeId
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import NodeAddress


def new_cluster(
    directory: str | Path,
    *,
    node_id: int,
    address: str,
    state_machine: MachineSource,
    backup: str | Path | None = None,
    plan: str | Path | None = None,
    cluster: str = "raft",
) -> Path | None:
    """Make a stopped node the initial member of a new cluster, from a backup or a recovery plan.

    `open_raft` can then start the node. Pass either `backup` or `plan`.

    Args:
        directory: The node's data directory.
        node_id: The id of this node.
        address: The `host:port` on which this node listens for other nodes.
        state_machine: An empty state machine that can load the state, and that you do not use
            afterwards. You may also pass a class or function, as in `open_raft`. A
            `DurableStateMachine` with a `plan` must be passed that way, and gets a directory with a
            copy of the node's files.
        backup: A file that `Raft.backup` has written.
        plan: A file that `raftctl recover plan` has written. Call this function with the plan on
            every remaining node. The plan says which node begins the new cluster, and the other
            nodes join it.
        cluster: The name of the cluster.

    Returns:
        The directory in which the node's old data is kept, or None if nothing was put aside.

    Raises:
        StorageError: The directory, the backup or the plan does not fit, or another node of the
            backup's cluster is running and this address is a member's. Nothing was changed.
        StorageFailed: The disk failed.
        ConfigError: An argument is invalid.
    """
    if (backup is None) == (plan is None):
        raise ConfigError("give either a backup or a plan")
    site = Site(Path(directory), cluster, NodeId(node_id), NodeAddress(address, ""))
    kind = state_kind_of(state_machine)
    with locked(site) as (identity, _retired, _was_interrupted):
        if backup is not None:
            check = partial(refuse_second_cluster, site, identity, tls=NodeTls())
            with opened(Path(backup)) as read:
                retired = begin_with_backup(site, kind, read, str(backup), identity, check=check).retired
        else:
            assert plan is not None
            read_plan = load_plan(Path(plan))
            if has_followed(read_plan, identity):
                return None
            check_plan(site, read_plan, identity)
            retired = follow_plan(site, kind, read_plan, identity)
    return site.directory / retired if retired else None


def state_kind_of(state_machine: MachineSource) -> StateKind:
    """Describe an application's state machine for a new cluster."""
    with TemporaryDirectory() as empty:
        if is_object(state_machine):
            machine = cast("StateMachine", state_machine)
        else:
            machine = MachineMaker(state_machine, Path(empty)).make().inner
        name_in_backups = kind_of(machine)
        kind_for_logs = machine_kind(machine)

    def open_machine(scratch: Path) -> AbstractContextManager[StateMachine]:
        return nullcontext(MachineMaker(state_machine, scratch).make())

    return StateKind(name=name_in_backups, open=open_machine, as_of=_with_last_entry, machine=kind_for_logs)


def _with_last_entry(last: LogId, chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the chunks of a snapshot, changed so that they name `last` as their last entry.

    Two parts of a snapshot may name an entry: raftctl's keys, which come first, and the application's
    state, if that is a key-value store. Any other data is passed on unchanged.
    """
    rest = iter(chunks)
    chunk = next(rest, None)
    if chunk is not None and chunk.startswith(OPERATOR_KEYS_PREFIX):
        raftctl_keys = chunk[len(OPERATOR_KEYS_PREFIX) :]
        yield OPERATOR_KEYS_PREFIX + b"".join(as_of(last, [raftctl_keys]))
        chunk = next(rest, None)
    if chunk is not None:  # the beginning of the application's state
        if begins_stream(chunk):
            yield from as_of(last, [chunk])
        else:
            yield chunk
    yield from rest
