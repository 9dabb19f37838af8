"""raftctl over https against real sockets: whom it trusts, what it says when a handshake fails, and
where no token goes.
"""

from __future__ import annotations

import contextlib
import select
import socket
import ssl
import subprocess
import threading

import pytest

from raftctl.client.http import Http
from raftctl.client.http_types import Tls
from raftctl.cluster.pods import Pod
from raftctl.commands import completers
from raftctl.errors import CtlError
from tests.certificates import CLIENT, DAY, Authority
from tests.messages import advised, mentions
from tests.raftctl.secure_node import SecureNode

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="module")
def stranger(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("strangers"), "a stranger")


@pytest.fixture(autouse=True)
def _long_time_limits(monkeypatch):
    """A handshake on a busy machine must not look like a node that hangs."""
    for limit in ("config.settings.POLL_TIMEOUT_S", "config.settings.REQUEST_TIMEOUT_S", "client.tls._PROBE_TIMEOUT_S"):
        monkeypatch.setattr(f"raftctl.{limit}", 60.0)


@pytest.fixture
def node():
    return SecureNode()


def client(files):
    return f"--cert {files[0]} --key {files[1]}"


def test_a_node_is_asked_over_tls_whatever_the_membership_says(raftctl, authority, node, tmp_path):
    (tmp_path / "token").write_text("s3cret", "ascii")
    with node.serving(authority.node(1), authority.file, ssl.CERT_OPTIONAL) as url:
        options = f"-e {url} --cacert {authority.file} --token-file {tmp_path / 'token'}"
        row = raftctl(f"{options} status -o json").data["nodes"][0]
        assert (1, url) == (row["node_id"], row["management"])
        raftctl(f"{options} heartbeat")
        raftctl(f"-e 127.0.0.1:{node.port} --cacert {authority.file} status")
        raftctl(f"-e http://127.0.0.1:{node.port} --cacert {authority.file} status")
    assert ("POST", "Bearer s3cret") in [(method, token) for method, _path, token in node.asked]


def test_the_tab_key_offers_nodes_over_tls(raftctl, authority, node, monkeypatch):
    monkeypatch.setattr(completers, "ANSWER_WITHIN", "30s")
    with node.serving(authority.node(1), authority.file, ssl.CERT_REQUIRED) as url:
        options = f"-e {url} --cacert {authority.file} {client(authority.node(2))}"
        raftctl(f"context add secure {options}")
        monkeypatch.setenv("_RAFTCTL_COMPLETE", "complete_bash")
        for line in ("raftctl -c secure drain ", f"raftctl drain {options} "):
            monkeypatch.setenv("COMP_WORDS", line)
            monkeypatch.setenv("COMP_CWORD", str(len(line.split())))
            assert raftctl("").out == "1\n"


def test_a_context_with_an_authority_needs_no_scheme(raftctl, authority, node):
    with node.serving(authority.node(1), authority.file, ssl.CERT_OPTIONAL) as url:
        raftctl(f"context add secure -e 127.0.0.1:{node.port} --cacert {authority.file}")
        assert [url] == raftctl("context show secure -o json").data["endpoints"]
        raftctl("-c secure status")


def test_no_token_reaches_a_member_without_tls(raftctl, authority, node, tmp_path):
    """The membership names a second member at an http address, where a server listens."""
    (tmp_path / "token").write_text("s3cret", "ascii")
    heard = []
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def listen():
            connection, _ = listener.accept()
            with connection:
                heard.append(connection.recv(65536))

        thread = threading.Thread(target=listen, daemon=True)
        thread.start()
        node.voters = [1, 2]
        node.nodes[1]["membership"] = node.membership()
        node.nodes[1]["membership"]["nodes"]["2"]["management"] = f"http://127.0.0.1:{listener.getsockname()[1]}"
        with node.serving(authority.node(1), authority.file, ssl.CERT_OPTIONAL) as url:
            raftctl(f"-e {url} --cacert {authority.file} --token-file {tmp_path / 'token'} status")
        thread.join(120)
    assert b"\x16\x03" == heard[0][:2]  # the beginning of TLS
    assert b"s3cret" not in heard[0]


# -- each row of the table of errors ---------------------------------------------------------------


def distrusted(raftctl, authority, node, files, trusted=None, code=4):
    with node.serving(files, authority.file, ssl.CERT_NONE) as url:
        error = raftctl(f"-e {url} --cacert {trusted or authority.file} status -o json", code=code).error
        change = raftctl(f"-e {url} --cacert {trusted or authority.file} kv put a b --timeout 0 -o json", code=code).error
    assert [] == node.asked
    assert error["message"].partition("the certificate")[2][:60] == change["message"].partition("the certificate")[2][:60]
    return error["message"], error["hint"]


