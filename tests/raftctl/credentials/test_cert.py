"""What `raftctl cert` makes: as OpenSSL reads it, and what is never overwritten."""

from __future__ import annotations

import base64
import re
import ssl
import stat
import subprocess
from datetime import UTC, datetime, timedelta

import pytest

from raft_engine.common.installer.clients import NEW_BELOW
from raftctl.credentials import certificates
from raftctl.credentials.certificate_folder import checked_domain, wanted_client
from raftctl.errors import CtlError
from tests.messages import advised, mentions

pytestmark = pytest.mark.slow


@pytest.fixture
def folder(raftctl, tmp_path, monkeypatch):
    """The folder of a cluster with an authority, as the commands find it."""
    monkeypatch.chdir(tmp_path)
    raftctl("cert ca --domain orders")
    return tmp_path / "certs"


def openssl(*words, code=0):
    ran = subprocess.run(["openssl", *map(str, words)], capture_output=True, text=True, check=False)
    assert ran.returncode == code, ran.stderr
    return ran.stdout


def text_of(path):
    return openssl("x509", "-in", path, "-noout", "-text")


def names_of(path):
    found = re.search(r"Subject Alternative Name: *\n *(.*)", text_of(path))
    return [name.partition(":")[2] for name in found[1].split(", ")]


def test_a_node_proves_its_name_and_its_addresses_to_openssl_at_its_strictest(raftctl, folder):
    raftctl("cert node 1=10.0.0.1,n1.example.com 2 --host 10.0.0.2")
    names = names_of(folder / "node-1.crt")
    assert ["node-1.orders", "10.0.0.1", "n1.example.com", "10.0.0.2", "localhost", "127.0.0.1"] == names[:6]
    assert "10.0.0.2" in names_of(folder / "node-2.crt")
    for purpose in ("sslserver", "sslclient"):
        checks = ["-x509_strict", "-purpose", purpose, "-verify_hostname", "node-1.orders", "-verify_ip", "10.0.0.1"]
        openssl("verify", *checks, "-CAfile", folder / "ca.crt", folder / "node-1.crt")


def test_a_client_is_no_server(raftctl, folder):
    raftctl("cert client Alice")
    certificate = folder / "client-alice.crt"
    assert re.fullmatch(r"client-alice.orders [0-9a-f]{8}\.client-alice.orders", " ".join(names_of(certificate)))
    openssl("verify", "-x509_strict", "-purpose", "sslclient", "-CAfile", folder / "ca.crt", certificate)
    openssl("verify", "-purpose", "sslserver", "-CAfile", folder / "ca.crt", certificate, code=2)


def test_python_takes_the_files_as_they_are(raftctl, folder):
    raftctl("cert node 1=10.0.0.1")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "node-1.crt", folder / "node-1.key")
    context.load_verify_locations(folder / "ca.crt")


def test_the_curve_the_extensions_and_the_dates_are_those_that_were_decided(raftctl, folder):
    raftctl("cert node 1=10.0.0.1")
    raftctl("cert client alice")
    now = datetime.now(UTC)
    for stem, days in (("ca", 3650), ("node-1", 3650), ("client-alice", 90)):
        text = text_of(folder / f"{stem}.crt")
        for part in (
            "NIST CURVE: P-256",
            "Basic Constraints: critical",
            "Subject Key Identifier",
            "Authority Key Identifier",
        ):
            assert part in text, stem
        begin, end = (
            datetime.strptime(found, "%b %d %H:%M:%S %Y GMT").replace(tzinfo=UTC)
            for found in re.findall(r"Not (?:Before|After) ?: (.*)", text)
        )
        assert timedelta(hours=1) <= now - begin + timedelta(minutes=10) <= timedelta(hours=1, minutes=20)
        assert abs(end - now - timedelta(days=days)) < timedelta(minutes=10)


def test_keys_are_for_their_owner_alone(raftctl, folder):
    raftctl("cert node 1=10.0.0.1")
    modes = {path.name: stat.S_IMODE(path.stat().st_mode) for path in folder.iterdir()}
    assert {"ca.crt": 0o644, "ca.key": 0o600, "node-1.crt": 0o644, "node-1.key": 0o600} == modes
    assert 0o700 == stat.S_IMODE(folder.stat().st_mode)


