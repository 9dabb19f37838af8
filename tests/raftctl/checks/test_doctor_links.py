"""What raftctl says about a cluster without a leader, about broken links, and about host names that lead elsewhere."""

from __future__ import annotations

import itertools

import httpx
import pytest

from raftctl.commands.observe import doctor as command
from tests.messages import mentions
from tests.raftctl.fake_cluster import REFUSED, log_id, node_of, problem

ALL_LINKS = list(itertools.permutations((1, 2, 3), 2))


@pytest.fixture(autouse=True)
def _at_once(monkeypatch):
    monkeypatch.setattr(command, "_POLL_AGAIN_S", 0.0)


def findings(raftctl, code, options=""):
    return raftctl(f"doctor -o json {options}", code=code).data["findings"]


def break_links(cluster, links):
    for node in cluster.nodes:
        members = {str(target): {"error": {"code": "timed_out"}} for source, target in links if source == node}
        replies = [httpx.Response(200, json={"members": members}) for _ in range(2)]
        cluster.answers("/v1/cluster", *replies, method="GET", node=node)


def use_names(cluster):
    for node, status in cluster.nodes.items():
        address = {"raft": f"db{node}.test:{9200 + node}", "management": f"http://db{node}.test:{9100 + node}"}
        cluster.moved[node] = status["advertised"] = address
    cluster.lead(1)
    return " ".join(f"-e {address['management']}" for address in cluster.moved.values())


@pytest.mark.parametrize("links", [ALL_LINKS, [(1, 2), (2, 3), (3, 1)]], ids=["both ways", "one way"])
def test_no_election_is_advised_if_no_voter_is_linked_to_a_quorum(cluster, raftctl, links):
    cluster.lead(None)
    break_links(cluster, links)
    found = findings(raftctl, 11)
    assert found[0]["rule"] == "leader"
    assert mentions(found[0]["fix"], "127.0.0.1:9201", "127.0.0.1:9203", "firewall")
    assert not any("trigger elect" in one["fix"] or "its leader" in one["evidence"] for one in found)


def test_the_links_come_before_an_election_that_a_linked_voter_can_win(cluster, raftctl):
    cluster.lead(None)
    break_links(cluster, [link for link in ALL_LINKS if 1 in link])
    fix = findings(raftctl, 11)[0]["fix"]
    assert fix.startswith("check the links")
    assert fix.endswith("raftctl trigger elect --node 2")


def test_a_follower_without_a_link_to_the_leader_is_said_to_fail_its_clients(cluster, raftctl):
    cluster.lead(1)
    break_links(cluster, [(2, 1)])
    (found,) = findings(raftctl, 10)
    assert mentions(found["evidence"], "reads", "fail on node 2")


def test_a_linked_voter_needs_the_newer_log_too(cluster, raftctl):
    cluster.lead(None)
    cluster.nodes[3]["last_log"] = log_id(101)
    break_links(cluster, [link for link in ALL_LINKS if 1 in link])
    assert findings(raftctl, 11)[0]["fix"].endswith("raftctl trigger elect --node 3")


@pytest.mark.parametrize("line", ["doctor", "status", "health"])
@pytest.mark.parametrize("down", [{}, {3: REFUSED}], ids=["all up", "one down"])
def test_without_a_leader_no_tolerance_is_claimed(cluster, raftctl, line, down):
    cluster.lead(None)
    cluster.down |= down
    shown = raftctl(line, code=None).out
    assert "no leader" in shown
    assert "tolerates" not in shown
    assert "next failure" not in shown


def test_the_json_still_counts_the_voters_to_spare(cluster, raftctl):
    cluster.lead(None)
    assert raftctl("status -o json", code=None).data["failure_tolerance"] == 1


def test_the_probes_of_links_skip_a_node_that_is_down_unless_they_cannot(cluster, raftctl):
    probes = []
    cluster.hooks.append(
        lambda request: request.url.path == "/v1/cluster" and probes.append((node_of(request), request.url.query))
    )
    cluster.down[3] = REFUSED
    cluster.answers("/v1/cluster", problem(400, "unknown_parameter"), method="GET", node=2)
    findings(raftctl, 10)
    assert probes == [(1, b"skip=3"), (2, b"skip=3"), (2, b"")]


def test_dns_is_suspected_if_a_name_is_silent(cluster, raftctl):
    endpoints = use_names(cluster)
    cluster.down[2] = REFUSED
    assert "DNS resolves db2.test" in findings(raftctl, 10, endpoints)[0]["fix"]


def test_dns_is_suspected_first_if_the_answering_node_refuses_the_name(cluster, raftctl):
    endpoints = use_names(cluster)
    refusals = [problem(403, "host_refused", hint="allow the name") for _ in range(9)]
    cluster.answers("/v1/status", *refusals, method="GET", node=2)
    assert findings(raftctl, 10, endpoints)[0]["fix"].startswith("check that DNS resolves db2.test")


def test_dns_is_suspected_if_nodes_answer_at_each_others_names(cluster, raftctl):
    endpoints = use_names(cluster)
    cluster.nodes[2], cluster.nodes[3] = cluster.nodes[3], cluster.nodes[2]
    fixes = {one["node"]: one["fix"] for one in findings(raftctl, 10, endpoints) if one["rule"] == "links"}
    assert fixes == {
        2: "check that DNS resolves db3.test to the machine of node 3",
        3: "check that DNS resolves db2.test to the machine of node 2",
    }


def test_without_a_leader_a_link_keeps_its_tls_failure(cluster, raftctl):
    endpoints = use_names(cluster)
    cluster.lead(None)
    break_links(cluster, [(1, 2)])
    certificate = {"subject": "CN=node-1", "not_before": "2020-01-01T00:00:00Z", "not_after": "2120-01-01T00:00:00Z"}
    failure = {"reason": "wrong_name", "detail": "it is node 3", "hint": "replace the certificate"}
    cluster.nodes[1]["tls"] = {"mode": "require", "certificate": certificate, "failures": {"2": failure}}
    (link,) = [one for one in findings(raftctl, 11, endpoints) if one["rule"] == "links"]
    assert link["evidence"].endswith("it is node 3")
    assert link["fix"].startswith("check that DNS resolves db2.test")


def test_dns_is_not_suspected_without_names(cluster, raftctl):
    cluster.down[2] = REFUSED
    assert not any("DNS" in one["fix"] for one in findings(raftctl, 10))
