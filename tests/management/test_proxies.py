"""A node behind a proxy. The tests with nginx use the configuration in docs/balancers.md."""

from __future__ import annotations

import asyncio
import random
import re
from ipaddress import ip_address, ip_network
from pathlib import Path

import httpx
import msgspec
import pytest

from raft_engine.errors import ConfigError
from raft_engine.management.authentication import FREE_GUESSES
from raft_engine.management.protocol.access import allowed_hosts
from raft_engine.management.protocol.proxies import client_address
from raft_engine.server.node_config import load_node_config
from raft_engine.transport.credentials import NodeTls, load_tls
from tests.browser import chromium
from tests.certificates import Authority
from tests.management.secured import secured
from tests.management.tls_settings import settings_of
from tests.nginx import nginx
from tests.ports import free_ports
from tests.server.node_files import Files

TRUSTED = (ip_network("10.0.0.0/24"), ip_network("127.0.0.1"))
SECTION = (Path(__file__).parents[2] / "docs/balancers.md").read_text().partition("## Behind nginx")[2]
LOGIN = """
    listen 127.0.0.1:%d;
    gzip on; gzip_types *; gzip_min_length 1;
    auth_request /session;
    location = /session { auth_request off; if ($cookie_user = "") { return 401; } return 204; }
    location = /login { auth_request off; add_header Set-Cookie "user=ann; HttpOnly"; return 302 /raft/; }
"""


@pytest.mark.parametrize(
    ("peer", "header", "client"),
    [
        ("10.0.1.1", "192.0.2.1", "10.0.1.1"),
        ("10.0.0.1", "192.0.2.1", "192.0.2.1"),
        ("10.0.0.1", "192.0.2.9, 192.0.2.1,10.0.0.2", "192.0.2.1"),
        ("::ffff:10.0.0.1", "192.0.2.1:5000", "192.0.2.1"),
        ("10.0.0.1", "[2001:DB8::1]:443", "2001:db8::1"),
        ("10.0.0.1", "fe80::1%any text", "fe80::1"),
        ("10.0.0.1", "192.0.2.9, unknown", "10.0.0.1"),
        ("10.0.0.1", "", "10.0.0.1"),
    ],
)
def test_the_client_is_the_last_address_that_is_no_trusted_proxy(peer, header, client):
    assert client_address(peer, header.encode(), TRUSTED) == client


@pytest.mark.slow
def test_nothing_that_a_client_sends_changes_its_address():
    chance = random.Random(1)
    for _ in range(2000):
        sent = b"".join(chance.choices([b"10.0.0.1", b"::1", *(bytes([byte]) for byte in b", []:%\xff.1")], k=8))
        assert client_address("10.0.0.1", sent + b", 192.0.2.1", TRUSTED) == "192.0.2.1"
        assert ip_address(client_address("10.0.0.1", sent, TRUSTED))


def test_a_trusted_proxy_is_an_address_or_a_network(tmp_path):
    path = Files(tmp_path).path(1)
    path.write_text(path.read_text() + '[security]\ntrusted_proxies = ["10.0.0.7/24", "127.0.0.1"]\n')
    assert load_node_config(path).security.trusted_proxies == TRUSTED
    path.write_text(path.read_text().replace("10.0.0.7/24", "proxy"))
    with pytest.raises(ConfigError, match="trusted_proxies: 'proxy'"):
        load_node_config(path)


@pytest.mark.slow
async def test_wrong_tokens_count_for_the_client_and_not_for_its_proxy(node, client):
    node.security = msgspec.structs.replace(secured(), trusted_proxies=TRUSTED)

    async def guess(address: str, number: int) -> int:
        headers = {"x-forwarded-for": address, "authorization": f"Bearer {number}"}
        return (await client.get("/v1/status", headers=headers)).status_code

    assert 429 in [await guess("192.0.2.1", number) for number in range(10 * FREE_GUESSES)]
    assert await guess("192.0.2.2", 0) == 401


