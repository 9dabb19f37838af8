"""The plain reads and safe writes of real clients take the fast path, also through the proxies of docs/balancers.md."""

from __future__ import annotations

import asyncio
import re
import shutil
import subprocess

import httpx
import pytest

from raft_engine.management.http.parser import ParsingConnection
from raft_engine.management.routes.kv_table import ITEM
from raft_engine.transport.credentials import NodeTls, load_tls
from raftctl.keys import AsyncKeys, Keys
from tests.acceptance.haproxy import block, running_haproxy
from tests.certificates import Authority, trusting
from tests.management.observed import rules
from tests.management.tls_settings import settings_of
from tests.nginx import nginx
from tests.polling import DEADLINE_S
from tests.ports import free_ports

pytestmark = pytest.mark.slow
KEY = "shop/a b"
STEPS = [
    ("GET", "", {}),
    ("PUT", "?forward=proxy", {"Idempotency-Key": "1", "If-None-Match": "*"}),
    ("PUT", "", {"Idempotency-Key": "2", "If-Match": '"13"'}),
    ("PUT", "?ttl=10s&forward=proxy", {"Idempotency-Key": "3"}),
    ("GET", "", {}),
    ("DELETE", "?forward=proxy", {"Idempotency-Key": "4", "If-Match": '"15"'}),
]


def with_curl(url, ca):
    if shutil.which("curl") is None:
        pytest.skip("curl is not installed")
    for method, query, headers in STEPS:
        command = ["curl", "-sS", "--noproxy", "*", "--cacert", ca, "-X", method, "-H", "Authorization: Bearer shop"]
        command += [f"-H{name}: {value}" for name, value in headers.items()] + ["--data-binary", "v"] * (method == "PUT")
        subprocess.run([*command, f"{url}/v1/kv/shop/a%20b{query}"], check=True, timeout=DEADLINE_S)


def with_httpx(url, ca):
    tls = trusting(ca)
    with httpx.Client(verify=tls, headers={"Authorization": "Bearer shop"}, trust_env=False, timeout=DEADLINE_S) as http:
        for method, query, headers in STEPS:
            http.request(method, f"{url}/v1/kv/{KEY}{query}", headers=headers, content=b"v" if method == "PUT" else None)


def with_keys(url, ca):
    with Keys(url, token="shop", ca_file=ca, timeout_s=DEADLINE_S) as keys:
        keys.get(KEY)
        keys.put(KEY, "v", if_revision=keys.put(KEY, "v", if_absent=True))
        keys.put(KEY, "v", ttl_s=10)
        keys.delete(KEY, if_revision=keys.get(KEY).revision)


def with_async_keys(url, ca):
    async def use():
        async with AsyncKeys(url, token="shop", ca_file=ca, timeout_s=DEADLINE_S) as keys:
            await keys.get(KEY)
            await keys.put(KEY, "v", if_revision=await keys.put(KEY, "v", if_absent=True))
            await keys.put(KEY, "v", ttl_s=10)
            await keys.delete(KEY, if_revision=(await keys.get(KEY)).revision)

    asyncio.run(use())


@pytest.fixture
async def endpoint(node, serve, tmp_path):
    authority = Authority(tmp_path)
    (tmp_path / "orders.pem").write_text("".join(file.read_text() for file in authority.node(1)))
    node.tls = NodeTls(load_tls(settings_of(authority), 1))
    node.security = rules()
    return await serve(node)


@pytest.fixture(params=["directly", "haproxy", "nginx"])
def url(request, endpoint, tmp_path):
    def documented(heading):
        text = re.sub(r"/etc/\w+", str(tmp_path), block(heading, request.param))
        return re.sub(r"node-\d\.orders", "node-1.demo", re.sub(r"10\.0\.0\.\d:9101", f"127.0.0.1:{endpoint.port}", text))

    (port,) = free_ports(1)
    if request.param == "haproxy":
        # The node answers only while the test runs, so a health check could fail before that.
        text = documented("HAProxy").replace(":9100", f"127.0.0.1:{port}").replace("default-server check", "default-server")
        with running_haproxy(tmp_path, port, text):
            yield f"https://127.0.0.1:{port}"
    elif request.param == "nginx":
        listen = f"listen 127.0.0.1:{port} ssl; ssl_certificate orders.pem; ssl_certificate_key orders.pem; #"
        with nginx(tmp_path, port, documented("Behind nginx").replace("# listen", listen)):
            yield f"https://127.0.0.1:{port}/raft"
    else:
        yield f"https://127.0.0.1:{endpoint.port}"


@pytest.mark.parametrize("use", [with_curl, with_httpx, with_keys, with_async_keys])
async def test_only_the_first_request_of_a_token_reaches_the_parser(endpoint, url, use, tmp_path, monkeypatch):
    parsed = []
    parse = ParsingConnection.parse
    monkeypatch.setattr(ParsingConnection, "parse", lambda self, data: parsed.append(data) or parse(self, data))
    await asyncio.to_thread(use, url, str(tmp_path / "ca.crt"))
    assert b"".join(parsed).count(b" /v1/kv") == 1, parsed
    answered = {("GET", ITEM, 404): 1, ("PUT", ITEM, 200): 3, ("GET", ITEM, 200): 1, ("DELETE", ITEM, 200): 1}
    assert answered.items() <= endpoint.server.app.context.requests.items()
