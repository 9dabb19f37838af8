"""The requests and replies of etcd, as far as raftctl uses them.

Source: api/etcdserverpb/rpc.proto in etcd's repository.

A message is encoded as a dict by field number. The numbers are those of that file.
"""

from __future__ import annotations

import re
from typing import Final

import msgspec

from raftctl.client.etcd.protobuf import blobs, decode, encode, number, text, texts

_ALARM: Final = re.compile(r"(?:memberID:(\d+)\s+)?alarm:(\w+)")
"""Matches an alarm in a status. The member id is missing if etcd cannot tell which member the alarm is about."""
_COMPARE_REVISION: Final = 2
"""`Compare.CompareTarget.MOD`."""
_DEACTIVATE: Final = 2
"""`AlarmRequest.AlarmAction.DEACTIVATE`."""


class Header(msgspec.Struct, frozen=True):
    """The header of a reply. `member` is the id of the member that replied."""

    cluster: int = 0
    member: int = 0
    revision: int = 0


class Member(msgspec.Struct, frozen=True):
    """A member of etcd. `name` is empty until the member has started."""

    id: int
    name: str = ""
    peer_urls: tuple[str, ...] = ()
    client_urls: tuple[str, ...] = ()
    is_learner: bool = False


class Location(msgspec.Struct, frozen=True):
    """Where a started member runs, as raftctl records it. This is no message of etcd.

    `old_id` is the member's id in hexadecimal when the record was made. A run that rebuilds the member may change the id.
    """

    name: str
    old_id: str
    peer_url: str
    client_url: str

    @classmethod
    def of(cls, member: Member) -> Location:
        return cls(member.name, f"{member.id:x}", member.peer_urls[0], member.client_urls[0])


class Status(msgspec.Struct, frozen=True, kw_only=True):
    """The status of a member.

    Attributes:
        alarms: The member id and the name of each alarm.
        quota_bytes: The quota of the database. It is 0 before etcd 3.6, which does not send the quota.
    """

    header: Header
    version: str = ""
    size_bytes: int = 0
    leader: int = 0
    committed: int = 0
    term: int = 0
    applied: int = 0
    alarms: tuple[tuple[int, str], ...] = ()
    in_use_bytes: int = 0
    is_learner: bool = False
    quota_bytes: int = 0
    downgrade_to: str = ""

    @property
    def leads(self) -> bool:
        return self.leader == self.header.member

    @property
    def state(self) -> str:
        if self.leads:
            return "leader"
        return "learner" if self.is_learner else "follower"


class Item(msgspec.Struct, frozen=True):
    """A key with its value, and the revision of its last change."""

    key: bytes
    revision: int
    value: bytes


class Range(msgspec.Struct, frozen=True):
    """The reply to a read. `count` is the number of all keys in the range, whatever the limit."""

    items: list[Item]
    has_more: bool
    count: int


def header_of(reply: bytes) -> Header:
    parts = blobs(decode(reply), 1)
    fields = decode(parts[-1]) if parts else {}
    return Header(cluster=number(fields, 1), member=number(fields, 2), revision=number(fields, 3))


def status_of(reply: bytes) -> Status:
    fields = decode(reply)
    errors = " ".join(texts(fields, 8))
    downgrade = decode(b"".join(blobs(fields, 13)))
    return Status(
        header=header_of(reply),
        version=text(fields, 2),
        size_bytes=number(fields, 3),
        leader=number(fields, 4),
        committed=number(fields, 5),
        term=number(fields, 6),
        applied=number(fields, 7) or number(fields, 5),  # if no applied index is sent, use the committed one
        alarms=tuple((int(found[1] or 0), found[2].upper()) for found in _ALARM.finditer(errors)),
        in_use_bytes=number(fields, 9),
        is_learner=bool(number(fields, 10)),
        quota_bytes=number(fields, 12),
        downgrade_to=text(downgrade, 2) if number(downgrade, 1) else "",
    )


def members_of(reply: bytes) -> tuple[Member, ...]:
    return tuple(_member(data) for data in blobs(decode(reply), 2))


def _member(data: bytes) -> Member:
    fields = decode(data)
    return Member(
        id=number(fields, 1),
        name=text(fields, 2),
        peer_urls=texts(fields, 3),
        client_urls=texts(fields, 4),
        is_learner=bool(number(fields, 5)),
    )


def hash_of(reply: bytes) -> str:
    """Return the hash together with the revision of the last compaction. Hashes are comparable if that revision is equal."""
    fields = decode(reply)
    compacted = number(fields, 3)
    was_never_compacted = compacted >> 63 != 0  # etcd then sends -1, which is read as an unsigned 64-bit number
    return f"{number(fields, 2):08x}-{0 if was_never_compacted else compacted}"


def range_of(reply: bytes) -> Range:
    fields = decode(reply)
    items = [_item(data) for data in blobs(fields, 2)]
    return Range(items=items, has_more=bool(number(fields, 3)), count=number(fields, 4))


def _item(data: bytes) -> Item:
    fields = decode(data)
    return Item(key=b"".join(blobs(fields, 1)), revision=number(fields, 3), value=b"".join(blobs(fields, 5)))


def raised_alarms_of(reply: bytes) -> list[tuple[int, int]]:
    """Return the member id and the kind of each alarm."""
    alarms = map(decode, blobs(decode(reply), 2))
    return [(number(alarm, 1), number(alarm, 2)) for alarm in alarms]


def has_succeeded(reply: bytes) -> bool:
    """Return whether the condition of a transaction held."""
    return bool(number(decode(reply), 2))


# -- requests --------------------------------------------------------------------------------------


def range_request(
    key: bytes,
    *,
    end: bytes = b"",
    limit: int = 0,
    revision: int = 0,
    serializable: bool = False,
    keys_only: bool = False,
    count_only: bool = False,
) -> bytes:
    """Return a read of one key, or of the keys from `key` up to `end`. A `serializable` read needs no quorum."""
    return encode({1: key, 2: end, 3: limit, 4: revision, 7: serializable, 8: keys_only, 9: count_only})


def put_request(key: bytes, value: bytes, *, if_revision: int | None) -> bytes:
    put = encode({1: key, 2: value})
    return _transaction(key, if_revision, operation=encode({2: put}))


def delete_request(key: bytes, *, if_revision: int | None) -> bytes:
    delete = encode({1: key})
    return _transaction(key, if_revision, operation=encode({3: delete}))


def _transaction(key: bytes, if_revision: int | None, operation: bytes) -> bytes:
    """Return a transaction that carries out `operation` only if the key has the revision `if_revision`.

    An absent key has the revision 0. With None, the operation is unconditional.
    """
    condition = b"" if if_revision is None else encode({2: _COMPARE_REVISION, 3: key, 6: if_revision})
    return encode({1: condition, 2: operation})


def compaction_request(revision: int, *, physical: bool) -> bytes:
    """Return a compaction. The reply to a `physical` one comes when the old revisions are removed from the database."""
    return encode({1: revision, 2: physical})


def clear_alarm_request(member: int, kind: int) -> bytes:
    return encode({1: _DEACTIVATE, 2: member, 3: kind})


def member_list_request(*, linearizable: bool) -> bytes:
    return encode({1: linearizable})


def lease_request(*, ttl_s: int) -> bytes:
    return encode({1: ttl_s})
