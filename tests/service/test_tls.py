"""Engines inside applications over TLS: the same settings and the same refusals as with
node.toml.
"""

from __future__ import annotations

import asyncio

import httpx
import pytest

from raft_engine import Member, open_raft, sync
from raft_engine.common.tls import client_context, read_credentials
from raft_engine.errors import ConfigError, TransportError
from raft_engine.server.node_config import parse_node_config
from raft_engine.service.settings import Arguments, node_config_of
from tests.certificates import Authority
from tests.ports import free_ports
from tests.service.services import CONFIG, Counter, Services


def tls_of(authority, node_id: int, **more):
    folder = authority.folder
    return {"cert": folder / f"node-{node_id}.crt", "key": str(folder / f"node-{node_id}.key"), "ca": authority.file} | more


@pytest.mark.slow
async def test_members_speak_tls_and_forward_writes_over_it(tmp_path):
    authority = Authority(tmp_path / "certs")
    services = Services(tmp_path)
    for node_id, member in services.members.items():
        authority.node(node_id, "shop")
        services.members[node_id] = Member(member.raft, member.management.replace("http:", "https:"))
    opened = await asyncio.gather(
        *(
            services.open(
                node_id,
                tls=tls_of(authority, node_id),
                management=services.members[node_id].management.removeprefix("https://"),
            )
            for node_id in services.members
        )
    )
    services.rafts = dict(zip(services.members, opened, strict=True))
    try:
        for raft in opened:
            await raft.client_write(b"1", forward=True, timeout_s=30)
        assert await opened[0].read(lambda counter: counter.value, timeout_s=30) == 3
        await services.until_connected()
        context = client_context(read_credentials(None, None, authority.file))
        async with httpx.AsyncClient(verify=context, trust_env=False, timeout=30) as client:
            tls = (await client.get(services.url(1, "/v1/status"))).json()["tls"]
            assert (tls["mode"], tls["links"]) == ("require", {"2": True, "3": True})
            assert (await client.get(services.url(1, "/livez").replace("https", "http"))).status_code == 400
    finally:
        await services.stop()


@pytest.mark.parametrize(
    ("how", "message"),
    [
        ({}, r"without encryption; pass tls=…"),
        ({"tls": {"cert": "x", "key": "x", "ca": "x"}}, r"has all permissions; pass tokens=FILE"),
        ({"tls": {"cert": "x"}}, r"tls\.key is missing"),
        ({"tls": {"cert": "x", "key": "x", "ca": "x"}, "insecure_allow_plaintext": True}, "x cannot be read: No such file"),
    ],
)
async def test_a_reachable_endpoint_needs_tls_and_tokens(tmp_path, how, message):
    """It is refused before anything is created or listened on."""
    members = {1: "127.0.0.1:1"}
    with pytest.raises(ConfigError, match=message):
        await open_raft(
            tmp_path / "data", node_id=1, members=members, state_machine=Counter, management="192.0.2.1:9101", **how
        )
    assert not (tmp_path / "data").exists()


TLS = {"cert": "x", "key": "x", "ca": "x"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("raft", "management", "tls", "alarms"),
    [
        ("127.0.0.1:7101", None, None, []),
        ("127.0.0.1:7101", "127.0.0.1:9101", TLS, []),
        ("192.0.2.1:7101", None, TLS, []),
        ("192.0.2.1:7101", None, None, ["insecure_plaintext"]),
        ("127.0.0.1:7101", "192.0.2.1:9101", None, ["insecure_plaintext"]),
        ("192.0.2.1:7101", "192.0.2.1:9101", TLS, ["insecure_anyone"]),
        ("192.0.2.1:7101", "192.0.2.1:9101", TLS | {"mode": "allow"}, ["insecure_plaintext", "insecure_anyone"]),
    ],
)
def test_an_accepted_risk_raises_the_same_alarms_as_in_a_node_toml(tmp_path, raft, management, tls, alarms):
    given = Arguments(
        directory=tmp_path,
        node_id=1,
        members={1: raft},
        cluster="shop",
        config=None,
        management=management,
        tls=tls,
        tokens=None,
        allowed_hosts=(),
        trusted_proxies=(),
        insecure_allow_plaintext=True,
    )
    document = {
        "cluster": "shop",
        "node_id": 1,
        "data_dir": "data",
        "listen": {"raft": raft, "management": management or "127.0.0.1:9101"},
        "security": {"insecure_allow_plaintext": True, "insecure_allow_anyone": True},
    } | ({"tls": tls} if tls else {})
    for config in (node_config_of(given), parse_node_config(document, tmp_path)):
        assert [alarm.code for alarm in config.alarms] == alarms


async def test_such_a_program_without_an_endpoint_has_it_in_its_log(tmp_path, caplog):
    """Its address is none of this machine, so it does not start."""
    with pytest.raises(TransportError, match="cannot listen"):
        await open_raft(tmp_path / "data", node_id=1, members={1: "192.0.2.1:7101"}, state_machine=Counter)
    assert "every process that reaches 192.0.2.1:7101 can read and change all data" in caplog.text


@pytest.mark.slow
def test_programs_without_asyncio_have_the_same_option(tmp_path):
    authority = Authority(tmp_path)
    authority.node(1, "raft")
    members = {1: f"127.0.0.1:{free_ports(1)[0]}"}
    with sync.open_raft(
        tmp_path / "data", node_id=1, members=members, state_machine=Counter, config=CONFIG, tls=tls_of(authority, 1)
    ) as raft:
        assert raft.write(b"5", timeout_s=30).result == 5
