"""Credentials that are limited to prefixes: raft_engine/management/prefix_rights.py."""

from __future__ import annotations

import base64

import pytest

from raft_engine.common.certificates import read_certificates
from raft_engine.common.settings.token_lines import parse_line
from raft_engine.kv.commands import encode_put
from raft_engine.management import revocation
from raft_engine.management.authentication import Authentication
from raft_engine.management.protocol.access import Role, Security, Token
from raft_engine.management.protocol.problems import ProblemError
from raft_engine.management.routes.kv_table import KV_ENDPOINTS
from raft_engine.management.routes.openapi import DESCRIPTION, description
from raft_engine.management.routes.table import ENDPOINTS
from raft_engine.transport.tls_settings import TlsSettings
from tests.certificates import Authority
from tests.management.wire import read_reply, request, until
from tests.tokens import hash_token

LINES = {
    "root": "admin root",
    "shop": "monitor shop:prefix-rights:write:shop/,jobs/",
    "rotated": "monitor shop:prefix-rights:write:jobs/,shop/",
    "viewer": "monitor viewer:prefix-rights:read:shop/,jobs/",
    "bank": "monitor bank:prefix-rights:write:bank/",
}
"""The first two words of each token's line."""
JSON = {"content-type": "application/json"}

REQUESTS = {
    "GET /v1/kv/{key}": [("/v1/kv/NAME", ""), ("/v1/kv/NAME?wait=1ms", "")],
    "GET /v1/changes": [
        ("/v1/changes?prefix=NAME", ""),
        ("/v1/changes?prefix_base64=BASE64&after_revision=12", ""),
        ("/v1/changes?key=NAME&after_revision=12&wait=1ms", ""),
        ("/v1/changes?key_base64=BASE64", ""),
    ],
    "PUT /v1/kv/{key}": [("/v1/kv/NAME", "v"), ("/v1/kv/NAME?ttl=5s", "v")],
    "PATCH /v1/kv/{key}": [("/v1/kv/NAME?ttl=5s", "")],
    "DELETE /v1/kv/{key}": [("/v1/kv/NAME", "{}")],
    "GET /v1/kv": [
        ("/v1/kv?prefix=NAME", ""),
        ("/v1/kv?prefix_base64=BASE64", ""),
        ("/v1/kv?prefix=NAME&packed=count", ""),
        ("/v1/kv?prefix=NAME&packed=usage", ""),
        ("/v1/kv?prefix=NAME&packed=sizes", ""),
        ("/v1/kv?prefix=NAME&expiry=true", ""),
        ("/v1/kv?prefix=NAME&expiry=only", ""),
    ],
    "DELETE /v1/kv": [("/v1/kv?prefix=NAME&upto_revision=99", ""), ("/v1/kv?prefix_base64=BASE64&upto_revision=99", "")],
    "POST /v1/kv": [
        ("/v1/kv", '{"ops":[{"op":"put","key":"shop/b","value_base64":""},{"op":"put","key":"NAME","value_base64":""}]}'),
        ("/v1/kv", '{"ops":[{"op":"delete","key_base64":"BASE64"}]}'),
        ("/v1/kv", '{"ops":[{"op":"check","key":"NAME","revision":null},{"op":"delete","key":"shop/b"}]}'),
    ],
}
"""For each route that admits limited credentials, a target and a body for each way to name a key or a prefix."""
WITHOUT_KEYS = {"GET /v1/settings/may-write"}
ROWS = {f"{row.method} {row.path}": row for row in (*ENDPOINTS, DESCRIPTION, *KV_ENDPOINTS)}
CASES = [(route, *one) for route, requests in REQUESTS.items() for one in requests]


def limited(**changed: str) -> Security:
    lines = (parse_line(f"{words} {hash_token(token)}") for token, words in (LINES | changed).items())
    return Security(frozenset({"testserver", "localhost"}), tuple(map(Token.of, lines)))


def bearer(token: str) -> dict[str, str]:
    return {"authorization": f"Bearer {token}"}


@pytest.fixture(autouse=True)
def _tokens(node):
    node.security = limited()


async def ask(client, token: str, case: tuple[str, str, str], name: str):
    route, target, body = case
    encoded = base64.b64encode(name.encode()).decode()
    target, body = (text.replace("NAME", name).replace("BASE64", encoded) for text in (target, body))
    method = route.split()[0]
    condition = {"if-match": '"1"'} if method == "PATCH" else {}
    return await client.request(method, target, content=body, headers=bearer(token) | JSON | condition)


