"""`cluster new`: the folders of the machines, and how other commands keep them up to date."""

from __future__ import annotations

import errno
import os
import random
import shutil
from contextlib import suppress
from pathlib import Path

import pytest

from raft_engine.node_config import load_node_config
from raft_engine.server.certificate_alarms import why_misnamed
from raft_engine.server.certificate_watch import load_or_refuse
from raftctl.config.file import read_config
from raftctl.credentials.machine_folder import parse_machine
from raftctl.errors import CtlError

NEW = "cluster new orders 10.0.0.1 10.0.0.2 10.0.0.3"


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
    shutil.move("orders-3", tmp_path)
    before = files()
    assert "raftctl member add 10.0.0.4 10.0.0.5:9102 --voter" in raftctl("cluster new orders 10.0.0.4 10.0.0.5:9102").out
    assert [name for name in changed(before) if name in before] == []
    assert (usable("orders-5").node_id, len(read_config().contexts["orders"].endpoints)) == (5, 5)


def test_an_id_lets_a_node_take_over_an_address(raftctl, here):
    raftctl(NEW)
    assert "4=10.0.0.3" in raftctl("cluster new orders 10.0.0.3", code=5).err
    raftctl("cluster new orders 4=10.0.0.3")
    assert usable("orders-4").listen_raft == "10.0.0.3:7101"


@pytest.mark.parametrize("line", [NEW, "cluster new orders 2=10.0.0.9", "cluster new stock 10.0.0.9", f"{NEW} --dir other"])
def test_nothing_is_overwritten(raftctl, here, line):
    raftctl(NEW)
    before = files(), raftctl.config.read_text()
    assert "nothing was written" in raftctl(line, code=5).err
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
    raftctl("cluster new orders --renew")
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


def test_the_next_command_names_the_context_if_another_is_current(raftctl, here):
    raftctl(NEW)
    raftctl("context use demo")
    assert "--voter -c orders" in raftctl("cluster new orders 10.0.0.4").out
    assert read_config().current_context == "demo"


def test_hosts_without_a_name_are_refused(raftctl, here):
    assert "the name comes before the hosts" in raftctl("cluster new 10.0.0.1 10.0.0.2 10.0.0.3", code=2).err
