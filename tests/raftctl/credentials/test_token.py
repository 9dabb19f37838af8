"""What `raftctl token` draws: a secret that only its owner can read, and a line that nodes
accept.
"""

from __future__ import annotations

import hashlib
import os
import stat
import subprocess
import sys

import pytest

from raft_engine.common.certificates import utc
from raft_engine.common.installer.clients import NEW_BELOW
from raft_engine.common.settings.token_lines import ROLES
from raft_engine.management.protocol.access import Security, load_tokens
from raftctl.credentials.certificate_folder import certificates_in
from tests.messages import mentions


@pytest.fixture
def here(raftctl, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.mark.parametrize("role", ROLES)
def test_nodes_know_the_token_by_the_printed_line(raftctl, here, role):
    (here / "tokens").write_text(raftctl(f"token {role} shop").out, "ascii")
    secret = (here / "shop.token").read_bytes().strip()
    assert role == str(
        Security(frozenset(), load_tokens(here / "tokens").tokens).token_of(hashlib.sha256(secret).digest()).role
    )
    assert 43 == len(secret)  # 256 bits in base64
    assert secret.decode() not in (here / "tokens").read_text("ascii")


def test_the_token_is_for_its_owner_alone_and_is_never_printed(raftctl, here):
    result = raftctl("token operate shop -o json")
    secret = (here / "shop.token").read_text("ascii").strip()
    assert 0o600 == stat.S_IMODE((here / "shop.token").stat().st_mode)
    assert secret not in result.out + result.err
    assert result.data["line"].startswith("operate shop sha256:")


def test_a_token_that_exists_is_kept(raftctl, here):
    raftctl("token operate shop")
    before = (here / "shop.token").read_bytes()
    assert raftctl("token operate shop -o json", code=5).error["code"] == "refused"
    assert before == (here / "shop.token").read_bytes()


@pytest.mark.slow
def test_a_pipe_gets_the_token_alone(here):
    words = [sys.executable, "-m", "raftctl", "token", "read", "shop", "--to", "-"]
    environment = {**os.environ, "RAFTCTL_CONFIG": str(here / "none.toml")}
    ran = subprocess.run(words, capture_output=True, text=True, check=True, env=environment)
    assert 43 == len(ran.stdout.strip())
    assert "read shop sha256:" in ran.stderr
    assert [] == list(here.glob("*.token"))


@pytest.mark.parametrize(("line", "message"), [("token root shop", "role 'root'"), ("token read sh#op", "is not allowed")])
def test_a_line_that_nodes_would_refuse_is_not_made(raftctl, here, line, message):
    assert message in raftctl(line, code=2).err
    assert [] == list(here.glob("*.token"))


@pytest.fixture
def tokens(here):
    (here / "certs").mkdir()
    (here / "certs/tokens").write_text("# people\nadmin ann cert:client-ann.orders  # on call")
    return here / "certs/tokens"


@pytest.mark.parametrize("line", ["token create write shop", "token write shop", "token --to shop.token write shop"])
def test_a_new_token_joins_the_others(raftctl, tokens, line):
    printed = raftctl(line)
    assert tokens.read_text() == f"# people\nadmin ann cert:client-ann.orders  # on call\n{NEW_BELOW}\n{printed.out}"
    assert "Copy certs/tokens" in printed.err


@pytest.mark.slow
def test_appending_the_output_does_not_repeat_the_line(tokens):
    with tokens.open("a") as file:
        subprocess.run([sys.executable, "-m", "raftctl", "token", "read", "shop"], stdout=file, check=True)
    assert [token.name for token in load_tokens(tokens).tokens] == ["ann", "shop"]


def test_an_invalid_file_is_not_changed(raftctl, here, tokens):
    tokens.write_text("admin ann hunter2\n")
    error = raftctl("token create write shop", code=3).err
    assert "line 1" in error
    assert "hunter2" not in error
    assert not (here / "shop.token").exists()


def test_the_list_has_no_hash(raftctl, tokens):
    shop = raftctl("token create write shop -o json").data["id"]
    rows = [line.split() for line in raftctl("token list").out.splitlines()[1:]]
    assert rows == [
        ["ann", "admin", "20c2e26d", "any", "certificate", "client-ann.orders"],
        ["shop", "write", shop, "token"],
    ]


@pytest.mark.slow
def test_the_list_has_the_expiry_of_each_certificate_that_is_here(raftctl, here):
    raftctl("cluster new orders 127.0.0.1")
    raftctl("cert client admin --new-id --days 7")
    (here / "certs/broken.crt").write_text("nonsense")
    expiry = utc(certificates_in(here / "certs/client-admin.crt")[0].not_after)
    assert [one.get("not_after") for one in raftctl("token list -o json").data["items"]] == [None, expiry]
    assert expiry[:10] in raftctl("token list").out


def test_without_a_file_the_nodes_are_asked(cluster, raftctl, here):
    cluster.settings = {node: {"clients": [{"role": "read", "name": "shop"}]} for node in (1, 3)}
    assert raftctl("token list -o json").data["items"] == [
        {"id": None, "name": "shop", "role": "read", "certificate": None, "prefixes": None, "nodes": [1, 3]}
    ]


@pytest.mark.slow
def test_revoking_removes_every_token_of_a_name(raftctl, tokens):
    before = tokens.read_text()
    first = raftctl("token create write shop -o json").data["id"]
    second = raftctl("token create read shop --to second -o json").data["id"]
    raftctl("token revoke shop nobody", code=13)
    raftctl("token revoke shop --dry-run")
    assert len(load_tokens(tokens).tokens) == 3
    raftctl("token revoke shop")
    assert tokens.read_text() == f"{before}\n{NEW_BELOW}\n# revoked: {first}\n# revoked: {second}\n"


@pytest.mark.slow
def test_a_token_is_rotated_under_its_name(raftctl, tokens):
    old = raftctl("token create write shop -o json").data["id"]
    second = raftctl("token create write shop -o json", code=5).error["hint_commands"][0]
    assert f"raftctl token revoke {old}" in raftctl("", *second[1:]).err
    new = [one["id"] for one in raftctl("token list -o json").data["items"] if one["name"] == "shop" and one["id"] != old]
    raftctl(f"token revoke {old}")
    assert [one.digest.hex()[:8] for one in load_tokens(tokens).tokens if one.name == "shop"] == new != []


def test_two_tokens_of_one_name_are_two_rows_at_the_nodes_too(cluster, raftctl, here):
    cluster.settings = {node: {"clients": [{"role": "read", "name": "shop"}] * count} for node, count in ((1, 2), (2, 1))}
    assert [one["nodes"] for one in raftctl("token list -o json").data["items"]] == [[1, 2], [1]]


@pytest.mark.slow
def test_the_last_admin_is_revoked_only_with_an_override(raftctl, tokens):
    assert "token-left" in raftctl("token revoke ann --override admin-left", code=5).err
    raftctl("token create write shop")
    assert raftctl("token revoke ann -o json", code=5).error["rule_ids"] == ["admin-left"]
    assert "has no admin" in raftctl("token revoke ann --override admin-left").err


def test_a_revocation_is_not_called_done_before_it_is_delivered(raftctl, here):
    raftctl("cluster new orders 10.0.0.1")
    raftctl("token create write shop")
    revoked = raftctl("token revoke shop")
    assert revoked.out.startswith("removed from certs/tokens")
    assert mentions(revoked.err, "Nothing has changed on the nodes yet", "cluster apply")


def test_the_list_says_that_it_is_not_that_of_the_nodes(raftctl, tokens):
    assert "from certs/tokens" in raftctl("token list").err


def test_a_name_before_the_role_gets_the_right_command(raftctl, here):
    assert "raftctl token create write shop" in raftctl("token create shop write", code=2).err


@pytest.mark.slow
@pytest.mark.parametrize("typed", ["Bob", "bob", "BOB"])
def test_a_name_revokes_every_spelling(raftctl, here, typed):
    raftctl("cluster new orders 127.0.0.1")
    with (here / "certs/tokens").open("a") as file:
        file.write(f"read Bob sha256:{'ab' * 32}\n")  # as version 0.4.0 wrote it
    assert "token revoke abababab" in raftctl("cert client Bob --role operate").err
    created = raftctl("token create write Bob -o json").data
    assert (created["name"], created["file"]) == ("bob", "Bob.token")
    raftctl(f"token revoke {typed}")
    assert raftctl("token list -o name").out.split() == ["admin"]


def test_a_token_made_in_another_directory_points_to_the_option(raftctl, here):
    assert "create a token with --dir" in raftctl("token create write shop").err


@pytest.mark.slow
def test_revoking_ones_own_token_warns_although_the_certificate_is_unreadable(raftctl, tokens, here):
    raftctl("token create read other")
    raftctl("token create write shop --to mine")
    revoked = raftctl(f"token revoke other shop --token-file {here / 'mine'} --cert {here / 'missing.crt'}")
    assert "you have revoked your own credential" in revoked.err
