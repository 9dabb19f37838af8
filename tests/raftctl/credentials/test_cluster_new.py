"""`cluster new`: the folders of the machines, and how other commands keep them up to date."""

from __future__ import annotations

import errno
import os
import random
import shutil
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from raft_engine.server.certificate_alarms import why_misnamed
from raft_engine.server.certificate_watch import load_or_refuse
from raft_engine.server.node_config import load_node_config
from raftctl.client.cluster_client import HttpClusterClient
from raftctl.cluster.models import AuditLines, Membership, NodeStatus
from raftctl.config.file import read_config
from raftctl.config.known_clusters import KnownCluster, remember
from raftctl.credentials.certificate_folder import certificates_in
from raftctl.credentials.machine_folder import parse_machine
from raftctl.errors import CtlError
from tests.messages import advised, mentions

pytestmark = pytest.mark.slow

NEW = "cluster new orders 10.0.0.1 10.0.0.2 10.0.0.3"


@pytest.fixture(autouse=True)
def answers(monkeypatch):
    """What the nodes answer when they are asked for their status: nothing, unless a test adds it."""
    found = {}
    monkeypatch.setattr(HttpClusterClient, "statuses_at", lambda _client, _urls: found)
    monkeypatch.setattr(HttpClusterClient, "audit_lines", lambda _client, _nodes: {})
    return found


def formed():
    """The context has reached the cluster."""
    remember("orders", KnownCluster("c" * 32, "orders", {f"https://10.0.0.{node}:9101": node for node in (1, 2, 3)}))


def hosts():
    """Return the last number of each node's address, by id, after checking that everything agrees."""
    configs = [usable(folder) for folder in sorted(Path().glob("orders-*"))]
    assert sorted(read_config().contexts["orders"].endpoints) == sorted(one.advertise.management for one in configs)
    assert len(list(Path("certs").glob("node-*"))) == len(configs)
    return {one.node_id: int(one.advertise.raft.split(":")[0].split(".")[-1]) for one in configs}


@pytest.fixture
def here(raftctl, tmp_path, monkeypatch):
    (tmp_path / "here").mkdir()
    monkeypatch.chdir(tmp_path / "here")
    return Path()


def files():
    return {str(path): path.is_file() and path.read_bytes() for path in Path().rglob("*")}


def changed(before):
    return sorted(name for name, content in files().items() if before.get(name) != content)


def usable(folder):
    config = load_node_config(Path(folder, "node.toml"))
    assert not why_misnamed(load_or_refuse(config.tls, config.node_id), config.advertise.management)
    assert config.alarms == ()
    return config


@pytest.mark.parametrize(
    ("host", "listens", "raft", "url"),
    [
        ("10.0.0.1", "10.0.0.1:7101", "10.0.0.1:7101", "https://10.0.0.1:9101"),
        ("localhost:9102", "localhost:7102", "localhost:7102", "https://localhost:9102"),
        ("N1.example.com:443", "0.0.0.0:7101", "n1.example.com:7101", "https://n1.example.com:443"),
        ("fd00:0::1", "[fd00::1]:7101", "[fd00::1]:7101", "https://[fd00::1]:9101"),
        ("https://[fd00::1]:8000:8001", "[fd00::1]:8001", "[fd00::1]:8001", "https://[fd00::1]:8000"),
    ],
)
def test_a_moved_folder_is_usable(raftctl, here, tmp_path, host, listens, raft, url):
    raftctl(f"cluster new orders {host}")
    config = usable(shutil.move("orders-1", tmp_path / "elsewhere"))
    assert (listens, raft, url) == (config.listen_raft, config.advertise.raft, config.advertise.management)
    assert config.data_dir == tmp_path / "elsewhere/data"
    assert (read_config().current_context, read_config().contexts["orders"].endpoints) == ("orders", (url,))


def test_each_key_is_in_one_place(raftctl, here):
    raftctl(NEW)
    keys = sorted(name for name, content in files().items() if content and b"PRIVATE KEY" in content)
    assert keys == ["certs/ca.key", "certs/client-admin.key", *(f"orders-{n}/node-{n}.key" for n in (1, 2, 3))]
    assert {Path(key).stat().st_mode & 0o777 for key in keys} == {0o600}


