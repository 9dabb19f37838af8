"""Replies of etcd's members, and a client that reads them."""

from __future__ import annotations

from raftctl.client.etcd.etcd_client import EtcdClient
from raftctl.client.etcd.identity import Identity
from raftctl.client.etcd.numbering import Numbering
from raftctl.client.etcd.polling import Poller
from raftctl.client.etcd.protobuf import decode, encode, number
from raftctl.deadline import Deadline
from raftctl.errors import CtlError

MEMBERS = encode({2: [encode({1: 10 + n, 2: f"m{n}", 4: f"http://m{n}:2379", 5: int(n == 3)}) for n in (1, 2, 3)]})


ALONE = encode({2: [encode({1: 11, 2: "m1", 4: "http://m1:2379"})]})


class Replies:
    """Stands in for `Channels`: three members, of which m3 is a learner. `applied`: of those that
    answer. `behind`: the members that the URL of a name leads to, in turn.
    """

    def __init__(self, applied: dict[str, int], alarms: str = "") -> None:
        self.applied = applied
        self.alarms = alarms
        self.cluster = 7
        self.members = MEMBERS
        self.hash_of = None
        self.behind = {}
        self.empty = set()
        self.deadline = Deadline(30.0)

    def read(self, url: str, method: str, request: bytes = b"", *, within_s: float) -> bytes:
        name = url.removeprefix("http://").removesuffix(":2379")
        name = next(self.behind[name]) if name in self.behind else name
        if name not in self.applied:
            raise CtlError("unreachable", f"{url}: Connection refused")
        if name in self.empty:
            header = encode({1: encode({1: self.cluster, 2: 11, 3: 1})})
            return header + (ALONE if method == "Cluster/MemberList" else encode({4: 11, 5: 4, 6: 9, 7: 4}))
        if method == "Cluster/MemberList":
            assert name != "m3", "a learner does not answer that"
            return encode({1: encode({2: 10 + int(name[1])})}) + self.members
        if method == "Maintenance/HashKV":
            value, compacted = self.hash_of(name, number(decode(request), 1))
            return encode({1: encode({3: 40}), 2: value, 3: compacted})
        own = encode({1: encode({1: self.cluster, 2: 10 + int(name[1]), 3: 40, 4: 2}), 2: "3.6.4", 4: 11, 5: 90, 6: 2})
        return own + encode({7: self.applied[name], 8: self.alarms, 10: int(name == "m3"), 12: 8192})


def poller(replies: Replies, *endpoints: str, context: str | None = None):
    urls = [f"http://{name}:2379" for name in endpoints]
    return Poller(replies, urls, Numbering({}, lambda _new: None), "cp", Identity(context))


def observe(replies: Replies, *endpoints: str, context: str | None = None):
    return poller(replies, *endpoints, context=context).observe(1.0)


def client_of(replies: Replies):
    client = EtcdClient(replies, poller(replies, "m1"), request_timeout_s=1.0, poll_timeout_s=1.0)
    client.observe()
    return client
