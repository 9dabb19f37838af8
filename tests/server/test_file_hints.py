"""A service's alarms about its settings, tokens and certificates lead through `cluster apply`."""

from __future__ import annotations

import re

import msgspec
import pytest

from raft_engine.common.certificates import read_certificates
from raft_engine.common.settings.deployment import SHIPPED, Deployment, working_on
from raft_engine.server.node_config import load_node_config
from raft_engine.server.settings_file import SettingsFile
from raft_engine.server.token_file import TokenFile
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.types.ids import NodeId
from raftctl.credentials.certificate_folder import CertificateFolder, wanted_node
from scripts.generate_alarms_and_rules import texts
from tests.certificates import DAY, Authority
from tests.server.tls_files import ALLOW, REACHABLE, TOKENS, load, watch_of, without_delays, write

CHANGES_A_FILE = re.compile(r"SIGHUP|node\.toml|tokens file|\bdata_dir\b|\btls\b|certificate", re.IGNORECASE)
BY_HAND = re.compile(r"SIGHUP|\bcopy\b|reloads|restart the|correct the file")
ON_THE_MACHINE = {"settings_exposed", "tokens_exposed", "certificate_not_yet_valid", "data_elsewhere"}
"""The cause of these alarms is a file's mode, a clock or a mount, none of which `cluster apply` delivers."""


async def weak_tls(tmp_path, _monkeypatch):
    cert, _key = Authority(tmp_path).node(1)
    (own,) = read_certificates(cert.read_bytes())
    return watch_of(tmp_path, f'{ALLOW}accept_expired = true\nrefuse = ["{own.fingerprint}"]\n').alarms


async def of_another_issuer(tmp_path, _monkeypatch):
    Authority(tmp_path, "Example Ltd").node(1, begins=-7 * DAY, ends=-DAY)
    return watch_of(tmp_path).alarms


async def of_raftctl(tmp_path, monkeypatch):
    folder = CertificateFolder(tmp_path)
    folder.make_authority("demo")
    folder.issue([wanted_node(1, ["127.0.0.1"])])
    watch = watch_of(tmp_path)
    (authority,) = read_certificates((tmp_path / "ca.crt").read_bytes())
    with monkeypatch.context() as patch:
        patch.setattr("time.time", lambda: authority.not_after - 60)
        return watch.alarms


async def broken_certificate(tmp_path, monkeypatch):
    without_delays(monkeypatch)
    cert, _key = Authority(tmp_path).node(1)
    watch = watch_of(tmp_path)
    cert.write_text("broken")
    await watch.check()
    return watch.alarms


async def broken_tokens(tmp_path, _monkeypatch):
    config = load(tmp_path, f"[security]\n{TOKENS}")
    (tmp_path / "tokens").write_text("broken")
    file = TokenFile(lambda: config, print)
    await file.check()
    return file.alarms


async def invalid_settings(tmp_path, _monkeypatch):
    file = SettingsFile(write(tmp_path, "mistake = 1\n"))
    await file.check()
    return file.alarms


async def setting_of_process(tmp_path, _monkeypatch):
    path = write(tmp_path, "")
    file = SettingsFile(path)
    await file.take_up(msgspec.structs.replace(load_node_config(path), cluster="other"))
    return file.alarms


WAIVERS = "[security]\ninsecure_allow_plaintext = true\ninsecure_allow_anyone = true\n"


async def unprotected(tmp_path, _monkeypatch):
    return load(tmp_path, WAIVERS, REACHABLE).alarms


async def linked_settings(tmp_path, _monkeypatch):
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc/node.toml").symlink_to(write(tmp_path, ""))
    directory = DataDir(tmp_path / "data", "demo", NodeId(1))
    directory.mark_log_created()
    directory.close()
    return load_node_config(tmp_path / "etc/node.toml").alarms


CASES = {
    weak_tls: {"tls_not_required", "expired_accepted", "own_certificate_refused"},
    of_another_issuer: {"certificate_expired"},
    of_raftctl: {"certificate_expires"},
    broken_certificate: {"certificates_not_loaded"},
    broken_tokens: {"tokens_not_loaded"},
    invalid_settings: {"settings_invalid"},
    setting_of_process: {"settings_need_process"},
    unprotected: {"insecure_plaintext", "insecure_anyone"},
    linked_settings: {"data_dir_of_link"},
}


def test_every_alarm_about_these_files_has_a_case():
    documented = {code: text for section in texts("alarms").values() for code, text in section.items()}
    about_files = {code for code, text in documented.items() if CHANGES_A_FILE.search(text["cause"] + text["fix"])}
    assert about_files - ON_THE_MACHINE == set().union(*CASES.values())


@pytest.mark.parametrize("deployment", [SHIPPED, Deployment()], ids=["service", "by hand"])
@pytest.mark.parametrize("case", CASES)
async def test_only_a_service_advises_cluster_apply(case, deployment, tmp_path, monkeypatch):
    with working_on(deployment):
        alarms = await case(tmp_path, monkeypatch)
    assert {alarm.code for alarm in alarms} == CASES[case]
    for alarm in alarms:
        commands = [step.command for step in alarm.hint_steps]
        assert (("raftctl", "cluster", "apply") in commands) == deployment.is_service, alarm
        assert not (deployment.is_service and BY_HAND.search(alarm.hint)), alarm
