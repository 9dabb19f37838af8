"""What is said when endpoints are out of reach, and the nodes behind them may be well."""

from __future__ import annotations

import itertools
import shlex
from urllib.parse import urlsplit

import pytest

from raftctl.commands.observe import doctor
from tests.messages import mentions
from tests.raftctl.fake_cluster import REFUSED, node_of, url

FOLLOWED = "the others follow node 1, which does not answer"
ELSEWHERE = 9


@pytest.fixture(autouse=True)
def _at_once(monkeypatch):
    monkeypatch.setattr(doctor, "_POLL_AGAIN_S", 0.0)


def findings(raftctl, options=""):
    return {one["rule"]: one for one in raftctl(f"{options} doctor -o json", code=None).data["findings"]}


def forward(cluster, *nodes):
    """Let the port `ELSEWHERE` lead to these nodes in turn, also if their own ports are closed."""
    turns, answer = itertools.cycle(nodes), cluster._answer

    def forwarded(request):
        if node_of(request) != ELSEWHERE:
            return answer(request)
        node = next(turns)
        request.url = request.url.copy_with(port=9100 + node)
        down, cluster.down = cluster.down, {}
        reply = answer(request)
        cluster.down = down
        reply.headers["x-raft-node"] = str(node)
        return reply

    cluster._answer = forwarded


def name_only(raftctl, endpoint):
    raftctl.config.write_text(f'current-context = "demo"\n[contexts.demo]\nendpoints = ["{endpoint}"]\n')


@pytest.mark.parametrize(("command", "code"), [("status", 0), ("health", 11), ("doctor", 11), ("heartbeat", 11)])
def test_a_leader_that_is_followed_is_not_called_missing(cluster, raftctl, clock, command, code):
    cluster.down[1] = REFUSED
    result = raftctl(command, code=code)
    printed = " ".join((result.out + result.err).split())
    assert FOLLOWED in printed
    assert [] == [
        claim for claim in ("no leader (", "no node leads", "raftctl trigger elect", "no_quorum") if claim in printed
    ]


def test_programs_get_the_released_condition_for_a_leader_that_does_not_answer(cluster, raftctl):
    cluster.down[1] = REFUSED
    check = raftctl("health -o json", code=11).data["checks"][0]
    assert "no_quorum" in check.values()
    assert FOLLOWED in check["measured"]


def test_an_election_is_advised_once_the_followers_have_forgotten_their_leader(cluster, raftctl):
    cluster.lead(None)
    cluster.down[1] = REFUSED
    assert findings(raftctl)["leader"]["fix"] == "raftctl trigger elect --node 2"


@pytest.mark.slow
def test_the_advice_leads_from_a_moved_endpoint_to_a_corrected_membership(cluster, raftctl):
    token = raftctl.config.with_name("token")
    token.touch(0o600)
    token.write_text("secret")
    raftctl.config.write_text(f'{raftctl.config.read_text()}token-file = "{token}"\n')
    cluster.down[1] = REFUSED
    cluster.nodes[1]["advertised"]["management"] = url(ELSEWHERE)
    forward(cluster, 1)
    search = findings(raftctl)["answers"]["fix"].rpartition(": raftctl ")[2]
    options = search.replace(f"http://ITS-ADDRESS:{urlsplit(url(1)).port}", url(ELSEWHERE)).removesuffix(" doctor")
    cluster.headers.clear()
    (stale,) = findings(raftctl, options).values()
    assert cluster.headers[0].get("authorization") == "Bearer secret"
    assert (stale["node"], stale["severity"], url(1) in stale["evidence"]) == (1, "warn", True)
    assert url(1) in raftctl(f"{options} member list").out
    raftctl("--yes", *shlex.split(stale["fix"].removeprefix("raftctl ")))
    assert cluster.moved == {1: cluster.address(1) | {"management": url(ELSEWHERE)}}
    assert findings(raftctl, options) == {}


