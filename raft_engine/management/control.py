"""The interface between the endpoint and its node: engine, store, identity, and operations on the
node.

The node starts the endpoint and belongs to a higher layer, so the endpoint defines this interface, which
`raft_engine.server.node.Node` implements.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

from raft_engine.api.raft import Raft
from raft_engine.kv.expiry import ExpiryCounts
from raft_engine.kv.store import KeyValueStore
from raft_engine.lifecycle.early_copy import EarlyCopy
from raft_engine.lifecycle.member import Member
from raft_engine.lifecycle.uploaded_backup import Part, Received
from raft_engine.management.audit import AuditLog
from raft_engine.management.protocol.access import Security
from raft_engine.storage.directory.disk_usage import DiskUsage
from raft_engine.storage.directory.retired import Retired
from raft_engine.store_access.admission import Admission
from raft_engine.store_access.forwarded_keys import KeyForwarder
from raft_engine.store_access.reserve import Reserve
from raft_engine.store_access.store_reads import CountsReader
from raft_engine.transport.credentials import NodeTls
from raft_engine.types.comparison import Comparison
from raft_engine.types.deploys import SetAside
from raft_engine.types.ids import Incarnation, NodeId
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.metrics import Alarm
from raft_engine.types.reply import Reply


class Application(Protocol):
    """The replicated class of a node, as processes that are not members use it."""

    async def command(self, data: bytes, timeout_s: float) -> Reply:
        """Write an encoded command.

        Raises:
            Rejected, SessionExpired: The command was not applied.
            Refused: The engine refused the command, or its outcome is unknown.
            Fatal: The engine has stopped.
        """

    async def short_queries(self, queries: list[bytes], timeout_s: float) -> list[Reply] | None:
        """Run encoded queries in one read. Return None if one may take long or is not valid.

        Raises:
            Refused: No quorum confirmed the read.
            Fatal: The engine has stopped.
        """

    async def query(self, data: bytes, unless: bytes | None, watch_s: float, timeout_s: float) -> Reply:
        """Run an encoded query, and wait for up to `watch_s` while its result equals `unless`.

        Raises:
            Rejected: The query is not valid.
            Refused: No quorum confirmed the read.
            Fatal: The engine has stopped.
        """


class NodeControl(Protocol):
    """One node. Every property may be read at any time, also while the engine is stopped."""

    cluster: str
    """The name of the cluster."""
    node_id: NodeId
    version: str
    """The version of the program."""
    member: Member
    """Forms the cluster, wipes and restores the node's data, and asks the other members."""
    early_copy: EarlyCopy
    """Fetches the leader's database before a wipe."""
    security: Security
    tls: NodeTls
    """The TLS settings in use, and what handshakes have shown."""
    audit: AuditLog
    counts: CountsReader
    expiry: ExpiryCounts
    has_store: bool
    """Whether clients may use the store. Otherwise the state machine belongs to an application,
    and `store` only has the keys of raftctl.
    """
    store: KeyValueStore
    """The bundled state machine. It is another object after a wipe or a restart of the engine."""
    forwarder: KeyForwarder | None
    """Passes writes of keys to the leader. It is None without `has_store`, and before the first engine."""
    reserve: Reserve | None
    """Keeps writes of keys from filling the disks. It is None like `forwarder`, and if it is switched off."""
    admission: Admission | None
    """Decides whether the leader takes a write of keys. It is None like `forwarder`."""
    forwards_writes: bool
    """Whether writes of keys are forwarded even if the request does not ask for that."""

    @property
    def cluster_id(self) -> str:
        """The id that was generated when the cluster was formed. It is empty while the node belongs
        to no cluster.
        """

    @property
    def continues(self) -> Mapping[str, LogId]:
        """For each cluster that this cluster replaced, the last entry that was taken over, by cluster id."""

    @property
    def is_removed(self) -> bool:
        """Whether the node knows that it was removed from the cluster."""

    @property
    def incarnation(self) -> Incarnation: ...

    @property
    def boot_count(self) -> int: ...

    @property
    def advertised(self) -> NodeAddress:
        """The address under which others reach this node."""

    @property
    def election_timeout_max_ms(self) -> float:
        """The longest time that a follower with these settings waits for its leader."""

    @property
    def leader_priority(self) -> int: ...

    @property
    def settings(self) -> Mapping[str, object]:
        """The settings in use, by their full names in node.toml. None of them is secret."""

    @property
    def raft(self) -> Raft | None:
        """The running engine; None while it is stopped or has failed."""

    @property
    def fatal(self) -> str | None:
        """Why the engine failed, or None if it did not fail."""

    @property
    def fatal_code(self) -> str:
        """The kind of the engine's failure: `directory_gone` or `engine_failed`."""

    @property
    def alarms(self) -> tuple[Alarm, ...]:
        """The alarms of the node. The engine's alarms are in its metrics."""

    @property
    def application_version(self) -> str:
        """The version of the application's state machine, or "" for the key-value store."""

    @property
    def set_aside(self) -> SetAside | None:
        """What an unfinished deploy of a replicated class holds back."""

    @property
    def program(self) -> str:
        """The name and version of the state machine. Only the digests of equal programs are comparable."""

    @property
    def comparison(self) -> Comparison | None:
        """The result of the running engine's last scrub, the periodic check of all data; None if there was none."""

    @property
    def application(self) -> Application | None:
        """The replicated class's side of `connect`, or None if the state machine is not a
        replicated class.
        """

    async def stop_raft(self) -> None:
        """Stop the engine, if it runs, and answer every waiting caller."""

    async def start_raft(self) -> None:
        """Start the engine, unless it runs.

        Raises:
            RaftError: The data directory cannot be used.
        """

    async def check_log(self) -> list[str]:
        """Read the whole log from disk, and return what is wrong with it."""

    async def disk_usage(self) -> DiskUsage:
        """Return what takes the space on the disk of the data directory.

        Raises:
            StorageFailed: The disk failed.
        """

    async def retired(self) -> list[Retired]:
        """Return the directories with retired data, oldest first.

        Raises:
            StorageFailed: The disk failed.
        """

    async def remove_retired(self, name: str) -> None:
        """Delete one directory with retired data.

        Raises:
            StorageFailed: The disk failed.
        """

    async def take_backup(self, part: Part) -> Received:
        """Receive a part of a backup. After the last part, this empty node begins a new cluster.

        Raises:
            InitializeError: The node has data.
            StorageError: The backup cannot be used.
        """

    def request_shutdown(self) -> None:
        """Begin to shut down the process, and return at once."""
