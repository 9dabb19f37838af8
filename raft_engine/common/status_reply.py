"""The reply of `/v1/status` and its parts, as the endpoint encodes them and raftctl decodes them.

The docstrings of the classes become their descriptions in the OpenAPI document. `reply_fields.py` explains the defaults.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, Final

import msgspec

from raft_engine.common.reply_fields import always, never_null
from raft_engine.common.run_record import RunSummary
from raft_engine.common.settings.deployment import Deployment

DEPRECATED: Final = msgspec.Meta(extra_json_schema={"deprecated": True})
"""Marks the former name of a field. It is accepted and sent as before."""
_STATES_OF_COPY: Final = msgspec.Meta(extra_json_schema={"enum": ["failed", "fetching", "ready"]})
"""Describes the values, but unlike `Literal` lets raftctl read a further one."""


class LogId(msgspec.Struct, frozen=True, order=True):
    """The id of a log entry: term, proposing leader, index. Ids are ordered by term, then index."""

    term: int
    node_id: int
    index: int

    def __str__(self) -> str:
        return f"entry {self.index}"

    @property
    def as_argument(self) -> str:
        """The log id in the form that `raft-engine` reads and that JSON shows."""
        return f"T{self.term}-N{self.node_id}.{self.index}"


BEFORE_LOG: Final = LogId(0, 0, 0)


class Vote(msgspec.Struct, frozen=True):
    """The vote of a node. It is `committed` if a quorum is known to have granted it."""

    term: int = 0
    node_id: int = 0
    committed: bool = False


class Address(msgspec.Struct, frozen=True):
    """The addresses of a node: `raft` is host:port, `management` an http(s) URL."""

    raft: str = ""
    management: str = ""


class Membership(msgspec.Struct, frozen=True, kw_only=True):
    """The members of a cluster. `configs` has one voter set, or two during a joint change. `incarnations`
    lists the valid incarnations of each node id.
    """

    configs: tuple[tuple[int, ...], ...] = ()
    learners: tuple[int, ...] = ()
    nodes: dict[int, Address] = {}
    log_id: LogId | None = None
    committed: bool = True
    incarnations: dict[int, tuple[str, ...]] = {}

    @property
    def voters(self) -> tuple[int, ...]:
        return tuple(sorted({node_id for config in self.configs for node_id in config}))

    @property
    def members(self) -> list[int]:
        """Voters and learners, in order."""
        return sorted({*self.voters, *self.learners})

    def differs_from(self, other: Membership) -> bool:
        """Return whether the members or their roles differ. etcd has no log id that would tell."""
        return (self.configs, self.incarnations) != (other.configs, other.incarnations)

    @property
    def order(self) -> LogId:
        """The sort key that finds the newest membership of a cluster.

        An index alone would prefer a change that a deposed leader never committed.
        """
        return self.log_id or BEFORE_LOG


class Recovery(msgspec.Struct, frozen=True):
    """The state of a wiped node that has yet to receive the entries up to `until`."""

    until: LogId | None = None
    reason: str = ""


class Replication(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One member as the leader sees it. `revert_armed_ms_left` is null if the member has no
    permission to revert, or if the permission has no time limit.

    `round_trip_ms` is the median round trip of the last 15 heartbeats, and `round_trip_min_ms` is the
    shortest. Both are omitted until five were answered, and while the member is unreachable.
    """

    matching: LogId | None = always(None)
    lag: int = always(0)
    state: str = always("")
    last_ack_ms_ago: float | None = always(None)
    revert_armed: bool = always(False)
    revert_armed_ms_left: float | None = always(None)
    incarnation: str = always("")
    snapshot_sent_bytes: int = always(0)
    snapshot_size_bytes: int = always(0)
    round_trip_ms: float | None = None
    round_trip_min_ms: float | None = None


class Restoring(msgspec.Struct, frozen=True):
    """Progress of installing a leader's snapshot into the state machine."""

    snapshot: LogId | None = None
    restored_bytes: int = 0
    size_bytes: int = 0


class HintStep(msgspec.Struct, frozen=True):
    """One step of a hint.

    Attributes:
        text: A sentence, or the words that introduce the command.
        command: An argument list that begins with the program, or nothing. The reader fills in a word in capitals.
    """

    text: str = ""
    command: Sequence[str] = ()


class Hinted(msgspec.Struct, frozen=True, kw_only=True):
    """A part of a reply that has a hint, both as text and as steps."""

    hint: str = ""
    hint_steps: Sequence[HintStep] = ()


class Alarm(Hinted, frozen=True):
    code: str = ""
    detail: str = ""
    node: int | None = None


class Certificate(msgspec.Struct, frozen=True):
    """A certificate. Times are RFC 3339 in UTC."""

    names: tuple[str, ...] = ()
    subject: str = ""
    issuer: str = ""
    not_before: str = ""
    not_after: str = ""
    fingerprint: str = ""


