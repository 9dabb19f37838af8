"""Peers over TLS: a certificate is one node, and settings change under messages that go on."""

from __future__ import annotations

import asyncio
import time

import msgspec
import pytest
import pytest_asyncio

from raft_engine.common.certificates import utc
from raft_engine.common.tls import TlsFileError
from raft_engine.errors import TransportError
from raft_engine.transport.bootstrap import bootstrap_call
from raft_engine.transport.credentials import NodeTls, TlsSettings, load_tls
from raft_engine.transport.forwarding import ForwardingConnection
from raft_engine.transport.listener import Listener
from raft_engine.transport.tcp import TcpTransport
from raft_engine.transport.tls import TlsLayer
from raft_engine.types.bootstrap import BootstrapQuery, BootstrapReply, BootstrapState
from raft_engine.types.log_id import BEFORE_LOG
from raft_engine.types.outcomes import WriteOutcome
from tests.certificates import CLIENT, DAY, SERVER, Authority
from tests.messages import mentions
from tests.transport.peers import CLUSTER, CLUSTER_ID, Recorder, address, answer, peer, request

pytestmark = pytest.mark.slow

ALICE, BOB, CAROL = peer(1), peer(2), peer(3)


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    made = Authority(tmp_path_factory.mktemp("ca"))
    for number in (1, 2, 3):
        made.node(number)
    return made


def settings_of(authority, node_id: int, file: str | None = None, **changes) -> TlsSettings:
    file = file or f"node-{node_id}"
    folder = authority.folder
    fields = {"cert": folder / f"{file}.crt", "key": folder / f"{file}.key", "ca": authority.file, "domain": CLUSTER}
    return TlsSettings(**fields | changes)


def tls_of(authority, node_id: int, file: str | None = None, **changes) -> NodeTls:
    return NodeTls(load_tls(settings_of(authority, node_id, file, **changes), node_id))


class Node:
    def __init__(self, me, tls: NodeTls | None, **settings) -> None:
        self.me, self.tls = me, tls or NodeTls()
        self.transport = TcpTransport(
            CLUSTER, CLUSTER_ID, me, "127.0.0.1:0", tls=self.tls, **{"backoff_min_ms": 1, "backoff_max_ms": 20} | settings
        )
        self.events = Recorder(self._answer)

    def _answer(self, sender, message) -> None:
        if type(message) is type(request(1)):
            self.transport.send(sender, answer(message.request_id))

    async def dial(self, other: Node) -> None:
        self.transport.set_peers({other.me: address(other.transport.listening_on)})

    async def ask(self, other: Node, number: int) -> None:
        """Wait for the answer to a request, which must not be lost."""
        self.transport.send(other.me, request(number))
        while (other.me, answer(number)) != await self.events.messages.get():
            pass  # a request of the other node

    def link_to(self, other: Node):
        return self.transport._links[other.me][0]


@pytest_asyncio.fixture
async def start():
    started = []

    async def start_one(me, tls=None, **settings) -> Node:
        node = Node(me, tls, **settings)
        await node.transport.start(node.events)
        started.append(node)
        return node

    async with asyncio.timeout(20):
        yield start_one
        for node in started:
            await node.transport.close()


async def connected(node: Node, other: Node) -> None:
    await node.dial(other)
    assert await node.events.connections.get() == other.me


async def refusal(node: Node, other: Node) -> str:
    await node.dial(other)
    return (await node.events.losses.get())[1]


async def test_messages_go_both_ways_and_both_know_the_certificate(start, authority):
    alice, bob = await start(ALICE, tls_of(authority, 1)), await start(BOB, tls_of(authority, 2))
    await connected(alice, bob)
    for number in range(100):
        await alice.ask(bob, number)
    assert alice.tls.peers[2].hosts[0] == "node-2.demo"
    assert bob.tls.peers[1].hosts[0] == "node-1.demo"