def test_every_route_that_admits_limited_credentials_is_tested_here():
    assert {route for route, row in ROWS.items() if row.admits_limited} == {*REQUESTS, *WITHOUT_KEYS}


def test_every_route_of_the_roles_read_and_write_is_decided():
    closed = {route for route, row in ROWS.items() if row.role in {Role.READ, Role.WRITE} and not row.admits_limited}
    assert {route.split()[1] for route in closed} == {
        "/v1/digest",
        "/v1/commands",
        "/v1/queries",
        "/v1/commands/batch",
        "/v1/queries/batch",
    }


@pytest.mark.parametrize("route", [route for route, row in ROWS.items() if not row.admits_limited])
async def test_on_any_other_route_a_limited_token_is_a_monitor(node, app, client, route):
    row = ROWS[route]
    app.context.stopping = row.path == "/v1/events"  # the stream then ends after the first event
    reply = await client.request(row.method, row.path.replace("{id}", "3"), headers=bearer("shop") | JSON)
    assert (reply.status_code == 403) == (row.role > Role.MONITOR)


@pytest.mark.parametrize("case", CASES, ids=str)
@pytest.mark.parametrize("name", ["shop/", "jobs/a"])
async def test_a_request_inside_the_prefixes_is_answered_as_for_an_admin(client, case, name):
    assert (await ask(client, "shop", case, name)).status_code in {200, 404, 412}


@pytest.mark.parametrize("case", CASES, ids=str)
@pytest.mark.parametrize("name", ["shop", "Shop/a", "bank/shop/", "raftctl/lock"])
async def test_a_request_outside_the_prefixes_is_refused_and_writes_nothing(node, client, case, name):
    applied = node.store.last_applied
    reply = await ask(client, "shop", case, name)
    assert (reply.status_code, node.store.last_applied) == (403, applied)
    assert "shop/ or jobs/" in reply.json()["detail"]
    assert reply.json()["measured"] == {"prefixes_base64": ["c2hvcC8=", "am9icy8="]}


@pytest.mark.parametrize("case", CASES, ids=str)
async def test_a_limited_reader_cannot_write(client, case):
    reply = await ask(client, "viewer", case, "shop/a")
    assert (reply.status_code == 403) == (ROWS[case[0]].role is Role.WRITE)


@pytest.mark.parametrize(("token", "status"), [("shop", 200), ("viewer", 403)])
async def test_a_dry_run_learns_whether_a_limited_token_may_write(client, token, status):
    assert (await client.get("/v1/settings/may-write", headers=bearer(token))).status_code == status


@pytest.mark.parametrize("query", ["", "?prefix=", "?after=shop/"])
async def test_a_list_of_all_keys_is_refused_instead_of_filtered(client, query):
    assert (await client.get(f"/v1/kv{query}", headers=bearer("shop"))).status_code == 403


async def test_after_does_not_lead_out_of_a_prefix(node, client):
    for key in (b"bank/a", b"shop/a", b"zoo/a"):
        node.raft.apply(encode_put(key, b"v"))
    listed = await client.get("/v1/kv?prefix=shop/&after=a", headers=bearer("shop"))
    deleted = await client.delete("/v1/kv?prefix=shop/&after=a&upto_revision=99", headers=bearer("shop"))
    assert ([item["key"] for item in listed.json()["items"]], deleted.json()["deleted"]) == (["shop/a"], 1)


@pytest.mark.slow
@pytest.mark.parametrize("method", ["GET", "HEAD", "PUT"])
@pytest.mark.parametrize(("key", "is_refused"), [("shop%2Fa", False), ("bank/a", True)])
async def test_the_fast_path_never_admits_other_keys(http, method, key, is_refused):
    for _ in range(2):  # the first request with a token always goes to the parser
        reply = await http.request(method, f"/v1/kv/{key}", content=b"v" * (method == "PUT"), headers=bearer("shop"))
        assert (reply.status_code == 403) == is_refused


