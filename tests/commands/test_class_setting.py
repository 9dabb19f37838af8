"""`state_machine.class` selects a class, and every change that does not fit the data is refused before a restart."""

from __future__ import annotations

import asyncio
import base64
import io
import shutil
import sys
import zipfile
from pathlib import Path

import pytest

from raft_engine.__main__ import main
from raft_engine.commands.next_start import NextStart
from raft_engine.common.installer import software
from raft_engine.common.installer.machine import InstallError, Request
from raft_engine.common.installer.settings import parse_settings
from raft_engine.errors import WrongDirectory
from raft_engine.lifecycle.class_guard import Served, last_served, record_class
from raft_engine.server.node_config import load_node_config
from raft_engine.server.settings_file import SettingsFile
from raftctl.credentials.machine_folder import Machine, settings_of, with_tuning
from tests.commands.installed_host import Host, append
from tests.ports import free_ports
from tests.service import served_classes
from tests.service.served_classes import RENAMED, SHOP, run_once, section

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def own_path(monkeypatch):
    monkeypatch.setattr(sys, "path", [*sys.path])


@pytest.fixture
def select(tmp_path):
    """Return a function that writes a node.toml with a class, or with none, and returns its path."""
    management, raft = free_ports(2)
    head = 'cluster = "orders"\nnode_id = 1\ndata_dir = "data"\n'
    listen = f'[listen]\nmanagement = "127.0.0.1:{management}"\nraft = "127.0.0.1:{raft}"\n'

    def write(name):
        (tmp_path / "node.toml").write_text(head + listen + section(name))
        return tmp_path / "node.toml"

    return write


def check(path, *options):
    return main(["check-config", "--config", str(path), *options])


@pytest.mark.parametrize(
    ("before", "after", "advice"),
    [
        (None, "Shared", "leave out state_machine.class"),
        ("Shared", None, 'state_machine.class = "Shared"'),
        ("Shared", SHOP, 'state_machine.class = "Shared"'),
        (SHOP, "Shared", 'backup_kind = "tests.service.served_classes.Shop"'),
    ],
)
def test_another_state_machine_is_refused_and_the_way_back_is_open(select, capsys, before, after, advice):
    run_once(select(before))
    assert check(select(after)) == 4
    assert advice in capsys.readouterr().err
    with pytest.raises(WrongDirectory):
        run_once(select(after))
    assert check(select(before)) == 0
    run_once(select(before))


@pytest.mark.parametrize(("before", "after"), [(None, "Shared"), ("Shared", None), ("Shared", SHOP)])
def test_a_node_without_data_takes_any_class(select, before, after):
    run_once(select(before), forms=False)
    assert check(select(after)) == 0
    run_once(select(after))
    assert check(select(after)) == 0


def test_a_rename_and_its_rollback_need_only_one_of_the_classes(select, monkeypatch):
    run_once(select(SHOP))
    for present, gone in ((RENAMED, "Shop"), (SHOP, "Renamed")):
        with monkeypatch.context() as patch:
            patch.delattr(served_classes, gone)
            assert check(select(present)) == 0
            run_once(select(present))


def test_a_node_moves_between_the_option_and_the_setting(select):
    run_once(select(None), "Shared")
    assert [check(select(name)) for name in (None, SHOP, "raft_engine.recipes:Shared")] == [0, 4, 0]
    run_once(select("Shared"), "raft_engine.recipes:Shared")
    assert (check(select(None)), check(select(None), "--state-machine", "Shared")) == (4, 0)
    run_once(select(None), "Shared")
    assert check(select(None)) == 0


def test_inspect_knows_the_record_of_the_class(select, capsys):
    run_once(select("Shared"))
    assert main(["inspect", "--config", str(select("Shared"))]) == 0
    assert "not part of" not in capsys.readouterr().out


@pytest.mark.parametrize(("given_by", "name"), [("state_machine.class", "class"), ("--state-machine", "class-option")])
def test_the_record_of_the_class_keeps_its_format(tmp_path, given_by, name):
    golden = Path(__file__).parent / "golden" / f"{name}-1"
    served = Served("shop.state:Store", "shop.Shop")
    assert last_served(golden) == served
    (tmp_path / "log").mkdir()
    record_class(tmp_path, served, given_by)
    assert (tmp_path / "log" / name).read_bytes() == (golden / "log" / name).read_bytes()


def test_the_option_refuses_another_class_as_the_setting_does(select):
    run_once(select(None), "Shared")
    with pytest.raises(WrongDirectory) as refused:
        run_once(select(None), SHOP)
    assert "--state-machine Shared" in refused.value.hint
    run_once(select(None), "Shared")


def test_the_option_allows_a_rename_and_its_rollback(select, monkeypatch, capsys):
    run_once(select(None), SHOP)
    for present, gone in ((RENAMED, "Shop"), (SHOP, "Renamed")):
        with monkeypatch.context() as patch:
            patch.delattr(served_classes, gone)
            run_once(select(None), present)
    assert main(["inspect", "--config", str(select(None))]) == 0
    assert "not part of" not in capsys.readouterr().out


