"""The interface between raftctl and a cluster.

`ClusterClient` is what both engines have, and `Session.client` returns it. `EngineClient` adds what only
raft_engine has (`Session.engine`), as `EtcdClient` adds what only etcd has (`Session.etcd`). The packages
above know no URL paths. Each method returns the reply or raises `CtlError`. If the reply to a change is
lost, the error has `outcome_unknown`.
Source: docs/http-api.md.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping, Sequence
from typing import Protocol

from raftctl.client.server_sent_events import RawEvent
from raftctl.cluster.models import (
    ActionReply,
    Address,
    AuditLines,
    BackupPart,
    BackupReply,
    BarrierReply,
    DigestReply,
    EngineRun,
    Expect,
    KeyPage,
    LogId,
    NewClusterReply,
    NodeSettings,
    NodeStatus,
    RestoreReply,
    RetiredList,
    Value,
    WipeReply,
    WriteReply,
)
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError


class ClusterClient(Protocol):
    """`node` is an id of the last observation. Methods without it address the present leader.

    `wait_s`: how long the node may wait for the effect before it answers `observed: false`.
    """

    @property
    def cluster(self) -> str:
        """Name of the cluster that was addressed; empty: no node had to be polled for it."""

    def observe(self, *, full_timeout_for: Container[int] = ()) -> Observation:
        """Poll all endpoints and the members that they name, in parallel.

        Args:
            full_timeout_for: ids of members that get the whole request timeout, because the next
                step depends on them. Others get the shorter timeout of a status poll.
        """

    def status(self, node: int) -> NodeStatus: ...

    def heartbeat(self, *, wait_s: float) -> ActionReply: ...

    def transfer_leader(self, to: int, *, expect: Expect | None, wait_s: float) -> ActionReply: ...

    def set_voters(self, voters: Sequence[int], *, retain: bool, expect: Expect | None, wait_s: float) -> ActionReply: ...

    def remove_member(self, node: int, *, expect: Expect | None, wait_s: float) -> ActionReply: ...

    def digests(self, nodes: Sequence[int], at: int | None, *, wait_s: float) -> Mapping[int, DigestReply | CtlError]:
        """Return the digest of each node, or its error. `at` None: at the present entry of each."""

    def settings(self, nodes: Sequence[int], tokens_tag: str = "") -> Mapping[int, NodeSettings | CtlError]:
        """Return the settings of each node, or its error; nodes of version 0.2.0 report none.

        Args:
            tokens_tag: for an admin; a node with other tokens has the error `precondition_failed`.
        """

    def clocks(self, nodes: Sequence[int]) -> Mapping[int, tuple[float, float]]:
        """Return by how many seconds, at least and at most, the clock of each node is ahead. Nodes
        that do not answer are left out.
        """

    def listen(self, node: int, last_id: str | None) -> Iterator[RawEvent]:
        """Yield the events of a node after `last_id`, until the stream ends. Thread-safe."""

    def kv_put(self, key: bytes, value: bytes, *, revision: int | None, create: bool, request_id: str) -> WriteReply:
        """`request_id`: a write that is repeated with the same id happens once."""

    def kv_get(self, key: bytes, *, consistency: str) -> Value: ...

    def kv_delete(self, key: bytes, *, revision: int | None, request_id: str) -> WriteReply: ...

    def close(self) -> None: ...


class EngineClient(ClusterClient, Protocol):
    """The client of a cluster of raft_engine."""

    def elect(self, node: int, *, pre_vote: bool, expect: Expect | None, wait_s: float) -> ActionReply: ...

    def snapshot(self, node: int, *, wait_s: float) -> ActionReply: ...

    def purge_log(self, node: int, upto: int, *, strict: bool, expect: Expect | None, wait_s: float) -> ActionReply: ...

    def allow_next_revert(self, to: int, *, allow: bool, ttl_s: float, expect: Expect | None) -> ActionReply: ...

    def add_learner(self, node: int, address: Address, *, expect: Expect | None, wait_s: float) -> ActionReply:
        """Returns when the learner has caught up, or after `wait_s`."""

    def set_address(self, node: int, address: Address, *, expect: Expect | None, wait_s: float) -> ActionReply: ...

    def init(self, members: Mapping[int, Address], *, wait_s: float) -> ActionReply:
        """Form the cluster, through the first endpoint that is a member."""

    def abort_init(self) -> ActionReply: ...

    def set_runtime_config(self, node: int, flags: Mapping[str, bool], *, wait_s: float) -> ActionReply: ...

    def barrier(self, exclude: Sequence[int], *, digest: bool, expect: Expect | None, wait_s: float) -> BarrierReply: ...

    def lacks_role(self, nodes: Sequence[int], role: str) -> Mapping[int, CtlError]:
        """Return the refusal of each node that denies the caller this role. It only reads."""

    def audit_lines(self, nodes: Sequence[int]) -> Mapping[int, AuditLines | CtlError]:
        """Return the end of the audit log of each node, or its error."""

    def retired(self, nodes: Sequence[int]) -> Mapping[int, RetiredList | CtlError]:
        """Return the directories with retired data of each node, or its error."""

    def metrics(self, nodes: Sequence[int]) -> Mapping[int, bytes | CtlError]:
        """Return the text that Prometheus reads of each node, or its error."""

    def statuses_at(self, urls: Sequence[str]) -> Mapping[str, NodeStatus | CtlError]:
        """Return the status at each URL, of whichever cluster, or why there is none."""

    def stop_raft(self, node: int) -> ActionReply: ...

    def start_raft(self, node: int) -> ActionReply: ...

    def wipe(self, node: int, *, cluster: str, recover_until: LogId, reason: str, expect_run: EngineRun | None) -> WipeReply:
        """`expect_run`: the wipe is refused if the engine has run since, as no barrier covers what
        it acknowledged then.
        """

    def restore(self, node: int, *, cluster: str, retired: str) -> RestoreReply:
        """Undo a wipe, as long as the node has not received new entries."""

    def retire(self, node: int, *, cluster: str, incarnation: str) -> ActionReply:
        """Have a node set its whole data directory aside and start empty, if it still has this incarnation."""

    def remove_retired(self, node: int, *, cluster: str, retired: str) -> ActionReply: ...

    def begin_backup(self, node: int, *, stale: bool, wait_s: float, skip_damaged: bool = False) -> BackupReply:
        """Have a node make a backup. `stale`: without asking a quorum. `skip_damaged`: of its intact keys."""

    def backup_part(self, node: int, backup_id: str, begin: int, count: int, *, wait_s: float) -> BackupPart:
        """Return at most `count` bytes from `begin`.

        Raises:
            CtlError: `timed_out`: it is still being made.
        """

    def drop_backup(self, node: int, backup_id: str) -> ActionReply:
        """Let the node give back the space of a backup."""

    def begin_with_backup(
        self, node: int, *, checksum: bytes, size_bytes: int, offset: int, data: bytes, wait_s: float
    ) -> NewClusterReply:
        """Send a part of a backup to an empty node; with the last one it begins a new cluster.
        `checksum`: end of the file.
        """

    def kv_write_all(self, operations: Sequence[Mapping[str, object]], *, request_id: str) -> WriteReply:
        """Do all operations in one entry, or none.

        Raises:
            CtlError: `precondition_failed`; `key` says whose check failed.
        """

    def kv_list(self, prefix: bytes, *, after: bytes | None, limit: int, consistency: str, content: str) -> KeyPage:
        """Return a page of keys. `content`: `rows`, `revisions` (rows without values), `keys` or `count`."""