def test_an_expired_node(raftctl, authority, node):
    message, hint = distrusted(raftctl, authority, node, authority.node(1, begins=-10 * DAY, ends=-4 * DAY))
    assert "expired on 20" in message
    assert "clock says 20" in message
    assert mentions(hint, "raftctl cert renew node-1", "clock")


def test_an_expired_node_in_a_pod(raftctl, authority, node, monkeypatch):
    monkeypatch.setattr("raftctl.client.tls.pod_at", lambda _url: Pod("raft-0", "data"))  # no pod's name resolves here
    _message, hint = distrusted(raftctl, authority, node, authority.node(1, begins=-10 * DAY, ends=-4 * DAY))
    assert mentions(hint, "raftctl cert renew node-1", "Kubernetes secret")


def test_a_node_whose_certificate_begins_later(raftctl, authority, node):
    message, hint = distrusted(raftctl, authority, node, authority.node(1, begins=3 * DAY))
    assert "before 20" in message
    assert "clock" in hint


def test_a_node_with_other_names(raftctl, authority, node):
    message, hint = distrusted(raftctl, authority, node, authority.issue("node-1", "node-1.demo", "10.0.0.1"))
    assert mentions(hint, "node-1.crt", "node-1.key")
    assert "does not name 127.0.0.1, only node-1.demo, 10.0.0.1" in message


def test_a_name_that_leads_to_another_node_is_suspected_first(raftctl, authority, node, resolver):
    resolver.answers["db2.test"] = ["127.0.0.1"]
    with node.serving(authority.node(1), authority.file, ssl.CERT_OPTIONAL) as url:
        options = f"-e {url.replace('127.0.0.1', 'db2.test')} --cacert {authority.file}"
        found = raftctl(f"{options} doctor -o json", code=4).data["findings"]
    assert found[0]["fix"].startswith("check that DNS resolves db2.test")


def test_a_node_of_an_unknown_authority(raftctl, authority, stranger, node):
    message, hint = distrusted(raftctl, authority, node, authority.node(1), stranger.file)
    assert "not known" in message
    assert str(stranger.file) in hint


@pytest.mark.parametrize("line", ["kv get a", "kv put a b", "kv watch a"])
def test_commands_for_keys_do_not_retry_with_the_wrong_authority(raftctl, authority, stranger, node, clock, line):
    begun = clock.now
    with node.serving(authority.node(1), authority.file, ssl.CERT_NONE) as url:
        endpoints = f"-e {url} -e {url.replace('127.0.0.1', 'localhost')}"
        error = raftctl(f"{endpoints} --cacert {stranger.file} -o json {line}", code=4).error
    assert (str(stranger.file) in error["hint"], clock.now) == (True, begun)


def test_a_node_with_the_certificate_of_a_client(raftctl, authority, node):
    message, hint = distrusted(raftctl, authority, node, authority.issue("client-x", "127.0.0.1", purposes=CLIENT))
    assert "has clientAuth" in message
    assert "serverAuth" in hint


def test_an_http_endpoint_beside_an_authority_is_never_asked_without_tls(raftctl, authority, node):
    with node.serving(None, authority.file, ssl.CERT_NONE) as url:
        ended = raftctl(f"-e {url.replace('https:', 'http:')} --cacert {authority.file} nodes", code=4)
    assert "does not use TLS" in ended.err
    assert not node.asked


def test_a_node_without_tls(raftctl, authority, node):
    message, hint = distrusted(raftctl, authority, node, None)
    assert "does not use TLS" in message
    assert "http://" in hint


@pytest.mark.parametrize("line", ["status", "heartbeat", "kv put a b --timeout 0"])
def test_a_caller_that_is_refused_is_12_and_nothing_was_carried_out(raftctl, authority, stranger, node, line):
    expired = authority.client("old", begins=-10 * DAY, ends=-4 * DAY)
    with node.serving(authority.node(1), authority.file, ssl.CERT_REQUIRED) as url:
        options = f"-e {url} --cacert {authority.file} -o json"
        missing = raftctl(f"{options} {line}", code=12).error
        assert ("certificate_refused", True) == (missing["code"], "--cert FILE --key FILE" in missing["hint"])
        assert mentions(raftctl(f"{options} {client(expired)} {line}", code=12).error["message"], "expired", "until 20")
        unknown = raftctl(f"{options} {client(stranger.client('x'))} {line}", code=12).error
        assert "does not know the CA" in unknown["message"]
        assert [] == node.asked
        raftctl(f"{options} {client(authority.client('x'))} status")


