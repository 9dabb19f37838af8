"""A cluster that requires TLS stores and hands out no http:// URL, and one that has stored such a URL
is mended by the command that doctor prints.
"""

from __future__ import annotations

import json
import shlex

import pytest

from tests.acceptance.tls_files import Files

pytestmark = pytest.mark.full


def stored(cluster) -> dict[int, str]:
    return {int(node): address["management"] for node, address in cluster.leader().status()["membership"]["nodes"].items()}


def test_new_members_get_https_however_they_are_named(lived_in):
    five, _six, seven = lived_in.start_empty(5, 6, 7)
    lived_in.raftctl("member", "add", five.url.removeprefix("https://"), "--yes")
    lived_in.raftctl("member", "add", lived_in.address(6).replace("https:", "http:"), "--yes")
    body = {"id": 7, "raft": seven.raft_address, "management": seven.url.replace("https:", "http:")}
    lived_in.ask_leader("/v1/membership/learners", body, among=[1, 2, 3])
    lived_in.ask_leader("/v1/membership/addresses", body, among=[1, 2, 3])
    assert {node.node_id: node.url for node in lived_in} == stored(lived_in)
    lived_in.shrink()
    assert all(node.status()["tls"]["peers"].keys() <= {"1", "2", "3"} for node in lived_in)


def test_stored_plaintext_urls_are_not_handed_out_and_doctor_mends_them(make_cluster):
    cluster = make_cluster(3)
    files = Files(cluster)
    cluster.begin()
    files.write(files.old, files.old.file, "allow")
    files.hang_up(lambda status: status["tls"] is not None, "uses TLS")
    files.until_linked(tls=True)
    files.write(files.old, files.old.file)
    for node in cluster:
        node.speak(files.clients)
    files.hang_up(lambda status: status["tls"]["mode"] == "require", "requires TLS")
    leader = cluster.leader()
    follower = next(node for node in cluster if node is not leader)
    assert stored(cluster)[leader.node_id].startswith("http:")
    reply = follower.client.put("/v1/kv/k?forward=redirect", content=b"v", follow_redirects=False)
    assert reply.headers["location"].startswith(f"{leader.url}/")
    assert leader.status()["advertised"]["management"] == leader.url

    trust = ("--cacert", str(files.old.file))
    findings = json.loads(cluster.raftctl("doctor", "-o", "json", *trust, code=10).stdout)["data"]["findings"]
    for finding in findings:
        if finding["rule"] == "tls-addresses":
            cluster.raftctl(*shlex.split(finding["fix"])[1:], "--yes", *trust)
    assert {node.node_id: node.url for node in cluster} == stored(cluster)