async def test_localhost_is_answered_on_any_address_and_another_host_is_named(node, client):
    node.security = msgspec.structs.replace(node.security, hosts=allowed_hosts("0.0.0.0:9101", "https://raft-0.raft:9101"))
    assert (await client.get("/livez", headers={"host": "localhost:8080"})).status_code == 200
    assert "'other.example'" in (await client.get("/livez", headers={"host": "other.example"})).json()["detail"]


async def test_a_weak_tag_of_the_current_revision_is_explained(client):
    revision = (await client.put("/v1/kv/k", content=b"v")).json()["revision"]
    reply = await client.put("/v1/kv/k", content=b"w", headers={"if-match": f'W/"{revision}"'})
    assert reply.status_code == 412
    assert f'send If-Match: "{revision}"' in reply.json()["hint"]


@pytest.fixture
async def site(node, serve, tmp_path):
    """The URL of nginx, with a login by cookie, in front of a node with TLS."""
    authority = Authority(tmp_path)
    authority.node(1)
    node.tls = NodeTls(load_tls(settings_of(authority), 1))
    node.security = msgspec.structs.replace(node.security, trusted_proxies=TRUSTED)
    (port,) = free_ports(1)
    documented = re.search(r"```nginx\n(.*?)```", SECTION, re.DOTALL)[1]
    for written, here in {
        "10.0.0.1:9101": f"127.0.0.1:{(await serve(node)).port}",
        "/etc/raft/ca.crt": str(authority.file),
        "node-1.orders": "node-1.demo",
        "# listen, server_name, certificates and login of your site": LOGIN % port,
    }.items():
        assert written in documented
        documented = documented.replace(written, here)
    with nginx(tmp_path, port, documented):
        yield f"http://localhost:{port}"


@pytest.fixture
async def user(site):
    transport = httpx.AsyncHTTPTransport(local_address="127.0.0.5")
    async with httpx.AsyncClient(base_url=f"{site}/raft", transport=transport, cookies={"user": "ann"}, timeout=60) as http:
        yield http


@pytest.mark.slow
async def test_nginx_passes_events_on_at_once(user):
    async with user.stream("GET", "/v1/events") as stream:
        assert "event: status" in await anext(stream.aiter_text())


@pytest.mark.slow
async def test_nginx_keeps_keys_values_and_tags_as_they_are(node, user):
    for path, key in (("u//x", b"u//x"), ("u/x", b"u/x"), ("a%2F..%2Fb%3F%20%25", b"a/../b? %")):
        await user.put(f"/v1/kv/{path}", content=key)
        assert node.store.get(key)[0] == key
    tag = (await user.get("/v1/kv/u//x")).headers["etag"]
    assert (await user.put("/v1/kv/u//x", content=bytes(2**20), headers={"if-match": tag})).status_code == 200


@pytest.mark.slow
async def test_the_audit_log_has_the_client_of_a_trusted_nginx(node, user):
    await user.post("/v1/trigger/snapshot", json={}, headers={"x-forwarded-for": "192.0.2.1"})
    node.security = msgspec.structs.replace(node.security, trusted_proxies=())
    await user.post("/v1/trigger/snapshot", json={})
    addresses = [(line["from"], line.get("proxy")) for line in node.audited if line["event"] == "begin"]
    assert addresses == [("127.0.0.5", "127.0.0.1"), ("127.0.0.1", None)]


@pytest.mark.full
async def test_the_page_works_behind_a_login_and_a_prefix(node, site, tmp_path):
    loop = asyncio.get_running_loop()

    def visit() -> None:
        with chromium(tmp_path / "profile") as browser:
            browser.open(f"{site}/login")
            browser.shows("As seen by node 1")
            asyncio.run_coroutine_threadsafe(node.raft.watched.wait(), loop).result(60)
            loop.call_soon_threadsafe(lambda: node.raft.change(term=8))
            browser.shows("term 8 began")
            browser.driver.delete_all_cookies()
            browser.shows("Reload the page to log in")

    await asyncio.to_thread(visit)