async def test_the_certificate_of_another_node_makes_no_peer(start, authority):
    """Bob's key in Carol's hands does not make her Alice, nor a node of her own id."""
    alice = await start(ALICE, tls_of(authority, 1))
    carol = await start(CAROL, NodeTls(load_tls(settings_of(authority, 2), 2)))
    assert "node 3: its certificate does not name node-3.demo, only node-2.demo" in await refusal(carol, alice)
    assert "its certificate does not name node-3.demo, only node-2.demo" in await refusal(alice, carol)
    assert alice.tls.failures[3].reason == "wrong_name"
    assert alice.events.messages.empty()


@pytest.mark.parametrize(
    ("names", "purposes"), [(["client-alice.demo"], CLIENT), (["*.demo"], None), (["node-2.other"], None), ([], None)]
)
async def test_a_certificate_without_the_exact_name_is_no_peer(start, authority, names, purposes):
    """Not even if its owner has switched all checks off."""
    alice = await start(ALICE, tls_of(authority, 1))
    loaded = tls_of(authority, 2).loaded
    cert, key = authority.issue("stranger", *names, **{"purposes": purposes} if purposes else {})
    loaded.peers_out.load_cert_chain(cert, key)
    bob = await start(BOB, NodeTls(loaded))
    assert "does not name node-2.demo" in await refusal(bob, alice)
    for call in (
        bootstrap_call(alice.transport.listening_on, CLUSTER, BootstrapQuery(CLUSTER), 20, bob.tls),
        ForwardingConnection(alice.transport.listening_on, bob.tls).open(CLUSTER, CLUSTER_ID),
    ):
        with pytest.raises(TransportError, match=r"does not name node-ID\.demo"):
            await call


async def test_plaintext_is_refused_with_the_reason(start, authority):
    alice, bob = await start(ALICE, tls_of(authority, 1)), await start(BOB)
    assert "only TLS" in await refusal(bob, alice)
    assert "first byte" in await refusal(alice, bob)
    assert alice.tls.refused == {("raft", "plaintext"): alice.tls.refused.total()}


async def test_the_refused_side_receives_the_reason(start, authority):
    late = Authority(authority.folder / "late", "late authority")
    late.node(2)
    alice, bob = await start(ALICE, tls_of(authority, 1)), await start(BOB, tls_of(late, 2))
    assert mentions(await refusal(alice, bob), "CN=late authority", "not known")
    both = authority.folder / "both.crt"
    both.write_bytes(authority.pem + late.pem)
    carol = await start(BOB, tls_of(late, 2, ca=both))
    assert "does not know the CA (CN=late authority)" in await refusal(carol, alice)


async def test_an_expired_peer_is_named_with_its_date(start, authority, tmp_path):
    own = Authority(tmp_path)
    own.node(1)
    own.node(2, begins=-9 * DAY, ends=-DAY)
    alice, bob = await start(ALICE, tls_of(own, 1)), await start(BOB, tls_of(own, 2))
    why = await refusal(alice, bob)
    assert f"expired on {utc(bob.tls.loaded.own.chain[0].not_after)}; this machine's clock says" in why
    assert alice.tls.failures[2].reason == "expired"
    assert "as expired, valid until" in await refusal(bob, alice)


async def test_a_refused_certificate_is_no_peer(start, authority):
    bob = await start(BOB, tls_of(authority, 2))
    mark = bob.tls.loaded.own.chain[0].fingerprint
    alice = await start(ALICE, tls_of(authority, 1, refuse=frozenset({mark})))
    assert "tls.refuse" in await refusal(bob, alice)
    assert "tls.refuse" in await refusal(alice, bob)
    assert alice.tls.failures[2].reason == "refused_certificate"
    alice.tls.use(tls_of(authority, 1).loaded)
    assert await alice.events.connections.get() == BOB
    assert alice.tls.failures == {}


