"""What a node refuses although its own tokens file admits it: revoked credentials, former nodes, and reads after a removal."""

from __future__ import annotations

import asyncio
import socket
import ssl

import httpx
import msgspec
import pytest

from raft_engine.errors import TransportError
from raft_engine.lifecycle import learner_removal
from raft_engine.management.protocol.access import Security, Token, load_tokens
from raft_engine.server import decommissioned, peer_revocations
from raft_engine.server.decommissioned import Decommissioned
from raft_engine.server.peer_revocations import ASK_REVOKED, PeerRevocations
from raft_engine.types.comparison import DigestAnswer
from raft_engine.types.metrics import Alarm
from raftctl.credentials.certificate_folder import CertificateFolder, wanted_client, wanted_node
from raftctl.credentials.tokens import new_token
from tests.management.fakes import leader_metrics
from tests.polling import until
from tests.server.node_cluster import Cluster, hand_over

pytestmark = pytest.mark.slow

ADMIN, BOB = new_token("admin", "ann"), new_token("read", "bob")
REVOKED = f"# revoked: {BOB.line.id}"
STALE = "/v1/kv/a?consistency=stale"


class Secured(Cluster):
    """Three nodes with TLS, each with a tokens file of its own."""

    def __init__(self, path):
        super().__init__(path, 3, 0)
        self.folder = CertificateFolder(path / "certs")
        self.folder.make_authority("demo")
        self.folder.issue([*(wanted_node(node, ["127.0.0.1"]) for node in (1, 2, 3)), wanted_client("eve", role="read")])
        for node in (1, 2, 3):
            self.write_tokens(node, BOB.line, *self.folder.tokens())
            tls = f'[tls]\ncert = "certs/node-{node}.crt"\nkey = "certs/node-{node}.key"\nca = "certs/ca.crt"\n'
            text = self.files.path(node).read_text().replace("http://", "https://")
            self.files.path(node).write_text(f'{text}{tls}[security]\ntokens = "tokens-{node}"\n')

    def write_tokens(self, node, *lines):
        new = self.path / "new"
        new.write_text("".join(f"{line}\n" for line in (ADMIN.line, *lines)))
        new.chmod(0o600)
        return new.replace(self.path / f"tokens-{node}")

    async def deliver(self, nodes, *lines):
        for node in nodes:
            wanted = load_tokens(self.write_tokens(node, *lines))
            if running := self.nodes.get(node):
                await until(lambda: (running.security.tokens, running.security.notes) == wanted)  # noqa: B023

    def url(self, number, path):
        return self.files.addresses[number].management.replace("http:", "https:") + path

    async def ask(self, method, number, path, token=ADMIN, **options):
        options["headers"] = {"Authorization": f"Bearer {token.secret}"}
        return await self.http.request(method, self.url(number, path), **options)

    async def status_for_bob(self, number):
        return (await self.ask("GET", number, STALE, BOB)).status_code

    async def status_for(self, stem, number):
        context = ssl.create_default_context(cafile=self.folder.certificate("ca"))
        context.load_cert_chain(self.folder.certificate(stem), self.folder.key(stem))
        async with httpx.AsyncClient(verify=context, trust_env=False, timeout=30) as client:
            return (await client.get(self.url(number, "/v1/status"))).status_code

    async def change(self, method, path, **options):
        """Change the members through node 1."""
        await until(self.leader)
        if self.leader() != 1:
            await self.nodes[self.leader()].raft.trigger.transfer_leader(1, wait_s=30)
        (await self.ask(method, 1, f"/v1/membership/{path}?wait=30s", **options)).raise_for_status()

    async def remove_3(self):
        await self.change("POST", "voters", json={"remove": [3]})

    async def add_3(self):
        address = {"raft": self.files.addresses[3].raft, "management": self.url(3, "")}
        await self.change("POST", "learners", json={"id": 3, **address})


@pytest.fixture
async def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(peer_revocations, "ASK_INTERVAL_S", 0.05)
    monkeypatch.setattr(learner_removal, "ASK_INTERVAL_S", 0.05)
    monkeypatch.setattr(decommissioned, "PATIENCE_MIN_S", 3600)
    cluster = Secured(tmp_path)
    await cluster.start()
    await cluster.put("a", b"1")
    yield cluster
    await cluster.stop()
    await cluster.http.aclose()


# -- revocations that a node has missed ------------------------------------------------------------


