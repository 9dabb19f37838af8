"""TLS with real processes: the replies to curl and openssl, and settings that change under writers
without an election or a lost write.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import signal
import subprocess
import time

import pytest

from raft_engine.common.tls import client_context, read_credentials
from raft_engine.management.admission import SILENT_S
from tests.acceptance.cluster import Load, missing, wait_until
from tests.acceptance.tls_files import Files
from tests.certificates import DAY

pytestmark = pytest.mark.full


def curl(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["curl", "-sS", "-m", "20", *arguments], capture_output=True, text=True, check=False)


@pytest.mark.slow
def test_three_nodes_speak_only_tls_and_say_so(make_cluster):
    cluster = make_cluster(3)
    files = Files(cluster)
    files.write(files.old, files.old.file)
    files.old.client("alice")
    late = [str(path) for path in files.old.client("late", begins=-9 * DAY, ends=-DAY)]
    tokens = cluster.directory / "tokens"
    tokens.write_text("admin alice cert:client-alice.demo\n")
    tokens.chmod(0o600)
    alice = client_context(
        read_credentials(files.old.folder / "client-alice.crt", files.old.folder / "client-alice.key", files.old.file)
    )
    for node in cluster:
        node.extra += f'[security]\ntokens = "{tokens}"\n'
        cluster.write_config(node)
        node.speak(alice)
    cluster.begin()
    files.until_linked(tls=True)
    cluster.put("key", b"value")
    assert cluster[3].read("key") == b"value"

    url, trusted = cluster[1].url, ("--cacert", str(files.old.file))
    reply = curl(url.replace("https", "http") + "/v1/status")
    assert json.loads(reply.stdout)["hint"] == "use https://"
    assert json.loads(curl(*trusted, url + "/v1/status").stdout)["code"] == "unauthorized"
    assert "certificate" in curl(url + "/v1/status").stderr
    assert "alert certificate expired" in curl(*trusted, "--cert", late[0], "--key", late[1], url + "/v1/status").stderr
    # the certificate of a node is no operator
    node = [str(files.old.folder / f"node-2.{end}") for end in ("crt", "key")]
    own = (*trusted, "--cert", node[0], "--key", node[1])
    assert json.loads(curl(*own, url + "/v1/status").stdout)["tls"]["mode"] == "require"
    assert json.loads(curl(*own, "-X", "POST", url + "/v1/trigger/elect").stdout)["code"] == "forbidden"
    raft = subprocess.run(
        ["openssl", "s_client", "-ign_eof", "-connect", cluster[1].raft_address, "-CAfile", str(files.old.file)],
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    assert "certificate required" in raft.stderr
    refused = cluster[1].client.get("/metrics").text
    for line in (
        'raft_tls_refused_total{port="management",reason="expired"} 1',
        'raft_tls_refused_total{port="management",reason="plaintext"} 1',
        'raft_tls_refused_total{port="raft",reason="no_certificate"} 1',
        'raft_tls_not_after_seconds{which="peer",node="2"',
        'raft_tls_renewal_due_seconds{which="peer",node="2"',
    ):
        assert line in refused


def test_plaintext_becomes_tls_and_the_authority_changes_under_writers(make_cluster):
    cluster = make_cluster(3)
    files = Files(cluster)
    cluster.begin()
    begun = cluster.leader().status()
    with Load(cluster, "w", tls=files.clients) as load:
        load.more(50)
        files.write(files.old, files.old.file, "allow")
        files.hang_up(lambda status: status["tls"] is not None, "uses TLS")
        files.until_linked(tls=True)
        for node in cluster:
            node.speak(files.clients)
        load.more(50)
        files.write(files.old, files.old.file)
        files.hang_up(lambda status: status["tls"]["mode"] == "require", "requires TLS")
        load.more(50)
        for authority, ca in ((files.old, files.both), (files.new, files.both), (files.new, files.new.file)):
            files.write(authority, ca)
            files.hang_up(
                lambda status, authority=authority, ca=ca: (
                    status["tls"]["certificate"]["issuer"] == f"CN={authority.folder.name}"
                    and len(status["tls"]["authorities"]) == ca.read_bytes().count(b"BEGIN")
                ),
                f"uses {ca}",
            )
            files.until_linked(tls=True)
            load.more(50)
        files.write(files.new, files.new.file, "allow")
        files.hang_up(lambda status: status["tls"]["mode"] == "allow", "allows plaintext")
        for node in cluster:
            node.extra = ""
            cluster.write_config(node)
            node.process.send_signal(signal.SIGHUP)
            node.speak(None)
            wait_until(lambda node=node: node.answers() and node.status()["tls"] is None, "speaks no TLS")
        load.more(50)
    ended = cluster.leader().status()
    assert (ended["leader"], ended["term"]) == (begun["leader"], begun["term"])
    assert {node.status()["boot_count"] for node in cluster} == {1}
    assert missing(load, cluster[1]) == []


def test_a_renewed_certificate_is_used_without_a_signal_and_a_wrong_one_changes_nothing(make_cluster):
    cluster = make_cluster(1)
    files = Files(cluster)
    files.write(files.old, files.old.file)
    cluster[1].speak(files.clients)
    cluster.begin()
    first = cluster[1].status()["tls"]["certificate"]["fingerprint"]
    files.old.node(1)
    second = wait_until(
        lambda: (found := cluster[1].status()["tls"]["certificate"]["fingerprint"]) != first and found, "it is renewed"
    )
    other = files.old.issue("other", "node-2.demo")
    (files.old.folder / "node-1.key").write_bytes(other[1].read_bytes())
    alarm = wait_until(
        lambda: next((a for a in cluster[1].status()["alarms"] if a["code"] == "certificates_not_loaded"), None), "the alarm"
    )
    assert "node-1.key is not the key of" in alarm["detail"]
    assert cluster[1].status()["tls"]["certificate"]["fingerprint"] == second


def test_everything_has_expired_and_the_cluster_is_repaired(make_cluster):
    cluster = make_cluster(3)
    files = Files(cluster)
    for node in cluster:
        files.old.node(node.node_id, begins=-9 * DAY, ends=-DAY)
    files.write(files.old, files.old.file)
    trusting = client_context(read_credentials(None, None, files.old.file), accept_expired=True)
    for node in cluster:
        node.speak(trusting)
    cluster.start()
    assert {"certificate_expired"} <= {alarm["code"] for alarm in cluster[1].status()["alarms"]}
    files.write(files.old, files.old.file, accept_expired=True)
    for node in cluster:
        node.process.send_signal(signal.SIGHUP)
    cluster.init(cluster.members)
    cluster.put("key", b"value")


def test_a_renewed_certificate_replaces_a_refused_one_under_writers(make_cluster):
    """As after the theft of a node's key: also if that node leads."""
    cluster = make_cluster(3)
    files = Files(cluster)
    files.write(files.old, files.old.file)
    for node in cluster:
        node.speak(files.clients)
    cluster.begin()
    files.until_linked(tls=True)
    leader = cluster.leader()
    term, stolen = leader.status()["term"], leader.status()["tls"]["certificate"]["fingerprint"]
    with Load(cluster, "w", tls=files.clients) as load:
        load.more(50)
        files.old.node(leader.node_id)
        leader.process.send_signal(signal.SIGHUP)
        wait_until(lambda: leader.status()["tls"]["certificate"]["fingerprint"] != stolen, "it is renewed")
        files.write(files.old, files.old.file, refuse=[stolen])
        for node in cluster:
            node.process.send_signal(signal.SIGHUP)
        load.more(50)
        wait_until(
            lambda: all(
                node.status()["tls"]["peers"][str(leader.node_id)]["fingerprint"] != stolen
                for node in cluster
                if node is not leader
            ),
            "nobody uses the refused certificate",
        )
        files.until_linked(tls=True)
        load.more(50)
    assert (cluster.leader().node_id, leader.status()["term"]) == (leader.node_id, term)
    assert missing(load, cluster[1]) == []


def test_256_clients_at_once_cause_no_election(make_cluster):
    """That heartbeats get their turn between handshakes is counted, not timed, in tests/transport/test_tls.py."""
    cluster = make_cluster(3, election_timeout_min_ms=10_000, election_timeout_max_ms=20_000)
    files = Files(cluster)
    files.write(files.old, files.old.file)
    for node in cluster:
        node.speak(files.clients)
    cluster.begin()
    leader = cluster.leader()
    term = leader.status()["term"]

    async def probe() -> bytes:
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", leader.management_port, ssl=files.clients, ssl_handshake_timeout=60
        )
        writer.write(b"GET /livez HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")
        reply = await reader.read()
        writer.close()
        return reply.partition(b" ")[2][:3]

    async def client() -> bytes:
        """On an overloaded machine this loop keeps some connections silent for so long that the node drops them."""
        begun = time.monotonic()
        with contextlib.suppress(ConnectionError):
            if status := await probe():
                return status
        return await probe() if time.monotonic() - begun >= SILENT_S else b"dropped early"

    async def all_at_once() -> set[bytes]:
        return set(await asyncio.gather(*(client() for _ in range(256))))

    assert asyncio.run(all_at_once()) == {b"200"}
    assert leader.status()["term"] == term
