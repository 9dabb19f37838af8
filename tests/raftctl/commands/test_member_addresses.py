"""A new member is named by its URL, and asked for the rest."""

from __future__ import annotations

import copy

import pytest

from raftctl.commands.member_addresses import urls_of
from tests.raftctl.fake_cluster import url

ADVERTISED = {"raft": "n4.internal:7101", "management": "http://127.0.0.1:9104/raft"}


@pytest.fixture
def new(cluster):
    status = copy.deepcopy(cluster.nodes[2])
    status |= {"node_id": 4, "advertised": dict(ADVERTISED), "cluster_id": "", "leader": None, "state": "learner"}
    status["membership"] |= {"configs": [], "nodes": {}}
    cluster.nodes[4] = status
    return status


@pytest.mark.parametrize("typed", [url(4), url(4).removeprefix("http://"), f"{url(4)}/v1/status"])
def test_the_node_says_its_id_and_addresses(cluster, new, raftctl, typed):
    raftctl("member add --yes", typed)
    assert {"id": 4, **ADVERTISED}.items() <= cluster.mutations[0][3].items()


def test_typed_addresses_take_precedence(cluster, new, raftctl):
    raftctl(f"member add --yes 4=127.0.0.1:9204,{url(4)}")
    assert {"raft": "127.0.0.1:9204", "management": url(4)}.items() <= cluster.mutations[0][3].items()


def test_the_url_of_another_node_is_a_warning(cluster, raftctl):
    assert f"node 2 answers at {url(2)}, not node 4" in raftctl(f"member add --yes 4=127.0.0.1:9204,{url(2)}").err


@pytest.mark.parametrize("command", ["member add", "member set-address", "replace-node 3 --with", "init --member"])
def test_a_node_that_cannot_be_asked_changes_nothing(cluster, raftctl, clock, command):
    assert "ID=RAFT,URL" in raftctl(f"{command} {url(4)} --yes --timeout 1s", code=4).err
    assert cluster.mutations == []


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("n4", "n4:9101"),
        ("4=10.0.0.4", "10.0.0.4:9101"),
        ("fd00::4", "[fd00::4]:9101"),
        ("[::1]:80", "[::1]:80"),
        ("https://n4", "https://n4"),
    ],
)
def test_a_host_alone_has_the_usual_port(typed, meant):
    assert urls_of([typed]) == [meant]


def test_a_host_with_another_id_is_refused(cluster, raftctl):
    assert "node 1 answers" in raftctl("member add 4=127.0.0.1 --yes", code=2).err