def test_a_member_behind_a_tunnel_has_not_moved(cluster, raftctl):
    cluster.down[1] = REFUSED
    forward(cluster, 1)
    assert findings(raftctl, f"-e {url(ELSEWHERE)}") == {}


def test_a_member_that_answers_at_its_stored_address_has_not_moved(cluster, raftctl):
    cluster.nodes[1]["advertised"]["management"] = "http://10.0.0.1:8080"
    assert findings(raftctl) == {}


@pytest.mark.slow
def test_a_balancer_is_named_once_in_the_search_for_a_node(cluster, raftctl):
    cluster.down |= dict.fromkeys((1, 2, 3), REFUSED)
    forward(cluster, 1, 2)
    search = findings(raftctl, f"-e {url(ELSEWHERE)}")["answers"]["fix"].rpartition(": raftctl ")[2]
    assert search == f"-e http://ITS-ADDRESS:{urlsplit(url(3)).port} -e {url(ELSEWHERE)} doctor"


def test_typed_endpoints_are_not_taken_for_those_of_the_context(cluster, raftctl):
    assert findings(raftctl, f"-c demo -e {url(1)}") == {}


@pytest.mark.slow
@pytest.mark.parametrize("node", [1, 2, 3])
def test_what_a_context_lacks_does_not_depend_on_the_choice_of_its_balancer(cluster, raftctl, node):
    name_only(raftctl, url(ELSEWHERE))
    forward(cluster, node)
    assert mentions(findings(raftctl)["endpoints"]["evidence"], "context demo", "no direct address")


@pytest.mark.parametrize("leader", [None, 1, 3])
@pytest.mark.parametrize("turns", list(itertools.permutations((1, 2, 3))), ids=str)
def test_behind_a_balancer_each_member_is_one_row(cluster, raftctl, leader, turns):
    cluster.lead(leader)
    cluster.down[3] = REFUSED
    forward(cluster, *turns)
    assert [row["node_id"] for row in raftctl(f"status -e {url(ELSEWHERE)} -o json").data["nodes"]] == [1, 2, 3]


def test_the_dead_address_of_a_member_behind_a_balancer_is_no_endpoint(cluster, raftctl):
    name_only(raftctl, url(ELSEWHERE))
    cluster.down |= dict.fromkeys((1, 2, 3), REFUSED)
    cluster.lead(2)
    cluster.nodes[1]["leader"] = None
    forward(cluster, 1, 3, 2)
    assert [row["node_id"] for row in raftctl("status -o json").data["nodes"]] == [1, 2, 3]


def block(cluster, *nodes):
    cluster.down |= dict.fromkeys(nodes, REFUSED)
    cluster.blocked |= {*nodes}


@pytest.mark.parametrize("command", ["status", "health", "doctor"])
def test_a_leader_that_has_just_heard_from_a_quorum_is_believed(cluster, raftctl, command):
    block(cluster, 2, 3)
    printed = raftctl(command, code=0 if command == "status" else 10).out
    assert "writes work" in printed
    assert [] == [claim for claim in ("impossible", "is down", "recover plan", "replace-node") if claim in printed]


def test_a_leader_that_heard_from_them_an_election_timeout_ago_is_not(cluster, raftctl):
    cluster.down |= dict.fromkeys((2, 3), REFUSED)
    assert "impossible" in raftctl("doctor", code=11).out


def test_the_word_of_the_leader_passes_no_rule(cluster, raftctl):
    block(cluster, 2)
    assert "holders-without-target" in raftctl("rejoin-node 3 --dry-run -o json", code=5).error["rule_ids"]


def test_no_recovery_is_advised_while_a_follower_hears_its_leader(cluster, raftctl):
    block(cluster, 1, 2)
    error = raftctl("heartbeat -o json", code=11).error
    assert "writes may be possible" in error["message"]
    assert "recover" not in error["hint"]
