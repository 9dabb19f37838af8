"""A healthy etcd with a certificate that grpcio cannot use is not called down, and nothing advises a restore."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from tests.acceptance.etcd_cluster import CALM, EtcdCluster, needs_etcd
from tests.certificates import CLIENT, Authority

pytestmark = [pytest.mark.full, needs_etcd]
KEYS = {
    "RSA": lambda: rsa.generate_private_key(65537, 2048),
    "P-256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "P-384": lambda: ec.generate_private_key(ec.SECP384R1()),
    "P-521": lambda: ec.generate_private_key(ec.SECP521R1()),
    "Ed25519": ed25519.Ed25519PrivateKey.generate,
}
COMMANDS = (
    *("status", "nodes", "health", "doctor", "doctor --fix --dry-run", "verify digest", "context refresh --dry-run"),
    *("defragment --dry-run", "defragment 2 --dry-run", "compact --upto 1 --dry-run", "trigger heartbeat --dry-run"),
    *("transfer-leader --to 2 --dry-run", "drain 2 --dry-run", "member remove 1 --dry-run", "member remove 2 --dry-run"),
    *("member add m4=http://127.0.0.1:1 --dry-run", "rolling-restart --dry-run", "rejoin-node 1 --dry-run"),
    *("backup restore --from-survivor --dry-run", "snapshot save {folder}/saved.db --node 2"),
)
CALLS_IT_DOWN = re.compile(
    r"unreachable|(is|are) down|not answer|[Nn]o (node|member) answers|NO QUORUM|backup restore|in time|start (it|the other)"
)


class TlsCluster(EtcdCluster):
    """etcd reads its certificate for each connection, so `give` takes effect without a restart."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, scheme="https")
        self.authority = Authority(folder)

    def give(self, kind: str, *numbers: int) -> None:
        for number in numbers:
            self.authority.node(number, key=KEYS[kind]())

    def give_raftctl(self, kind: str) -> tuple[Path, Path]:
        return self.authority.issue("ops", purposes=CLIENT, key=KEYS[kind]())

    def printed(self, command: str) -> str:
        result = self.raftctl(*command.format(folder=self.folder).split())
        return " ".join((result.stdout + result.stderr).split())


@pytest.fixture(scope="module")
def formed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TlsCluster]:
    with TlsCluster(tmp_path_factory.mktemp("keys")) as cluster:
        trust = ("--client-cert-auth", f"--trusted-ca-file={cluster.authority.file}")
        for number in cluster.clients:
            cluster.give("P-256", number)
            # For a client that sends no host name, etcd keeps its first certificate. Where the name also has
            # an IPv6 address, that one refuses connections, and grpcio reports either of the two errors.
            cluster.clients[number] = cluster.clients[number].replace("127.0.0.1", "localhost")
            cluster.options = (*CALM, *trust, f"--cert-file=node-{number}.crt", f"--key-file=node-{number}.key")
            cluster.start(number)
        cert, key = cluster.give_raftctl("P-256")
        cluster.add_context("--cacert", str(cluster.authority.file), "--cert", str(cert), "--key", str(key))
        cluster.wait_for_health()
        cluster.add_driver()
        yield cluster


@pytest.fixture
def cluster(formed: TlsCluster) -> TlsCluster:
    formed.give("P-256", *formed.clients)
    formed.give_raftctl("P-256")
    return formed


@pytest.mark.parametrize("kind", ["RSA", "P-384"])
def test_the_supported_keys_work(cluster: TlsCluster, kind: str):
    cluster.give(kind, *cluster.clients)
    cluster.give_raftctl(kind)
    assert cluster.data("status")["failure_tolerance"] == 1


@pytest.mark.parametrize("kind", ["Ed25519", "P-521"])
def test_the_error_names_the_key_and_its_owner(cluster: TlsCluster, kind: str):
    cluster.give_raftctl(kind)
    assert f"the {kind} key of {cluster.folder}/ops.crt" in cluster.printed("status")
    cluster.give(kind, *cluster.clients)
    result = cluster.raftctl("-o", "json", "nodes")
    error = json.loads(result.stderr)
    assert (result.returncode, error["code"]) == (3, "unusable_certificate")
    assert f"the {kind} key of its certificate" in error["message"]
    assert cluster.raftctl("doctor").returncode == 3


@pytest.mark.parametrize("numbers", [(1, 2, 3), (2, 3), (2,)], ids=["all", "majority", "one"])
def test_no_command_calls_the_members_down(cluster: TlsCluster, numbers: tuple[int, ...]):
    cluster.done("transfer-leader", "--to", "1" if len(numbers) == 1 else "3", "--yes")
    cluster.give("Ed25519", *numbers)
    printed = {command: cluster.printed(command) for command in COMMANDS}
    assert not [(command, text) for command, text in printed.items() if CALLS_IT_DOWN.search(text)]
    assert "Ed25519" in printed["doctor"]


def test_no_restore_is_advised_for_members_with_an_unknown_ca(cluster: TlsCluster, tmp_path: Path):
    other = Authority(tmp_path, "another authority").file
    for command in ("doctor", "backup restore --from-survivor --dry-run"):
        printed = cluster.printed(f"--cacert {other} {command}")
        assert "test authority" in printed
        assert "backup restore" not in printed
