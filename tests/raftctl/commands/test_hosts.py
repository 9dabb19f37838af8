"""A host means the same in every command, and the context follows the members."""

from __future__ import annotations

import socket
import threading
from contextlib import suppress

import pytest
import respx

from raftctl.config.file import read_config
from tests.raftctl.fake_cluster import RespxCluster, problem, url

CLUSTER = RespxCluster
CONFIRMED = "--yes --confirm demo"
NODE = problem(401, "unauthorized")


def endpoints(name="demo"):
    return list(read_config().contexts[name].endpoints)


@pytest.mark.parametrize(
    ("typed", "stored"),
    [("db1", "http://db1:9101"), ("db1 --cacert ca.crt", "https://db1:9101"), ("https://db1", "https://db1")],
)
def test_a_bare_host_means_port_9101(raftctl, typed, stored):
    with respx.mock() as router:
        raftctl(f"context add new -e {typed}")
        assert not router.calls
    assert endpoints("new") == [stored]


def test_a_bare_host_reaches_its_node(cluster, raftctl):
    assert raftctl("status -e 127.0.0.1 -o json").data["reachable"] == 3


@pytest.mark.parametrize(
    ("typed", "code"), [("db3", 0), ("DB3.example.com", 0), ("127.0.0.1:9203", 0), ("127.0.0.1", 2), ("db4", 2)]
)
def test_a_node_is_named_by_its_host(cluster, raftctl, typed, code):
    cluster.moved[3] = {"raft": "127.0.0.1:9203", "management": "http://db3.example.com:9103"}
    cluster.lead(1)
    result = raftctl(f"member demote {typed} --dry-run", code=code)
    assert code or "node 3" in result.out


def test_the_context_follows_the_members(cluster, raftctl):
    raftctl.config.write_text(raftctl.config.read_text().replace('"]', '", "http://127.0.0.1:9001"]'))
    raftctl(f"member set-address 2=127.0.0.1:9202,http://localhost:9102 {CONFIRMED}")
    assert endpoints() == [url(1), url(3), "http://127.0.0.1:9001", "http://localhost:9102"]


def test_a_context_of_a_balancer_stays_as_it_is(cluster, raftctl):
    raftctl.config.write_text('current-context = "demo"\n[contexts.demo]\nendpoints = ["http://127.0.0.2:9101"]\n')
    cluster.hosts = {*cluster.hosts, "127.0.0.2"}
    raftctl(f"member set-address 2=127.0.0.1:9202,http://localhost:9102 {CONFIRMED}")
    assert endpoints() == ["http://127.0.0.2:9101"]


def test_an_endpoint_of_a_context_gets_the_hint_to_name_it(cluster, raftctl):
    raftctl.config.write_text(raftctl.config.read_text() + 'token-file = "token"\n')
    cluster.answers("/v1/status", *[NODE] * 5, method="GET")
    assert "add -c demo" in raftctl(f"heartbeat -e {url(1)}", code=12).err


@pytest.mark.slow
def test_a_proxy_gets_brackets_and_its_refusal_is_explained(raftctl, monkeypatch):
    asked = []

    def refuse():
        with suppress(OSError):
            while client := proxy.accept()[0]:
                with client:
                    asked.extend(client.recv(4096).decode().split("\r\n"))
                    client.sendall(b"HTTP/1.1 407 Proxy Authentication Required\r\nContent-Length: 0\r\n\r\n")

    with socket.create_server(("127.0.0.1", 0)) as proxy:
        threading.Thread(target=refuse, daemon=True).start()
        monkeypatch.setenv("https_proxy", f"http://127.0.0.1:{proxy.getsockname()[1]}")
        monkeypatch.setenv("no_proxy", "")
        assert "USER:PASSWORD" in raftctl("status -e https://[::1]:9101 --request-timeout 30s", code=4).err
        proxy.shutdown(socket.SHUT_RDWR)
    assert {"CONNECT [::1]:9101 HTTP/1.1", "Host: [::1]:9101"} <= {*asked}


def test_status_shows_the_hosts_unless_all_are_this_machine(cluster, raftctl):
    assert "HOST" not in raftctl("status").out
    cluster.moved[3] = {"raft": "127.0.0.1:9203", "management": "http://db3.example.com:9103"}
    cluster.lead(1)
    assert raftctl("status").out.splitlines()[-1].split()[-1] == "db3.example.com"


def test_denied_access_is_said_once(cluster, raftctl):
    cluster.answers("/v1/status", *[problem(401, "unauthorized", "it was revoked")] * 6, method="GET")
    result = raftctl("status", code=12)
    assert (result.out, result.err.count("it was revoked")) == ("", 1)
    assert "access denied" in raftctl("health", code=12).out


def test_a_host_that_requires_tls_gets_its_context_first_and_then_its_whole_url(cluster, raftctl):
    raftctl.config.write_text(raftctl.config.read_text() + 'token-file = "token"\n')
    cluster.answers("/v1/status", *[problem(400, "tls_required")] * 5, method="GET")
    shown = raftctl(f"heartbeat -e {url(1)}", code=3).err
    assert shown.index("add -c demo") < shown.index(f"use {url(1).replace('http', 'https')}")