def test_further_machines_get_the_next_ids(raftctl, here, tmp_path):
    raftctl(NEW)
    formed()
    shutil.move("orders-3", tmp_path)
    before = files()
    assert "raftctl member add 10.0.0.4 10.0.0.5:9102 --voter" in raftctl("cluster new orders 10.0.0.4 10.0.0.5:9102").out
    assert [name for name in changed(before) if name in before] == []
    assert (usable("orders-5").node_id, len(read_config().contexts["orders"].endpoints)) == (5, 5)


def test_an_id_lets_a_node_take_over_an_address(raftctl, here):
    raftctl(NEW)
    formed()
    assert "4=10.0.0.3" in raftctl("cluster new orders 10.0.0.3", code=5).err
    raftctl("cluster new orders 4=10.0.0.3")
    assert usable("orders-4").listen_raft == "10.0.0.3:7101"


@pytest.mark.parametrize("line", [NEW, "cluster new orders 2=10.0.0.9", "cluster new stock 10.0.0.9", f"{NEW} --dir other"])
def test_nothing_is_overwritten(raftctl, here, line):
    raftctl(NEW)
    formed()
    before = files(), raftctl.config.read_text()
    assert raftctl(f"{line} -o json", code=5).error["code"] == "refused"
    assert (files(), raftctl.config.read_text()) == before


@pytest.mark.parametrize(
    "words",
    ["orders", "orders- a", "a.b a", "orders a a", "orders a:9101:9101", "orders 1=a 1=b", "orders 0=a", "orders 0.0.0.0",
     "orders 10.0.0.300", "orders 3", "orders a:70000", "orders a,b", 'orders a"b', "orders a --renew", "orders node-2.orders"],
)  # fmt: skip
def test_a_mistake_writes_nothing(raftctl, here, words):
    raftctl(f"cluster new {words}", code=2)
    assert files() == {}


def test_a_dry_run_writes_nothing(raftctl, here):
    assert "Would write orders-1/" in raftctl(f"{NEW} --dry-run").out
    assert (files(), list(read_config().contexts)) == ({}, ["demo"])


def test_a_full_disk_leaves_nothing(raftctl, here, monkeypatch):
    calls = iter(range(100))

    def fsync(_descriptor):
        if next(calls) == 12:
            raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "fsync", fsync)
    assert "No space" in raftctl(NEW, code=None).err
    assert (files(), list(read_config().contexts)) == ({}, ["demo"])


def test_a_context_that_cannot_be_saved_leaves_nothing(raftctl, here, monkeypatch):
    monkeypatch.setenv("RAFTCTL_CONFIG", "/proc/none/config.toml")
    raftctl(NEW, code=3)
    assert files() == {}


def test_renewal_replaces_all_certificates_but_revoked_ones(raftctl, here):
    raftctl("cluster new orders 10.0.0.1")
    raftctl("cert client bob --role read")
    raftctl("token revoke bob")
    before = files()
    raftctl("cert renew")
    assert changed(before) == [
        *("certs/client-admin.crt", "certs/client-admin.key", "certs/node-1.crt"),
        *("orders-1/node-1.crt", "orders-1/node-1.key"),
    ]
    usable("orders-1")


def test_folders_follow_tokens_and_authority(raftctl, here):
    raftctl(NEW)
    for line in ("token write shop", "cert ca --renew", "cert node 1 2 3 --renew", "cert client admin --renew"):
        raftctl(line)
    raftctl("cert ca --drop-earlier")
    assert [token.name for token in usable("orders-2").security.tokens] == ["admin", "shop"]
    assert Path("orders-2/ca.crt").read_bytes() == Path("certs/ca.crt").read_bytes()


def test_folders_of_another_authority_are_left_alone(raftctl, here):
    raftctl(NEW)
    before = files()
    for line in ("cert ca --domain orders", "cert node 1=10.0.0.1", "cert client eve --role admin"):
        raftctl(f"{line} --dir other")
    assert [name for name in changed(before) if not name.startswith("other")] == []


