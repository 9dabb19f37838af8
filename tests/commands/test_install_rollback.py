"""A change that needs a restart: when it reaches a machine, and what a rollback puts back. No node is started."""

from __future__ import annotations

import itertools
import shutil
from contextlib import nullcontext
from pathlib import Path

import pytest

from raft_engine.common.installer.machine import InstallError
from tests.commands.installed_host import SERVICE, Host, append, write_data

TUNING = "[storage]\nsnapshots_to_keep = 2\n"
NAME = "storage.snapshots_to_keep"


@pytest.fixture
def host(tmp_path, monkeypatch, capsys):
    """A running member."""
    host = Host(tmp_path, monkeypatch, capsys)
    host.install()
    write_data(host.data)
    return host


def switch(host):
    """Give the node a new setting and version, as before its restart."""
    append(host.directory / "node.toml", TUNING)
    host.use("0.11.0")
    host.deliver()
    host.ask(switches=True)


@pytest.mark.slow
def test_a_setting_waits_for_the_restart_and_tls_does_not(host):
    append(host.directory / "node.toml", TUNING)
    host.edit("[tls]", "[tls]\naccept_expired = true")
    host.deliver()
    assert (NAME in host.settings, host.settings["tls.accept_expired"]) == (False, True)
    host.systemctl("start")
    again = host.ask()
    assert (again.needs_restart, again.changes, again.kept) == (True, [], [])
    host.ask(switches=True)
    assert host.settings[NAME] == 2


@pytest.mark.slow
def test_a_withdrawn_setting_needs_no_restart(host):
    append(host.directory / "node.toml", TUNING)
    host.deliver()
    host.edit(TUNING, "")
    assert (host.deliver().needs_restart, host.ask(switches=True).changes) == (False, [])


@pytest.mark.slow
def test_a_rollback_restores_settings_and_software_but_no_access(host):
    line = host.add_token()
    host.edit("[tls]", "[tls]\naccept_expired = true")
    host.deliver()
    host.folder.change_tokens(revoke=[line])
    host.edit("accept_expired = true", "")
    switch(host)
    host.systemctl("stop")
    assert host.ask(rolls_back=True).problems == []
    assert (host.version, host.is_running, host.settings.keys() & {NAME, "tls.accept_expired"}) == ("0.10.0", True, set())
    assert (host.root / "etc/systemd/system" / SERVICE).read_text().endswith("# 0.10.0\n")
    assert str(line) not in (host.etc / "tokens").read_text()
    assert NAME in str(host.deliver().at_restart)


@pytest.mark.slow
def test_a_start_does_not_end_the_rollback_of_an_earlier_change(host):
    switch(host)
    host.systemctl("stop")
    host.deliver(starts=True)
    assert host.ask(dry_run=True).can_roll_back
    host.ask(rolls_back=True)
    assert (host.version, NAME in host.settings) == ("0.10.0", False)


@pytest.mark.slow
def test_a_rollback_ends_a_process_that_runs_with_an_earlier_change(host):
    switch(host)
    host.systemctl("start")
    host.edit("= 2", "= 3")
    host.deliver(switches=True)
    host.ask(rolls_back=True)
    assert (host.calls.count("start"), NAME in host.settings) == (3, False)


@pytest.mark.slow
@pytest.mark.parametrize("starts", [True, False])
def test_a_restart_keeps_its_change_only_if_the_node_starts(host, starts):
    append(host.directory / "node.toml", TUNING)
    host.deliver()
    host.fatal_text = "\0" if starts else TUNING.split()[1]
    with nullcontext() if starts else pytest.raises(InstallError):
        host.ask(switches=True, restarts=True)
    assert (host.is_running, NAME in host.settings, host.ask(dry_run=True).can_roll_back) == (True, starts, False)