async def test_bootstrap_requests_and_forwarded_writes_take_tls(start, authority):
    reply = BootstrapReply(ALICE.node_id, ALICE.incarnation, BootstrapState.BLANK, "", None)
    alice = await start(
        ALICE,
        tls_of(authority, 1),
        bootstrap=lambda _: reply,
        forwarded=lambda _data, done: done(WriteOutcome(BEFORE_LOG, None)),
    )
    tls = tls_of(authority, 2)
    assert reply == await bootstrap_call(alice.transport.listening_on, CLUSTER, BootstrapQuery(CLUSTER), 20, tls)
    connection = ForwardingConnection(alice.transport.listening_on, tls)
    await connection.open(CLUSTER, CLUSTER_ID)
    assert (await connection.write(b"x")).log_id == BEFORE_LOG
    tls.use(tls.loaded)
    assert connection.is_reusable
    tls.use(None)
    assert not connection.is_reusable
    connection.retire()


# --- changes under way: no connection is lost ---


async def until_renewed(node: Node, other: Node, *, is_tls: bool) -> None:
    """Return when the link is up to date, while messages go on."""
    number = 1000
    while node.link_to(other).is_outdated or (node.link_to(other).connection.certificate is not None) != is_tls:
        await node.ask(other, number)
        number += 1
    await node.ask(other, 1)


async def test_plaintext_becomes_tls_and_back_without_a_lost_connection(start, authority):
    alice, bob = await start(ALICE), await start(BOB)
    await connected(alice, bob)
    await connected(bob, alice)
    alice.tls.use(load_tls(settings_of(authority, 1, mode="allow"), 1))
    await until_renewed(alice, bob, is_tls=False)
    bob.tls.use(load_tls(settings_of(authority, 2, mode="allow"), 2))
    await until_renewed(bob, alice, is_tls=True)
    await until_renewed(alice, bob, is_tls=True)
    for node in (alice, bob):
        node.tls.use(load_tls(settings_of(authority, node.me.node_id), node.me.node_id))
    await until_renewed(alice, bob, is_tls=True)
    await until_renewed(bob, alice, is_tls=True)
    for node in (alice, bob):
        node.tls.use(load_tls(settings_of(authority, node.me.node_id, mode="allow"), node.me.node_id))
    alice.tls.use(None)
    await until_renewed(alice, bob, is_tls=False)
    bob.tls.use(None)
    await until_renewed(bob, alice, is_tls=False)
    assert alice.events.losses.empty()
    assert bob.events.losses.empty()


async def test_a_link_that_ends_while_it_is_renewed_stays_ended(start, authority):
    alice, bob = await start(ALICE, tls_of(authority, 1)), await start(BOB, tls_of(authority, 2))
    await connected(alice, bob)
    link = alice.link_to(bob)
    renewing = asyncio.create_task(link.renew())
    await asyncio.sleep(0)
    alice.transport.set_peers({})
    assert await renewing != ""
    assert link.connection is None
    assert alice.events.connections.empty()


async def test_another_authority_takes_over_without_a_lost_connection(start, authority, tmp_path):
    other = Authority(tmp_path, "other")
    both = tmp_path / "both.crt"
    both.write_bytes(authority.pem + other.pem)
    alice, bob = await start(ALICE, tls_of(authority, 1)), await start(BOB, tls_of(authority, 2))
    await connected(alice, bob)
    await connected(bob, alice)
    for number in (1, 2):
        other.node(number)
    for changes in (
        lambda n: settings_of(authority, n, ca=both),
        lambda n: settings_of(other, n, ca=both),
        lambda n: settings_of(other, n),
    ):
        for node, opposite in ((alice, bob), (bob, alice)):
            node.tls.use(load_tls(changes(node.me.node_id), node.me.node_id))
            await until_renewed(node, opposite, is_tls=True)
    assert alice.tls.peers[2].issuer == bob.tls.peers[1].issuer == "CN=other"
    assert alice.events.losses.empty()
    assert bob.events.losses.empty()


