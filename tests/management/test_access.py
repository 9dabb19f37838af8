"""Who may do what."""

from __future__ import annotations

import hashlib

import pytest

from raft_engine.common.settings.token_lines import parse_line, tag_of
from raft_engine.errors import ConfigError
from raft_engine.management.protocol.access import Role, Security, Token, allowed_hosts, host_name, load_tokens
from raft_engine.management.routes.kv_table import KV_ENDPOINTS
from raft_engine.management.routes.openapi import DESCRIPTION
from raft_engine.management.routes.table import ENDPOINTS
from tests.management.secured import TOKENS, secured
from tests.tokens import hash_token


@pytest.mark.slow
@pytest.mark.parametrize("row", [*ENDPOINTS, DESCRIPTION, *KV_ENDPOINTS], ids=lambda row: f"{row.method} {row.path}")
@pytest.mark.parametrize("given", [None, *TOKENS], ids=str)
async def test_every_endpoint_is_closed_to_every_role_below_its_own(node, app, client, row, given):
    node.security = secured()
    app.context.stopping = row.path == "/v1/events"  # the stream then ends after the first event
    headers = {"content-type": "application/json"}
    if given is not None:
        headers["authorization"] = f"Bearer {TOKENS[given]}"
    reply = await client.request(row.method, row.path.replace("{key}", "k").replace("{id}", "3"), headers=headers)
    if row.role is Role.OPEN or (given is not None and given >= row.role):
        assert reply.status_code not in {401, 403}
        return
    assert (401 if given is None else 403) == reply.status_code
    assert ("unauthorized" if given is None else "forbidden") == reply.json()["code"]
    assert node.calls == []
    assert node.raft.trigger.calls == []
    assert node.raft.now.applied.index == 12


async def test_the_roles_are_those_of_the_contract():
    role_of = {(row.method, row.path): row.role for row in (*ENDPOINTS, *KV_ENDPOINTS)}
    for trigger in ("heartbeat", "snapshot", "elect", "transfer-leader"):
        assert Role.OPERATE is role_of["POST", f"/v1/trigger/{trigger}"]
    for path in (
        "/v1/trigger/purge-log",
        "/v1/trigger/allow-next-revert",
        "/v1/node/wipe",
        "/v1/node/restore",
        "/v1/node/stop-raft",
        "/v1/init",
    ):
        assert Role.ADMIN is role_of["POST", path]
    assert Role.OPERATE is role_of.pop(("GET", "/v1/backup/{id}"))
    assert Role.ADMIN is role_of.pop(("GET", "/v1/settings/compare"))
    assert Role.WRITE is role_of.pop(("GET", "/v1/settings/may-write"))
    assert Role.OPERATE is role_of.pop(("GET", "/v1/history"))
    assert Role.OPERATE is role_of.pop(("GET", "/v1/check-log"))
    assert all(role <= Role.READ for (method, _), role in role_of.items() if method == "GET")
    keys = {role_of.pop((method, path)) for method, path in list(role_of) if method != "GET" and path.startswith("/v1/kv")}
    assert {Role.WRITE} == keys
    assert [Role.WRITE, Role.READ] == [role_of.pop(("POST", path)) for path in ("/v1/commands", "/v1/queries")]
    assert [Role.WRITE, Role.READ] == [role_of.pop(("POST", f"/v1/{calls}/batch")) for calls in ("commands", "queries")]
    assert all(role >= Role.OPERATE for (method, _), role in role_of.items() if method != "GET")


def test_a_token_for_monitoring_reads_no_data():
    rows = (*ENDPOINTS, DESCRIPTION, *KV_ENDPOINTS)
    monitored = {"/metrics", "/v1/status", "/v1/cluster", "/v1/events", "/v1/settings", "/v1/node/retired", "/openapi.json"}
    monitored.add("/v1/node/space")
    assert monitored == {row.path for row in rows if row.role is Role.MONITOR}


@pytest.mark.parametrize("key", ["raftctl/lock", "raftctl%2Flock", "%72aftctl/lock"])
@pytest.mark.parametrize("method", ["PUT", "DELETE", "POST"])
async def test_a_token_for_writing_does_not_reach_the_locks_of_raftctl(node, client, method, key):
    node.security = secured()
    put = {"op": "put", "key": "raftctl/lock", "value_base64": "eA=="}
    for role, status in ((Role.WRITE, 403), (Role.OPERATE, 200)):
        headers = {"authorization": f"Bearer {TOKENS[role]}"}
        if method == "POST":
            reply = await client.post("/v1/kv", json={"ops": [put]}, headers=headers)
        else:
            reply = await client.request(method, f"/v1/kv/{key}", headers=headers)
        assert status == reply.status_code, reply.text


