"""A revoked certificate stays refused, whatever is done with its owner's name afterwards."""

from __future__ import annotations

from pathlib import Path

import pytest

from raft_engine.server.node_config import load_node_config
from raftctl.credentials.certificate_folder import certificates_in
from raftctl.credentials.certificates import Pair, new_certificate

pytestmark = pytest.mark.slow

BOB = Path("certs/client-bob.crt")
TOKENS = Path("certs/tokens")


@pytest.fixture(autouse=True)
def _cluster(raftctl, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    raftctl("cluster new orders localhost")


def bob():
    return certificates_in(BOB)[0]


def role_of(certificate):
    """Return the role that a node with the present files gives to a certificate."""
    found = load_node_config(Path("orders-1/node.toml")).security.token_of_certificate(certificate)
    return found and str(found.role)


def issue_without_id(raftctl):
    """Give Bob a certificate and a line as version 0.3.0 did."""
    authority = Pair(Path("certs/ca.crt").read_bytes(), Path("certs/ca.key").read_bytes())
    pair = new_certificate(authority, ["client-bob.orders"], serves=False, days=90)
    BOB.write_bytes(pair.certificate)
    BOB.with_suffix(".key").write_bytes(pair.key)
    for path in (TOKENS, Path("orders-1/tokens")):
        path.write_text(path.read_text() + "admin bob cert:client-bob.orders\n")


def issue(raftctl):
    raftctl("cert client bob --role admin")


@pytest.mark.parametrize("first", [issue, issue_without_id])
@pytest.mark.parametrize(
    "again",
    [
        ["cert client bob --role admin"],
        ["cert client Bob --role admin --renew"],
        ["cert client bob --renew", "cert client bob --renew --role admin"],
        ["cert renew", "cert client bob --role admin", "cert renew"],
    ],
)
def test_a_revocation_outlasts_the_name(raftctl, first, again):
    first(raftctl)
    stolen = bob()
    raftctl("cert client bob --renew")
    renewed = bob()
    assert (role_of(stolen), role_of(renewed)) == ("admin", "admin")
    raftctl("token revoke bob")
    for line in again:
        raftctl(line)
    assert (role_of(stolen), role_of(renewed), role_of(bob())) == (None, None, "admin")


def test_a_line_that_was_deleted_by_hand_does_not_come_back(raftctl):
    before = TOKENS.read_text()
    issue(raftctl)
    stolen = bob()
    TOKENS.write_text(before)
    assert "--renew --role admin" in raftctl("cert client bob --role admin", code=5).err
    raftctl("cert client bob --renew --role admin")
    assert (role_of(stolen), role_of(bob())) == (None, "admin")


@pytest.mark.parametrize("option", ["", "--role admin"])
def test_a_renewal_needs_no_new_tokens_file(raftctl, option):
    issue(raftctl)
    before = TOKENS.read_text()
    assert "stays valid" in raftctl(f"cert client bob --renew {option}").err
    assert (TOKENS.read_text(), role_of(bob())) == (before, "admin")


def test_a_line_without_an_id_is_replaced_without_a_gap(raftctl):
    issue_without_id(raftctl)
    stolen, old_file = bob(), TOKENS.read_text()
    assert "earlier certificates of bob are refused" in raftctl("cert client bob --renew --role admin").err
    assert (role_of(stolen), role_of(bob())) == (None, "admin")
    Path("orders-1/tokens").write_text(old_file)
    assert role_of(bob()) == "admin"


def test_a_certificate_is_rotated_without_a_gap(raftctl):
    issue(raftctl)
    old = bob()
    revoke = f"token revoke {old.hosts[1][:8]}"
    assert revoke in raftctl("cert client bob --role admin --new-id").err
    assert (role_of(old), role_of(bob())) == ("admin", "admin")
    raftctl(revoke)
    assert (role_of(old), role_of(bob())) == (None, "admin")


def test_a_revocation_that_another_line_would_undo_is_refused(raftctl):
    issue(raftctl)
    TOKENS.write_text(TOKENS.read_text() + "read robert cert:client-bob.orders\n")
    [both] = raftctl("token revoke bob -o json", code=5).error["hint_commands"]
    raftctl("", *both[1:])
    assert role_of(bob()) is None


def test_a_revoked_certificate_is_not_renewed_and_does_not_keep_an_authority(raftctl):
    issue(raftctl)
    raftctl("token revoke bob")
    assert "was revoked" in raftctl("cert renew bob", code=5).err
    for line in ("cert ca --renew", "cert renew", "cert ca --drop-earlier"):
        raftctl(line)


def test_a_forgotten_role_is_given_by_the_printed_command(raftctl):
    assert "raftctl cert client bob --renew --role ROLE" in raftctl("cert client bob").err
    first = bob()
    assert "bob needs the new one" in raftctl("cert client bob --renew --role read").err
    assert (role_of(first), role_of(bob())) == (None, "read")
    assert "needs the new one" not in raftctl("cert client bob --renew --role read").err


def test_a_second_certificate_keeps_the_role(raftctl):
    issue(raftctl)
    raftctl("cert client bob --new-id")
    assert role_of(bob()) == "admin"


def test_only_the_revocation_of_the_own_credential_warns(raftctl):
    raftctl("cert client bob eve --role admin")
    assert "your own" not in raftctl("-c orders token revoke eve").err
    assert "your own" in raftctl("-c orders token revoke admin").err


@pytest.mark.parametrize("as_file", [True, False])
def test_a_token_revokes_itself_and_is_never_printed(raftctl, as_file):
    raftctl("token create read shop")
    secret = Path("shop.token").read_text("ascii").strip()
    for code in (0, 13):
        result = raftctl(f"token revoke -o name -- {'shop.token' if as_file else secret}", code=code)
        assert secret not in result.out + result.err
    assert "shop" not in TOKENS.read_text()
