"""What `doctor` finds out about etcd beyond the status of its members."""

from __future__ import annotations

from typing import Final

import msgspec

from raftctl.cluster.key_usage import PrefixUsage

LEFTOVER_ALARM: Final = "leftover"
"""The code for the alarm of a member that was removed."""


class Metrics(msgspec.Struct, frozen=True, kw_only=True):
    """What a member has measured since it started. A value is None if it is not reported, or has too few samples."""

    quota_bytes: int = 0
    uptime_s: float | None = None
    leader_changes: int | None = None
    wal_fsync_p99_s: float | None = None
    commit_p99_s: float | None = None
    active_peers: list[str] | None = None
    """The ids of the members to which it is connected."""
    snapshot_attempts: dict[str, int] = {}
    """For the id of each member to which it is sending a snapshot, the number of that attempt."""


class CertificateInUse(msgspec.Struct, frozen=True):
    """A certificate that a member or raftctl uses.

    Attributes:
        use: `server` or `peer` for a certificate that a member presents at the URL in `where`; `client` or
            `authority` for one of raftctl's own files.
        not_after: The expiry time (RFC 3339); empty if the time could not be read.
    """

    node: int | None
    use: str
    where: str
    issuer: str = ""
    not_before: str = ""
    not_after: str = ""


class PeerUrl(msgspec.Struct, frozen=True):
    """The peer URL with which a member is registered. `is_open` says whether the URL accepts connections from
    this machine.
    """

    url: str
    is_open: bool


class Vitals(msgspec.Struct, frozen=True, kw_only=True):
    """The additional data that `doctor` gathers about etcd.

    Attributes:
        usage: The usage by prefix, the largest first.
        usage_error: Why the usage is unknown.
        metrics: The metrics of each member that serves them, by node.
        metrics_error: Why a member has sent no metrics.
        peer_urls: The peer URL of each member that answers, by node.
        ambiguous_urls: The advertised client URLs that do not identify their member, by node.
        own_options: The options in this machine's static pod, if the context names its manifest.
        hashes: The hash of each voter that was compared, by node.
        hashes_error: Why voters that answer were not compared.
        differing: The member whose hash differs from that of a majority, if there is exactly one.
        is_compacted: During the alarm `nospace`, whether there is no history left to delete.
    """

    usage: list[PrefixUsage] = []
    usage_error: str = ""
    metrics: dict[int, Metrics] = {}
    certificates: list[CertificateInUse] = []
    metrics_error: str = ""
    peer_urls: dict[int, PeerUrl] = {}
    ambiguous_urls: dict[int, list[str]] = {}
    own_options: dict[str, str] = {}
    hashes: dict[int, str] = {}
    hashes_error: str = ""
    differing: int | None = None
    is_compacted: bool = False
