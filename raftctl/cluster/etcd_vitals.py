"""What `doctor` finds out about etcd beyond the status of its members."""

from __future__ import annotations

from typing import Final

import msgspec

LEFTOVER_ALARM: Final = "leftover"
"""The code for the alarm of a member that was removed."""


class PrefixUsage(msgspec.Struct, frozen=True):
    """The current keys with one prefix. `size_bytes`: of keys and values; None: none was read.
    `exact`: all were read; otherwise the size is estimated from the first ones.
    """

    prefix: str
    keys: int
    size_bytes: int | None
    exact: bool = True


class Metrics(msgspec.Struct, frozen=True, kw_only=True):
    """What a member has measured since it started. None: not reported, or too few samples."""

    quota_bytes: int = 0
    uptime_s: float | None = None
    leader_changes: int | None = None
    wal_fsync_p99_s: float | None = None
    commit_p99_s: float | None = None


class CertificateInUse(msgspec.Struct, frozen=True):
    """`use`: `server` or `peer` for one that a member presents at the URL in `where`; `client` or
    `authority` for a file of raftctl's. `not_after`: RFC 3339, empty if it could not be read.
    """

    node: int | None
    use: str
    where: str
    issuer: str = ""
    not_before: str = ""
    not_after: str = ""


class PeerUrl(msgspec.Struct, frozen=True):
    """The URL at which a member is registered. `is_open`: whether it accepts a connection from this machine."""

    url: str
    is_open: bool


class Vitals(msgspec.Struct, frozen=True, kw_only=True):
    """`usage`: the largest first; `usage_error`: why it is unknown. `metrics`: by node, of the
    members that serve them; `metrics_error`: why one has sent none. `peer_urls`: by node, of the members
    that answer. `own_options`: those in the static pod of this machine, if the context names it.
    `differing`: during the alarm `corrupt`, the one member whose hash differs from those of all others.
    """

    usage: list[PrefixUsage] = []
    usage_error: str = ""
    metrics: dict[int, Metrics] = {}
    certificates: list[CertificateInUse] = []
    metrics_error: str = ""
    peer_urls: dict[int, PeerUrl] = {}
    own_options: dict[str, str] = {}
    differing: int | None = None
