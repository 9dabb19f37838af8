"""The way back to an earlier version, and software that no longer starts. No node is started."""

from __future__ import annotations

import shutil

import pytest

from raft_engine.common.installer import software
from raft_engine.common.installer.machine import InstallError
from raftctl.runbook.apply.replaced import no_downgrade
from tests.commands.installed_host import SERVICE, Host, write_data

WHEELS = {"raftctl.whl": ""}
DATABASE = {"part": "state_machine", "kind": "lost_entries", "path": "state-1.db", "message": "it has format 3"}


@pytest.fixture
def host(tmp_path, monkeypatch, capsys):
    """A running member with version 0.10.1."""
    host = Host(tmp_path, monkeypatch, capsys)
    host.use("0.10.1")
    (host.environment / "complete").touch()
    host.install()
    write_data(host.data)
    return host


@pytest.mark.slow
@pytest.mark.parametrize("version", ["0.10.1rc1", "0.10.0.post1", "0.9.0"])
def test_an_earlier_version_is_named_and_gets_its_own_unit(host, version):
    host.use(version)
    (warning,) = no_downgrade({1: host.deliver(switches=True)})
    assert (f"0.10.1 → {version}" in warning.measured, warning.verdict.refuses, host.version) == (True, False, version)
    assert (host.root / "etc/systemd/system" / SERVICE).read_text().endswith(f"# {version}\n")


@pytest.mark.slow
@pytest.mark.parametrize("inspected", [{"problems": [{"kind": "newer_format"}]}, {"problems": [DATABASE]}, None])
@pytest.mark.parametrize("step", ["dry_run", "switches"])
def test_a_version_that_cannot_read_the_data_is_refused(host, inspected, step):
    host.use("0.9.0")
    host.inspected = inspected
    with pytest.raises(InstallError, match=r"0\.9\.0 cannot"):
        host.deliver(**{step: True})
    assert host.version == "0.10.1"


@pytest.mark.slow
def test_damage_does_not_bar_the_way_back(host):
    host.use("0.9.0")
    host.inspected, host.damage = {"problems": [DATABASE]}, [DATABASE]
    host.deliver(switches=True)
    assert host.version == "0.9.0"


@pytest.mark.slow
def test_broken_software_is_rebuilt_beside_the_running_node(host, monkeypatch):
    monkeypatch.setattr(software, "_build", lambda place, _request: shutil.copytree(host.environment, place))
    host.broken.add(host.environment)
    assert (host.deliver(wheels=WHEELS).needs_restart, host.version) == (True, "0.10.1")
    host.ask(switches=True)
    assert (host.version, host.deliver(wheels=WHEELS).changes) == ("0.10.1-rebuilt", [])


@pytest.mark.slow
@pytest.mark.parametrize("wheels", [{}, WHEELS])
def test_software_that_cannot_be_rebuilt_blocks_no_revocation(host, monkeypatch, wheels):
    def build(_place, _request):
        raise InstallError("the wheels are for another Python")

    monkeypatch.setattr(software, "_build", build)
    line, refused = host.add_token(), f"sha256:{'0' * 64}"
    host.deliver()
    host.broken.add(host.environment)
    host.folder.change_tokens(revoke=[line])
    host.edit("[tls]", f'[tls]\nrefuse = ["{refused}"]')
    (problem,) = host.deliver(wheels=wheels).problems
    assert "No module" in problem
    assert (str(line) in (host.etc / "tokens").read_text(), host.settings["tls.refuse"]) == (False, [refused])


@pytest.mark.slow
def test_an_installation_ends_with_a_sync(host):
    assert host.last_command[0] == "sync"
    assert host.root / "etc/systemd/system" in host.last_command


@pytest.mark.slow
def test_a_package_before_0_9_0_is_refused(host):
    host.use("0.8.0")
    with pytest.raises(InstallError, match=r"0\.8\.0 is too old"):
        host.deliver(switches=True)
    assert host.version == "0.10.1"


@pytest.fixture
def older(host):
    """The running member has version 0.8.0, and the next request brings 0.10.1."""
    new = host.environment
    host.use("0.8.0")
    link = host.root / "usr/local/bin/raft-engine"
    link.unlink()
    link.symlink_to(host.environment / "bin/raft-engine")
    host.environment = new
    return host


@pytest.mark.slow
def test_an_older_node_is_upgraded_only_once_it_has_stopped(older):
    assert "upgrade.md#older-releases" in older.install(code=5)["error"]
    older.systemctl("stop")
    older.deliver(starts=True)
    assert (older.version, older.is_running) == ("0.10.1", True)


@pytest.mark.slow
def test_a_failed_start_does_not_bring_an_older_release_back(older):
    older.systemctl("stop")
    older.fatal_text = "node_id"
    with pytest.raises(InstallError, match="the new software stays"):
        older.deliver(starts=True)
    assert older.version == "0.10.1"