@pytest.mark.parametrize("sent", ["Bearer wrong", "Bearer", "Basic " + "a" * 32, "a" * 32, "Bearer " + "a" * 31, ""])
async def test_anything_but_a_known_bearer_token_is_401_and_says_how_to_send_one(node, client, sent):
    node.security = secured()
    reply = await client.get("/v1/status", headers={"authorization": sent})
    assert reply.status_code == 401
    assert reply.headers["www-authenticate"] == "Bearer"
    assert "a" * 31 not in reply.text


async def test_the_bearer_scheme_is_not_case_sensitive(node, client):
    node.security = secured()
    reply = await client.get("/v1/status", headers={"authorization": "bearer " + TOKENS[Role.READ]})
    assert reply.status_code == 200


@pytest.mark.parametrize("headers", [{}, {"authorization": "Bearer wrong"}, {"x-raft-cluster": "d" * 32}], ids=str)
@pytest.mark.parametrize(
    "path", ["/v1/status", "/v1/kv/k", "/livez", "/readyz", "/leaderz", "/nowhere", "/v1/trigger/elect"]
)
async def test_an_unknown_client_learns_nothing_about_the_node(node, client, path, headers):
    node.security = secured()
    node.fail("the disk at /var/lib/orders is full")
    known = await client.get(path, headers={**headers, "authorization": f"Bearer {TOKENS[Role.MONITOR]}"})
    reply = await client.get(path, headers=headers)
    assert "x-raft-term" in known.headers
    assert [] == [name for name in reply.headers if name.startswith("x-raft")]
    body = reply.json()
    assert (None, None) == (body.get("leader"), body.get("term"))
    assert not any(secret in reply.text for secret in ("/var/lib", node.cluster_id, "demo"))


async def test_a_known_client_learns_why_a_node_is_not_ready(node, client):
    node.security = secured()
    node.fail("the disk is full")
    reply = await client.get("/readyz", headers={"authorization": f"Bearer {TOKENS[Role.MONITOR]}"})
    assert (503, True) == (reply.status_code, "the disk is full" in reply.text)


@pytest.mark.parametrize("path", ["/v1/status", "/v1/kv/k", "/livez", "/nowhere"])
async def test_an_origin_is_refused_everywhere(client, path):
    reply = await client.get(path, headers={"origin": "http://testserver"})
    assert (reply.status_code, reply.json()["code"]) == (403, "origin_refused")


@pytest.mark.parametrize("path", ["/v1/digest", "/v1/kv/k", "/metrics"])
async def test_a_page_of_another_site_causes_no_request_but_a_link_is_followed(client, path):
    embedded = {"sec-fetch-site": "cross-site", "sec-fetch-mode": "no-cors", "sec-fetch-dest": "image"}
    reply = await client.get(path, headers=embedded)
    assert (reply.status_code, reply.json()["code"]) == (403, "origin_refused")
    link = {"sec-fetch-site": "cross-site", "sec-fetch-mode": "navigate", "sec-fetch-user": "?1"}
    assert (await client.get(path, headers=link)).status_code in {200, 404}
    assert (await client.get(path, headers={"sec-fetch-site": "none"})).status_code in {200, 404}


@pytest.mark.parametrize(
    "host", ["evil.example", "evil.example:9101", "testserver.evil.example", "127.1", "1.2.3.4.nip.io", ""]
)
async def test_a_foreign_host_is_refused(client, host):
    reply = await client.get("/v1/kv/k", headers={"host": host})
    assert (reply.status_code, reply.json()["code"]) == (403, "host_refused")


@pytest.mark.parametrize("host", ["10.42.0.17:9101", "[::2]:80", "[fe80::1]", "192.0.2.1"])
async def test_an_address_is_no_name_that_could_be_rebound(client, host):
    assert (await client.get("/livez", headers={"host": host})).status_code == 200