@pytest.mark.parametrize("line", ["ca --domain orders", "node 1=10.0.0.1", "node 2=10.0.0.2 1=10.0.0.1", "client alice"])
def test_what_exists_is_kept(raftctl, folder, line):
    raftctl("cert node 1=10.0.0.1")
    raftctl("cert client alice")
    before = {path: path.read_bytes() for path in folder.iterdir()}
    error = raftctl(f"cert {line} -o json", code=5).error
    assert error["code"] == "refused"
    assert "renew" in error["hint"]
    assert before == {path: path.read_bytes() for path in folder.iterdir()}


def test_a_renewed_node_keeps_its_addresses_and_gets_another_key(raftctl, folder):
    raftctl("cert node 1=10.0.0.1,n1.example.com")
    names, key = names_of(folder / "node-1.crt"), (folder / "node-1.key").read_bytes()
    raftctl("cert node 1 --renew")
    assert set(names) == set(names_of(folder / "node-1.crt"))
    assert key != (folder / "node-1.key").read_bytes()
    raftctl("cert node 1=10.0.0.9 --renew")
    assert "10.0.0.9" in names_of(folder / "node-1.crt")
    assert "10.0.0.1" not in names_of(folder / "node-1.crt")


def test_a_decommissioned_node_is_renewed_only_by_name_and_keeps_no_earlier_authority(raftctl, folder):
    raftctl("cert node 1=10.0.0.1 2=10.0.0.2")
    (folder / "tokens").write_text("# decommissioned: node 2\n")
    key = (folder / "node-2.key").read_bytes()
    for line in ("cert ca --renew", "cert renew", "cert ca --drop-earlier"):
        raftctl(line)
    assert (folder / "node-2.key").read_bytes() == key
    raftctl("cert renew node-2")
    assert (folder / "node-2.key").read_bytes() != key


def test_an_earlier_authority_that_nothing_uses_is_dropped_without_the_tokens_file(raftctl, folder):
    for line in ("cert node 1=10.0.0.1", "cert ca --renew", "cert renew"):
        raftctl(line)
    (folder / "tokens").write_bytes(b"# not UTF-8: \xe9\n")
    assert raftctl("cert ca --drop-earlier -o json").data["changed"]


def test_the_hint_for_a_node_that_exists_keeps_the_typed_hosts(raftctl, folder):
    raftctl("cert node 1=10.0.0.1")
    [again, _unchanged] = raftctl("cert node 1=10.0.0.9,n1.example.com -o json", code=5).error["hint_commands"]
    raftctl("", *again[1:])
    assert {"10.0.0.9", "n1.example.com"} <= set(names_of(folder / "node-1.crt"))


def test_both_authorities_are_trusted_until_the_earlier_one_signed_nothing_any_more(raftctl, folder):
    raftctl("cert node 1=10.0.0.1 2=10.0.0.2")
    before = (folder / "ca.crt").read_bytes()
    raftctl("cert ca --renew")
    assert (folder / "ca.crt").read_bytes().endswith(before)
    raftctl("cert node 1 --renew")
    for node in (1, 2):
        openssl("verify", "-x509_strict", "-CAfile", folder / "ca.crt", folder / f"node-{node}.crt")
    error = raftctl("cert ca --drop-earlier -o json", code=5).error
    assert mentions(error["message"], "node-2", "earlier CA")
    assert advised(error) == ["raftctl cert renew node-2"]
    raftctl("cert node 2 --renew")
    raftctl("cert ca --drop-earlier")
    assert 1 == (folder / "ca.crt").read_text("ascii").count("BEGIN CERTIFICATE")
    openssl("verify", "-x509_strict", "-CAfile", folder / "ca.crt", folder / "node-2.crt")


def test_a_certificate_ends_with_its_authority_at_the_latest(raftctl, tmp_path):
    raftctl(f"cert ca --domain orders --days 10 --dir {tmp_path}/short")
    made = raftctl(f"cert node 1=10.0.0.1 --dir {tmp_path}/short -o json").data["items"][0]
    shown = raftctl(f"cert show --dir {tmp_path}/short -o json").data["items"]
    assert [made["not_after"]] * 2 == [item["not_after"] for item in shown]