def test_the_reason_is_found_when_the_node_has_closed_before_the_request_is_sent(raftctl, authority, node, monkeypatch):
    def send_late(connection, data):
        if not connection.server_side:
            closed = select.poll()
            closed.register(connection, select.POLLRDHUP)
            assert closed.poll(20_000)
        return send(connection, data)

    send = ssl.SSLSocket.send
    monkeypatch.setattr(ssl.SSLSocket, "send", lambda connection, data, _flags=0: send_late(connection, data))
    with node.serving(authority.node(1), authority.file, ssl.CERT_REQUIRED) as url:
        assert "only clients" in raftctl(f"-e {url} --cacert {authority.file} status", code=12).err


def test_own_files_that_cannot_be_used_are_3_and_nothing_is_sent(raftctl, authority, node, tmp_path):
    certificate, key = authority.client("a")
    _other, other_key = authority.client("b")
    locked = tmp_path / "locked.key"
    subprocess.run(["openssl", "pkey", "-in", key, "-aes256", "-passout", "pass:x", "-out", locked], check=True)
    other_kind = tmp_path / "other-kind.key"
    subprocess.run(["openssl", "genpkey", "-algorithm", "ed25519", "-out", other_kind], check=True)
    with node.serving(authority.node(1), authority.file, ssl.CERT_OPTIONAL) as url:
        for wrong, message in (
            (other_kind, f"{other_kind} is not the key of {certificate}"),
            (other_key, f"{other_key} is not the key of {certificate}"),
            (locked, f"{locked} is encrypted"),
            (tmp_path / "none", f"{tmp_path / 'none'} cannot be read: No such file or directory"),
            (certificate, f"{certificate} holds no private key"),
        ):
            options = f"-e {url} --cacert {authority.file} {client((certificate, wrong))}"
            assert message in raftctl(f"{options} status -o json", code=3).error["message"]
            assert message in raftctl(f"{options} heartbeat -o json", code=3).error["message"]
    assert [] == node.asked


def test_own_files_that_cannot_be_used_are_3_on_etcd_too(raftctl, authority, tmp_path):
    certificate, key = authority.client("c")
    locked = tmp_path / "locked.key"
    subprocess.run(["openssl", "pkey", "-in", key, "-aes256", "-passout", "pass:x", "-out", locked], check=True)
    for files, message in (
        ((certificate, locked), f"{locked} is encrypted"),
        ((certificate, tmp_path / "none"), f"{tmp_path / 'none'} cannot be read: No such file or directory"),
        ((certificate, certificate), f"{certificate} holds no private key"),
        ((key, key), f"{key} holds a key and no certificate"),
    ):
        line = f"--engine etcd -e https://127.0.0.1:1 --cacert {authority.file} {client(files)} status -o json"
        assert message in raftctl(line, code=3).error["message"]