async def test_only_credentials_with_the_same_prefixes_share_an_idempotency_key(client):
    async def put(token: str, key: str) -> dict:
        return (await client.put(f"/v1/kv/{key}", headers=bearer(token) | {"idempotency-key": "1" * 255})).json()

    firsts = [await put("shop", "shop/a"), await put("bank", "bank/a"), await put("root", "shop/a")]
    assert len({reply["revision"] for reply in firsts}) == 3
    assert await put("rotated", "shop/a") == firsts[0] | {"duplicate": True}


async def test_an_invalid_idempotency_key_is_refused_although_it_is_hashed(client):
    assert (await client.put("/v1/kv/shop/a", headers=bearer("shop") | {"idempotency-key": "1" * 256})).status_code == 400


async def test_a_waiting_read_ends_only_when_it_loses_its_own_prefix(endpoint, node, monkeypatch):
    monkeypatch.setattr(revocation, "CHECK_INTERVAL_S", 0.01)
    node.raft.read_answer = "never"
    async with endpoint.connect() as (kept, first), endpoint.connect() as (lost, second):
        first.write(request("GET", "/v1/kv/jobs/a?timeout=10m", b"", "Authorization: Bearer shop"))
        second.write(request("GET", "/v1/kv/shop/a?timeout=10m", b"", "Authorization: Bearer shop"))
        await until(lambda: node.raft._ticket >= 2)
        node.security = limited(shop="monitor shop:prefix-rights:read:jobs/")
        assert (await read_reply(lost)).status == 403
        node.security = Security(node.security.hosts, node.security.tokens[:1])
        assert (await read_reply(kept)).status == 401


async def test_the_audit_log_has_the_real_name_and_rights_but_no_key(node, client):
    node.audit.record_access(limited(bank=LINES["bank"].replace("write", "read")), limited())
    await client.get("/v1/kv/secret-name", headers=bearer("shop"))
    await until(lambda: len(node.audited) == 2)
    access, refusal = node.audited
    assert (access["granted"], access["revoked"]) == (["write bank on bank/"], ["read bank on bank/"])
    assert refusal["detail"].startswith("token shop may only")
    assert "secret-name" not in str(refusal)


async def test_the_settings_report_a_limited_line_as_earlier_versions_do(client):
    clients = (await client.get("/v1/settings", headers=bearer("shop"))).json()["clients"]
    assert [f"{one['role']} {one['name']}" for one in clients] == list(LINES.values())


def test_the_description_marks_the_routes_for_limited_credentials():
    paths = description()["paths"]
    assert paths["/v1/kv"]["get"]["x-prefix-rights"]
    assert not paths["/v1/digest"]["get"]["x-prefix-rights"]


@pytest.mark.parametrize("lines", [["shop"], ["plain", "viewer", "shop"], ["shop", "viewer", "plain"]])
def test_a_certificate_is_limited_by_the_highest_of_its_lines(tmp_path, lines):
    authority = Authority(tmp_path)
    cert, key = authority.issue("client-shop", "client-shop.demo")
    (certificate,) = read_certificates(cert.read_bytes())
    words = LINES | {"plain": "monitor shop"}
    tokens = tuple(Token.of(parse_line(f"{words[one]} cert:client-shop.demo")) for one in lines)
    security = Security(frozenset(), tokens, TlsSettings(cert=cert, key=key, ca=authority.file, domain="demo"))
    caller = Authentication().admit(security, None, "", Role.WRITE, certificate, [b"shop/a"])
    assert (caller.name, caller.by) == ("shop", "certificate")
    with pytest.raises(ProblemError, match="certificate shop may only"):
        Authentication().admit(security, None, "", Role.WRITE, certificate, [b"bank/a"])


@pytest.mark.parametrize("path", ["/v1/kv/shop/new?wait=10m", "/v1/changes?prefix=shop/&after_revision=12&wait=10m"])
async def test_a_poll_that_loses_its_prefix_while_it_waits_gets_no_change(endpoint, node, monkeypatch, path):
    monkeypatch.setattr(revocation, "CHECK_INTERVAL_S", 3600)
    async with endpoint.connect() as (reader, writer):
        writer.write(request("GET", path, b"", "Authorization: Bearer shop"))
        await until(lambda: node.store._change_window.listener)
        node.security = limited(shop="monitor shop:prefix-rights:write:jobs/")
        node.raft.apply(encode_put(b"shop/new", b"secret"))
        assert (await read_reply(reader)).problem == "forbidden"
