"""The endpoint inside an application's web server, which needs tokens from every client."""

from __future__ import annotations

import httpx
import pytest

from tests.tokens import hash_token

pytestmark = pytest.mark.slow

LOCK = "/v1/kv/raftctl%2Flock"
ADMIN = {"authorization": "Bearer s3cret"}


@pytest.fixture
def tokens(tmp_path):
    path = tmp_path / "tokens"
    path.write_text(f"admin alice {hash_token('s3cret')}\n")
    path.chmod(0o600)
    return path


def mounted(raft, client="127.0.0.1"):
    """Return a client of the endpoint below /raft."""
    app = raft.management_app

    async def outer(scope, receive, send):
        await app({**scope, "root_path": "/raft"}, receive, send)

    return httpx.AsyncClient(transport=httpx.ASGITransport(outer, client=(client, 4000)), base_url="http://127.0.0.1/raft")


async def test_the_endpoint_can_be_mounted_below_any_path(started, tokens):
    raft = await (await started(1, tokens=tokens)).leader()
    async with mounted(raft) as client:
        assert 401 == (await client.get("/v1/status")).status_code
        status = (await client.get("/v1/status", headers=ADMIN)).json()
        assert (1, []) == (status["node_id"], status["alarms"])
        assert 200 == (await client.put(LOCK, content=b"mine", headers=ADMIN)).status_code


@pytest.mark.parametrize("options", [{}, {"insecure_allow_plaintext": True}])
@pytest.mark.parametrize("address", ["127.0.0.1", "::1", "10.1.2.3"])
async def test_without_tokens_every_client_is_refused_and_raft_continues(started, caplog, address, options):
    raft = await (await started(1, **options)).leader()
    async with mounted(raft, address) as client:
        reply = await client.post("/v1/node/stop-raft")
    assert (403, "forbidden") == (reply.status_code, reply.json()["code"])
    assert "tokens=" in reply.json()["hint"]
    assert "refuses every client" in caplog.text
    assert 1 == (await raft.client_write(b"1")).result


async def test_the_waiver_admits_every_client_with_an_alarm(started):
    raft = await (await started(1, insecure_allow_anyone=True)).leader()
    async with mounted(raft, "10.1.2.3") as client:
        alarms = (await client.get("/v1/status")).json()["alarms"]
    assert ["insecure_anyone"] == [alarm["code"] for alarm in alarms]


async def test_the_waiver_has_no_effect_beside_tokens(started, tokens):
    raft = await (await started(1, tokens=tokens, insecure_allow_anyone=True)).leader()
    async with mounted(raft) as client:
        assert 401 == (await client.get("/v1/status")).status_code


async def test_a_mapped_client_is_known_by_its_ipv4_address(started, tokens, tmp_path):
    raft = await (await started(1, tokens=tokens)).leader()
    async with mounted(raft, "::ffff:10.1.2.3") as client:
        (await client.post("/v1/trigger/heartbeat", headers=ADMIN)).raise_for_status()
    await raft.shutdown()
    assert '"10.1.2.3' in (tmp_path / "1" / "audit.jsonl").read_text()
