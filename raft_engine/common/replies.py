"""The replies of the management endpoint that raftctl reads, apart from the status. Both programs use these structs.

The docstrings of the classes become their descriptions in the OpenAPI document. `reply_fields.py` explains the defaults.
"""

from __future__ import annotations

from typing import Any

import msgspec

from raft_engine.common.programs import ALGORITHM
from raft_engine.common.reply_fields import always, never_null
from raft_engine.common.settings.token_lines import TokenLine, client_of
from raft_engine.common.status_reply import LogId


class ActionReply(msgspec.Struct, frozen=True, kw_only=True):
    """The result of an action. `changed` is false if the requested state already existed.
    `observed` is false if the action was accepted, but its effect was not seen before the wait
    ended.
    """

    action: str
    node: int
    requested: dict[str, Any] = {}
    effective: dict[str, Any] = {}
    changed: bool = False
    observed: bool = False
    detail: str = ""
    leader: int | None = None
    term: int = 0


class BarrierReply(msgspec.Struct, frozen=True):
    log_id: LogId
    acked_by: tuple[int, ...] = ()


class BackupReply(msgspec.Struct, frozen=True):
    """The description of a backup. If `observed` is false, the backup is still being created, and
    the other fields are null.
    If `current` is true, a quorum confirmed that the backup contains every write acknowledged before
    `taken_at`.
    `sha256` covers the whole file. For a stream, `sha256` and `size_bytes` are null.
    """

    id: str
    observed: bool = False
    size_bytes: int | None = None
    sha256: str | None = None
    taken_at: str | None = None
    last_log_id: LogId | None = None
    current: bool | None = None


class NewClusterReply(msgspec.Struct, frozen=True):
    """The progress of an upload. Continue at `received_bytes`. `cluster_id` names the cluster created
    from the backup, and is null until the upload is complete.
    """

    received_bytes: int = 0
    cluster_id: str | None = None


class Client(msgspec.Struct, frozen=True):
    """A line of the tokens file. `certificate` is the DNS name in the client's certificate, or null for a bearer token.

    `role` and `name` are the first two words of the line. So a client that is limited to prefixes appears as a
    monitor, and its `name` includes its role and its prefixes.
    """

    role: str
    name: str
    certificate: str | None = None

    @property
    def line(self) -> TokenLine:
        """The client with its real name, role and prefixes."""
        return client_of(self.role, self.name)._replace(host=self.certificate or "")


class NodeSettings(msgspec.Struct, frozen=True):
    """A node's settings, named as in node.toml, and the clients that may access it."""

    settings: dict[str, Any]
    clients: tuple[Client, ...]
    node_id: int = 0


class DigestReply(msgspec.Struct, frozen=True, omit_defaults=True):
    """The hash of the replicated state after applying `index`. `program` identifies the state machine's code
    and the hash. Digests of different programs are not comparable. For a replicated class, `parts` has the digest of each
    attribute. With `by_file_hash`, the node has taken the digest from the leader, because its own hash of its whole
    database file equals the leader's.
    """

    index: int
    digest: str
    algorithm: str = always(ALGORITHM)
    program: str = always("")
    parts: dict[str, str] = {}
    by_file_hash: bool = False

    def is_comparable(self, other: DigestReply) -> bool:
        """Return whether different digests would mean different data, and not merely different programs or algorithms."""
        if self.algorithm != other.algorithm:
            return False
        is_either_unknown = not self.program or not other.program
        return is_either_unknown or self.program == other.program


class CopySource(msgspec.Struct, frozen=True):
    """Whether the leader still keeps the file of an early copy. `file_hash` is empty until it has verified that file."""

    kept: bool
    file_hash: str = ""


class LogCheck(msgspec.Struct, frozen=True):
    """What is wrong with the log on a node's disk. The list is empty if the log is intact."""

    problems: list[str]


class WipeReply(msgspec.Struct, frozen=True):
    retired_to: str


class RestoreReply(msgspec.Struct, frozen=True):
    """The directory with the data that was replaced."""

    set_aside_to: str


class Space(msgspec.Struct, frozen=True, kw_only=True):
    """The size of the data directory's disk or quota, and what takes its space. `log_bytes` includes the log's spare files,
    `state_bytes` covers the state machine's files, and `snapshot_bytes` includes an early copy. `other_bytes` is all
    else that is in use on the disk, including the files of other nodes.
    """

    disk_bytes: int = 0
    log_bytes: int = 0
    state_bytes: int = 0
    snapshot_bytes: int = 0
    retired_bytes: int = 0
    other_bytes: int | None = never_null()


class Retired(msgspec.Struct, frozen=True):
    """A directory with retired data. `kept` says why the directory must not be removed, and is null
    if it may be removed.
    """

    name: str
    size_bytes: int = 0
    reason: str = ""
    kept: str | None = None


class RetiredList(msgspec.Struct, frozen=True):
    items: tuple[Retired, ...]


class AuditLines(msgspec.Struct, frozen=True):
    """The last lines of the audit log, oldest first. `complete` is true if the log has no older lines."""

    items: tuple[dict[str, Any], ...]
    complete: bool = True


class Deletion(msgspec.Struct, frozen=True, rename={"kept": "kept_base64", "next": "next_base64"}):
    """The result of deleting one batch of keys. `kept_base64` lists the keys that were kept because they
    changed after `upto_revision`. A repeated request does no harm.
    """

    deleted: int
    kept: list[bytes]
    next: bytes | None


class ProblemLeader(msgspec.Struct, frozen=True):
    """The leader to send the request to. `management` is null if this node does not know its
    address.
    """

    id: int
    management: str | None = None