@pytest.mark.parametrize(("first", "renewed"), [("", 20000), ("--days 365", 20000), ("--days 800", 800)])
def test_a_node_is_renewed_for_as_long_as_its_authority_unless_it_had_a_chosen_lifetime(raftctl, folder, first, renewed):
    raftctl(f"cert node 1=10.0.0.1 {first}")
    raftctl("cert ca --renew --days 20000")
    [made] = raftctl("cert renew -o json").data["items"]
    assert (datetime.fromisoformat(made["not_after"]) - datetime.fromisoformat(made["not_before"])).days == renewed


def test_the_last_day_of_a_certificate_is_one_day(raftctl, tmp_path):
    raftctl(f"cert ca --domain orders --days 1 --dir {tmp_path}/short")
    assert re.search(r", 1 day$", raftctl(f"cert show --dir {tmp_path}/short").out, re.MULTILINE)


@pytest.mark.parametrize(
    ("line", "code", "message"),
    [
        ("cert ca --domain", 2, "--domain"),
        ("cert ca", 2, "--domain is missing"),
        ("cert ca --domain or/ders", 2, "DNS name"),
        ("cert node 1=10.0.0.1", 3, "there is no certificate authority in certs"),
        ("cert node one=10.0.0.1", 2, "valid node"),
        ("cert node 0=10.0.0.1", 2, "valid node"),
        ("cert node 1=", 2, "valid node"),
        ("cert node 1=*.example.com", 2, "wildcard"),
        ("cert node 1=0.0.0.0", 2, "one machine"),
        ("cert node 1=10.0.0.1 1=10.0.0.2", 2, "named twice"),
        ("cert client node-1", 2, "the name of a node"),
        ("cert client alice.smith", 2, "DNS name"),
        ("cert show", 13, "no certificates"),
        ("cert show none.crt", 3, "No such file"),
        ("cert show config.toml", 3, "no certificate"),
    ],
)
def test_what_is_wrong_is_reported_before_anything_is_made(raftctl, tmp_path, monkeypatch, line, code, message):
    monkeypatch.chdir(tmp_path)
    assert message in raftctl(line, code=code).err
    assert not (tmp_path / "certs").exists()


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("node 1", "node 1 has no host"),
        ("node 1=node-2.orders", "another certificate"),
        ("node 1=node-1.orders,client-admin.orders", "another certificate"),
    ],
)
def test_a_node_needs_a_host_that_is_no_other_name_of_the_domain(raftctl, folder, line, message):
    assert message in raftctl(f"cert {line}", code=2).err
    assert ["ca.crt", "ca.key"] == sorted(path.name for path in folder.iterdir())


def test_an_encrypted_key_of_the_authority_does_not_prompt_and_names_the_command(raftctl, folder):
    openssl("pkey", "-in", folder / "ca.key", "-aes256", "-passout", "pass:x", "-out", folder / "ca.locked")
    (folder / "ca.locked").replace(folder / "ca.key")
    error = raftctl("cert node 1=10.0.0.1 -o json", code=3).error
    assert mentions(error["message"], "certs/ca.key", "encrypted")
    assert "openssl pkey -in certs/ca.key" in error["hint"]


def test_an_authority_that_has_expired_signs_nothing(raftctl, folder, monkeypatch):
    with monkeypatch.context() as then:
        then.setattr(certificates, "_now", lambda: datetime.now(UTC) - timedelta(days=4000))
        raftctl("cert ca --renew")
    error = raftctl("cert node 1=10.0.0.1 -o json", code=3).error
    assert "expired" in error["message"]
    assert advised(error) == ["raftctl cert ca --renew"]


def test_a_key_of_another_authority_signs_nothing(raftctl, folder, tmp_path):
    raftctl("cert ca --domain orders --dir", str(tmp_path / "other"))
    (tmp_path / "other" / "ca.key").replace(folder / "ca.key")
    assert "another certificate" in raftctl("cert node 1=10.0.0.1", code=3).err


