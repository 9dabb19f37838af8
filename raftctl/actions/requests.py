"""What each action asks for. JSON shows these fields as `requested`, and `explain` matches on the type."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import msgspec


class Request(msgspec.Struct, frozen=True, omit_defaults=True):
    """The parameters of an action.

    This base class is used directly for actions that have no parameters and that `explain` does not offer.
    """


class Heartbeat(Request, frozen=True):
    """A heartbeat of the leader to every member."""


class Snapshot(Request, frozen=True):
    """A snapshot of everything that a node has applied."""


class Elect(Request, frozen=True):
    pre_vote: bool


class PurgeLog(Request, frozen=True):
    upto: int
    strict: bool


class TransferLeader(Request, frozen=True):
    to: int


class AllowNextRevert(Request, frozen=True):
    to: int
    allow: bool
    ttl_ms: int


class AddLearner(Request, frozen=True):
    id: int
    raft: str
    management: str


class SetAddress(Request, frozen=True):
    id: int
    raft: str
    management: str


class SetPeerUrl(Request, frozen=True):
    id: int
    peer_url: str


class AddEtcdLearner(Request, frozen=True):
    """A new member of etcd, which has no number before it is added."""

    name: str
    peer_url: str


class ChangeVoters(Request, frozen=True):
    """A change of the voters. With `retain`, former voters stay as learners."""

    voters: Sequence[int]
    retain: bool


class RemoveMember(Request, frozen=True):
    id: int


class Init(Request, frozen=True):
    members: Sequence[int] | None = None
    abort: bool = False


class SetRuntimeConfig(Request, frozen=True):
    """New values for the runtime switches of a node. None leaves a switch as it is."""

    enable_tick: bool | None = None
    enable_heartbeat: bool | None = None
    enable_elect: bool | None = None
    enable_pre_vote: bool | None = None


class Compact(Request, frozen=True):
    upto: int


class ClearAlarms(Request, frozen=True):
    alarms: Sequence[Mapping[str, object]]