class TlsFailure(Hinted, frozen=True):
    """Why a connection to another node failed. `reason` has the same values as in the metric
    `raft_tls_refused_total`.
    """

    reason: str = ""
    detail: str = ""


class Tls(msgspec.Struct, frozen=True):
    """The TLS settings in use. `authorities` lists all trusted CAs. `intermediates` and `authority`
    vouch for `certificate`, which works only while they are valid. `peers` has the certificate that
    each other member showed last. `links` says whether the connection to each member uses TLS.
    `failures` lists the members that cannot be reached because of certificates or TLS.
    """

    mode: str = ""
    domain: str = ""
    certificate: Certificate = Certificate()
    authorities: tuple[Certificate, ...] = ()
    intermediates: tuple[Certificate, ...] = ()
    authority: Certificate | None = None
    peers: dict[int, Certificate] = {}
    links: dict[int, bool] = {}
    failures: dict[int, TlsFailure] = {}

    @property
    def own_authorities(self) -> list[Certificate]:
        """The CAs that `raftctl cert ca` made, which carry the cluster's domain as their name."""
        return [one for one in self.authorities if one.names == (self.domain,)]


class Reserve(msgspec.Struct, frozen=True):
    """The disk reserve of a node.

    Attributes:
        reserve_bytes: The setting `kv.reserve_bytes`, plus the space that the node's next full snapshots need.
        available_bytes: The free space, plus what the node frees by itself: old and spare log segments, and free pages.
        has_space: Whether `available_bytes` is at least `reserve_bytes`.
        refuses_writes: Whether this node leads and refuses puts, because the voters that have space form no quorum.
        keeps_log: Whether the node is near its reserve, and keeps old log because automatic snapshots or purges are off.
    """

    reserve_bytes: int = 0
    available_bytes: int = 0
    has_space: bool = True
    refuses_writes: bool = False
    keeps_log: bool = False


class FullDisk(msgspec.Struct, frozen=True):
    """The space of a node whose engine a full disk has stopped. `purgeable_bytes` is what a purge up to the snapshot
    frees, or null until it is measured. `needed_bytes` estimates the free space that the engine needs.
    """

    purgeable_bytes: int | None = None
    needed_bytes: int = 0


class KeyValueCounts(msgspec.Struct, frozen=True, omit_defaults=True):
    """The number of keys in the store, and the total size of keys and values. Under heavy load
    these figures may be a few seconds old. `file_bytes` is the size of the database file, and is
    absent for a store in memory.
    """

    keys: int = always(0)
    bytes: int = always(0)
    file_bytes: int = 0


class RuntimeConfig(msgspec.Struct, frozen=True):
    enable_tick: bool = True
    enable_heartbeat: bool = True
    enable_elect: bool = True
    enable_pre_vote: bool = True

    @property
    def switched_off(self) -> list[str]:
        """The names of the switches that are off, without `enable_`."""
        return [name for name in ("tick", "heartbeat", "elect", "pre_vote") if not getattr(self, f"enable_{name}")]


class EarlyCopyStatus(msgspec.Struct, frozen=True):
    """A copy of the leader's database that a node fetches before its wipe.

    Attributes:
        index: The last entry that the copy includes.
        size_bytes: The size of the whole copy, or 0 until the leader has answered.
        error: Why the copy has failed, or an empty string.
        file_hash: The hash of the copy, once the node has read it back from the disk.
    """

    index: int
    state: Annotated[str, _STATES_OF_COPY]
    stored_bytes: int = 0
    size_bytes: int = 0
    error: str = ""
    file_hash: str = ""


class SetAside(msgspec.Struct, frozen=True, kw_only=True):
    """What an unfinished deploy of a replicated class holds back.

    Attributes:
        attributes: The attributes whose changes are discarded, because a version of the class lacks them.
        paused: The members' commands that are refused, because a version lacks them or has other code for them.
        lacking: The members whose version lacks one of the attributes. These members may be down.
        prepared: Whether the version that was given to `prepare_deploy` is a cause.
        detail: The effects, as a sentence.
        hint: How to end this state.
    """

    attributes: tuple[str, ...] = ()
    paused: tuple[str, ...] = ()
    lacking: tuple[int, ...] = ()
    prepared: bool = False
    detail: str = ""
    hint: str = ""


class Scrub(msgspec.Struct, frozen=True, kw_only=True):
    """The last scrub: when it finished, the entry after which it read the state, and how the other
    voters compared. The voters in `not_comparable` run another program, and the voters in `missing`
    gave no digest.
    """

    finished_at: str = ""
    index: int = 0
    equal: Sequence[int] = ()
    differing: Sequence[int] = ()
    not_comparable: Sequence[int] = ()
    missing: Sequence[int] = ()


