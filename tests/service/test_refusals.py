"""What open_raft refuses, before anything is opened, and who may use the endpoint:
raft_engine/service/opening.py.
"""

from __future__ import annotations

import asyncio
import hashlib
import threading

import httpx
import pytest

from raft_engine import ConfigError, Member, TransportError, open_raft
from raft_engine.server import file_watch, token_file
from tests.ports import free_ports
from tests.service.services import CONFIG, Counter, Services
from tests.tokens import hash_token

WRONG = {
    "reachable without encryption": ({"management": "0.0.0.0:9101"}, "insecure_allow_plaintext=True"),
    "no address": ({"management": "9101"}, "must be host:port"),
    "no URL": ({"members": {1: Member("127.0.0.1:7101", "127.0.0.1:9101")}}, "must be a URL"),
    "no tokens": ({"tokens": "/no/such/file"}, "cannot be read"),
    "no proxy": ({"trusted_proxies": ["nginx"]}, "trusted_proxies: .nginx. is not an IP address"),
}


@pytest.mark.parametrize("name", WRONG)
async def test_a_wrong_option_is_named_and_leaves_nothing_behind(tmp_path, name):
    options, message = WRONG[name]
    given = {"node_id": 1, "members": {1: "127.0.0.1:7101"}, "state_machine": Counter} | options
    with pytest.raises(ConfigError, match=message):
        await open_raft(tmp_path / "1", **given)
    assert [] == [*tmp_path.iterdir()]


async def test_a_node_that_is_no_member_is_refused(tmp_path):
    with pytest.raises(ValueError, match=r"node 2 .*members \[1\]"):
        await open_raft(tmp_path / "1", node_id=2, members={1: "127.0.0.1:7101"}, state_machine=Counter)


@pytest.mark.slow
async def test_an_endpoint_that_cannot_listen_gives_everything_back(tmp_path):
    services = Services(tmp_path, 1)
    taken = services.members[1].raft
    with pytest.raises(TransportError, match="cannot listen"):
        await services.start(management=taken)
    await services.start()
    await services.stop()


@pytest.mark.slow
async def test_without_a_token_only_the_probes_are_allowed(started, tmp_path):
    tokens = tmp_path / "tokens"
    tokens.write_text(f"admin op sha256:{hashlib.sha256(b'secret').hexdigest()}\n")
    tokens.chmod(0o600)
    services = await started(1, tokens=tokens)
    async with httpx.AsyncClient(timeout=20) as client:
        asked = [("/livez", {}), ("/v1/status", {}), ("/v1/status", {"authorization": "Bearer secret"})]
        codes = [(await client.get(services.url(1, path), headers=headers)).status_code for path, headers in asked]
    assert [200, 401, 200] == codes


@pytest.mark.slow
async def test_a_token_that_was_taken_out_of_its_file_is_worth_nothing_soon(started, tmp_path, monkeypatch):
    logged = threading.Event()
    monkeypatch.setattr(file_watch, "CHECK_INTERVAL_S", 0.01)
    for level in ("info", "warning"):
        monkeypatch.setattr(token_file.logger, level, lambda text, *args: logged.set() if "tokens" in text % args else None)
    tokens = tmp_path / "tokens"
    tokens.write_text(f"monitor old {hash_token('old')}\n")
    tokens.chmod(0o600)
    services = await started(1, tokens=tokens)
    async with httpx.AsyncClient(timeout=20) as client:

        async def ask(token: str) -> int:
            headers = {"authorization": f"Bearer {token}"}
            return (await client.get(services.url(1, "/v1/status"), headers=headers)).status_code

        assert [200, 401] == [await ask("old"), await ask("new")]
        for text in (f"monitor new {hash_token('new')}\n", "nonsense"):
            logged.clear()
            (tmp_path / "next").write_text(text)
            (tmp_path / "next").replace(tokens)
            assert await asyncio.to_thread(logged.wait, 20)
            assert [401, 200] == [await ask("old"), await ask("new")]


@pytest.mark.slow
async def test_other_addresses_than_the_cluster_has_are_named(tmp_path, caplog):
    services = Services(tmp_path, 1)
    await services.start()
    await services.leader()
    await services.stop()
    (port,) = free_ports(1)
    moved = {1: Member(f"127.0.0.1:{port}", services.members[1].management)}
    raft = await open_raft(tmp_path / "1", node_id=1, members=moved, state_machine=Counter, cluster="shop", config=CONFIG)
    await raft.shutdown()
    assert f"raftctl member set-address 1=127.0.0.1:{port}" in caplog.text
