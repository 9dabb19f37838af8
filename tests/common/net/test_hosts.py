"""Hosts as people write them: raft_engine/common/net/hosts.py."""

from __future__ import annotations

import pytest

from raft_engine.common.net.hosts import host_named, is_loopback
from raft_engine.errors import ConfigError
from raft_engine.recipes.client.endpoints import checked_urls
from raft_engine.server.node_exposure import exposure_of
from raftctl.config.endpoint_url import has_loopback_host
from raftctl.credentials.machine_folder import Machine


@pytest.mark.parametrize(
    ("written", "sent"),
    [
        ("node1", "node1"),
        ("Node1.Example", "node1.example"),
        ("http://node1:9101/", "node1"),
        ("node1:9101", "node1"),
        ("m\u00fcller.example", "xn--mller-kva.example"),
        ("\u0939\u093f\u0928\u094d\u0926\u0940.example", "xn--j2bd4cyah0f.example"),
        ("10.0.0.1", "10.0.0.1"),
        ("[::1]:9101", "[::1]"),
    ],
)
def test_a_host_is_what_clients_send(written, sent):
    assert host_named(written) == sent


@pytest.mark.parametrize("written", ["", "*.example", "http://", "a..b", "[::1", "\u22125", "\u2603.example"])
def test_what_names_no_host_is_refused(written):
    with pytest.raises(ValueError, match=r"wildcard|not the name of a host"):
        host_named(written)


LOOPBACK = ["localhost", "127.0.0.1", "127.8.9.10", "[::1]", "[0:0:0:0:0:0:0:1]"]
ELSEWHERE = [
    "10.0.0.1",
    "128.0.0.1",
    "0.0.0.0",
    "[::]",
    "[fd00::1]",
    "[::ffff:10.0.0.1]",
    # Names that DNS may resolve to any machine.
    "127.example",
    "127.0.0.1.example",
    "127.0.0.256",
    "localhost.example",
    "localhost-2",
    "db.localhost",
    # Only some resolvers read these as 127.0.0.1.
    "127.1",
    "127.0.0.01",
]


@pytest.mark.parametrize("host", [*LOOPBACK, *ELSEWHERE])
def test_the_engine_and_raftctl_agree_on_which_hosts_are_loopback(host):
    expected = host in LOOPBACK
    assert is_loopback(host.strip("[]")) is expected
    assert Machine(1, host, 9101, 7101).is_local is expected
    for url in (f"http://{host}", f"https://{host.upper()}:2379/", f"unix://{host}:2379"):
        assert has_loopback_host(url) is expected
    exposure = exposure_of(f"{host}:9101", f"{host}:7101", None, has_tokens=False)
    assert exposure.management is exposure.raft is (not expected)


@pytest.mark.parametrize("host", LOOPBACK)
def test_a_token_may_be_sent_to_loopback_without_encryption(host):
    assert checked_urls(f"http://{host}:9101", has_secret=True) == [f"http://{host}:9101"]


@pytest.mark.parametrize("host", ELSEWHERE)
def test_a_token_is_sent_to_no_other_host_without_encryption(host):
    with pytest.raises(ConfigError, match="without encryption"):
        checked_urls(f"http://{host}:9101", has_secret=True)