@pytest.mark.slow
@pytest.mark.parametrize("is_restarted", [False, True])
def test_a_rollback_stops_no_working_node(host, is_restarted):
    switch(host)
    if is_restarted:
        host.systemctl("start")
    host.ask(rolls_back=True, is_up=True)
    assert (NAME in host.settings, "stop" in host.calls) == (is_restarted, False)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("inspected", "version"),
    [({"problems": []}, "0.10.0"), ({"problems": [{"kind": "newer_format"}]}, "0.11.0"), (None, "0.11.0")],
)
def test_software_that_has_opened_the_data_goes_only_if_the_previous_one_reads_it(host, inspected, version):
    switch(host)
    write_data(host.data, boots=2)
    host.systemctl("stop")
    host.inspected = inspected
    problems = host.ask(rolls_back=True).problems
    assert (host.version, bool(problems), NAME in host.settings) == (version, version == "0.11.0", False)


@pytest.mark.slow
def test_a_stopped_node_that_fails_with_a_setting_runs_without_it_and_names_its_error(host):
    host.systemctl("stop")
    append(host.directory / "node.toml", TUNING)
    host.fatal_text = TUNING
    host.journal = [{"MESSAGE": "the cause", "PRIORITY": "3"}, {"MESSAGE": "closed", "PRIORITY": "6"}]
    with pytest.raises(InstallError, match="the cause"):
        host.deliver(starts=True)
    assert (host.is_running, NAME in host.settings) == (True, False)


@pytest.mark.sampled(5)
@pytest.mark.parametrize("point", range(1, 15))
def test_a_killed_switch_or_rollback_leaves_no_setting_behind(host, monkeypatch, point):
    append(host.directory / "node.toml", TUNING)
    host.use("0.11.0")
    host.deliver()
    numbers = itertools.count(1)

    def replace(source, target):
        if next(numbers) == point:
            raise SystemExit
        source.rename(target)

    def there_and_back():
        host.ask(switches=True)
        host.ask(rolls_back=True)

    monkeypatch.setattr(Path, "replace", replace)
    with pytest.raises(SystemExit):
        there_and_back()
    host.ask(rolls_back=True)
    assert (host.version, NAME in host.settings, host.deliver().kept) == ("0.10.0", False, [])
    assert {path.resolve().parents[1].name for path in host.root.glob("usr/local/bin/raft*")} == {"raft-0.10.0"}


def point_at_other_disk(host):
    host.edit('"data"', f'"{host.root}/srv"')
    return host.root / "srv"


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["missing", "of a running node", "outdated", "partial", "mixed"])
def test_a_directory_without_the_latest_data_is_refused(host, kind):
    target = point_at_other_disk(host)
    if kind != "missing":
        shutil.copytree(host.data, target)
    if kind != "of a running node":
        host.systemctl("stop")
    if kind == "outdated":
        write_data(host.data, boots=2)
    if kind == "mixed":
        (target / "log/earlier").touch()
    if kind == "partial":
        (target / "log/segment").write_text("ent")
    assert str(host.data) in host.install(code=5)["error"]


@pytest.mark.slow
def test_a_stopped_node_moves_to_a_copy_of_its_data(host):
    host.systemctl("stop")
    target = shutil.copytree(host.data, point_at_other_disk(host))
    host.deliver(starts=True)
    assert (host.is_running, host.settings["data_dir"]) == (True, str(target))
    assert str(target) in (host.root / f"etc/systemd/system/{SERVICE}.d/data.conf").read_text()


@pytest.mark.slow
@pytest.mark.parametrize("has_run", [False, True])
def test_a_rollback_never_returns_to_outdated_data(host, has_run):
    host.systemctl("stop")
    target = shutil.copytree(host.data, point_at_other_disk(host))
    host.deliver(switches=True)
    write_data(target, boots=1 + has_run)
    host.ask(rolls_back=True)
    assert host.settings["data_dir"] == (str(target) if has_run else "data")


@pytest.mark.slow
def test_a_wrong_directory_on_the_machine_blocks_the_start_but_no_credential(host):
    file = host.etc / "node.toml"
    file.write_text(file.read_text().replace('"data"', f'"{host.root}/srv"'))
    host.systemctl("stop")
    line = host.add_token()
    assert str(host.data) in host.deliver(starts=True).problems[0]
    assert (host.is_running, str(line) in (host.etc / "tokens").read_text()) == (False, True)
