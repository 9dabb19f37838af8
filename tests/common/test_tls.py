"""Reading certificates and keys, and explaining why a handshake failed."""

from __future__ import annotations

import base64
import os
import ssl

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import pkcs7, pkcs12
from hypothesis import given, settings
from hypothesis import strategies as st

from raft_engine.common import pem, tls
from raft_engine.common.certificates import read_certificates
from raft_engine.common.tls import Credentials, TlsFileError, client_context, explain, read_credentials, server_context
from tests.certificates import CLIENT, DAY, SERVER, Authority
from tests.messages import mentions
from tests.properties import examples
from tests.skips import does_not_apply


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("ca"))


def shake(server: ssl.SSLContext, client: ssl.SSLContext, host: str = "localhost"):
    """Return the errors of client and server."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = [
        client.wrap_bio(to_client, to_server, server_hostname=host),
        server.wrap_bio(to_server, to_client, server_side=True),
    ]
    errors: list[Exception | None] = [None, None]
    for _ in range(4):
        for number, side in enumerate(sides):
            try:
                if errors[number] is None:
                    side.do_handshake()
                    if number == 0:
                        side.read(1)
            except ssl.SSLWantReadError:
                continue
            except ssl.SSLError as error:
                errors[number] = error
    return errors


def contexts(server: Credentials, client: Credentials, clients=ssl.CERT_OPTIONAL):
    return server_context(server, clients=clients), client_context(client)


# --- files ---


def test_a_missing_file_is_named(tmp_path):
    with pytest.raises(TlsFileError, match=r"none\.crt cannot be read: No such file"):
        read_credentials(tmp_path / "none.crt", None, None)


@pytest.mark.skipif(os.geteuid() == 0, reason=does_not_apply("root may read everything"))
def test_an_unreadable_file_is_named_with_owner_and_mode(authority):
    cert, key = authority.node(7)
    key.chmod(0)
    with pytest.raises(TlsFileError, match=r"node-7\.key cannot be read: Permission denied \(owner .+, mode 0000\)"):
        read_credentials(cert, key, None)


def test_interchanged_files_are_noticed(authority):
    cert, key = authority.node(1)
    with pytest.raises(TlsFileError, match="holds a key"):
        read_credentials(key, cert, None)


def test_an_encrypted_key_does_not_prompt(authority):
    cert, key = authority.node(2, password=b"secret")
    with pytest.raises(TlsFileError, match="is encrypted") as raised:
        read_credentials(cert, key, None)
    assert "openssl pkey -in" in raised.value.hint


def test_the_key_of_another_certificate_names_both_files(authority):
    cert, _ = authority.node(3)
    _, key = authority.node(4)
    with pytest.raises(TlsFileError, match=r"node-4\.key is not the key of .*node-3\.crt"):
        server_context(read_credentials(cert, key, authority.file), clients=ssl.CERT_REQUIRED)


def test_a_key_that_others_may_read_is_exposed(authority):
    _, key = authority.node(5)
    assert tls.why_exposed(key) == ""
    key.chmod(0o644)
    assert "mode 0644" in tls.why_exposed(key)


# --- names ---


def test_only_the_exact_name_makes_a_node(authority):
    for names, ids in {
        ("node-3.demo",): {3},
        ("NODE-3.demo", "node-4.demo"): {3, 4},
        ("*.demo",): set(),
        ("node-3.demo.example",): set(),
        ("node-03.demo", "node-3xdemo", "client-3.demo"): set(),
    }.items():
        cert, _ = authority.issue("names", *names)
        assert tls.node_ids(read_certificates(cert.read_bytes())[0], "Demo") == ids


@pytest.mark.parametrize(
    ("cluster", "domain"), [("Orders", "orders"), ("a.b-1", "a.b-1"), ("my cluster", ""), ("ü", ""), ("-a", "")]
)
def test_a_domain_is_the_name_of_the_cluster_if_that_can_be_one(cluster, domain):
    assert tls.default_domain(cluster) == domain


# --- errors: what each side reports ---


def explanations(authority, *, server=None, client=None, host="localhost", clients=ssl.CERT_OPTIONAL, trusts=None):
    """Return the explanations at client and server."""
    own = read_credentials(*(server or authority.node(1)), authority.file)
    mine = read_credentials(*(client or (None, None)), trusts or authority.file)
    errors = shake(*contexts(own, mine, clients), host)
    theirs = own.chain[0]
    there = mine.chain[0] if mine.chain else None
    return (
        errors[0] and explain(errors[0], "node 1", own=mine, host=host, theirs=theirs),
        errors[1] and explain(errors[1], "10.0.0.9", own=own, theirs=there),
    )


def test_a_good_certificate_is_accepted(authority):
    assert explanations(authority, client=authority.client("alice"), clients=ssl.CERT_REQUIRED) == (None, None)


def test_an_expired_certificate_is_reported_with_its_date_and_this_clock(authority):
    here, there = explanations(authority, server=authority.node(1, begins=-9 * DAY, ends=-DAY))
    assert here.reason == "expired"
    assert "of node 1 expired on 20" in here.detail
    assert "clock says 20" in here.detail
    assert (there.reason, there.is_refusal) == ("expired", True)
    here, there = explanations(authority, client=authority.client("bob", begins=-9 * DAY, ends=-DAY))
    assert (here.reason, here.is_refusal) == ("expired", True)
    assert "client-bob.crt as expired, valid until 20" in here.detail
    assert (there.reason, there.is_refusal) == ("expired", False)


def test_a_certificate_of_tomorrow_is_reported_with_both_clocks(authority):
    here, there = explanations(authority, server=authority.node(1, begins=DAY))
    assert (here.reason, there.reason) == ("not_yet_valid", "not_yet_valid")
    assert "before 20" in here.detail


def test_a_wrong_host_is_reported_with_the_names_that_exist(authority):
    here, there = explanations(authority, host="node-2.demo")
    assert "for node-1.demo, localhost, 127.0.0.1" in there.detail
    assert here.reason == "wrong_name"
    assert "does not name node-2.demo, only node-1.demo, localhost, 127.0.0.1" in here.detail


def test_an_unknown_authority_is_reported_with_the_known_ones(authority, tmp_path):
    other = Authority(tmp_path, "other authority")
    here, there = explanations(authority, trusts=other.file)
    assert (here.reason, there.reason) == ("unknown_authority", "unknown_authority")
    assert "is from CN=test authority, which is not known here" in here.detail
    assert "has CN=other authority" in here.detail


def test_a_wrong_purpose_is_reported(authority):
    here, _ = explanations(authority, server=authority.node(1, purposes=CLIENT))
    assert here.reason == "wrong_purpose"
    assert "has clientAuth" in here.detail
    _, there = explanations(authority, client=authority.issue("server", "x.demo", purposes=SERVER))
    assert there.reason == "wrong_purpose"


def test_a_missing_certificate_is_reported_to_both(authority):
    here, there = explanations(authority, clients=ssl.CERT_REQUIRED)
    assert (here.reason, here.is_refusal) == ("no_certificate", True)
    assert "--cert" in here.hint
    assert there.reason == "no_certificate"


def test_plaintext_is_distinguished_from_tls(authority):
    client = client_context(read_credentials(None, None, authority.file))
    arrived, sent = ssl.MemoryBIO(), ssl.MemoryBIO()
    side = client.wrap_bio(arrived, sent, server_hostname="localhost")
    with pytest.raises(ssl.SSLWantReadError):
        side.do_handshake()
    arrived.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
    with pytest.raises(ssl.SSLError) as raised:
        side.do_handshake()
    assert explain(raised.value, "node 1").reason == "plaintext"


def test_an_old_version_of_tls_is_not_plaintext(authority):
    own = read_credentials(*authority.node(1), authority.file)
    client = client_context(own, least=ssl.TLSVersion.TLSv1_2)
    client.maximum_version = ssl.TLSVersion.TLSv1_2
    server = server_context(own, clients=ssl.CERT_NONE)
    server.minimum_version = ssl.TLSVersion.TLSv1_3
    arrived, sent = ssl.MemoryBIO(), ssl.MemoryBIO()
    with pytest.raises(ssl.SSLWantReadError):
        client.wrap_bio(ssl.MemoryBIO(), sent, server_hostname="localhost").do_handshake()
    arrived.write(sent.read())
    with pytest.raises(ssl.SSLError) as raised:
        server.wrap_bio(arrived, ssl.MemoryBIO(), server_side=True).do_handshake()
    explanation = explain(raised.value, "a client")
    assert (explanation.reason, mentions(explanation.detail, "a client", "too old")) == ("other", True)


def test_dates_can_be_left_out_but_not_the_authority(authority, tmp_path):
    own = read_credentials(*authority.node(1, begins=-9 * DAY, ends=-DAY), authority.file)
    server = server_context(own, clients=ssl.CERT_REQUIRED, accept_expired=True)
    assert shake(server, client_context(own, accept_expired=True)) == [None, None]
    other = Authority(tmp_path, "other")
    stranger = read_credentials(*other.node(1), authority.file)
    assert shake(server, client_context(stranger, accept_expired=True))[1] is not None


def test_an_intermediate_authority_is_sufficient(authority, tmp_path):
    between = Authority(tmp_path, "intermediate", issuer=authority)
    own = read_credentials(*between.node(1), between.file)
    assert shake(*contexts(own, own)) == [None, None]


# --- chains ---


def chained(issuing: Authority, files):
    files[0].write_bytes(files[0].read_bytes() + issuing.pem)
    return files


def test_an_expired_intermediate_is_named_to_both_sides(authority, tmp_path):
    issuing = Authority(tmp_path, "Issuing", issuer=authority, begins=-9 * DAY, ends=-DAY)
    server, client = chained(issuing, issuing.node(1)), chained(issuing, issuing.client("bob"))
    here, _ = explanations(authority, server=server)
    assert "node 1 is valid, but the intermediate certificate CN=Issuing that it sends" in here.detail
    here, _ = explanations(authority, server=server, client=client)
    assert here.detail.startswith("the intermediate certificate CN=Issuing of node 1 expired on")
    here, _ = explanations(authority, client=client)
    assert "when the intermediate certificate CN=Issuing expires" in here.detail


def in_utf_16(*parts):
    return b"".join(parts).decode().encode("utf-16")


FORMS = {
    "no line end": lambda *parts: b"".join(part.rstrip() for part in parts),
    "reversed": lambda *parts: b"".join(reversed(parts)),
    "indented": lambda *parts: b"  " + b"".join(parts).replace(b"\n", b"\n  "),
    "one line": lambda *parts: b"".join(parts).replace(b"\n", b" "),
    "Windows": lambda *parts: b"\xef\xbb\xbf" + b"".join(parts).replace(b"\n", b"\r\n"),
}


@pytest.mark.parametrize("form", FORMS)
def test_certificates_in_another_order_or_layout_work(authority, tmp_path, form):
    issuing = Authority(tmp_path, "Issuing", issuer=authority)
    cert, key = issuing.node(1)
    cert.write_bytes(FORMS[form](cert.read_bytes(), issuing.pem, authority.pem))
    bundle = tmp_path / "bundle.crt"
    bundle.write_bytes(FORMS[form](Authority(tmp_path / "other", "other").pem, authority.pem))
    own = read_credentials(cert, key, bundle)
    assert shake(*contexts(own, own, ssl.CERT_REQUIRED)) == [None, None]


@pytest.mark.parametrize(
    ("write", "cause"),
    [
        (lambda ca: b"", "is empty"),
        (lambda ca: ca.pem + ca.pem[:100], "cut off"),
        (lambda ca: ca.pem.decode().encode("utf-16"), "UTF-16"),
        (lambda ca: ca.pem.replace(b"\n", b"\\n"), "damaged"),
        (lambda ca: base64.b64encode(ca.pem), "base64"),
        (lambda ca: ca.pem.replace(b" CERTIFICATE", b" TRUSTED CERTIFICATE"), "TRUSTED CERTIFICATE"),
        (lambda ca: ca.certificate.public_bytes(serialization.Encoding.DER), "DER"),
        (lambda ca: pkcs7.serialize_certificates([ca.certificate], serialization.Encoding.DER), "PKCS#7"),
        (
            lambda ca: pkcs12.serialize_key_and_certificates(
                b"a", ca.key, ca.certificate, None, serialization.NoEncryption()
            ),
            "PKCS#12",
        ),
    ],
)
def test_the_form_of_a_file_that_cannot_be_used_is_named(authority, tmp_path, write, cause):
    (tmp_path / "file").write_bytes(write(authority))
    with pytest.raises(TlsFileError) as raised:
        read_credentials(None, None, tmp_path / "file")
    assert cause in str(raised.value).removeprefix(str(tmp_path))


@pytest.mark.parametrize(("form", "cause"), [(FORMS["no line end"], "lacks a line break"), (in_utf_16, "is in UTF-16")])
def test_the_form_of_a_key_that_cannot_be_used_is_named(authority, form, cause):
    cert, key = authority.node(8)
    key.write_bytes(form(cert.read_bytes(), key.read_bytes()))
    with pytest.raises(TlsFileError, match=cause):
        read_credentials(cert, key, None)


@pytest.mark.slow
@settings(max_examples=examples(200), deadline=None)
@given(data=st.data())
def test_openssl_finds_the_same_certificates_in_a_regular_file(authority, data):
    pieces = st.sampled_from([authority.pem, authority.pem.rstrip(), b"\n", b"\r\n", b" ", b"text", b"\xef\xbb\xbf"])
    text = b"".join(data.draw(st.lists(pieces, max_size=5)))
    found = [one.der for one in read_certificates(text)]
    assert len(found) == text.count(b"BEGIN")
    if found and pem.is_readable_by_openssl(text):
        (authority.folder / "drawn").write_bytes(text)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(authority.folder / "drawn")
        assert set(found) == set(context.get_ca_certs(binary_form=True))
