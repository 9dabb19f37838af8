"""The settings of an engine, validated once and immutable.

Names, defaults and checks follow openraft `config/config.rs`; durations carry their unit in the
name.
"""

from __future__ import annotations

import difflib
import math
from collections.abc import Mapping
from typing import Final, Literal

import msgspec

from raft_engine.common.limits import STALL_TIMEOUT_MS
from raft_engine.errors import ConfigError

LEADER_LEASE: Final = 0.8
"""The lease as a share of the shortest election timeout. No follower campaigns before that timeout,
so a shorter lease protects the leader just as well. Heartbeats at a third of the timeout renew the
lease twice before it expires. The lease has no setting of its own, so it cannot contradict the timeouts.
"""

BUSY_POLL_US_MAX: Final = 10_000
"""Polling does not speed up a write whose steps take longer than 10 ms."""


class Config(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The settings of one engine, given as keywords and immutable afterwards.

    Raises:
        ConfigError: A value has the wrong type, is out of range or contradicts another.
    """

    election_timeout_min_ms: int = 150
    """The shortest election timeout. A voter that hears from no leader campaigns after a random
    time between the shortest and the longest timeout (paper 9.3).
    """
    election_timeout_max_ms: int = 300
    """The longest election timeout."""
    heartbeat_interval_ms: int = 50
    """The time between two heartbeats of a leader. It must be below the shortest election timeout."""
    heartbeat_min_interval_ms: int = 0
    """The leader sends no heartbeat to a node that answered any message within this time. With 0,
    it sends every heartbeat.
    """
    enable_pre_vote: bool = True
    """Before a campaign a node asks whether it could win, without raising its term (dissertation
    9.6)."""
    leader_priority: int = 0
    """How much this node is preferred as the leader, from 0 to 1000. A leader that hands over chooses
    the fit voter with the highest priority. Votes ignore priorities.
    """
    stall_timeout_ms: int = STALL_TIMEOUT_MS
    """A node whose disk has not answered for this long raises the alarm `disk_stalled`, and
    transfers its leadership to a voter whose disk works. It is not ready while entries wait for that disk.
    A leader whose log hangs suddenly hands over after a fifth of this time, or after the longest
    election timeout if that is more. The target of a transfer has at most this long to catch up.
    """
    max_payload_entries: int = 300
    """The most entries in one append request."""
    max_payload_bytes: int = 1024 * 1024
    """The most bytes of entries in one append request. A single larger entry is still sent. Requests
    over a narrow link are smaller.
    """
    max_inflight_requests: int = 64
    """The most unanswered append requests to one node."""
    max_append_entries: int = 4096
    """The most client writes that are appended to the log in one batch."""
    api_batch_linger_ms: float = 0
    """How long a write may wait for other writes to share its batch. With 0, it does not wait."""
    replication_linger_ms: int = 8
    """Under heavy load, followers that the quorum does not need get only one combined request per
    interval. If a faster follower stalls, the writes in progress wait up to one
    interval longer. With 0, every node gets every batch at once.
    """
    busy_poll_us: int = 100
    """While writes arrive one at a time, the event loop busy-polls for this long before it
    sleeps. This trades CPU time for lower latency. With 0, the loop never polls.
    """
    replication_lag_threshold: int = 5000
    """A node that lags by more entries than this cannot become a voter or the target of a
    leadership transfer.
    """
    snapshot_logs_since_last: int = 5000
    """A snapshot is taken after this many entries; 0 disables automatic snapshots. Snapshots use at most
    5 % of the time, so a large state that changes quickly gets fewer snapshots.
    """
    snapshot_log_bytes_since_last: int = 64 * 1024 * 1024
    """A snapshot is also taken once new log entries total this many bytes, or the last snapshot's size if
    larger.
    """
    snapshot_max_chunk_size_bytes: int = 1024 * 1024
    """The most bytes of a snapshot in one message."""
    install_snapshot_timeout_ms: int = 2000
    """If a snapshot chunk gets no answer within this time, the leader asks the receiver how much it
    has. The chunk is sent again only if it was lost.
    """
    snapshot_send_bytes_per_s: int = 0
    """The average rate at which snapshots are sent to one node, in bytes per second. 0 means no limit."""
    max_in_snapshot_log_to_keep: int = 1000
    """The log keeps this many entries that the snapshot already covers, so that a node that lags a
    little needs no snapshot.
    """
    max_in_snapshot_log_bytes_to_keep: int = 64 * 1024 * 1024
    """The size limit for kept entries that the snapshot covers. If the snapshot is larger, its size
    is the limit. Within it, a leader also keeps the entries for a node that receives a snapshot or catches up.
    """
    purge_batch_size: int = 1
    """The smallest number of entries that a purge removes."""
    api_channel_size: int = 65536
    """The most requests that may wait for the engine. Further requests are refused as `overloaded`."""
    state_machine_channel_size: int = 65536
    """The most entries that may be queued for the state machine. Further entries wait in the log."""
    max_uncommitted_bytes: int = 64 * 1024 * 1024
    """The most bytes of writes that are not committed and applied yet. Further writes are refused
    as `overloaded`.
    """
    removed_leader_step_down_ms: int = 0
    """How long a leader that was removed from the voters continues before it transfers leadership.
    With -1, it continues until it is asked to step down.
    """
    reconnect_backoff_min_ms: int = 20
    """The delay before a broken connection to a node is opened again. It doubles after each failure."""
    reconnect_backoff_max_ms: int = 1000
    """The longest delay before a broken connection is opened again."""
    enable_tick: bool = True
    """Enables all timers of elections and heartbeats. `raftctl runtime-config` switches the
    `enable_…` settings until a restart.
    """
    enable_heartbeat: bool = True
    """Enables the periodic heartbeats of a leader."""
    enable_elect: bool = True
    """Enables elections after an election timeout."""
    allow_log_reversion: bool = False
    """Makes this node, while it leads, accept a member that returns with a shorter log or an empty
    directory, without `allow-next-revert`. An emptied node still needs a quorum of the other voters,
    and an older copy of a directory stays excluded. Use this only in tests, because acknowledged
    writes can be lost.
    """
    on_unexpected_revert: Literal["fence", "panic"] = "fence"
    """What a leader does when a node returns without entries that the node had acknowledged.
    `fence` excludes the node. `panic` stops the leader, as openraft does.
    """

    def __post_init__(self) -> None:
        for field in msgspec.structs.fields(Config):
            _check_kind(field.name, getattr(self, field.name), type(field.default))
        _check_bounds(self)
        if self.election_timeout_min_ms >= self.election_timeout_max_ms:
            raise ConfigError(
                f"raft.election_timeout_min_ms ({self.election_timeout_min_ms}) must be below "
                f"raft.election_timeout_max_ms ({self.election_timeout_max_ms})"
            )
        if self.heartbeat_interval_ms >= self.election_timeout_min_ms:
            raise ConfigError(
                f"raft.heartbeat_interval_ms ({self.heartbeat_interval_ms}) must be below "
                f"raft.election_timeout_min_ms ({self.election_timeout_min_ms}), or every heartbeat comes too late"
            )
        if self.heartbeat_min_interval_ms > self.heartbeat_interval_ms:
            raise ConfigError(
                f"raft.heartbeat_min_interval_ms ({self.heartbeat_min_interval_ms}) must not be above "
                f"raft.heartbeat_interval_ms ({self.heartbeat_interval_ms}), or leases expire between heartbeats"
            )
        if self.reconnect_backoff_min_ms > self.reconnect_backoff_max_ms:
            raise ConfigError("raft.reconnect_backoff_min_ms must not be above raft.reconnect_backoff_max_ms")
        if self.on_unexpected_revert not in {"fence", "panic"}:
            raise ConfigError(f"raft.on_unexpected_revert is {self.on_unexpected_revert!r}; it must be 'fence' or 'panic'")

    @property
    def leader_lease_ms(self) -> float:
        """The duration of the leader's lease, 80 % of the shortest election timeout.

        For this long after hearing from a leader, a node votes for no other candidate, and the
        leader may serve lease reads. The lease is shorter than any election timeout, so that a
        leader that is known to be dead can be replaced sooner than a leader that merely does not
        answer.
        """
        return self.election_timeout_min_ms * LEADER_LEASE

    @property
    def tick_interval_ms(self) -> float:
        """The interval of the engine's timer, about a fifth of the heartbeat interval."""
        return max(1.0, self.heartbeat_interval_ms * 13 / 64)


_LEAST: Final[Mapping[str, int]] = {
    # A number must be at least 1, unless it is listed below.
    **{field.name: 1 for field in msgspec.structs.fields(Config) if type(field.default) is int},
    "heartbeat_min_interval_ms": 0,
    "leader_priority": 0,
    "api_batch_linger_ms": 0,
    "replication_linger_ms": 0,
    "busy_poll_us": 0,
    "replication_lag_threshold": 0,
    "snapshot_logs_since_last": 0,
    "snapshot_send_bytes_per_s": 0,
    "max_in_snapshot_log_to_keep": 0,
    "max_in_snapshot_log_bytes_to_keep": 0,
    "removed_leader_step_down_ms": -1,
}

MOST: Final[Mapping[str, tuple[int, str]]] = {
    "leader_priority": (1000, "only the order of the nodes' priorities matters"),
    "replication_linger_ms": (100, "a write would wait this long when a follower stalls"),
    "busy_poll_us": (BUSY_POLL_US_MAX, "polling for longer only wastes CPU time"),
}
"""The maximum of each limited setting, and the reason for that maximum."""
_FRACTIONS: Final = frozenset({"api_batch_linger_ms"})
"""Settings that may have a fraction."""


def _check_kind(name: str, value: object, kind: type) -> None:
    """Check that a value has the same type as the setting's default.

    Raises:
        ConfigError: The type differs. The message says what is allowed.
    """
    is_number = isinstance(value, int | float) and not isinstance(value, bool) and math.isfinite(value)
    if name in _FRACTIONS:
        fits = is_number
        allowed = "a number"
    elif kind is int:
        fits = is_number and isinstance(value, int)
        allowed = "a whole number"
    else:
        fits = isinstance(value, kind)
        allowed = "true or false" if kind is bool else "a string"
    if not fits:
        raise ConfigError(f"raft.{name} is {_in_toml(value)}; it must be {allowed}{_describe_bounds(name)}")


def _describe_bounds(name: str) -> str:
    """Return the words for a setting's bounds that follow "a number" in a message, or "" if it has no bounds."""
    if name not in _LEAST:
        return ""
    if name in MOST:
        most, _why = MOST[name]
        return f" from {_LEAST[name]} to {most}"
    return f", at least {_LEAST[name]}"


def _check_bounds(config: Config) -> None:
    """Check that every number is within its bounds.

    Raises:
        ConfigError: A number is out of its bounds.
    """
    for name, least in _LEAST.items():
        if getattr(config, name) < least:
            raise ConfigError(f"raft.{name} is {getattr(config, name)}; it must be at least {least}")
    for name, (most, why) in MOST.items():
        if getattr(config, name) > most:
            raise ConfigError(f"raft.{name} is {getattr(config, name)}; it must be at most {most}: {why}")


def _in_toml(value: object) -> str:
    """Return a value as it is written in TOML."""
    return str(value).lower() if isinstance(value, bool) else repr(value)


OTHER_NAMES: Final[Mapping[str, str]] = {
    "cluster_name": "use the key `cluster` at the top of node.toml",
    "election_timeout_min": "the name of a duration setting must end in _ms: use raft.election_timeout_min_ms",
    "election_timeout_max": "the name of a duration setting must end in _ms: use raft.election_timeout_max_ms",
    "heartbeat_interval": "the name of a duration setting must end in _ms: use raft.heartbeat_interval_ms",
    "heartbeat_min_interval": "the name of a duration setting must end in _ms: use raft.heartbeat_min_interval_ms",
    "install_snapshot_timeout": "the name of a duration setting must end in _ms: use raft.install_snapshot_timeout_ms",
    "send_snapshot_timeout": "each chunk has its own timeout: raft.install_snapshot_timeout_ms",
    "snapshot_policy": "use raft.snapshot_logs_since_last, where 0 means never",
    "snapshot_max_chunk_size": "the name of a size setting must end in _bytes: use raft.snapshot_max_chunk_size_bytes",
    "removed_leader_step_down": "the name of a duration setting must end in _ms: use raft.removed_leader_step_down_ms, where -1 means never",
    "backoff": "the retry delay starts at raft.reconnect_backoff_min_ms and doubles up to raft.reconnect_backoff_max_ms",
    "api_batch_capacity": "use raft.max_append_entries, which limits the number of writes in a batch",
    "api_batch_linger": "the name of a duration setting must end in _ms: use raft.api_batch_linger_ms",
    "notification_channel_size": "notifications are handled on the engine's own thread, so there is no queue to size",
    "log_stage_capacity": "log writes are tracked by sequence number, so there are no stages to size",
    "enable_leader_restore": "a restarted leader must be elected again, because others may hold entries that it had not synced",
}
"""Settings of openraft that have another name or no meaning here, with an explanation."""


def nearest(key: str, known: list[str]) -> str:
    """Return a hint with the known key most similar to `key`, or with all known keys."""
    close = difflib.get_close_matches(key, known, n=1, cutoff=0.5)
    return f"; did you mean {close[0]!r}?" if close else f"; known: {', '.join(sorted(known))}"


def config_from_mapping(values: Mapping[str, object]) -> Config:
    """Return the config with these settings. All other settings have their defaults.

    Raises:
        ConfigError: A key is unknown, a value has the wrong type, or two settings contradict each
            other. For an unknown key, the message suggests the most similar one.
    """
    for key in values:
        if key in Config.__struct_fields__:
            continue
        if key in OTHER_NAMES:
            raise ConfigError(f"raft.{key} is not a setting: {OTHER_NAMES[key]}")
        raise ConfigError(f"raft.{key} is not a setting{nearest(key, list(Config.__struct_fields__))}")
    return Config(**values)  # type: ignore[arg-type]  # `Config` checks the type of each value