@pytest.fixture
async def missed(cluster, monkeypatch):
    """Bob's token and Eve's certificate were revoked while node 3 was off."""
    monkeypatch.setattr(peer_revocations, "START_DELAY_MAX_S", 60)
    await cluster.stop(3)
    await cluster.deliver((1, 2), REVOKED, f"# revoked: {cluster.folder.tokens()[0]}")
    return cluster


async def test_a_returning_node_refuses_what_was_revoked_from_its_first_request(missed):
    await missed.start(3)
    assert (await missed.status_for_bob(3), await missed.status_for("client-eve", 3)) == (401, 401)
    assert (await missed.ask("GET", 3, "/v1/status")).status_code == 200


async def test_a_node_whose_engine_stays_stopped_learns_them_too(missed):
    missed.nodes[3] = await missed.files.open(3, starts_engine=False)
    assert await missed.status_for_bob(3) == 401


async def test_a_node_that_starts_first_learns_them_later_and_passes_nothing_on(missed):
    await missed.stop()
    await missed.start(3)
    assert await missed.status_for("client-eve", 3) == 200
    await missed.start(1)
    await until(lambda: missed.nodes[3].security.refused_ids)
    await missed.stop(1)
    assert await missed.status_for_bob(3) == 401
    answer = await missed.nodes[3]._answer_member(ASK_REVOKED)
    assert msgspec.json.decode(answer) == {"revoked": []}


@pytest.mark.parametrize("reached", [(1, 2), (3,)], ids=["the peers", "the node"])
async def test_a_mistaken_revocation_is_undone_by_a_new_file(missed, reached):
    await missed.start(3)
    await missed.deliver(reached, REVOKED, BOB.line)
    await until(lambda: BOB.line.id not in missed.nodes[3].security.refused_ids)
    assert await missed.status_for_bob(3) == 200


async def test_a_node_whose_credentials_are_all_revoked_admits_nobody(missed):
    for node in (1, 2):
        ids = [one.line.id for one in load_tokens(missed.path / "tokens-3").tokens]
        (missed.path / f"tokens-{node}").write_text(
            f"{new_token('admin', 'new').line}\n" + "".join(f"# revoked: {one}\n" for one in ids)
        )
    await until(lambda: ADMIN.line.id in missed.nodes[1].security.notes.revoked)
    await missed.start(3)
    assert (await missed.ask("GET", 3, STALE)).status_code == 401
    assert (await missed.http.get(missed.url(3, STALE))).status_code == 401


async def test_a_peer_that_hangs_does_not_keep_a_node_from_serving(cluster):
    await cluster.stop()
    host, _, port = cluster.files.addresses[1].raft.rpartition(":")
    with socket.create_server((host, int(port))):
        await cluster.start(3)
        assert await cluster.status_for("client-eve", 3) == 200


@pytest.mark.parametrize("answer", [b"null", msgspec.json.encode(DigestAnswer(has_passed=True))])
async def test_the_answer_of_0_9_0_revokes_nothing_and_is_asked_for_once(answer, monkeypatch):
    monkeypatch.setattr(peer_revocations, "ASK_INTERVAL_S", 0)
    rounds, asked = [], []

    async def ask(node_id, _address, _question):
        asked.append(node_id)
        return answer

    own = Security(frozenset(), (Token.of(BOB.line),))
    revocations = PeerRevocations(own, lambda: rounds.append(1) or {2: None}, ask, lambda: None)
    asking = asyncio.create_task(revocations.keep_asking())
    await until(lambda: len(rounds) > 2)
    asking.cancel()
    assert (asked, revocations.ids) == ([2], frozenset())


# -- removed nodes ---------------------------------------------------------------------------------

NOTE = "# decommissioned: node 3"


async def statuses_of_reads(cluster, backup_id):
    requests = [
        cluster.ask("GET", 3, STALE),
        cluster.ask("GET", 3, "/v1/kv?consistency=stale"),
        cluster.ask("GET", 3, "/v1/digest"),
        cluster.ask("GET", 3, f"/v1/backup/{backup_id}"),
        cluster.ask("POST", 3, "/v1/backup", json={"stale": True}),
        cluster.ask("POST", 3, "/v1/backup-stream", json={"stale": True}),
    ]
    return {(await request).status_code for request in requests}


