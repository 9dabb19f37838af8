"""What the installer does on the machine of a removed node."""

from __future__ import annotations

import pytest

from raft_engine.common.installer.install import install
from raft_engine.common.installer.machine import InstallError, Request
from raft_engine.storage.identity import Identity, encode_identity
from tests.commands.installed_host import Host, describe, write_data

OURS = "a" * 32


@pytest.fixture
def host(tmp_path, monkeypatch, capsys):
    host = Host(tmp_path, monkeypatch, capsys)
    for name in ("backup.token", "doctor-fix.token"):
        (host.directory / name).write_text("secret")
    host.install()
    write_data(host.data)
    (host.data / "identity.json").write_bytes(encode_identity(Identity("orders", 1, "1", cluster_id=OURS)))
    host.calls.clear()
    return host


def disable(folder, **fields):
    usual = {
        "cluster": "orders",
        "node": 1,
        "cluster_ids": [OURS],
        "files": {"ca.crt": folder.certificate("ca").read_text()},
    }
    return install(Request(disables=True, **usual | fields))


@pytest.mark.slow
def test_the_units_are_disabled_and_every_file_stays(host):
    before = host.files()
    assert disable(host.folder).timers.keys() == {"backups", "repairs"}
    assert (host.calls, host.files()) == (["disable", "disable", "stop", "disable"], before)


@pytest.mark.slow
@pytest.mark.parametrize("fields", [{"node": 2}, {"cluster": "stock"}, {"cluster_ids": ["b" * 32]}, {"dry_run": True}])
def test_a_reused_host_and_a_dry_run_stop_nothing(host, fields):
    disable(host.folder, **fields)
    assert host.calls == []


@pytest.mark.slow
def test_a_node_without_data_is_known_by_its_ca(host, tmp_path):
    (host.data / "identity.json").unlink()
    disable(describe(tmp_path / "other")[0])
    assert host.is_running
    disable(host.folder)
    assert not host.is_running


@pytest.mark.slow
def test_an_unknown_service_is_neither_stopped_nor_taken_for_gone(host):
    for name in ("node.toml", "installed.json"):
        (host.etc / name).unlink()
    with pytest.raises(InstallError):
        disable(host.folder)
    assert host.is_running