@pytest.mark.parametrize("host", ["testserver", "TESTSERVER:1234", "testserver.", "127.0.0.1:9101", "localhost"])
async def test_a_host_of_the_list_is_answered_on_any_port(client, host):
    assert (await client.get("/livez", headers={"host": host})).status_code == 200


def test_a_loopback_endpoint_answers_for_all_names_of_the_machine_itself():
    hosts = allowed_hosts("127.0.0.1:9101", "http://127.0.0.1:9101")
    assert {"127.0.0.1", "localhost", "::1"} == hosts


def test_an_endpoint_on_all_addresses_answers_only_for_what_is_advertised_and_listed():
    hosts = allowed_hosts("0.0.0.0:9101", "https://n1.example:9101/", ["Alias.Example"])
    assert {"n1.example", "alias.example", "localhost", "127.0.0.1", "::1"} == hosts


@pytest.mark.parametrize(
    ("authority", "host"), [("A.b:1", "a.b"), ("[::1]:80", "::1"), ("[::1]", "::1"), ("h", "h"), ("", ""), (":80", "")]
)
def test_the_host_is_cut_out_of_an_authority(authority, host):
    assert host == host_name(authority)


def write(path, text, mode=0o600):
    path.write_text(text)
    path.chmod(mode)
    return path


def test_a_token_file_holds_roles_names_and_hashes(tmp_path):
    text = f"# who\n\nread  grafana  {hash_token('one')}\nadmin alice {hash_token('two')}\n"
    tokens = load_tokens(write(tmp_path / "tokens", text)).tokens
    security = Security(hosts=frozenset(), tokens=tokens)
    assert [(token.role, token.name) for token in tokens] == [(Role.READ, "grafana"), (Role.ADMIN, "alice")]
    assert "grafana" == security.token_of(hashlib.sha256(b"one").digest()).name
    assert "alice" == security.token_of(hashlib.sha256(b"two").digest()).name
    assert security.token_of(hashlib.sha256(b"three").digest()) is None


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("", "no token"),
        ("# nothing\n", "no token"),
        ("read me\n", "line 1: found 2 words"),
        ("root me sha256:00\n", "role must"),
        ("read me SECRETSECRET\n", "token itself"),
        ("read me sha256:00\n", "64 hex digits"),
        ("read me sha256:" + "z" * 64, "64 hex digits"),
    ],
)
def test_a_bad_token_file_is_refused_without_quoting_it(tmp_path, text, complaint):
    with pytest.raises(ConfigError, match=complaint) as refused:
        load_tokens(write(tmp_path / "tokens", text))
    assert "SECRET" not in str(refused.value)


def test_a_token_file_that_others_may_write_is_refused(tmp_path):
    with pytest.raises(ConfigError, match="chmod go-w"):
        load_tokens(write(tmp_path / "tokens", f"read me {hash_token('x')}\n", 0o622))


def test_a_missing_token_file_is_a_clear_error(tmp_path):
    with pytest.raises(ConfigError, match="cannot be read"):
        load_tokens(tmp_path / "nowhere")


async def test_settings_name_clients_without_hashes(node, client):
    node.security = Security(node.security.hosts, (*secured().tokens, Token(Role.ADMIN, "ann", b"", "client-ann.demo")))
    reply = await client.get("/v1/settings", headers={"authorization": f"Bearer {TOKENS[Role.MONITOR]}"})
    clients = [{"role": str(role), "name": str(role), "certificate": None} for role in TOKENS]
    clients.append({"role": "admin", "name": "ann", "certificate": "client-ann.demo"})
    assert {"node_id": 1, "settings": {"cluster": "demo"}, "clients": clients} == reply.json()
    assert "etag" not in reply.headers


@pytest.mark.parametrize(("ending", "status"), [("", 200), ("x", 412)])
async def test_an_admin_compares_the_tokens(node, client, ending, status):
    node.security = secured()
    tag = tag_of(parse_line(f"{role}  {role} {hash_token(text + ending)}") for role, text in reversed(TOKENS.items()))
    headers = {"authorization": f"Bearer {TOKENS[Role.ADMIN]}", "if-match": f'"{tag}"'}
    assert status == (await client.get("/v1/settings/compare", headers=headers)).status_code


async def test_an_unknown_token_may_be_new_or_revoked(node, client):
    node.security = secured()
    reply = await client.get("/v1/status", headers={"authorization": "Bearer wrong"})
    assert "if the token is new" in reply.text
    assert "if it was revoked" in reply.text
