"""Actions on the members of etcd: adding a member, changing its peer URL, and moving leadership away from a member."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from raftctl.actions import requests
from raftctl.actions.action import Action
from raftctl.actions.membership import check_quorum_during_move
from raftctl.actions.triggers import leader_of, transfer_leader
from raftctl.advice import Advice, Command, N
from raftctl.checks.findings import Finding, finding
from raftctl.checks.trigger_rules import check_member, has_leader
from raftctl.client.etcd.etcd_client import EtcdClient
from raftctl.client.etcd.messages import Member
from raftctl.client.etcd.naming import node_named
from raftctl.cluster.observation import Observation
from raftctl.errors import usage
from raftctl.output.prompt import Tier
from raftctl.session import Session
from raftctl.text import listed, node_list, printable

_MEMBER: Final = re.compile(r"(?P<name>[^\s=,/]+)=(?P<url>https?://[^\s=,/]+:\d+)/?")


def parse_member(member: str) -> tuple[str, str]:
    """Return the name and the peer URL in `NAME=PEER-URL`.

    Raises:
        CtlError: `usage` if the text does not have that form.
    """
    found = _MEMBER.fullmatch(member)
    if found is None:
        raise usage(f"{member!r} is not a valid name and peer URL", "write NAME=PEER-URL, as in cp4=https://10.0.0.4:2380")
    return found["name"], found["url"]


def add(client: EtcdClient, observed: Observation, member: str) -> Action:
    """Add a learner, which may be started afterwards. `member` has the form `NAME=PEER-URL`."""
    name, url = parse_member(member)
    return Action(
        name="add_learner",
        what=f"add {name} to cluster {observed.cluster} as a learner",
        node=observed.leader_id,
        requested=requests.AddEtcdLearner(name, url),
        tier=Tier.MODERATE,
        cluster=observed.cluster,
        send=lambda: client.add_member(name, url),
        seen=lambda after: f"{url} is a learner" if has_peer_url(after, url) else None,
        findings=list(_rules_to_add(observed, name, url, client.listed_members())),
        steps=[
            "the quorum does not change",
            Advice("start the member with the options that are printed, then", Command("member promote", N)),
        ],
    )


def _rules_to_add(observed: Observation, name: str, url: str, members: Mapping[int, Member]) -> Iterator[Finding]:
    learners = observed.membership.learners
    down = observed.down
    yield has_leader(observed)
    yield _address_free(url, members)

    same = [status.node_id for status in observed.statuses if status.etcd and status.etcd.name == name]
    measured = node_list(same, "has this name", "have this name") if same else "the name is free"
    yield finding("name-free", not same, measured, f"no member is called {name}")

    # This rule can be overridden, because etcd 3.6 has --max-learners.
    measured = f"learners: {listed(learners)}"
    hint = Advice("first remove that learner, or promote it", Command("member promote", N))
    yield finding("one-learner", not learners, measured, "no other learner", hint=hint, overridable=True)

    versions = "etcd adds a member while another is down only from 3.5.30 and 3.6.11 on"
    hint = observed.to_poll_all if observed.unusable else Advice("first start or remove the unreachable member", versions)
    yield finding("all-answer", not down, observed.missing, "every member answers", hint=hint, overridable=True)


def has_peer_url(observed: Observation, url: str) -> bool:
    return url.partition("://")[2] in {address.raft for address in observed.membership.nodes.values()}


def _address_free(url: str, members: Mapping[int, Member], *, moving: int | None = None) -> Finding:
    """Check that no member uses the host and port of a new peer URL. The member `moving` may have it as its peer URL."""

    def is_among(urls: Iterable[str]) -> bool:
        return url.partition("://")[2] in {used.partition("://")[2] for used in urls}

    for_peers = [node for node, member in members.items() if node != moving and is_among(member.peer_urls)]
    for_clients = [node for node, member in members.items() if is_among(member.client_urls)]
    users = for_peers or for_clients
    use = "peers" if for_peers else "clients"
    measured = f"{node_list(users, 'has', 'have')} this address for {use}" if users else "the address is free"
    return finding("not-a-member", not users, measured, "an unused peer URL")


def set_address(session: Session, observed: Observation, typed: str) -> Action:
    """Change the peer URL of a voter. `typed` has the form `NAME=PEER-URL`, where a number or an id may replace the name."""
    client = session.etcd
    name, url = parse_member(typed)
    leader_of(session, observed)
    members = client.listed_members()
    node = node_named(name, members)
    check_member(observed, node)
    member = members[node]
    has_work = member.peer_urls != (url,)
    to_restart = "restart the member with the new URL in --initial-advertise-peer-urls, and let it listen there"

    def seen(_after: Observation) -> str | None:
        is_done = any(one.id == member.id and one.peer_urls == (url,) for one in client.listed_members().values())
        return f"node {node} has the peer URL {url}; unless you have done so, {to_restart}" if is_done else None

    return Action(
        name="set_address",
        what=f"change the peer URL of node {node} of cluster {observed.cluster}",
        node=observed.leader_id,
        requested=requests.SetPeerUrl(node, url),
        tier=Tier.MODERATE,
        has_work=has_work,
        cluster=observed.cluster,
        send=lambda: client.set_peer_url(member.id, url),
        seen=seen,
        findings=list(_rules_to_move(observed, node, url, members, has_work=has_work)),
        steps=[printable(f"{url} replaces {listed(member.peer_urls)}"), to_restart],
    )


def _rules_to_move(
    observed: Observation, node: int, url: str, members: Mapping[int, Member], *, has_work: bool
) -> Iterator[Finding]:
    voters = observed.membership.voters
    yield has_leader(observed)

    hint = Advice("some versions of etcd would promote it", Command("member remove", node), "then add it at the new URL")
    yield finding("target-voter", node in voters, f"node {node} is a {observed.role(node)}", "a voter", hint=hint)

    yield _address_free(url, members, moving=node)

    # etcd does not say where a member listens. The only voter needs no peer to reach it.
    if has_work and node in voters and len(voters) > 1:
        yield check_quorum_during_move(observed, node, f"node {node} may not listen at {url} yet")


def drain(session: Session, observed: Observation, node: int) -> Action:
    """If the node leads, transfer leadership to its best successor."""
    leader = leader_of(session, observed)
    check_member(observed, node)
    if leader is None:
        return transfer_leader(session, observed, node)  # for `explain`, which shows the failed rule
    if leader.node_id != node:
        return transfer_leader(session, observed, leader.node_id)  # a transfer that has nothing to do
    return transfer_leader(session, observed, None)