@pytest.mark.parametrize(("ends_well", "code"), [(True, 0), (False, 4)])
def test_a_reply_without_a_length_must_end_with_close_notify(raftctl, authority, node, ends_well, code):
    """Anybody on the way can end a connection, and the rest of a value would be missing."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.node(1))
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def serve():
            connection, _ = listener.accept()
            listener.close()  # raftctl tries again, and would wait for its time limit
            with context.wrap_socket(connection, server_side=True) as secure:
                secure.recv(65536)
                secure.sendall(b'HTTP/1.1 200 OK\r\netag: "7"\r\nx-raft-node: 1\r\n\r\nhalf')
                if ends_well:
                    with contextlib.suppress(OSError):  # the client does not say good-bye
                        secure.unwrap()

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        url = f"https://127.0.0.1:{listener.getsockname()[1]}"
        result = raftctl(f"-e {url} --cacert {authority.file} kv get a --timeout 0", code=code)
        thread.join(120)
    assert ("half" in result.out) is ends_well


# -- raftctl cert show URL -------------------------------------------------------------------------


def test_the_certificate_of_a_node_is_shown_and_whether_it_is_trusted(raftctl, authority, stranger, node):
    certificate, key = authority.node(1)
    (own,) = raftctl("cert show -o json", str(certificate)).data["items"]
    with node.serving((certificate, key), authority.file, ssl.CERT_OPTIONAL) as url:
        (shown,) = raftctl(f"cert show {url} --cacert {authority.file} -o json").data["items"]
        assert (own["fingerprint"], True) == (shown["fingerprint"], shown["trusted"])
        output = raftctl(f"cert show 127.0.0.1:{node.port} --cacert {stranger.file}").out
        assert f"fingerprint: {own['fingerprint']}" in output
        assert "trusted:     no: the certificate of" in output
    assert [] == node.asked


def test_a_node_that_shows_none_is_4(raftctl, authority, node):
    with node.serving(None, authority.file, ssl.CERT_OPTIONAL) as url:
        assert "does not use TLS" in raftctl(f"cert show {url}", code=4).err
    assert "connection refused" in raftctl(f"cert show {url}", code=4).err


# -- own certificates that end ---------------------------------------------------------------------


@pytest.mark.parametrize(("days", "message"), [(40, ""), (5, "expires on 20"), (-1, "expired on 20")])
def test_a_certificate_of_raftctl_that_ends_is_a_warning_and_a_finding_with_its_remedy(
    raftctl, authority, node, days, message
):
    files = authority.client("alice", begins=-100 * DAY, ends=days * DAY)
    remedy = f"on the machine that has ca.key: raftctl cert renew client-alice; then replace {files[0]} and its key"
    with node.serving(authority.node(1), authority.file, ssl.CERT_NONE) as url:
        options = f"-e {url} --cacert {authority.file} {client(files)}"
        warned = raftctl(f"{options} health -o json", code=None).document["warnings"]
        found = raftctl(f"{options} doctor -o json", code=None)
    assert [True] * bool(message) == [message in one and one.endswith(remedy) for one in warned]
    findings = [one for one in found.data["findings"] if one["rule"] == "own-certificates"]
    assert [remedy] * bool(message) == [one["fix"] for one in findings]
    assert [] == found.document["warnings"]


def test_a_context_takes_up_tls_with_one_command(raftctl, authority, node):
    with node.serving(authority.node(1), authority.file, ssl.CERT_REQUIRED) as url:
        raftctl(f"context add secure -e http://127.0.0.1:{node.port}")
        certificate, key = authority.client("alice")
        output = raftctl(f"-c secure context refresh --cacert {authority.file} --cert {certificate} --key {key}").out
        assert f"added {url}; removed http://127.0.0.1:{node.port}; cacert is {authority.file}" in output
        raftctl("-c secure status")
        assert str(key) == raftctl("context show secure -o json").data["key"]


def test_a_port_that_ends_the_connection_may_speak_no_tls(raftctl):
    """As the raft port of a node without TLS does."""
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def serve():
            connection, _ = listener.accept()
            with connection:
                connection.recv(65536)

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        stderr = raftctl(f"cert show 127.0.0.1:{listener.getsockname()[1]}", code=4).err
        thread.join(10)
    assert "may not use TLS" in stderr


def test_the_key_is_found_beside_the_certificate(raftctl, authority, node):
    certificate, _key = authority.client("alice")
    with node.serving(authority.node(1), authority.file, ssl.CERT_REQUIRED) as url:
        raftctl(f"-e {url} --cacert {authority.file} --cert {certificate} status")


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_a_long_command_takes_up_certificates_that_were_replaced(authority, stranger, node, tmp_path, method):
    trusted = tmp_path / "ca.crt"
    trusted.write_bytes(authority.pem)
    http = Http(request_timeout_s=120.0, tls=Tls(cacert=trusted))

    def ask(url):
        return http.send(method, f"{url}/v1/status", body=None if method == "GET" else b"{}").status

    with node.serving(authority.node(1), authority.file, ssl.CERT_OPTIONAL) as url:
        assert 200 == ask(url)
    with node.serving(stranger.node(1), stranger.file, ssl.CERT_OPTIONAL) as url:
        trusted.write_text("half of a fi", "ascii")
        with pytest.raises(CtlError, match="not known"):
            ask(url)
        trusted.write_bytes(stranger.pem)
        with pytest.raises(CtlError, match="not known"):
            ask(url)
        assert 200 == ask(url)


def test_doctor_names_the_remedy_of_a_node_whose_certificate_is_not_accepted(raftctl, authority, node):
    with node.serving(authority.node(1, begins=-10 * DAY, ends=-4 * DAY), authority.file, ssl.CERT_NONE) as url:
        [finding] = raftctl(f"-e {url} --cacert {authority.file} doctor -o json", code=4).data["findings"]
    assert (finding["rule"], advised(finding, "fix")[0]) == ("answers", "raftctl cert renew node-1")
    with node.serving(None, authority.file, ssl.CERT_NONE) as url:
        [finding] = raftctl(f"-e {url} --cacert {authority.file} doctor -o json", code=4).data["findings"]
    assert mentions(finding["fix"], "http://", "TLS")