async def test_a_certificate_that_is_refused_later_loses_its_connections(start, authority):
    alice, bob = await start(ALICE, tls_of(authority, 1)), await start(BOB, tls_of(authority, 2))
    await connected(alice, bob)
    await connected(bob, alice)
    mark = bob.tls.loaded.own.chain[0].fingerprint
    alice.tls.use(load_tls(settings_of(authority, 1, refuse=frozenset({mark})), 1))
    assert "tls.refuse" in (await alice.events.losses.get())[1]
    await bob.events.losses.get()


async def test_a_removed_authority_ends_the_connections_of_its_certificates(start, authority, tmp_path):
    other = Authority(tmp_path, "other")
    both = tmp_path / "both.crt"
    both.write_bytes(authority.pem + other.pem)
    other.node(2)
    alice, bob = await start(ALICE, tls_of(authority, 1, ca=both)), await start(BOB, tls_of(other, 2, ca=both))
    await connected(alice, bob)
    await connected(bob, alice)
    alice.tls.use(load_tls(settings_of(authority, 1), 1))
    assert "not known here" in (await alice.events.losses.get())[1]
    await bob.events.losses.get()


@pytest.mark.parametrize("side", ["dialer", "listener"])
async def test_an_authority_that_is_removed_during_a_handshake_admits_no_peer(start, authority, tmp_path, monkeypatch, side):
    other = Authority(tmp_path, "other")
    other.node(1)
    replacement = tls_of(other, 1).loaded
    alice = await start(ALICE, tls_of(authority, 1))
    bob = await start(BOB, tls_of(authority, 2))
    owner, method = (TlsLayer, "_start_protocol") if side == "dialer" else (Listener, "_on_hello")
    proceed = getattr(owner, method)

    def replace_and_proceed(*arguments):
        alice.tls.use(replacement)
        proceed(*arguments)

    monkeypatch.setattr(owner, method, replace_and_proceed)
    dialer, listener = (alice, bob) if side == "dialer" else (bob, alice)
    with pytest.raises(TransportError):
        await bootstrap_call(listener.transport.listening_on, CLUSTER, BootstrapQuery(CLUSTER), 20, dialer.tls)
    assert "not accepted any more" in alice.tls.why_distrusted(bob.tls.loaded.own.chain[0], 2)


@pytest.mark.parametrize("is_same", [True, False])
def test_trust_outlasts_a_time_without_tls_only_with_the_same_authority(authority, tmp_path, is_same):
    other = Authority(tmp_path, "other")
    other.node(1)
    tls = tls_of(authority, 1)
    context = tls.loaded.clients_in
    certificate = tls_of(authority, 2).loaded.own.chain[0]
    tls.met(certificate, 2)
    tls.use(None)
    tls.use(tls_of(authority if is_same else other, 1).loaded)
    assert tls.accepts_client(context, has_certificate=True) == is_same
    assert (tls.why_distrusted(certificate, 2) == "") == is_same


# --- loading ---


@pytest.mark.parametrize(
    ("how", "why"),
    [
        ({"purposes": CLIENT}, "this use"),
        ({"purposes": SERVER}, "this use"),
        ({}, "does not name node-9.demo, only node-1.demo"),
    ],
)
def test_what_peers_would_refuse_is_not_loaded(authority, tmp_path, how, why):
    own = Authority(tmp_path)
    own.node(1, **how)
    with pytest.raises(TlsFileError, match=why):
        load_tls(settings_of(own, 1), 9)


def test_a_certificate_of_another_authority_is_not_loaded(authority, tmp_path):
    own = Authority(tmp_path, "other")
    own.node(1)
    with pytest.raises(TlsFileError, match="CN=other, which is not known here"):
        load_tls(msgspec.structs.replace(settings_of(own, 1), ca=authority.file), 1)


def test_an_expired_certificate_is_loaded(tmp_path):
    own = Authority(tmp_path)
    own.node(1, begins=-9 * DAY, ends=-DAY)
    assert load_tls(settings_of(own, 1), 1).own.chain[0].not_after < time.time()
