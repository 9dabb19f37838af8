"""`raft-engine install` on a directory that stands for a machine. No node is started."""

from __future__ import annotations

import errno
import fcntl
import itertools
import json
import os
import re
import shutil
import socket
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from raft_engine.common.installer.clients import unknown_to
from raft_engine.common.installer.credentials import file_names
from raft_engine.common.installer.machine import InstallError
from raft_engine.common.installer.settings import merged, parse_settings, why_invalid, with_settings
from raft_engine.management.protocol.access import load_tokens
from raft_engine.server.node_config import load_node_config
from raftctl.credentials.certificate_folder import wanted_client, wanted_node
from raftctl.runbook.apply.delivery import files_of
from tests.commands.installed_host import SERVICE, UNITS, Host, append, describe, write_data
from tests.ports import free_ports


@pytest.fixture
def host(tmp_path, monkeypatch, capsys):
    return Host(tmp_path, monkeypatch, capsys)


@pytest.mark.slow
def test_a_dry_run_lists_the_changes_and_a_second_call_makes_none(host):
    assert host.install("--dry-run")["changes"] == host.install()["changes"]
    assert (host.install()["changed"], host.calls.count("start")) == (False, 1)
    assert (host.etc / "node-1.key").stat().st_mode & 0o777 == 0o600
    assert (host.etc / "data").resolve() == host.data
    assert f"\nStateDirectory={host.data.name}\n" in (UNITS / SERVICE).read_text()


@pytest.mark.slow
@pytest.mark.parametrize(("cluster", "node"), [("orders", 2), ("billing", 1), ("orders", 1)])
def test_another_node_or_cluster_is_refused_even_under_the_same_name(host, tmp_path, cluster, node):
    host.install()
    _, host.directory = describe(tmp_path / "other", cluster, node)
    host.install(code=5)


def test_the_data_of_another_node_is_refused(host):
    write_data(host.data, node=2)
    assert "node 2" in host.install(code=5)["error"]


@pytest.mark.slow
def test_a_taken_port_and_a_full_disk_are_refused(host, monkeypatch):
    port = int(load_node_config(host.directory / "node.toml").listen_raft.rpartition(":")[2])
    with socket.create_server(("127.0.0.1", port)):
        assert str(port) in host.install(code=5)["error"]
    monkeypatch.setattr(shutil, "disk_usage", lambda _path: SimpleNamespace(free=7_000_000))
    assert "7 MB" in host.install(code=5)["error"]


@pytest.mark.slow
def test_a_running_node_is_not_moved_to_an_address_on_which_it_cannot_listen(host):
    host.install()
    own = host.settings["listen.raft"]
    with socket.create_server(("127.0.0.1", 0)) as other:
        for address in (f"127.0.0.1:{other.getsockname()[1]}", "192.0.2.1:7101"):
            host.edit(own, address)
            assert address in host.install(code=5)["error"]
            host.edit(address, own)


@pytest.mark.slow
def test_a_running_node_may_keep_its_port_and_return_to_it(host):
    host.install()
    own = host.settings["listen.raft"]
    port = int(own.rpartition(":")[2])
    addresses = [own, f"localhost:{port}", f"127.0.0.1:{free_ports(1)[0]}", own]
    with socket.create_server(("127.0.0.1", port)):  # the node
        for old, new in itertools.pairwise(addresses):
            host.edit(old, new)
            host.install()
            assert host.settings["listen.raft"] == new


@pytest.mark.slow
def test_a_refused_certificate_is_reported_with_the_names_of_the_files(tmp_path, monkeypatch):
    monkeypatch.setattr("raft_engine.common.installer.settings.ROOT", tmp_path)
    (tmp_path / "run").mkdir()
    (folder, _), (_, other) = describe(tmp_path / "ours"), describe(tmp_path / "other")
    files = files_of(folder, 1) | {"ca.crt": (other / "ca.crt").read_text()}
    credentials = {setting: files[name] for setting, name in file_names(1).items()}
    why = why_invalid(parse_settings(files["node.toml"]), credentials, Path(sys.prefix))
    assert ("ca.crt" in why, "/run/" in why) == (True, False), why


@pytest.mark.slow
def test_cluster_apply_is_not_advised_an_option_of_install(host):
    line = host.add_token()
    older = files_of(host.folder, 1)
    host.folder.change_tokens(revoke=[line])
    host.install()
    with pytest.raises(InstallError, match="repeat the command"):
        host.ask(files=older, approved=[])


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["token", "certificate", "authority", "refusal"])
def test_an_older_copy_needs_an_override(host, tmp_path, kind):
    line = host.add_token()
    host.install()
    older = shutil.copytree(host.directory, tmp_path / "older")
    if kind == "token":
        host.folder.change_tokens(revoke=[line])
    elif kind == "certificate":
        host.folder.issue([wanted_node(1, [])], renew=True)
    elif kind == "authority":
        host.folder.make_authority(None, renew=True)
    else:
        file = host.directory / "node.toml"
        file.write_text(file.read_text().replace("[tls]", f'[tls]\nrefuse = ["sha256:{"0" * 64}"]'))
    assert host.install()["needs_restart"] is False
    host.directory = older
    host.install("--dry-run", code=5)
    host.install(code=5)
    assert host.install("--allow-revoked")["changed"]


