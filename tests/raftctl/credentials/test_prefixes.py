"""Tokens and client certificates that are limited with --prefix."""

from __future__ import annotations

import pytest

from raft_engine.management.protocol.access import Limit, Role, load_tokens


@pytest.fixture
def tokens(raftctl, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    raftctl("cluster new orders 127.0.0.1")
    return tmp_path / "certs/tokens"


pytestmark = pytest.mark.slow


def limits(tokens) -> list[Limit | None]:
    return [one.limit for one in load_tokens(tokens).tokens if one.name == "shop"]


@pytest.mark.parametrize("create", ["token create write shop", "cert client shop --role write"])
def test_a_limited_credential_is_created_listed_and_revoked_by_its_name(raftctl, tokens, create):
    raftctl(f"{create} --prefix shop/ --prefix läden,/ --prefix shop/ --dry-run")
    assert limits(tokens) == []
    raftctl(f"{create} --prefix shop/ --prefix läden,/ --prefix shop/")
    assert limits(tokens) == [Limit(Role.WRITE, (b"shop/", "läden,/".encode()))]
    items = raftctl("token list -o json").data["items"]
    assert [(one["name"], one["role"], one["prefixes"]) for one in items] == [
        ("admin", "admin", None),
        ("shop", "write", ["shop/", "läden,/"]),
    ]
    assert "shop/, läden,/" in raftctl("token list").out
    assert raftctl("token revoke shop -o json").data["items"][0]["prefixes"] == ["shop/", "läden,/"]
    assert limits(tokens) == []


@pytest.mark.parametrize(
    "line",
    [
        "token create admin shop --prefix shop/",
        "token create write shop --prefix raft",
        "token create write shop --prefix=",
        "cert client shop --prefix shop/",
        "cert client shop --role monitor --prefix shop/",
    ],
)
def test_an_impossible_limit_is_a_usage_error(raftctl, tokens, line):
    assert "--prefix" in raftctl(line, code=2).err
    assert limits(tokens) == []


@pytest.mark.parametrize("create", ["token create read shop", "cert client shop --role read"])
def test_the_advice_for_an_existing_credential_keeps_the_prefixes(raftctl, tokens, create):
    raftctl(f"{create} --prefix a/")
    for command in raftctl(f"{create} --prefix a/ -o json", code=5).error["hint_commands"]:
        raftctl("", *command[1:])
    assert limits(tokens) == [Limit(Role.READ, (b"a/",))] * 2


def test_a_renewed_or_rotated_certificate_keeps_its_prefixes(raftctl, tokens):
    raftctl("cert client shop --role read --prefix a/")
    for line in ("cert renew shop", "cert client shop --renew", "cert client shop --new-id"):
        raftctl(line)
    assert limits(tokens) == [Limit(Role.READ, (b"a/",))] * 2


@pytest.mark.parametrize("how", ["--renew", "--new-id"])
def test_a_certificate_does_not_lose_its_limit_by_a_forgotten_option(raftctl, tokens, how):
    raftctl("cert client shop --role write --prefix a/")
    keep, revoke = raftctl(f"cert client shop --role read {how} -o json", code=5).error["hint_commands"]
    raftctl("", *keep[1:])
    assert limits(tokens)[-1] == Limit(Role.READ, (b"a/",))
    raftctl("token revoke shop" if how == "--new-id" else " ".join(revoke[1:]))
    raftctl("cert client shop --role read")
    assert limits(tokens) == [None]


@pytest.mark.parametrize("first", ["token create write shop", "cert client shop --role write"])
@pytest.mark.parametrize("second", ["token create write Shop", "token create admin shop --to second"])
def test_a_limited_owner_gets_no_token_for_all_keys(raftctl, tokens, first, second):
    raftctl(f"{first} --prefix a/")
    raftctl("token create monitor shop --to watching")
    before = sorted(tokens.parent.parent.iterdir())
    keep, _revoke = raftctl(f"{second} -o json", code=5).error["hint_commands"]
    assert sorted(tokens.parent.parent.iterdir()) == before
    raftctl("", *keep[1:])
    assert limits(tokens) == [Limit(Role.WRITE, (b"a/",)), None, Limit(Role.WRITE, (b"a/",))]


def test_the_owner_of_a_limited_token_gets_no_certificate_for_all_keys(raftctl, tokens):
    raftctl("token create write shop --prefix a/")
    keep, _revoke = raftctl("cert client shop --role write -o json", code=5).error["hint_commands"]
    raftctl("", *keep[1:])
    assert limits(tokens) == [Limit(Role.WRITE, (b"a/",))] * 2


def test_a_monitor_certificate_of_a_limited_owner_is_not_raised_to_all_keys(raftctl, tokens):
    raftctl("token create write shop --prefix a/")
    raftctl("cert client shop --role monitor")
    raftctl("cert client shop --role write --new-id", code=5)
    assert limits(tokens) == [Limit(Role.WRITE, (b"a/",)), None]


def test_the_limit_of_a_token_is_lifted_by_revoking_it_first(raftctl, tokens):
    raftctl("token create write shop --prefix a/")
    _keep, revoke = raftctl("token create write shop --to second -o json", code=5).error["hint_commands"]
    raftctl("", *revoke[1:])
    raftctl("token create write shop --to second")
    assert limits(tokens) == [None]


def test_the_list_of_the_nodes_has_the_real_roles(cluster, raftctl, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    cluster.settings = {1: {"clients": [{"role": "monitor", "name": "shop:prefix-rights:read:a/"}]}}
    items = raftctl("token list -o json").data["items"]
    assert [(one["name"], one["role"], one["prefixes"]) for one in items] == [("shop", "read", ["a/"])]
