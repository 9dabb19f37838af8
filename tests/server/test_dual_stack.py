"""When a port on `[::]` accepts IPv4."""

from __future__ import annotations

import asyncio
import errno
import socket
from contextlib import asynccontextmanager

import pytest

from raft_engine import open_raft, sync
from raft_engine.__main__ import main
from raft_engine.errors import ConfigError, TransportError
from raft_engine.server.key_value_host import KeyValueHost
from raft_engine.server.node import Node
from raft_engine.server.node_config import load_node_config
from raft_engine.server.settings_file import SettingsFile
from raft_engine.transport.accept_loop import Acceptor
from raft_engine.transport.dual_stack import DualStack, Ipv4
from tests.certificates import Authority
from tests.ports import free_ports
from tests.service.services import Counter
from tests.tokens import hash_token

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="this machine has no IPv6")]

TLS = '[tls]\ncert = "certs/node-1.crt"\nkey = "certs/node-1.key"\nca = "certs/ca.crt"\n'
TOKENS = '[security]\ntokens = "tokens"\n'
PROTECTED = TLS + TOKENS
WITHOUT_TOKENS = TLS + "[security]\ninsecure_allow_anyone = true\n"
TLS_OPTIONAL = f'{TLS}mode = "allow"\n{TOKENS}insecure_allow_plaintext = true\n'
PLAINTEXT = TOKENS + "insecure_allow_plaintext = true\n"
ON, OFF = "dual_stack = true\n", "dual_stack = false\n"


class Site:
    """The files of a node that listens on `[::]` and advertises IPv4."""

    def __init__(self, folder) -> None:
        self.path = folder / "node.toml"
        self.raft, self.management = free_ports(2)
        Authority(folder / "certs").node(1, "demo")
        (folder / "tokens").write_text(f"admin ann {hash_token('secret')}\n")
        (folder / "tokens").chmod(0o600)

    def write(self, more: str, management_host: str = "[::]") -> None:
        self.path.write_text(
            'cluster = "demo"\nnode_id = 1\ndata_dir = "data"\n'
            f'[advertise]\nraft = "127.0.0.1:{self.raft}"\nmanagement = "http://127.0.0.1:{self.management}"\n'
            f'[listen]\nraft = "[::]:{self.raft}"\nmanagement = "{management_host}:{self.management}"\n{more}'
        )

    @asynccontextmanager
    async def running(self):
        node = await Node.open(load_node_config(self.path), KeyValueHost(), settings_file=SettingsFile(self.path))
        try:
            yield node
        finally:
            await node.close()

    def accepting(self, host: str) -> tuple[bool, bool]:
        return accepts(host, self.raft), accepts(host, self.management)

    def warnings(self, capsys) -> str:
        assert main(["check-config", "--config", str(self.path)]) == 0
        return capsys.readouterr().err


def accepts(host: str, port: int) -> bool:
    try:
        socket.create_connection((host, port), 30).close()
    except ConnectionRefusedError:
        return False
    return True


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)


@pytest.fixture
def without_ipv6(monkeypatch):
    class OnlyIpv4(socket.socket):
        def __init__(self, family=-1, *words, **more):
            if family == socket.AF_INET6:
                raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
            super().__init__(family, *words, **more)

    monkeypatch.setattr(socket, "socket", OnlyIpv4)


CASES = {
    "protected": (PROTECTED, (True, True)),
    "without tokens": (WITHOUT_TOKENS, (True, False)),
    "tls optional": (TLS_OPTIONAL, (False, False)),
    "plaintext": (PLAINTEXT, (False, False)),
    "switched on": (ON + PLAINTEXT, (True, True)),
    "switched off": (OFF + PROTECTED, (False, False)),
}


@pytest.mark.parametrize(("settings", "ports"), CASES.values(), ids=CASES)
async def test_ipv4_needs_protection_or_the_setting(site, settings, ports):
    site.write(settings)
    async with site.running():
        assert site.accepting("127.0.0.1") == ports
        assert site.accepting("::1") == (True, True)
    assert site.accepting("127.0.0.1") == site.accepting("::1") == (False, False)


@pytest.mark.parametrize(("settings", "ports"), CASES.values(), ids=CASES)
def test_check_config_names_each_port_that_refuses_its_advertised_address(site, capsys, settings, ports):
    site.write(settings)
    warnings = site.warnings(capsys)
    assert tuple(f"[::]:{port} accepts only IPv6" not in warnings for port in (site.raft, site.management)) == ports


async def test_ipv4_follows_reloaded_settings(site):
    site.write(PROTECTED)
    async with site.running() as node:
        for settings, is_open in [(TLS_OPTIONAL, False), (ON + PLAINTEXT, True), (PLAINTEXT, False), (PROTECTED, True)]:
            site.write(settings)
            await node._read_security()
            assert site.accepting("127.0.0.1") == (is_open, is_open)