@pytest.mark.slow
@pytest.mark.parametrize("is_adopted", [False, True])
@pytest.mark.parametrize("version", ["0.4", "0.5"])
def test_a_token_that_was_revoked_before_the_adoption_does_not_return(host, version, is_adopted):
    revoked, file = host.add_token(), host.folder.tokens_file
    older = file.read_text()
    host.folder.change_tokens(revoke=[revoked])
    if version == "0.4":
        older = re.sub("#.*", "", older)
        (host.directory / "tokens").write_text(re.sub("#.*", "", file.read_text()))
    shutil.copytree(host.directory, host.etc)
    if is_adopted:
        host.install()
    file.write_text(older)
    new = host.add_token()
    error = host.install(code=5)["error"]
    assert (revoked.id in error, new.id in error) == (True, False)
    host.folder.change_tokens(revoke=[revoked])
    assert new.id in str(host.install()["changes"])


@pytest.mark.slow
def test_a_decommissioned_node_stays_noted_until_it_is_a_member_again(host):
    def notes_after(*decommissioned, members=()):
        changes = host.ask(files=files_of(host.folder, 1, decommissioned), members=[*members]).changes
        return load_tokens(host.etc / "tokens").notes.decommissioned, bool(changes)

    host.install()
    assert notes_after(4) == ({4}, True)
    assert notes_after() == ({4}, False)  # from a colleague's copy, which lacks the note
    append(host.folder.tokens_file, "# decommissioned: node 5\n# decommissioned: node 1\n")
    assert notes_after(members=[1]) == ({4, 5}, True)
    assert notes_after(members=[1, 4]) == ({5}, True)


@pytest.mark.slow
def test_a_revocation_outlives_its_comment(host):
    file = host.directory / "tokens"
    oldest, line = file.read_text(), host.add_token()
    host.folder.change_tokens(revoke=[line])
    host.install()
    file.write_text(oldest)
    host.install()
    append(file, f"{line}\n")
    assert line.id in host.install(code=5)["error"]


@pytest.mark.slow
@pytest.mark.parametrize("is_on_machine_first", [False, True])
def test_a_line_that_install_has_delivered_goes_with_its_deletion(host, is_on_machine_first):
    file = host.directory / "tokens"
    older, line = file.read_text(), host.add_token()
    if is_on_machine_first:  # as after an installation by an earlier version
        host.deliver()
    assert host.install()["changed"] != is_on_machine_first
    file.write_text(older)
    assert f"remove read credential {line.id}" in str(host.install("--dry-run")["changes"])
    host.install()
    assert (host.etc / "tokens").read_text() == older
    append(file, f"{line}\n")
    assert line.id in host.install(code=5)["error"]


@pytest.mark.slow
def test_cluster_apply_keeps_a_line_that_install_has_delivered(host):
    older, line = host.folder.tokens_file.read_text(), host.add_token()
    host.install()
    host.folder.tokens_file.write_text(older)
    assert str(line) in host.deliver().clients


@pytest.mark.slow
@pytest.mark.parametrize("is_deletion_killed", [False, True])
def test_a_killed_installation_knows_the_lines_that_it_has_delivered(host, monkeypatch, is_deletion_killed):
    def die(file, _target):
        if _target.name == "tokens":
            if not is_deletion_killed:
                rename(file, _target)
            raise SystemExit
        return rename(file, _target)

    host.install()
    file, rename = host.directory / "tokens", Path.replace
    older, _ = file.read_text(), host.add_token()
    if is_deletion_killed:
        host.install()
        file.write_text(older)
    with monkeypatch.context() as patch:
        patch.setattr(Path, "replace", die)
        with pytest.raises(SystemExit):
            host.install()
    file.write_text(older)
    host.install()
    assert (host.etc / "tokens").read_text() == older


@pytest.mark.slow
@pytest.mark.parametrize("is_added_by_hand", [False, True])
def test_any_other_missing_line_stays_until_its_revocation_is_recorded(host, is_added_by_hand):
    host.install()
    file = host.directory / "tokens"
    older, line = file.read_text(), host.add_token()
    if is_added_by_hand:
        append(host.etc / "tokens", f"{line}\n")
    else:
        host.deliver()
    file.write_text(older)
    for _ in range(2):
        (problem,) = host.install(code=3)["problems"]
        assert (line.digest.hex() in problem, str(line) in (host.etc / "tokens").read_text()) == (False, True)
    append(file, problem.split("`")[1])
    host.install()
    assert str(line) not in (host.etc / "tokens").read_text()


