"""A node says so if others cannot reach one of its ports at the advertised address."""

from __future__ import annotations

import asyncio
import logging

import pytest

from raft_engine import open_raft
from raft_engine.__main__ import main
from raft_engine.server.address_warnings import address_warnings
from raft_engine.server.node_config import parse_node_config
from raft_engine.types.membership import NodeAddress
from tests.names import NO_NAME_SERVER
from tests.polling import DEADLINE_S
from tests.ports import free_ports
from tests.service.services import Counter

MEMBERS = {1: NodeAddress("db1:7101"), 2: NodeAddress("db2:7101")}
OWN, REMOTE = ["127.0.1.1"], ["192.0.2.2"]


def config_of(tmp_path, raft: str, management: str = "127.0.0.1"):
    document = {
        "cluster": "demo",
        "node_id": 1,
        "data_dir": "data",
        "listen": {"raft": f"{raft}:7101", "management": f"{management}:9101"},
        "advertise": {"raft": "db1:7101", "management": "http://db1:9101"},
        "security": {"insecure_allow_plaintext": True, "insecure_allow_anyone": True},
    }
    return parse_node_config(document, tmp_path)


@pytest.mark.parametrize(
    ("listen", "own", "other", "members", "warns"),
    [
        ("db1", OWN, REMOTE, MEMBERS, True),
        ("db1", OWN, NO_NAME_SERVER, MEMBERS, True),
        ("db1", OWN, REMOTE, {}, True),
        ("db1", OWN, ["127.0.1.2"], MEMBERS, False),
        ("db1", OWN, REMOTE, {1: MEMBERS[1]}, False),
        ("db1", ["192.0.2.1"], REMOTE, MEMBERS, False),
        ("0.0.0.0", OWN, REMOTE, MEMBERS, False),
        ("127.0.1.1", OWN, REMOTE, MEMBERS, False),
    ],
)
async def test_only_a_name_that_hides_the_node_from_others_is_reported(
    tmp_path, resolver, listen, own, other, members, warns
):
    resolver.answers |= {"db1": own, "db2": other}
    assert len(await address_warnings(config_of(tmp_path, listen), members, has_file=True)) == warns


async def test_the_management_port_is_reported_too(tmp_path, resolver):
    resolver.answers |= {"db1": OWN, "db2": REMOTE}
    (warning,) = await address_warnings(config_of(tmp_path, "0.0.0.0", "db1"), MEMBERS, has_file=True)
    assert "listen.management" in warning


@pytest.mark.parametrize(
    ("listen", "addresses", "has_file", "remedy"),
    [
        ("0.0.0.0", ["2001:db8::1"], True, "replace 0.0.0.0 with [::]"),
        ("0.0.0.0", ["2001:db8::1", "192.0.2.1"], True, None),
        ("[::]", ["2001:db8::1"], True, None),
        ("[::]", ["192.0.2.1"], True, "set dual_stack = true"),
        ("[::]", ["192.0.2.1"], False, "pass dual_stack=True"),
        ("[::]", NO_NAME_SERVER, True, None),
    ],
)
async def test_a_wildcard_of_the_other_family_is_reported(tmp_path, resolver, listen, addresses, has_file, remedy):
    resolver.answers["db1"] = addresses
    warnings = await address_warnings(config_of(tmp_path, listen), MEMBERS, has_file=has_file)
    assert [warning.endswith(remedy) for warning in warnings] == ([True] if remedy else [])


def test_the_security_alarm_does_not_claim_to_know_where_a_name_leads(tmp_path):
    assert "may be reachable" in config_of(tmp_path, "db1").alarms[0].detail
    assert "can be reached" in config_of(tmp_path, "192.0.2.1").alarms[0].detail


@pytest.mark.slow
def test_check_config_reports_it(tmp_path, resolver, capsys):
    resolver.answers["db1"] = OWN
    (tmp_path / "node.toml").write_text(
        'cluster = "demo"\nnode_id = 1\ndata_dir = "data"\n[listen]\nraft = "db1:7101"\nmanagement = "127.0.0.1:9101"\n'
        "[security]\ninsecure_allow_plaintext = true\n"
    )
    assert main(["check-config", "--config", str(tmp_path / "node.toml")]) == 0
    assert "db1 resolves to the loopback address 127.0.1.1" in capsys.readouterr().err


@pytest.mark.slow
async def test_open_raft_logs_it_and_stays_on_loopback(tmp_path, resolver, caplog, monkeypatch):
    resolver.answers["db1"] = ["127.0.0.1"]  # db2 has no address, so nothing is sent to it
    logged = asyncio.Event()

    def notice(record):
        if "loopback address 127.0.0.1" in record.getMessage():
            logged.set()
        return True

    monkeypatch.setattr(logging.getLogger("raft_engine.node"), "filters", [notice])
    (port,) = free_ports(1)
    members = {1: f"db1:{port}", 2: "db2:7101"}
    raft = await open_raft(
        tmp_path / "data", node_id=1, members=members, state_machine=Counter(), wait_s=0, insecure_allow_plaintext=True
    )
    try:
        await asyncio.wait_for(logged.wait(), DEADLINE_S)
    finally:
        await raft.shutdown()
    assert "set listen= to" in caplog.text
    assert f"(db1:{port}) may be reachable" in caplog.text