async def test_a_stopped_and_a_restarted_engine_accept_ipv4(site):
    site.write(PROTECTED)
    async with site.running() as node:
        await node.stop_raft()
        assert accepts("127.0.0.1", site.raft) == accepts("::1", site.raft)
        await node.start_raft()
        assert accepts("127.0.0.1", site.raft)


async def test_another_program_on_ipv4_does_not_keep_the_node_from_starting(site, caplog):
    site.write(PROTECTED)
    with socket.create_server(("127.0.0.1", site.raft)):
        async with site.running():
            assert site.accepting("::1") == (True, True)
    assert f"[::]:{site.raft} accepts only IPv6" in caplog.text


async def test_with_the_setting_a_taken_ipv4_port_is_an_error(site):
    site.write(ON + PROTECTED)
    with socket.create_server(("127.0.0.1", site.raft)), pytest.raises(TransportError, match="in use on IPv4"):
        async with site.running():
            pass
    assert not accepts("::1", site.raft)


@pytest.mark.parametrize(("setting", "effect"), [("", "will accept only IPv6"), (ON, "cannot start"), (OFF, None)])
def test_check_config_says_what_a_taken_ipv4_port_means(site, capsys, setting, effect):
    site.write(setting + PROTECTED)
    with socket.create_server(("127.0.0.1", site.raft)):
        warnings = site.warnings(capsys)
    assert effect in warnings if effect else "in use" not in warnings


async def test_the_two_ports_of_a_node_may_differ_only_in_their_family(site):
    site.management = site.raft
    site.write(PROTECTED, management_host="127.0.0.1")
    async with site.running():
        assert accepts("::1", site.raft)


@pytest.mark.usefixtures("without_ipv6")
async def test_a_machine_without_ipv6_serves_ipv4(site):
    site.write(PROTECTED)
    async with site.running():
        assert site.accepting("127.0.0.1") == (True, True)


@pytest.mark.usefixtures("without_ipv6")
async def test_a_machine_without_ipv6_opens_no_unprotected_port(site):
    site.write(PLAINTEXT)
    with pytest.raises(TransportError, match="not supported"):
        async with site.running():
            pass


async def test_an_ipv4_client_has_its_own_address():
    seen = asyncio.get_running_loop().create_future()

    class Noting(asyncio.Protocol):
        def connection_made(self, transport):
            seen.set_result(transport.get_extra_info("peername")[0])
            transport.close()

    acceptor = Acceptor(Noting, DualStack(Ipv4.REQUIRED))
    _, port = await acceptor.start("::", *free_ports(1))
    with socket.create_connection(("127.0.0.1", port)):
        assert await seen == "127.0.0.1"
    await acceptor.close()


@pytest.mark.parametrize("dual_stack", [None, True])
async def test_open_raft_listens_where_it_is_told(tmp_path, dual_stack):
    advertised, port = free_ports(2)
    members = {1: f"127.0.0.1:{advertised}"}
    raft = await open_raft(
        tmp_path / "data",
        node_id=1,
        members=members,
        state_machine=Counter(),
        listen=f"[::]:{port}",
        dual_stack=dual_stack,
        insecure_allow_plaintext=True,
    )
    try:
        assert (accepts("::1", port), accepts("127.0.0.1", port)) == (True, bool(dual_stack))
        assert raft.metrics().membership.membership.nodes[1].raft == members[1]
    finally:
        await raft.shutdown()


def test_the_blocking_open_raft_listens_where_it_is_told(tmp_path):
    advertised, port = free_ports(2)
    members = {1: f"127.0.0.1:{advertised}"}
    with sync.open_raft(
        tmp_path / "data",
        node_id=1,
        members=members,
        state_machine=Counter,
        listen=f"[::]:{port}",
        dual_stack=True,
        insecure_allow_plaintext=True,
    ):
        assert (accepts("127.0.0.1", port), accepts("127.0.0.1", advertised)) == (True, False)


@pytest.mark.parametrize(
    ("how", "message"), [({"listen": "7101"}, "listen must be host:port"), ({"dual_stack": True}, "dual_stack applies only")]
)
async def test_open_raft_names_an_unusable_argument(tmp_path, how, message):
    with pytest.raises(ConfigError, match=message):
        await open_raft(tmp_path / "data", node_id=1, members={1: "127.0.0.1:1"}, state_machine=Counter(), **how)


@pytest.mark.parametrize(
    ("how", "name"), [({"listen": 7101}, "listen"), ({"listen": "[::]:0", "dual_stack": "no"}, "dual_stack")]
)
async def test_open_raft_refuses_an_argument_of_the_wrong_type(tmp_path, how, name):
    with pytest.raises(TypeError, match=f"{name} must be"):
        await open_raft(tmp_path / "data", node_id=1, members={1: "127.0.0.1:7101"}, state_machine=Counter(), **how)
    assert not (tmp_path / "data").exists()
