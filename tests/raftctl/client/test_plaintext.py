"""Without TLS, a token goes only to loopback, unless the user permits more."""

from __future__ import annotations

import pytest

from raft_engine.common.net.endpoint_urls import exposes_secret
from raft_engine.errors import ConfigError
from raftctl.config.file import read_config
from raftctl.keys import Keys
from tests.raftctl.fake_cluster import RespxCluster, url

CLUSTER = RespxCluster
FAR = "db.example.com"


@pytest.fixture
def tokens_to(cluster, monkeypatch):
    """The hosts to which a token has been sent."""
    hosts = set()

    def note(request):
        if "authorization" in request.headers:
            hosts.add(request.url.host)

    monkeypatch.setenv("RAFTCTL_TOKEN", "s3cret")
    cluster.hosts = {*cluster.hosts, FAR}
    cluster.hooks.append(note)
    return hosts


def move_far(cluster, node):
    cluster.moved[node] = {"raft": f"{FAR}:920{node}", "management": f"http://{FAR}:910{node}"}
    cluster.lead(1)


@pytest.mark.parametrize(
    ("address", "is_exposed"),
    [
        ("https://db1/v1/status", False),
        ("HTTPS://db1", False),
        ("http://127.0.0.1:9101/v1/kv/a@b c", False),
        ("http://[::1]:9101", False),
        ("http://LOCALHOST", False),
        ("http://10.0.0.1:9101", True),
        ("HTTP://db1", True),
        ("http://localhost.example.com", True),
        ("http://127.0.0.1@db1/", True),
        ("http://db1\\@127.0.0.1/", True),
        ("http://db1/127.0.0.1", True),
        ("http://127.0.0.1:port", True),
        ("db1:9101", True),
    ],
)
def test_which_urls_expose_a_secret(address, is_exposed):
    assert exposes_secret(address) is is_exposed


@pytest.mark.parametrize("line", ["status", "health", "doctor", "heartbeat", "kv put a b", "watch", "lock a -- true"])
def test_an_endpoint_is_refused_before_the_first_request(cluster, raftctl, tokens_to, line):
    refused = raftctl(f"-e {url(1)},{FAR}:9102 -o json {line}", code=3)
    assert refused.error["code"] == "plaintext_refused"
    assert not cluster.requests


def test_an_endpoint_without_a_token_is_asked(cluster, raftctl):
    cluster.hosts = {*cluster.hosts, FAR}
    raftctl(f"-e {FAR} status")


def test_loopback_gets_the_token(raftctl, tokens_to):
    raftctl("status")
    assert tokens_to == {"127.0.0.1"}


@pytest.mark.parametrize(
    "line", ["status", "health", "doctor", "heartbeat", "verify digest", "rejoin-node 3 --yes --confirm demo"]
)
@pytest.mark.parametrize("far", [1, 3])
def test_a_member_that_may_not_be_asked_is_not_taken_for_down(cluster, raftctl, tokens_to, far, line):
    move_far(cluster, far)
    assert "--insecure-allow-plaintext" in raftctl(f"-e {url(2)} {line}", code=3).err
    assert (tokens_to, cluster.mutations) == ({"127.0.0.1"}, [])


@pytest.mark.parametrize("line", ["kv put a b", "kv list", "kv watch a --for 1ms"])
def test_no_request_for_keys_takes_the_token_to_a_member(cluster, raftctl, tokens_to, line):
    move_far(cluster, 1)
    raftctl(f"-e {url(2)} {line}", code=None)
    assert tokens_to == {"127.0.0.1"}


def test_tunnels_to_all_members_need_no_permission(cluster, raftctl, tokens_to):
    for node in (1, 2, 3):
        move_far(cluster, node)
    raftctl(f"-e {url(1)},{url(2)},{url(3)} heartbeat")
    assert tokens_to == {"127.0.0.1"}


def test_no_token_goes_to_a_new_member(cluster, raftctl, tokens_to):
    raftctl(f"member add 4={FAR}:9204,http://{FAR}:9104 --yes --confirm demo", code=3)
    assert FAR not in tokens_to
    assert not cluster.mutations


@pytest.mark.parametrize("source", ["option", "variable", "context"])
def test_the_permission_covers_endpoints_and_members(cluster, raftctl, tokens_to, monkeypatch, source):
    move_far(cluster, 2)
    raftctl(f"context add far -e {FAR}", *["--insecure-allow-plaintext"] * (source == "context"))
    if source == "variable":
        monkeypatch.setenv("RAFTCTL_INSECURE_ALLOW_PLAINTEXT", "1")
    options = "-c far" + " --insecure-allow-plaintext" * (source == "option")
    assert raftctl(f"{options} status -o json").data["reachable"] == 3
    raftctl(f"{options} kv put a b")
    assert FAR in tokens_to


def test_the_variable_can_withdraw_the_permission_of_a_context(raftctl, tokens_to, monkeypatch):
    raftctl(f"context add far -e {FAR} --insecure-allow-plaintext")
    monkeypatch.setenv("RAFTCTL_INSECURE_ALLOW_PLAINTEXT", "0")
    raftctl("-c far status", code=3)


def test_only_the_option_writes_the_key_that_raftctl_0_9_refuses(raftctl, monkeypatch):
    monkeypatch.setenv("RAFTCTL_INSECURE_ALLOW_PLAINTEXT", "1")
    raftctl(f"context add far -e {FAR}")
    assert "insecure" not in raftctl.config.read_text()


def test_advice_repeats_the_permission(raftctl, tokens_to, monkeypatch):
    monkeypatch.setenv("RAFTCTL_INSECURE_ALLOW_PLAINTEXT", "1")
    assert "--insecure-allow-plaintext" in raftctl(f"-e {FAR} drain 2", code=2).err


def test_the_client_of_a_context_follows_the_same_rule(raftctl, tokens_to):
    raftctl(f"context add far -e {FAR}")
    raftctl(f"context add permitted -e {FAR} --insecure-allow-plaintext")
    with pytest.raises(ConfigError, match="without encryption"):
        Keys.from_context("far")
    Keys.from_context("permitted").close()


def test_an_access_file_gives_no_permission(raftctl, tmp_path):
    (tmp_path / "bob.token").write_text("s3cret")
    file = tmp_path / "bob.toml"
    raftctl(f"context add far -e {FAR} --insecure-allow-plaintext")
    raftctl(f"-c far context export --token-file {tmp_path / 'bob.token'} --to {file}")
    with pytest.raises(ConfigError, match="without encryption"):
        Keys.from_access_file(file)
    Keys.from_access_file(file, insecure_allow_plaintext=True).close()
    raftctl(f"context import {file} --name refused")
    raftctl("-c refused status", code=3)
    raftctl(f"context import {file} --name permitted --insecure-allow-plaintext")
    assert read_config().contexts["permitted"].insecure_allow_plaintext
