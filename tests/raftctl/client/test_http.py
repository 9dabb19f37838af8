"""What a request carries, and what it means when nothing comes back."""

from __future__ import annotations

import json
import socket
from contextlib import closing

import certifi
import httpx
import pytest

from raftctl.client.http import Http, NoTimeLeftError
from raftctl.client.http_types import Tls
from raftctl.client.tls import load_tls
from raftctl.config.endpoint_url import host_and_port
from raftctl.deadline import Deadline
from raftctl.errors import CtlError
from tests.messages import mentions
from tests.raftctl.fake_cluster import RespxCluster

CLUSTER = RespxCluster
TLS = "-e https://127.0.0.1:9101 -e https://127.0.0.1:9102 -e https://127.0.0.1:9103"


@pytest.mark.slow
def test_a_stream_over_tls_is_followed(cluster, raftctl):
    event = b'id: e-1\nevent: term\ndata: {"term": 3}\n\n'
    cluster.answers("/v1/events", httpx.Response(200, content=event), method="GET", node=2)
    line = raftctl(f"{TLS} watch --node 2 --kind term --count 1 -o json").out
    assert {"term": 3} == json.loads(line)["data"]["data"]


@pytest.mark.parametrize(
    "line",
    [
        "status -e foo",
        "status -e https://foo",
        "nodes -e foo -e http://bar:9101",
        "kv put colour blue -e foo --timeout 0",
        "kv get colour -e foo -e bar --timeout 0",
    ],
)
def test_the_error_for_an_argument_that_is_no_host_says_what_an_endpoint_is(raftctl, monkeypatch, line):
    def resolve(*_words, **_more):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    error = raftctl(f"{line} --request-timeout 60s -o json", code=4).err
    assert "unknown host foo (Name or service not known)" in error
    assert "to name a context, use -c NAME" in error


@pytest.mark.parametrize("endpoint", ["foo:bar", "http://foo:0", "foo:70000", "ftp://foo"])
def test_what_leads_nowhere_is_no_endpoint(raftctl, endpoint):
    assert "not the URL" in raftctl("status -e", endpoint, code=2).err


def test_a_dry_run_sends_nothing_but_questions():
    with pytest.raises(CtlError) as caught:
        Http(request_timeout_s=1.0, read_only=True).send("POST", "http://127.0.0.1:9101/v1/trigger/heartbeat")
    assert caught.value.code == "bug"


@pytest.mark.parametrize(
    ("url", "place"),
    [
        ("http://Host:9101/v1", ("host", 9101)),
        ("https://10.0.0.1", ("10.0.0.1", 443)),
        ("http://[::1]:9101", ("::1", 9101)),
        ("http://10.0.0.1/", ("10.0.0.1", 80)),
        ("http://user@10.0.0.1/", None),
        ("ftp://10.0.0.1/", None),
        ("http://10.0.0.1:0/", None),
        ("http://10.0.0.1:70000/", None),
        ("", None),
    ],
)
def test_where_a_url_leads(url, place):
    assert place == host_and_port(url)


# -- whom https trusts -----------------------------------------------------------------------------


@pytest.fixture
def authority(tmp_path, monkeypatch):
    """The only certificate authority of this system."""
    first = certifi.contents().partition("-----END CERTIFICATE-----")
    file = tmp_path / "authority.pem"
    file.write_text(first[0] + first[1], "ascii")
    monkeypatch.setenv("SSL_CERT_FILE", str(file))
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path / "none"))
    return file


@pytest.mark.slow
def test_the_authorities_of_the_system_are_trusted_unless_others_are_named(authority, tmp_path):
    (known,) = load_tls(Tls()).context.get_ca_certs()
    (tmp_path / "others.pem").write_text(certifi.contents(), "ascii")
    assert len(load_tls(Tls(cacert=tmp_path / "others.pem")).context.get_ca_certs()) > 1
    assert [known] == load_tls(Tls(cacert=authority)).context.get_ca_certs()


@pytest.mark.parametrize("option", ["--cacert", "--cert"])
@pytest.mark.parametrize("line", ["status", "kv put key value"])
def test_certificates_are_checked_before_anything_is_sent(cluster, raftctl, tmp_path, option, line):
    (tmp_path / "empty.pem").write_text("text", "ascii")
    stderr = raftctl(f"{line} {TLS} {option}", str(tmp_path / "empty.pem"), code=3).err
    assert mentions(stderr, tmp_path / "empty.pem", "no certificate")
    stderr = raftctl(f"{line} {TLS} {option}", str(tmp_path / "none.pem"), code=3).err
    assert mentions(stderr, tmp_path / "none.pem", "No such file")
    assert [] == cluster.requests


def test_a_variable_for_other_clusters_changes_nothing_for_one_without_tls(cluster, raftctl, monkeypatch, tmp_path):
    monkeypatch.setenv("RAFTCTL_CACERT", str(tmp_path / "none.pem"))
    raftctl("status")


def test_a_request_for_livez_carries_no_token(cluster):
    with closing(Http(request_timeout_s=5.0, token="s3cret")) as http:
        for path in ("/livez", "/v1/status"):
            http.send("GET", f"http://127.0.0.1:9101{path}")
    assert ["authorization" in headers for headers in cluster.headers] == [False, True]


def test_no_connection_at_the_end_of_the_time_says_nothing_about_the_node(cluster, clock):
    """The reason of an earlier attempt is then the one that is shown."""
    cluster.down[1] = httpx.ConnectTimeout("silent")
    with pytest.raises(NoTimeLeftError):
        Http(request_timeout_s=5.0, deadline=Deadline(0.09)).send("GET", "http://127.0.0.1:9101/v1/kv/a")