class Status(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The status of one node. Only a leader has `replication`, `waiting_ms` and `stalled_members`.

    Attributes:
        bootstrap_state: The value is `blank`, `prepared` or `started`.
        birth: The deprecated name of `bootstrap_state`. raftctl 0.9.0 reads only this name.
        fatal_code: The kind of the failure in `fatal`, which is `directory_gone` or `engine_failed`.
            The field is null if there is no failure.
        free_bytes: The free space of the data directory, within its file system and its quotas. It is 0 with `over_quota`.
        over_quota: Present while a disk quota keeps the engine stopped.
        full_disk: Present while a full disk keeps the engine stopped, and the node would accept a purge.
        continues: After a recovery, this maps each old cluster's id to its last surviving log entry.
        run: The running or interrupted runbook, as far as this node knows.
        out_of_service: Why the node refuses reads and writes, or null. A node that is out of service still
            votes.
        scrub: The result of the last scrub, or null.
        excluded: The code of the alarm that excludes this node from every quorum, or null.
        snapshot_is_point: Whether the newest snapshot is a checkpoint snapshot.
        application: The version of the application's state machine. The key-value store omits this field.
        set_aside: The discarded attributes and paused commands of a replicated class during a deploy. Without
            any, the field is omitted.
        log_bytes: The size of the log's segment files. A stopped engine has this field only with `full_disk`.
        deployment: How the node is run, so that a client can print commands that fit its machine.
        waiting_ms: How long the leader has been waiting for each member to store an entry. For the leader
            itself, waiting to apply a committed entry also counts.
        stalled_members: The members whose `waiting_ms` has reached `stall_timeout_ms`. A leader that is out of
            service also lists itself.
        sync_ms: The median time in which the log has written and synced its last 15 batches. The field is
            omitted until the engine has synced five.
        early_copy: The copy of the leader's database that a rebuild has asked for. Otherwise the field is omitted.
        reading: Whether a long read of the node's data, as for a digest, is making progress. If not, the field is omitted.
        reserve: The disk reserve. The field is omitted unless a key-value store with a reserve is running.
        leader_priority: The node's `raft.leader_priority`.
        upgrade_finished: Whether the cluster has taken the last step of the upgrade to this node's release. The
            field is omitted if the node cannot tell yet, and by a release that has no such step.
        level: The highest level of stored formats that the node's program reads. It is omitted for 0.9.0, whose level is 0.
        stalled_recently: Whether, within the last 20 times `stall_timeout_ms`, the node has waited for its disk
            long enough for a leader to hand over.
    """

    cluster: str
    cluster_id: str = always("")
    node_id: int
    incarnation: str = always("")
    boot_count: int = always(0)
    engine_starts: int = always(0)
    version: str = always("")
    advertised: Address = always(Address())
    bootstrap_state: str = always("started")
    birth: Annotated[str, DEPRECATED] = always("started")
    state: str = always("")
    recovering: Recovery | None = always(None)
    term: int = always(0)
    vote: Vote = always(Vote())
    leader: int | None = always(None)
    last_log: LogId | None = always(None)
    committed: LogId | None = always(None)
    applied: LogId | None = always(None)
    snapshot: LogId | None = always(None)
    purged: LogId | None = always(None)
    membership: Membership = always(Membership())
    building_snapshot: bool = always(False)
    restoring: Restoring | None = always(None)
    transfer_to: int | None = always(None)
    last_quorum_acked_ms_ago: float | None = always(None)
    election_timeout_max_ms: float | None = never_null()
    runtime_config: RuntimeConfig = always(RuntimeConfig())
    alarms: tuple[Alarm, ...] = always(())
    fatal: str | None = always(None)
    fatal_code: str | None = always(None)
    free_bytes: int | None = never_null()
    log_bytes: int | None = None
    kv: KeyValueCounts | None = never_null()
    tls: Tls | None = always(None)
    run: RunSummary | None = always(None)
    out_of_service: str | None = always(None)
    scrub: Scrub | None = always(None)
    snapshot_is_point: bool = always(False)
    deployment: Deployment | None = always(None)
    excluded: str | None = always(None)
    application: str = ""
    set_aside: SetAside | None = None
    continues: dict[str, LogId | None] = {}
    replication: Mapping[int, Replication] | None = None
    waiting_ms: dict[int, int] = {}
    stalled_members: tuple[int, ...] | None = None
    sync_ms: float | None = None
    full_disk: FullDisk | None = None
    over_quota: bool = False
    early_copy: EarlyCopyStatus | None = None
    leader_priority: int = always(0)
    stalled_recently: bool = always(False)
    reading: bool = False
    reserve: Reserve | None = None
    upgrade_finished: bool | None = None
    level: int = 0
