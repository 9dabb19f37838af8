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

from raft_engine.errors import ConfigError

LEADER_LEASE: Final = 0.8
"""The lease as a share of the shortest election timeout. No follower campaigns before that timeout,
so a shorter lease protects the leader as well; heartbeats of a third of it renew the lease
twice."""

BUSY_POLL_US_MAX: Final = 10_000
"""Polling does not speed up a write whose steps take longer than 10 ms."""


class Config(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The settings of one engine, given as keywords and immutable afterwards.

    Raises:
        ConfigError: A value has the wrong type, is out of range or contradicts another.
    """

    election_timeout_min_ms: int = 150
    """Without messages from a leader, a voter campaigns after a random time between this and the
    longest timeout (paper 9.3)."""
    election_timeout_max_ms: int = 300
    """The longest election timeout."""
    heartbeat_interval_ms: int = 50
    """Time between two heartbeats of a leader; below the shortest election timeout."""
    heartbeat_min_interval_ms: int = 0
    """The leader sends no heartbeat to a node that answered any message within this time; 0: it
    always does."""
    enable_pre_vote: bool = True
    """Before a campaign a node asks whether it could win, without raising its term (dissertation
    9.6)."""
    max_payload_entries: int = 300
    """Entries in one append request."""
    max_payload_bytes: int = 1024 * 1024
    """Bytes of entries in one append request; a single larger entry is still sent."""
    max_inflight_requests: int = 64
    """Unanswered append requests to one node."""
    max_append_entries: int = 4096
    """Client writes appended to the log in one batch."""
    api_batch_linger_ms: float = 0
    """How long a write may wait for others to share its batch; 0: it does not wait."""
    replication_linger_ms: int = 8
    """While writes follow each other quickly, a node that answers after the quorum gets one request
    in this time, with all their entries. If a faster node stalls, the writes in progress wait up
    to this much longer. 0: every node gets every batch at once."""
    busy_poll_us: int = 100
    """While single writes follow each other, the event loop polls for this long after each step
    before it sleeps. This gives a tenth more writes for a fifth more processor time; 0: it always
    sleeps."""
    replication_lag_threshold: int = 5000
    """A node that lacks more entries than this is refused as the target of a transfer and as a new
    voter."""
    snapshot_logs_since_last: int = 5000
    """Entries after which a snapshot is built; 0: only on request. Builds take at most 5 % of the
    time, so a large state that changes quickly has fewer."""
    snapshot_log_bytes_since_last: int = 64 * 1024 * 1024
    """Bytes of log after which a snapshot is built, or the size of the last snapshot if that is
    larger."""
    snapshot_max_chunk_size_bytes: int = 1024 * 1024
    """Bytes of a snapshot in one message."""
    install_snapshot_timeout_ms: int = 2000
    """A chunk without an answer for this long is sent again, from the offset that the receiver has
    reached."""
    snapshot_send_bytes_per_s: int = 0
    """Bytes of snapshots sent to one node per second, on average; 0: no limit."""
    max_in_snapshot_log_to_keep: int = 1000
    """Entries covered by the snapshot that the log keeps, so that a node that lags a little needs
    no snapshot."""
    max_in_snapshot_log_bytes_to_keep: int = 64 * 1024 * 1024
    """Bytes of these entries that the log keeps, or the size of the snapshot if that is larger."""
    purge_batch_size: int = 1
    """The smallest number of entries that a purge removes."""
    api_channel_size: int = 65536
    """Requests that wait for the engine; further ones are refused as `overloaded`."""
    state_machine_channel_size: int = 65536
    """Entries passed to the state machine and not applied yet; others wait in the log."""
    max_uncommitted_bytes: int = 64 * 1024 * 1024
    """Bytes of writes that are not committed and applied yet; further ones are refused as
    `overloaded`."""
    removed_leader_step_down_ms: int = 0
    """How long a leader that was removed from the voters continues before it transfers leadership;
    -1: until requested."""
    reconnect_backoff_min_ms: int = 20
    """Delay before a broken connection to a node is opened again; doubled after each failure."""
    reconnect_backoff_max_ms: int = 1000
    """The longest such delay."""
    enable_tick: bool = True
    """All timers of elections and heartbeats. `raftctl runtime-config` switches the `enable_…`
    settings until a restart."""
    enable_heartbeat: bool = True
    """Periodic heartbeats of a leader."""
    enable_elect: bool = True
    """Elections started by a timer."""
    allow_log_reversion: bool = False
    """Every node may always rejoin with data lost. For tests only: acknowledged writes can be
    lost."""
    on_unexpected_revert: Literal["fence", "panic"] = "fence"
    """What a leader does when a node returns without entries that it had acknowledged: exclude the
    node, or stop itself, as openraft does."""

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
                f"raft.heartbeat_interval_ms ({self.heartbeat_interval_ms}), or leases run out between heartbeats"
            )
        if self.reconnect_backoff_min_ms > self.reconnect_backoff_max_ms:
            raise ConfigError("raft.reconnect_backoff_min_ms must not be above raft.reconnect_backoff_max_ms")
        if self.on_unexpected_revert not in {"fence", "panic"}:
            raise ConfigError(f"raft.on_unexpected_revert is {self.on_unexpected_revert!r}; it must be 'fence' or 'panic'")

    @property
    def leader_lease_ms(self) -> float:
        """The duration of the leader's lease, 80 % of the shortest election timeout.

        For this long after hearing from a leader, a node votes for no other candidate, and the
        leader may serve lease reads. It is shorter than any election timeout, so that a leader
        known to be dead can be replaced sooner than one that is only silent.
        """
        return self.election_timeout_min_ms * LEADER_LEASE

    @property
    def tick_interval_ms(self) -> float:
        """The interval of the engine's timer, about a fifth of the heartbeat interval."""
        return max(1.0, self.heartbeat_interval_ms * 13 / 64)


_LEAST: Final[Mapping[str, int]] = {
    "election_timeout_min_ms": 1,
    "election_timeout_max_ms": 1,
    "heartbeat_interval_ms": 1,
    "heartbeat_min_interval_ms": 0,
    "max_payload_entries": 1,
    "max_payload_bytes": 1,
    "max_inflight_requests": 1,
    "max_append_entries": 1,
    "api_batch_linger_ms": 0,
    "replication_linger_ms": 0,
    "busy_poll_us": 0,
    "replication_lag_threshold": 0,
    "snapshot_logs_since_last": 0,
    "snapshot_log_bytes_since_last": 1,
    "snapshot_max_chunk_size_bytes": 1,
    "install_snapshot_timeout_ms": 1,
    "snapshot_send_bytes_per_s": 0,
    "max_in_snapshot_log_to_keep": 0,
    "max_in_snapshot_log_bytes_to_keep": 0,
    "purge_batch_size": 1,
    "api_channel_size": 1,
    "state_machine_channel_size": 1,
    "max_uncommitted_bytes": 1,
    "removed_leader_step_down_ms": -1,
    "reconnect_backoff_min_ms": 1,
    "reconnect_backoff_max_ms": 1,
}

MOST: Final[Mapping[str, tuple[int, str]]] = {
    "replication_linger_ms": (100, "a write waits this long when a follower stalls"),
    "busy_poll_us": (BUSY_POLL_US_MAX, "longer than the next step of a write takes, it only keeps a processor busy"),
}
"""The maximum, and its reason."""
_FRACTIONS: Final = frozenset({"api_batch_linger_ms"})
"""Settings that may have a fraction."""


def _check_kind(name: str, value: object, kind: type) -> None:
    """Raise ConfigError if the value has another type than the default; the message says what is
    allowed.
    """
    is_number = isinstance(value, int | float) and not isinstance(value, bool) and math.isfinite(value)
    if name in _FRACTIONS:
        fits, allowed = is_number, "a number"
    elif kind is int:
        fits, allowed = is_number and isinstance(value, int), "a whole number"
    else:
        fits, allowed = isinstance(value, kind), "true or false" if kind is bool else "a string"
    if fits:
        return
    if name in _LEAST:
        allowed += f" from {_LEAST[name]} to {MOST[name][0]}" if name in MOST else f", at least {_LEAST[name]}"
    raise ConfigError(f"raft.{name} is {_in_toml(value)}; it must be {allowed}")


def _check_bounds(config: Config) -> None:
    """Raise ConfigError if a number is out of its bounds."""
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
    "cluster_name": "set it at the top of node.toml, as cluster",
    "election_timeout_min": "durations carry their unit: raft.election_timeout_min_ms",
    "election_timeout_max": "durations carry their unit: raft.election_timeout_max_ms",
    "heartbeat_interval": "durations carry their unit: raft.heartbeat_interval_ms",
    "heartbeat_min_interval": "durations carry their unit: raft.heartbeat_min_interval_ms",
    "install_snapshot_timeout": "durations carry their unit: raft.install_snapshot_timeout_ms",
    "send_snapshot_timeout": "each chunk has its own time: raft.install_snapshot_timeout_ms",
    "snapshot_policy": "raft.snapshot_logs_since_last is the policy; 0 is never",
    "snapshot_max_chunk_size": "sizes carry their unit: raft.snapshot_max_chunk_size_bytes",
    "removed_leader_step_down": "durations carry their unit: raft.removed_leader_step_down_ms; -1 is never",
    "backoff": "raft.reconnect_backoff_min_ms doubles up to raft.reconnect_backoff_max_ms",
    "api_batch_capacity": "raft.max_append_entries bounds how many writes share a batch",
    "api_batch_linger": "durations carry their unit: raft.api_batch_linger_ms",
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
    """Return the config with these settings; the others have their defaults.

    Raises:
        ConfigError: An unknown key (with the most similar known one), a wrong type, or a
            contradiction.
    """
    for key in values:
        if key not in Config.__struct_fields__:
            why = f": {OTHER_NAMES[key]}" if key in OTHER_NAMES else nearest(key, list(Config.__struct_fields__))
            raise ConfigError(f"raft.{key} is not a setting{why}")
    return Config(**values)  # type: ignore[arg-type]  # it looks at each value itself