@pytest.mark.parametrize(
    ("sent", "stays"),
    [
        ("", True),
        ("admin bob cert:client-ann.orders", True),
        ("read bob cert:client-bob.orders", False),
        ("# admin bob cert:client-bob.orders", False),
        ("# revoked: admin bob cert:client-bob.orders", False),
        ("admin bob cert:5f3a9c1e.client-bob.orders", False),
    ],
)
def test_a_line_goes_only_if_the_sent_file_shows_that_it_had_the_line(sent, stays):
    assert bool(unknown_to(sent, "admin bob cert:client-bob.orders")) == stays


@pytest.mark.slow
def test_a_merged_file_with_a_line_and_its_revocation_is_refused(host):
    line = host.add_token()
    host.install()
    append(host.directory / "tokens", f"# revoked: {line.id}\n")
    assert line.id in host.install(code=5)["error"]


@pytest.mark.slow
def test_an_earlier_authority_may_be_dropped(host):
    host.folder.make_authority(None, renew=True)
    host.folder.issue([wanted_node(1, []), wanted_client("admin")], renew=True)
    host.install()
    host.folder.drop_earlier_authorities()
    assert "remove certificate" in str(host.install()["changes"])


@pytest.mark.slow
def test_a_line_may_be_appended_by_hand(host):
    host.install()
    append(host.directory / "tokens", "read ann cert:ann.example.com\n")
    assert "ann.example.com" in str(host.install()["changes"])


@pytest.mark.slow
@pytest.mark.parametrize("added", [{}, {"of_a_later_version": 1}])
def test_a_stored_record_keeps_a_token_revoked(host, added):
    host.install()
    record = json.loads((Path(__file__).parent / "golden/installed-1/installed.json").read_text())
    (host.etc / "installed.json").write_text(json.dumps(record | added))
    append(host.directory / "tokens", f"write shop sha256:{'ea26b4d6' * 8}\n")
    assert "ea26b4d6 of shop" in host.install(code=5)["error"]


@pytest.mark.slow
def test_edits_on_both_sides_are_merged_and_the_node_is_not_restarted(host):
    host.install()
    append(host.etc / "node.toml", "[raft]\nheartbeat_interval_ms = 20  # ours\n")
    append(host.directory / "node.toml", "[storage]\nsnapshots_to_keep = 2\n")
    (kept,) = host.install()["kept"]
    text = (host.etc / "node.toml").read_text()
    assert ("heartbeat_interval_ms" in kept, "= 20  # ours" in text, "snapshots_to_keep = 2" in text) == (True,) * 3
    assert (host.install()["needs_restart"], host.calls.count("start")) == (True, 1)
    host.calls.append("start")
    assert host.install()["needs_restart"] is False


@pytest.mark.slow
@pytest.mark.parametrize("edit", ["[raft]\nnonsense = 1\n", "[[["])
def test_an_invalid_edit_does_not_block_credentials(host, edit):
    host.install()
    append(host.etc / "node.toml", edit)
    line = host.add_token()
    assert line.id in str(host.install(code=3)["changes"])
    assert str(line) in (host.etc / "tokens").read_text()
    assert (host.etc / "node.toml").read_text().endswith(edit)


def test_a_machine_without_a_record_keeps_its_settings_and_gets_new_tuning():
    present, sent = {"data_dir": "/srv", "raft.a": 1}, {"data_dir": "data", "raft.a": 2, "raft.b": 3, "tls.ca": "ca.crt"}
    assert merged(present, sent, {}) == present | {"raft.b": 3}


def test_refused_certificates_of_both_sides_add_up():
    assert merged({"tls.refuse": ["a"]}, {"tls.refuse": ["b"]}, {"x": 1}) == {"tls.refuse": ["a", "b"]}


@pytest.mark.parametrize("text", ["[raft]\na = 1\n", "raft.a = 1\n", "raft = { a = 1 }\n", "[x.y.1]\nz = 1\n[raft]\n"])
@pytest.mark.parametrize("wanted", [{"top": 1}, {"raft.a": 2, "raft.b": [3], "tls.c": "d"}])
def test_settings_are_written_into_any_form_of_toml(text, wanted):
    assert parse_settings(with_settings(text, wanted)) == wanted


@pytest.mark.slow
def test_a_new_version_replaces_only_unedited_units(host):
    host.install()
    units = host.root / "etc/systemd/system"
    append(units / "raft-backup.timer", "# ours")
    host.use("0.11.0")
    assert host.install()["needs_restart"]
    assert [(units / name).read_text().split()[-1] for name in (SERVICE, "raft-backup.timer")] == ["0.11.0", "ours"]