def test_any_text_is_a_machine_or_a_usage_error():
    rng = random.Random(1)
    parts = ["a", "1", "9101", ".", ":", "::", "[", "]", "=", "fd00", "/", '"', "\n", "\\", "ü", "%", " "]
    for _ in range(3000):
        with suppress(CtlError):
            machine = parse_machine("".join(rng.choices(parts, k=rng.randint(1, 7))))
            assert parse_machine(f"{machine.management}:{machine.raft_port}")[1:] == machine[1:]
            assert not {*machine.host} & {*'"\n\\ /'}


def test_a_switch_of_the_current_context_is_announced(raftctl, here):
    assert "context use" not in raftctl(f"{NEW} --dry-run").err
    assert "raftctl context use demo" in raftctl(NEW).err
    assert "context use" not in raftctl(NEW).err


def test_a_second_cluster_is_to_get_another_name(raftctl, here):
    assert "choose another name" in raftctl("cluster new demo 10.0.0.1", code=5).err


def test_the_next_command_names_the_context_if_another_is_current(raftctl, here):
    raftctl(NEW)
    formed()
    raftctl("context use orders")
    raftctl("context use demo")
    assert "--voter -c orders" in raftctl("cluster new orders 10.0.0.4").out
    assert read_config().current_context == "demo"


def test_hosts_without_a_name_are_refused(raftctl, here):
    assert advised(raftctl("cluster new 10.0.0.1 10.0.0.2 10.0.0.3 -o json", code=2).error) == [
        "raftctl cluster new orders HOST"
    ]


@pytest.mark.parametrize("deleted", ["", "orders-3", "orders-*"])
@pytest.mark.parametrize(
    ("first", "again", "expected"),
    [
        ("1 2 33", "1 2 3", {1: 1, 2: 2, 3: 3}),
        ("11 2 3", "1 2 3", {1: 1, 2: 2, 3: 3}),
        ("11 12 13", "1 2 3", {1: 1, 2: 2, 3: 3}),
        ("1 2 3", "1 2 3", {1: 1, 2: 2, 3: 3}),
        ("1 2", "1 2 3", {1: 1, 2: 2, 3: 3}),
        ("1 2 33 3", "1 2 3", {1: 1, 2: 2, 4: 3}),
    ],
)
def test_the_hosts_are_corrected_by_naming_them_again(raftctl, here, first, again, expected, deleted):
    raftctl("cluster new orders", *(f"10.0.0.{host}" for host in first.split()))
    for folder in Path().glob(deleted or "nothing"):
        shutil.rmtree(folder)
    assert raftctl("cluster new orders", *(f"10.0.0.{host}" for host in again.split())).out.endswith("--package wheels\n")
    assert hosts() == expected


def test_one_host_is_added_unless_it_has_an_id(raftctl, here):
    raftctl("cluster new orders 10.0.0.1 10.0.0.2 10.0.0.33")
    with Path("orders-3/node.toml").open("a") as file:
        file.write("\n[raft]  # mine\nheartbeat_interval_ms = 40\n")
    assert "ID=HOST" in raftctl("cluster new orders 10.0.0.3").out
    assert hosts() == {1: 1, 2: 2, 3: 33, 4: 3}
    assert "Removed node 4" in raftctl("cluster new orders 3=10.0.0.3").out
    assert hosts() == {1: 1, 2: 2, 3: 3}
    assert "[raft]  # mine" in Path("orders-3/node.toml").read_text()


def test_a_folder_with_data_is_never_deleted(raftctl, here):
    raftctl(f"{NEW} 10.0.0.4")
    Path("orders-4/data").mkdir()
    before = {name: content for name, content in files().items() if name.startswith("orders-4")}
    raftctl(NEW)
    assert before.items() <= files().items()


def test_an_edited_file_that_cannot_be_read_is_not_overwritten(raftctl, here):
    raftctl(NEW)
    Path("orders-3/node.toml").write_text("[raft\n")
    before = files()
    assert "orders-3/node.toml" in raftctl("cluster new orders 3=10.0.0.9", code=3).err
    assert files() == before