async def test_a_removed_node_serves_no_data_until_it_is_added_again(cluster):
    backup_id = (await cluster.ask("POST", 3, "/v1/backup", json={"stale": True})).json()["id"]
    await cluster.remove_3()
    await until(lambda: cluster.nodes[3].is_removed)
    assert await statuses_of_reads(cluster, backup_id) == {503}
    assert "was removed" in (await cluster.ask("GET", 3, "/v1/kv/a")).json()["detail"]
    await cluster.add_3()
    await until(lambda: not cluster.nodes[3].is_removed)
    assert await cluster.status_for_bob(3) == 200


async def test_a_removed_learner_serves_no_data_until_it_is_added_again(cluster):
    await cluster.change("POST", "voters", json={"voters": [1, 2], "retain": True})
    await until(lambda: 3 not in cluster.nodes[3].raft.metrics().membership.membership.voter_ids())
    await cluster.change("DELETE", "3")
    await until(lambda: "removed" in cluster.alarms(3))
    assert await cluster.status_for_bob(3) == 503
    await cluster.add_3()
    await until(lambda: not cluster.nodes[3].is_removed)
    assert await cluster.status_for_bob(3) == 200


async def test_a_removed_node_serves_no_digest_with_its_engine_stopped(cluster):
    await cluster.remove_3()
    await until(lambda: cluster.nodes[3].is_removed)
    await cluster.nodes[3].stop_raft()
    assert (await cluster.ask("GET", 3, "/v1/digest")).json()["code"] == "recovering"


async def test_a_decommissioned_node_is_refused_at_both_ports_until_it_is_added_again(cluster):
    await cluster.stop(3)
    await cluster.remove_3()
    await cluster.deliver((1, 2), NOTE)
    await until(lambda: all(cluster.nodes[node].security.refused_nodes for node in (1, 2)))
    await cluster.start(3)
    assert (await cluster.status_for_bob(3), "removed" in cluster.alarms(3)) == (503, True)
    assert (await cluster.status_for("node-3", 1), await cluster.status_for("node-2", 1)) == (401, 200)
    with pytest.raises(TransportError, match="decommissioned"):
        await cluster.nodes[3].member.ask_status(1, cluster.files.addresses[1])

    await cluster.add_3()
    await cluster.put("a", b"2")
    await until(lambda: not cluster.nodes[1].security.refused_nodes)
    assert (await cluster.ask("GET", 3, STALE)).content == b"2"
    assert await cluster.status_for("node-3", 1) == 200


async def test_a_new_note_closes_the_open_connections(cluster):
    await cluster.remove_3()
    await cluster.deliver((1, 2), NOTE)
    await until(lambda: cluster.nodes[3].tls.decommissioned_by == {1, 2})


async def test_a_wrong_note_leaves_a_member_alone(cluster):
    await cluster.stop()
    await cluster.deliver((1, 2, 3), NOTE)
    await cluster.start()
    await cluster.put("a", b"2")
    if cluster.leader() != 3:
        await hand_over(cluster, 3)
    await cluster.put("a", b"3")
    assert await cluster.status_for("node-3", 1) == 200


async def test_a_node_that_has_missed_the_return_of_a_member_finds_it(cluster, monkeypatch):
    """Node 2 has the note and the members 1 and 2. Only node 3 runs, and needs its vote."""
    await cluster.remove_3()
    await cluster.change("POST", "voters", json={"voters": [1], "retain": True})
    await cluster.stop(2)
    await cluster.deliver((2,), NOTE)
    await cluster.add_3()
    await cluster.change("POST", "voters", json={"voters": [3], "retain": True})
    await cluster.stop(1)
    await cluster.put("a", b"2")
    monkeypatch.setattr(decommissioned, "PATIENCE_MIN_S", 0)
    await cluster.start(2)
    await until(lambda: cluster.nodes[2].store.get(b"a")[0] == b"2")


@pytest.mark.parametrize(
    ("changes", "after_s", "refused"),
    [
        ({}, 7200, {9}),
        ({"leader": 9}, 0, set()),
        ({"leader": None}, 1, {9}),
        ({"leader": None}, 7200, set()),
        ({"alarms": (Alarm("no_quorum", ""),)}, 7200, set()),
    ],
)
def test_a_note_counts_only_while_the_node_knows_the_members(changes, after_s, refused):
    times = iter((0, after_s))
    notes = Decommissioned(lambda: 300, lambda: next(times))
    assert notes.refused(frozenset({1, 9}), msgspec.structs.replace(leader_metrics(), **changes)) == refused