@pytest.mark.slow
def test_another_order_of_the_tokens_is_no_change(host):
    first, second = host.add_token(), host.add_token()
    host.install()
    file = host.directory / "tokens"
    file.write_text(file.read_text().replace(f"{first}\n", "") + f"{first}\n")
    assert file.read_text().endswith(f"{second}\n{first}\n")
    assert not host.install()["changed"]


@pytest.mark.slow
def test_a_drop_in_of_the_backup_unit_outlasts_an_upgrade_and_is_reported(host):
    host.install()
    drop_in = host.root / "etc/systemd/system/raft-backup.service.d/restic.conf"
    drop_in.parent.mkdir()
    drop_in.write_text("[Service]")
    host.use("0.11.0")
    host.install()
    assert (drop_in.read_text(), host.ask(dry_run=True).backup_drop_ins) == ("[Service]", ["restic.conf"])


@pytest.mark.slow
@pytest.mark.parametrize("is_up", [True, False])
def test_a_new_backup_timer_saves_at_once_if_its_node_is_up(host, is_up):
    host.install()
    (host.etc / "backup.token").write_text("secret")
    host.calls.clear()
    for _ in range(2):
        host.ask(timers={"backups": True}, is_up=is_up)
    assert host.calls == ["start"] * is_up + ["enable"]


@pytest.mark.slow
def test_a_backup_that_does_not_start_does_not_fail_the_installation(host, monkeypatch):
    def masked(words, **options):
        if words[-1] == "raft-backup.service" and "start" in words:
            return SimpleNamespace(returncode=1, stdout="", stderr="Unit raft-backup.service is masked.")
        return systemd(words, **options)

    host.install()
    systemd = subprocess.run
    monkeypatch.setattr(subprocess, "run", masked)
    host.ask(timers={"backups": True}, is_up=True)
    assert "raft-backup.timer" in host.enabled


@pytest.mark.slow
def test_the_timers_may_use_plaintext_for_as_long_as_the_node_may(host):
    def permitted():
        files = (host.root / "etc/systemd/system").glob("*.d/*.conf")
        return {file.parent.name for file in files if "Environment=RAFTCTL_INSECURE_ALLOW_PLAINTEXT=1" in file.read_text()}

    (host.directory / "backup.token").write_text("secret")
    host.install()
    assert not permitted()
    host.edit("[security]", "[security]\ninsecure_allow_plaintext = true")
    host.install()
    assert permitted() == {"raft-backup.service.d", "raft-doctor-fix@.service.d"}
    assert "insecure" not in (host.root / "etc/raft/raftctl.toml").read_text()
    assert not host.ask(dry_run=True).backup_drop_ins
    host.edit("insecure_allow_plaintext = true", "")
    host.install()
    assert not permitted()


@pytest.mark.slow
def test_a_token_in_the_directory_installs_its_timer(host):
    (host.directory / "doctor-fix.token").write_text("secret")
    assert "secret" not in str(host.install())
    assert "raft-doctor-fix@orders.timer" in host.enabled


def test_the_data_of_a_running_node_is_not_moved(host):
    write_data(host.directory / "data")
    with (host.directory / "data/lock").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert "running" in host.install(code=5)["error"]


@pytest.mark.sampled(6)
@pytest.mark.parametrize("is_other_volume", [False, True])
@pytest.mark.parametrize("point", range(20))
def test_a_killed_installation_is_finished_with_the_data_of_the_foreground_node(host, monkeypatch, point, is_other_volume):
    write_data(host.directory / "data")
    numbers = itertools.count()

    def rename(source, target):
        if next(numbers) == point:
            raise SystemExit
        if is_other_volume and target.name == ".incoming":
            raise OSError(errno.EXDEV, "another volume")
        os.rename(source, target)  # noqa: PTH104 (the method is replaced)

    monkeypatch.setattr(Path, "rename", rename)
    monkeypatch.setattr(Path, "replace", rename)
    with pytest.raises(SystemExit):
        host.install()
    host.install()
    assert sorted(one.name for one in host.data.rglob("*")) == ["identity.json", "lock", "log", "segment"]
    assert (host.calls.count("start"), host.install()["changed"]) == (1, False)


@pytest.mark.slow
def test_the_installer_needs_only_the_standard_library(tmp_path):
    from raftctl.runbook.apply import delivery

    request = [delivery._sources(), {"cluster": "orders", "node": 1, "dry_run": True}]
    (tmp_path / "etc").mkdir()
    words, variables = [sys.executable, "-IS", "-c", delivery._LOAD], {"RAFT_INSTALL_ROOT": str(tmp_path)}
    assert "systemd" in subprocess.check_output(words, input=json.dumps(request), env=variables, text=True)
