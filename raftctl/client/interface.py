"""The interface between raftctl and a cluster.

`ClusterClient` has the calls that both engines support (`Session.client`). `EngineClient` adds the calls
of raft_engine (`Session.engine`), and `EtcdClient` adds the calls of etcd (`Session.etcd`). The packages
above know no URL paths. Each method returns the reply or raises `CtlError`. If the reply to a change is lost,
the error has `outcome_unknown`.
Source: docs/http-api.md.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping, Sequence
from typing import Protocol

from raftctl.client.server_sent_events import RawEvent
from raftctl.cluster.models import (
    ActionReply,
    DigestReply,
    Expect,
    KeyPage,
    NodeSettings,
    NodeStatus,
    Value,
    WriteReply,
)
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError, ignoring


class ClusterClient(Protocol):
    """The calls that both engines support.

    `node` is a node id from the last observation. Methods without `node` address the present leader. `wait_s`
    is how long the node may wait for the effect before it answers `observed: false`. `expect` is the state that
    the plan relies on. The change is refused if that state no longer holds.
    """

    @property
    def cluster(self) -> str:
        """The name of the cluster that was addressed. It is empty until known, as a command may need no poll."""

    @property
    def last_poll(self) -> Observation | None: ...

    def observe(self, *, full_timeout_for: Container[int] = ()) -> Observation:
        """Poll all endpoints and the members that they name, in parallel.

        Args:
            full_timeout_for: Ids of members that get the whole request timeout, because the next step depends
                on these members. All other members get the shorter timeout of a status poll.
        """

    def status(self, node: int) -> NodeStatus: ...

    def append_entry(self, *, wait_s: float) -> None:
        """Append an entry that changes no data. On an idle cluster, only a write reveals a disk that hangs."""

    def heartbeat(self, *, wait_s: float) -> ActionReply: ...

    def transfer_leader(self, to: int, *, expect: Expect | None, wait_s: float) -> ActionReply: ...

    def set_voters(self, voters: Sequence[int], *, retain: bool, expect: Expect | None, wait_s: float) -> ActionReply:
        """Make these nodes the voters. With `retain`, former voters stay as learners; etcd ignores it."""

    def remove_member(self, node: int, *, expect: Expect | None, wait_s: float) -> ActionReply: ...

    def mark_for_digests(self, *, wait_s: float) -> int | None:
        """Return the log index of a new marker entry for `digests`, or None if `digests` finds a common position itself."""

    def digests(self, nodes: Sequence[int], at: int | None, *, wait_s: float) -> Mapping[int, DigestReply | CtlError]:
        """Return the digest or the error of each node. Replies with the same `index` can be compared.

        If `at` is None, the digests are of the present data.
        """

    def settings(self, nodes: Sequence[int], tokens_tag: str = "") -> Mapping[int, NodeSettings | CtlError]:
        """Return the settings of each node, or its error. On etcd, the result is empty.

        Args:
            tokens_tag: Only an admin may pass this tag. A node with different tokens then has the error
                `precondition_failed`.
        """

    def lacks_role(self, nodes: Sequence[int], role: str) -> Mapping[int, CtlError]:
        """Return the refusal of each node that says in advance that the caller lacks this role."""

    def unreached_peers(self, nodes: Sequence[int], skip: Sequence[int] = ()) -> Mapping[int, set[int]]:
        """Return the members that each node cannot reach. Nodes that do not report this are left out.

        Args:
            skip: Members that need not be probed. The result says nothing about them.
        """

    def clocks(self, nodes: Sequence[int]) -> Mapping[int, tuple[float, float]]:
        """Return by how many seconds, at least and at most, the clock of each node is ahead. Nodes
        that do not answer are left out.
        """

    def listen(self, node: int, last_id: str | None) -> Iterator[RawEvent]:
        """Yield the events of a node after `last_id`, until the stream ends. Thread-safe."""

    def kv_put(self, key: bytes, value: bytes, *, revision: int | None, create: bool, request_id: str) -> WriteReply:
        """Write a value: with `create` only if the key is absent, with `revision` only if the key has that
        revision, and otherwise in any case.

        Only raft_engine recognises a repeated `request_id`. Code for both engines needs a condition to
        repeat a write safely.

        Raises:
            CtlError: `precondition_failed` if the condition does not hold.
        """

    def kv_get(self, key: bytes, *, consistency: str) -> Value:
        """Return a value, or raise `key_not_found`. The consistency `stale` needs no quorum."""

    def kv_delete(self, key: bytes, *, revision: int | None, request_id: str) -> WriteReply:
        """Delete a key. `revision` is a condition, as for `kv_put`."""

    def records(self, nodes: Sequence[int]) -> Mapping[int, KeyPage | CtlError]:
        """Return each node's own copy of the records of commands, or its error. No quorum is needed."""

    def record_revisions(self) -> list[tuple[bytes, bytes, int]]:
        """Return the leader's rows of the records, without their values."""

    def put_record(self, key: bytes, record: Mapping[str, object]) -> None: ...

    def delete_record(self, key: bytes) -> None: ...

    def close(self) -> None: ...


def find_key(client: ClusterClient, key: bytes, consistency: str) -> Value | None:
    """Return the value of a key, or None if there is no such key."""
    with ignoring("key_not_found"):
        return client.kv_get(key, consistency=consistency)
    return None