@pytest.mark.parametrize("command", [["check-config"], ["new-cluster", "--join", "0" * 32]])
def test_the_option_must_not_contradict_the_setting(select, capsys, command):
    assert main([*command, "--config", str(select("Shared")), "--state-machine", SHOP]) == 3
    assert "contradicts" in capsys.readouterr().err


@pytest.mark.parametrize(("name", "words"), [("shop.Shop", "neither"), ("no_such_module:Shop", "cannot be loaded")])
def test_a_wrong_name_is_an_error_of_the_setting(select, capsys, name, words):
    assert check(select(name)) == 3
    error = capsys.readouterr().err
    assert ("state_machine.class" in error, words in error) == (True, True)


@pytest.mark.parametrize(("after", "alarms"), [(None, ["settings_invalid"]), ("only_in_the_next_version:Shop", [])])
def test_a_running_node_reports_a_change_that_a_start_would_refuse(select, after, alarms):
    run_once(path := select("Shared"))
    config = load_node_config(path)
    file = SettingsFile(path, NextStart(path, config, None).check)

    async def reload(name):
        select(name)
        assert (await file.read_security(config)).served_class == "Shared"
        return [alarm.code for alarm in file.alarms]

    async def change_and_go_back():
        return await reload(after), await reload("Shared")

    assert asyncio.run(change_and_go_back()) == (alarms, [])


@pytest.fixture
def host(tmp_path, monkeypatch, capsys, select):
    """A running member that serves `Shop`."""
    run_once(select(SHOP))
    host = Host(tmp_path, monkeypatch, capsys)
    append(host.directory / "node.toml", section(SHOP))
    host.install()
    shutil.copytree(tmp_path / "data", host.data, dirs_exist_ok=True)
    return host


@pytest.mark.parametrize("after", ["Shared", None])
def test_an_installation_refuses_another_state_machine(host, after):
    host.edit(section(SHOP), section(after))
    assert f'state_machine.class = "{SHOP}"' in host.install(code=5)["error"]
    with pytest.raises(InstallError, match="has the data of"):
        host.deliver(dry_run=True)


def test_a_rename_waits_for_the_restart(host):
    host.edit(SHOP, RENAMED)
    assert (host.deliver().needs_restart, host.settings["state_machine.class"]) == (True, SHOP)
    host.ask(switches=True)
    assert host.settings["state_machine.class"] == RENAMED


def test_a_wrong_class_on_the_machine_is_reported_and_blocks_no_token(host):
    file = host.etc / "node.toml"
    file.write_text(file.read_text().replace(SHOP, "Shared"))
    line = host.add_token()
    (problem,) = host.deliver().problems
    assert ("has the data of" in problem, str(line) in (host.etc / "tokens").read_text()) == (True, True)


def test_the_option_in_the_unit_can_replace_the_setting(host):
    host.edit(section(SHOP), "")
    host.exec_start = f"{{ argv[]=raft-engine serve --state-machine {SHOP} ; }}"
    host.deliver(switches=True)
    assert "state_machine.class" not in host.settings


@pytest.mark.parametrize("has_dependencies", [True, False])
def test_the_wheels_that_depend_on_raftctl_are_installed(tmp_path, has_dependencies):
    requirements = {"raftctl": "httpx", "my_shop": "raftctl>=0.7"} | (
        {"other": "raftctl-extras"} if has_dependencies else {}
    )
    wheels = {}
    for name, requirement in requirements.items():
        with zipfile.ZipFile(content := io.BytesIO(), "w") as wheel:
            wheel.writestr(f"{name}-1.dist-info/METADATA", f"Name: {name}\nRequires-Dist: {requirement}\n")
        (tmp_path / f"{name}-1-py3-none-any.whl").write_bytes(content.getvalue())
        wheels[f"{name}-1-py3-none-any.whl"] = base64.b64encode(content.getvalue()).decode()
    arguments = software._pip_arguments(Request(cluster="orders", node=1, wheels=wheels), tmp_path)
    packages = [word for word in arguments if not word.startswith("--")]
    assert packages == (["raftctl", "my_shop"] if has_dependencies else [str(tmp_path / name) for name in wheels])
    assert ("--no-index" in arguments) is has_dependencies


def test_a_further_machine_inherits_the_class(tmp_path):
    (tmp_path / "node.toml").write_text(settings_of("demo", Machine(1, "10.0.0.1", 9101, 7101)) + section("Shared"))
    inherited = with_tuning(settings_of("demo", Machine(2, "10.0.0.2", 9101, 7101)), [tmp_path])
    assert parse_settings(inherited)["state_machine.class"] == "Shared"
    assert parse_settings(inherited + section("Shared")) == parse_settings(inherited)
