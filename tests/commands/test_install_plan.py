"""What an installation says that it replaces, and that it replaces nothing else. No node is started."""

from __future__ import annotations

import json
import random

import pytest
from packaging.version import Version

from raft_engine.common.installer.differences import of_setting, version_order
from raft_engine.common.installer.machine import InstallError
from raft_engine.common.installer.record import Record
from raftctl.runbook.apply.delivery import files_of
from raftctl.runbook.apply.replaced import settings_known
from tests.commands.installed_host import Host, write_data

pytestmark = pytest.mark.slow

NAME = "storage.snapshots_to_keep"


@pytest.fixture
def host(tmp_path, monkeypatch, capsys):
    host = Host(tmp_path, monkeypatch, capsys)
    host.install()
    write_data(host.data)
    return host


def apply(host, who, value, **fields):
    """Send the copy of `who`, in which the setting has this value."""
    files = files_of(host.folder, 1)
    files["node.toml"] += "" if value is None else f"[storage]\nsnapshots_to_keep = {value}\n"
    return host.ask(files=files, sender=who, copy=who, **{"switches": True} | fields)


def test_the_plan_has_the_old_and_the_new_values(host):
    apply(host, "ann", 2)
    host.use("0.10.1")
    assert apply(host, "ann", 3, dry_run=True, switches=False).at_restart == [
        f"set {NAME}: 2 → 3",
        "upgrade: 0.10.0 → 0.10.1",
    ]


@pytest.mark.parametrize(
    ("history", "named"),
    [
        ([], None),
        ([("bob", 2)], None),
        ([("ann", 2)], "ann"),
        ([("bob", 2), ("ann", None)], "ann"),
        ([("ann", 2), ("bob", 2)], None),
        ([("ann", 2), ("cid", 2)], "ann"),
        ([("bob", 2), ("ann", 3), ("ann", 2)], "ann"),
    ],
)
def test_a_value_that_someone_else_has_applied_since_is_named(host, history, named):
    for who, value in history:
        apply(host, who, value)
    report = apply(host, "bob", 9, dry_run=True)
    assert [(one.is_foreign, one.applied_by) for one in report.differences] == [(bool(named), named)]
    assert [NAME in one.measured and named in one.measured for one in settings_known({1: report})] == [True] * bool(named)


def test_a_colleagues_value_that_waits_for_the_restart_is_named(host):
    apply(host, "ann", 2, switches=False)
    (one,) = apply(host, "bob", None, dry_run=True).differences
    assert (one.old, one.new, one.is_pending, one.applied_by) == (2, None, True, "ann")


def test_a_value_keeps_its_origin_through_a_rollback(host):
    apply(host, "ann", 2)
    host.systemctl("start")
    apply(host, "bob", 3, is_up=True)
    host.ask(rolls_back=True)
    assert [apply(host, who, 4, dry_run=True).differences[0].is_foreign for who in ("ann", "bob")] == [False, True]


def test_a_value_of_an_earlier_release_is_foreign_until_the_copy_was_applied_with_it(host):
    apply(host, "ann", 2)
    file = host.etc / "installed.json"
    file.write_text(json.dumps({name: value for name, value in json.loads(file.read_text()).items() if name != "origins"}))
    (one,) = apply(host, "ann", 3, dry_run=True).differences
    assert (one.is_foreign, one.applied_by, apply(host, "ann", 2).changes) == (True, None, [])
    assert not apply(host, "ann", 3, dry_run=True).differences[0].is_foreign


@pytest.mark.parametrize("change", ["setting", "pending setting", "software", "revocation"])
def test_a_change_after_the_plan_is_not_overwritten(host, change):
    line = host.add_token()
    host.deliver()
    files, environment, plan = files_of(host.folder, 1), host.environment, host.deliver(dry_run=True)
    if change == "software":
        host.use("0.10.1")
    if change == "revocation":
        host.folder.change_tokens(revoke=[line])
    apply(host, "ann", 2 if "setting" in change else None, switches="pending" not in change)
    host.environment, before = environment, host.files()
    with pytest.raises(InstallError, match="after the plan"):
        host.ask(files=files, approved=plan.replaces, allows_revoked=True)
    assert host.files() == before


def test_the_steps_of_a_plan_may_be_repeated(host):
    host.use("0.10.1")
    approved = apply(host, "ann", 2, dry_run=True).replaces
    for switches in (False, False, True, True):
        apply(host, "ann", 2, approved=approved, switches=switches)
    assert (host.settings[NAME], host.version) == (2, "0.10.1")


def test_the_value_of_a_killed_installation_is_not_kept_as_an_edit(host, monkeypatch):
    def save(record, original=Record.save):
        if record.is_complete:
            raise SystemExit
        original(record)

    host.edit("[tls]", "[tls]\naccept_expired = true")
    with monkeypatch.context() as killing:
        killing.setattr(Record, "save", save)
        with pytest.raises(SystemExit):
            host.deliver()
    host.edit("accept_expired = true", "")
    assert (host.deliver().kept, "tls.accept_expired" in host.settings) == ([], False)


@pytest.mark.parametrize("value", ["https://ann:secret@n1:9101", "https://secret@n1", ["ann:secret@n1"]])
def test_a_login_in_an_address_is_hidden(value):
    shown = repr(of_setting("advertise.management", value, value))
    assert ("secret" in shown, "n1" in shown) == (False, True)


def test_a_pasted_key_is_refused_and_not_printed(host):
    host.edit('"node-1.key"', '"-----BEGIN PRIVATE KEY-----secret"')
    with pytest.raises(InstallError, match=r"tls\.key") as caught:
        host.deliver(dry_run=True)
    assert "secret" not in str(caught.value)


def test_versions_are_ordered_as_pip_orders_them():
    draw = random.Random(1)
    parts = ["0.", "1."], ["9.", "10."], ["0", "1"], ["", "a1", "b2", "rc1", "rc10"], ["", ".post1"], ["", ".dev3"]
    versions = ["".join(map(draw.choice, parts)) for _ in range(300)]
    assert sorted(versions, key=version_order) == sorted(versions, key=Version)


def test_an_invalid_setting_names_no_temporary_file(host):
    with pytest.raises(InstallError, match=r"\(node\.toml: .*snapshots_to_keep"):
        apply(host, "ann", '"many"')
