"""The plan of `cluster apply`, from given answers of the machines."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest

from raft_engine.common.installer.machine import Report
from raftctl.checks.findings import LockHolder
from raftctl.client.discovery import Discovery
from raftctl.credentials.certificate_folder import CertificateFolder
from raftctl.errors import CtlError
from raftctl.runbook.apply import runbook
from raftctl.runbook.apply.backup_copies import backups_copied
from raftctl.runbook.apply.planning import ApplyParams, ApplyState, Survey
from tests.raftctl import fake_ssh
from tests.raftctl.polls import NOBODY


@pytest.mark.parametrize(
    ("code", "forms", "is_advised"),
    [
        ("unreachable", True, True),
        ("login_failed", True, True),
        ("command_failed", True, False),
        ("unreachable", False, False),
    ],
)
def test_a_host_can_be_corrected_until_the_cluster_is_formed(
    tmp_path: Path, code: str, forms: bool, is_advised: bool
) -> None:
    params = ApplyParams(directory=str(tmp_path), timeout_s=1)
    errors = {3: CtlError(code, "node 3 failed", hint="check the machine")}
    survey = Survey(params, CertificateFolder(tmp_path), ApplyState(), {}, errors)

    hint = str(survey._machines_ready(NOBODY, forms=forms).hint)

    assert hint.startswith("check the machine")
    assert ("cluster new" in hint) == is_advised


@pytest.mark.parametrize(
    ("present", "chosen", "warns"), [(1, None, False), (1, 2, True), (2, None, True), (2, 1, False), (2, 0, False)]
)
def test_a_backup_timer_on_a_machine_without_the_drop_in_is_named(present, chosen, warns):
    reports = {1: Report(backup_drop_ins=["restic.conf"]), 2: Report()}
    reports[present].timers["backups"] = "digest"
    assert [one.rule for one in backups_copied(reports, chosen)] == ["backups-copied"] * warns


@pytest.fixture
def hosts(raftctl, tmp_path, monkeypatch):
    """The directory with the login scripts of three described machines, on which no node answers."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(Discovery, "get", lambda *_args, **_options: CtlError("unreachable", "no reply"))
    fake_ssh.install(tmp_path / "hosts", monkeypatch)
    raftctl("cluster new orders 127.0.0.2 127.0.0.3 127.0.0.4")
    for number in (2, 3, 4):
        script = 'echo "ssh: connect to host $SSH_HOST port 22: No route to host" >&2; exit 255'
        (tmp_path / f"hosts/127.0.0.{number}.sh").write_text(script)
    return tmp_path / "hosts"


@pytest.mark.slow
def test_a_common_trouble_is_named_once(raftctl, hosts):
    (hosts / "127.0.0.3.sh").write_text("echo Host key verification failed. >&2; exit 255")
    measured = raftctl("cluster apply -o json", code=5).error["measured"]["machines-ready"]["measured"]
    assert measured == "nodes 1 and 3: ssh cannot connect: No route to host; node 2: the host key is unknown"


@pytest.mark.slow
def test_the_plan_forms_the_cluster_with_machines_that_are_not_ready_yet(raftctl, hosts):
    assert "with nodes 1, 2 and 3" in raftctl("cluster apply --dry-run", code=5).out


@pytest.mark.slow
def test_silent_machines_are_not_polled_again_before_the_refusal(raftctl, hosts):
    with mock.patch.object(Discovery, "observe", autospec=True, side_effect=Discovery.observe) as observe:
        raftctl("cluster apply", code=5)
    assert observe.call_count == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("other", "is_blocking", "options", "is_started"),
    [
        ("cluster-apply", False, "", True),
        ("cluster-apply", True, "", False),
        ("cluster-apply", True, "--override no-lock", True),
        ("rejoin-node-2", False, "--override no-lock", False),
    ],
)
def test_a_node_that_a_killed_run_has_stopped_is_started_before_the_lock_expires(
    raftctl, hosts, monkeypatch, other, is_blocking, options, is_started
):
    holder, plan = LockHolder(other, "") if is_blocking else None, runbook.Apply.plan
    monkeypatch.setattr(runbook.Apply, "plan", lambda self, session, observed, _: plan(self, session, observed, holder))
    monkeypatch.setattr(runbook, "current_run", lambda *_: SimpleNamespace(id=other, running=True, nodes=[2]))
    with mock.patch.object(runbook, "deliver", wraps=runbook.deliver) as deliver:
        raftctl(f"cluster apply {options}", code=5)
    assert [request.starts for request in deliver.call_args.args[1].values()] == [True, is_started, True]


@pytest.mark.slow
def test_a_repeated_table_is_reported_with_its_line(raftctl, hosts):
    path = Path("orders-1/node.toml")
    text = path.read_text("utf-8") + "[raft]\n[raft]\n"
    path.write_text(text, "utf-8")
    assert f"line {len(text.splitlines())}" in raftctl("cluster apply --dry-run", code=3).err