def test_an_authority_with_a_damaged_public_key_signs_nothing(raftctl, folder):
    der = ssl.PEM_cert_to_DER_cert((folder / "ca.crt").read_text())
    public_key = openssl("x509", "-in", folder / "ca.crt", "-noout", "-pubkey")
    coordinate = base64.b64decode(public_key.split("-----")[2])[-32:]
    (folder / "ca.crt").write_text(ssl.DER_cert_to_PEM_cert(der.replace(coordinate, bytes(32))))
    assert "damaged" in raftctl("cert node 1=10.0.0.1 -o json", code=3).error["message"]


def test_an_authority_without_a_key_identifier_signs_nothing(raftctl, folder):
    extensions = ["subjectAltName=DNS:orders", "subjectKeyIdentifier=none", "authorityKeyIdentifier=none"]
    options = [word for extension in extensions for word in ("-addext", extension)]
    openssl("req", "-x509", "-key", folder / "ca.key", "-subj", "/CN=orders", *options, "-out", folder / "ca.crt")
    assert "Subject Key Identifier" in raftctl("cert node 1=10.0.0.1", code=3).err


def test_a_dry_run_makes_nothing(raftctl, folder):
    assert "would make certs/node-1.crt" in raftctl("cert node 1=10.0.0.1 --dry-run").out
    raftctl("cert client alice --dry-run")
    raftctl("cert ca --renew --dry-run")
    assert ["ca.crt", "ca.key"] == sorted(path.name for path in folder.iterdir())


def test_what_is_shown_is_what_openssl_reads(raftctl, folder):
    raftctl("cert node 1=10.0.0.1")
    (item,) = raftctl("cert show certs/node-1.crt -o json").data["items"]
    printed = openssl("x509", "-in", folder / "node-1.crt", "-noout", "-fingerprint", "-sha256")
    assert item["fingerprint"] == "sha256:" + printed.partition("=")[2].strip().replace(":", "").lower()
    assert (["serverAuth", "clientAuth"], False) == (item["purposes"], item["expired"])
    assert "certs/node-1.crt" in raftctl("cert show").out


@pytest.mark.parametrize("text", ["orders", "Orders", "orders.example.com", "a" * 63, "9-lives"])
def test_a_domain_is_a_dns_name(text):
    assert text.lower() == checked_domain(text)


@pytest.mark.parametrize(
    "text", ["", "-orders", "orders-", "or ders", "orders.", "a" * 64, "*.orders", ".".join(["abcdefgh"] * 25)]
)
def test_what_is_no_dns_name_is_no_domain(text):
    with pytest.raises(CtlError, match="DNS name"):
        checked_domain(text)


def test_a_client_name_always_makes_a_dns_name():
    assert len(wanted_client("a" * 56).stem) == 63
    with pytest.raises(CtlError):
        wanted_client("a" * 57)


def test_a_client_has_one_role_in_the_tokens_file_and_other_lines_stay(raftctl, folder):
    (folder / "tokens").write_text(f"# ours\nread  shop sha256:{'a' * 64}", "ascii")
    raftctl("cert client alice bob --role admin")
    raftctl("cert client alice --role read --renew")
    lines = [
        "# ours",
        f"read  shop sha256:{'a' * 64}",
        f"admin bob cert:{names_of(folder / 'client-bob.crt')[1]}",
        f"read alice cert:{names_of(folder / 'client-alice.crt')[1]}",
    ]
    assert [*lines[:2], NEW_BELOW, *lines[2:]] == (folder / "tokens").read_text("ascii").splitlines()
    assert "role 'root'" in raftctl("cert client carl --role root", code=2).err
    assert not (folder / "client-carl.crt").exists()


def test_no_certificate_lasts_beyond_the_year_9999(raftctl, tmp_path):
    for command in ("ca --domain orders", "node 1=10.0.0.1", "client alice", "renew node-1"):
        made = raftctl(f"cert {command} --days 9999999999 --dir {tmp_path / 'lasting'} -o json").data["items"]
        assert made[0]["not_after"].startswith("9999-")
