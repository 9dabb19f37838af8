"""Engines inside applications over TLS: the same settings and the same refusals as with
node.toml.
"""

from __future__ import annotations

import ast
import asyncio
import re

import httpx
import pytest

from raft_engine import Member, open_raft, sync
from raft_engine.common.tls import client_context, read_credentials
from raft_engine.errors import ConfigError, TransportError
from raft_engine.server.node_config import parse_node_config
from raft_engine.server.node_exposure import Waivers
from raft_engine.service.settings import Arguments, node_config_of
from tests.certificates import Authority
from tests.ports import free_ports
from tests.service.services import CONFIG, Counter, Services, run_raftctl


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
        ({}, r"without encryption; .* pass tls=.* has all permissions; .* pass tokens="),
        ({"tls": {"cert": "x", "key": "x", "ca": "x"}}, r"has all permissions; .* pass tokens="),
        ({"insecure_allow_plaintext": True}, "insecure_allow_anyone=True"),
        ({"insecure_allow_anyone": True}, "insecure_allow_plaintext=True"),
        ({"tls": True}, "tls must be like .* not a bool"),
        ({"tls": {"cert": "x"}}, r"tls\.key is missing"),
        ({"tls": {"cert": "x", "key": "x", "ca": "x"}, "insecure_allow_anyone": True}, "x cannot be read: No such file"),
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
        ("127.0.0.1:7101", "192.0.2.1:9101", None, ["insecure_plaintext", "insecure_anyone"]),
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
        waivers=Waivers(plaintext=True, anyone=True),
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


async def test_an_accepted_risk_is_logged_before_the_start(tmp_path, caplog):
    """The address is none of this machine, so the node does not start."""
    members = {1: "192.0.2.1:7101"}
    with pytest.raises(TransportError, match="cannot listen"):
        await open_raft(tmp_path / "data", node_id=1, members=members, state_machine=Counter, insecure_allow_plaintext=True)
    assert "the raft port (192.0.2.1:7101) can be reached from other machines" in caplog.text


@pytest.mark.parametrize(
    "how",
    [
        {"members": {1: "192.0.2.1:7101"}},
        {"members": {1: "db1:7101"}},
        {"members": {1: "127.0.0.1:7101"}, "listen": "0.0.0.0:7101"},
        {"members": {1: "192.0.2.1:7101"}, "tls": TLS | {"mode": "allow"}},
        {"members": {1: "192.0.2.1:7101"}, "insecure_allow_anyone": True},
    ],
)
@pytest.mark.parametrize("is_blocking", [False, True])
def test_a_reachable_raft_port_needs_tls(tmp_path, how, is_blocking):
    opening = sync.open_raft if is_blocking else lambda *given, **named: asyncio.run(open_raft(*given, **named))
    with pytest.raises(ConfigError, match="insecure_allow_plaintext=True"):
        opening(tmp_path / "data", node_id=1, state_machine=Counter, **how)
    assert not (tmp_path / "data").exists()


@pytest.mark.slow
async def test_a_port_is_judged_by_the_address_on_which_it_listens(started):
    """A proxy on the node's machine may provide the encryption."""
    await started(1, members={1: "192.0.2.1:7101"}, listen=f"127.0.0.1:{free_ports(1)[0]}")


@pytest.mark.parametrize("name", ["insecure_allow_plaintext", "insecure_allow_anyone"])
async def test_a_text_accepts_no_risk(tmp_path, name):
    with pytest.raises(TypeError, match=name):
        await open_raft(tmp_path, node_id=1, members={1: "127.0.0.1:1"}, state_machine=Counter, **{name: "false"})


@pytest.mark.slow
async def test_the_commands_and_the_argument_in_the_refusal_start_the_node(tmp_path, monkeypatch, started):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ConfigError) as refusal:
        await started(1, cluster="Shop", members={1: "192.0.2.1:7101", 2: "[2001:db8::2]:7101", 3: "db3:7101"})
    commands = re.findall("`raftctl (.*?)`", str(refusal.value))
    assert len(commands) == 2
    for command in commands:
        await asyncio.to_thread(run_raftctl, tmp_path, command)
    tls = ast.literal_eval(re.search(r"tls=(\{.*?\})", str(refusal.value))[1])
    await started(1, cluster="Shop", tls=tls)


@pytest.mark.slow
async def test_a_plaintext_service_moves_to_tls_node_by_node(tmp_path, started):
    authority = Authority(tmp_path / "certs")
    services = await started()
    for node_id in services.members:
        authority.node(node_id, "shop")
    written = 0
    for mode in ("allow", "require"):
        for node_id in services.members:
            await services.stop(node_id)
            await services.start(node_id, tls=tls_of(authority, node_id, mode=mode))
            await services.until_connected()
            await services.leader()
            for raft in services.rafts.values():
                written += 1
                assert (await raft.client_write(b"1", forward=True, timeout_s=30)).result == written


@pytest.mark.slow
def test_programs_without_asyncio_have_the_same_option(tmp_path):
    authority = Authority(tmp_path)
    authority.node(1, "raft")
    members = {1: f"127.0.0.1:{free_ports(1)[0]}"}
    with sync.open_raft(
        tmp_path / "data", node_id=1, members=members, state_machine=Counter, config=CONFIG, tls=tls_of(authority, 1)
    ) as raft:
        assert raft.write(b"5", timeout_s=30).result == 5