def test_the_nodes_say_which_machines_can_be_corrected(raftctl, here, answers, monkeypatch):
    monkeypatch.setattr("raftctl.commands.setup.cluster_new.NodeStatus", SimpleNamespace)
    raftctl(NEW)
    answers["any"] = SimpleNamespace(cluster="orders", node_id=1, membership=Membership(configs=((1, 2, 3),)))
    assert "raftctl member add 10.0.0.44 --voter" in raftctl("cluster new orders 10.0.0.44").out
    assert "raftctl member add 10.0.0.4 --voter" in raftctl("cluster new orders 4=10.0.0.4").out
    assert "raftctl cert node 3=10.0.0.9 --renew" in raftctl("cluster new orders 3=10.0.0.9", code=5).err
    assert hosts() == {1: 1, 2: 2, 3: 3, 4: 4}


def test_the_id_of_a_node_that_only_the_history_knows_is_not_used_again(raftctl, here, answers, monkeypatch):
    raftctl(NEW)
    removal = {"at": "", "node": 1, "event": "membership_committed", "learners_before": [4]}
    answers["any"] = NodeStatus(cluster="orders", node_id=1, membership=Membership(configs=((1, 2, 3),)))
    monkeypatch.setattr(HttpClusterClient, "audit_lines", lambda _client, _nodes: {1: AuditLines((removal,))})
    assert "orders-5/" in raftctl("cluster new orders 10.0.0.9").out


def test_a_node_that_denies_access_counts_as_a_member(raftctl, here, answers):
    raftctl(NEW)
    answers["any"] = CtlError("unauthorized", "no")
    raftctl("cluster new orders 3=10.0.0.9", code=5)


def test_only_an_unused_folder_gets_the_advice_to_begin_again(raftctl, here):
    raftctl(NEW)
    assert "raftctl context remove orders" in advised(raftctl("cluster new order 10.0.0.1 -o json", code=5).error)
    formed()
    assert "raftctl context remove orders" not in advised(raftctl("cluster new order 10.0.0.1 -o json", code=5).error)


def test_a_second_cluster_of_a_known_name_is_a_warning(raftctl, here):
    remember("demo", KnownCluster("c" * 32, "orders", {}))
    assert mentions(raftctl(NEW).err, "warning", "context demo", "orders")


def test_a_context_without_a_directory_is_not_advised_again(raftctl, here):
    assert "with -c" in raftctl("cluster new demo 10.0.0.4", code=5).err
    hint = raftctl("cluster new demo 10.0.0.4 -c demo", code=5).err
    assert "with -c" not in hint
    assert "--dir" in hint


def test_a_moved_machine_gets_its_address_in_both_files(raftctl, here):
    raftctl(NEW)
    steps = raftctl("cert node 3=10.0.1.3 --renew").err
    assert usable("orders-3").listen_raft == "10.0.1.3:7101"
    assert "raftctl cluster apply" in steps
    assert "raftctl member set-address 10.0.1.3" in steps


def test_a_host_that_is_dropped_from_a_certificate_is_a_warning(raftctl, here):
    raftctl(NEW)
    assert "cert node 1=10.0.0.1,lb.example --renew" in raftctl("cert node 1 --host lb.example --renew").err


@pytest.mark.parametrize("line", ["token create write shop", "cert client bob --role read", "cert renew", "cert ca --renew"])
@pytest.mark.parametrize(("host", "is_advised"), [("10.0.0.1", True), ("127.0.0.1", False)])
def test_changed_files_are_applied_to_other_machines(raftctl, here, line, host, is_advised):
    raftctl(f"cluster new orders {host}")
    assert ("raftctl cluster apply\n" in raftctl(line).err) is is_advised


def test_a_renewal_keeps_each_lifetime(raftctl, here):
    raftctl("cluster new orders 10.0.0.1")
    raftctl("cert client bob --role read --days 1000")
    raftctl("cert renew")
    made = [certificates_in(Path(f"certs/{stem}.crt"))[0] for stem in ("node-1", "client-admin", "client-bob")]
    assert [round((one.not_after - one.not_before) / 86400) for one in made] == [3650, 90, 1000]
